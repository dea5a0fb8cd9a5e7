//! The configuration of a node: limits, password and identity.

use core::fmt;
use core::hash::BuildHasher;
use std::hash::RandomState;

use bytes::Bytes;

/// The configuration of a [`Node`](crate::Node).
///
/// The default has no password, the default limits, and a new run id. It is a first incarnation, so it votes at once, unlike a
/// real server that has just started.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ServerConfig {
    /// Whether this is the first incarnation of the node, so that it can't have forgotten a lock. Clients with the default
    /// restart check then let it vote at once: they read `quorlock_first_incarnation` in `INFO`. Set it to `false` if your
    /// program has had another node at this address, with the same clients.
    pub first_incarnation: bool,
    /// Commands that the node refuses with `NOPERM`, also in scripts. Write them in lower case, as in an ACL: `subscribe`,
    /// `client|kill`. This is for tests, because managed services forbid some commands.
    ///
    /// Test your ACL on a real server. This node differs in three ways:
    /// * Its scripts never call `info`, `mget`, `pubsub`, `setrange`, `time`, `zcard` or `zremrangebyscore`. They call `get` and
    ///   `pttl` more often than the Lua scripts, and `pexpire` less often.
    /// * It can refuse `auth`, `hello` and `quit`, as a proxy may. A real ACL always allows them.
    /// * Redis 7.0 words the error of a script differently.
    pub forbidden: Vec<String>,
    /// The limits of the node.
    pub limits: ServerLimits,
    /// The password for `AUTH` and `HELLO .. AUTH default`; `None` if clients need none.
    pub password: Option<Bytes>,
    /// The number of replicas for `WAIT`. The node copies nothing to them. They count as up to date, unless the caller [lets
    /// them lag](crate::Node::let_replicas_lag).
    pub replicas: u8,
    /// The run id in `INFO`. Each node needs its own, so replace it in a clone: clients take nodes with the same id for one server.
    pub run_id: Incarnation,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            first_incarnation: true,
            forbidden: Vec::new(),
            limits: ServerLimits::default(),
            password: None,
            replicas: 0,
            run_id: Incarnation::random(),
        }
    }
}

impl fmt::Debug for ServerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerConfig")
            .field("first_incarnation", &self.first_incarnation)
            .field("forbidden", &self.forbidden)
            .field("limits", &self.limits)
            .field("password", &self.password.as_ref().map(|_| "***"))
            .field("replicas", &self.replicas)
            .field("run_id", &self.run_id)
            .finish()
    }
}

/// The limits of a node. The node answers with an error if a request exceeds one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerLimits {
    /// Arguments of one request, including the name of the command. More are a protocol error.
    pub arguments: usize,
    /// Bytes of one argument. More are a protocol error.
    pub bulk: usize,
    /// Channels that one connection subscribes to. Their names may take up to `memory` bytes in total. Keys count separately.
    pub channels: usize,
    /// Open connections. More lead to [`TooManyConnections`](crate::TooManyConnections).
    pub connections: usize,
    /// Keys in all databases. More lead to an `OOM` error.
    pub keys: usize,
    /// Bytes of keys and values, plus 64 for each key and each element. More lead to an `OOM` error.
    pub memory: usize,
    /// Bytes of output. If the replies reach this limit, [`Node::handle_input`](crate::Node::handle_input) returns and
    /// leaves the rest of the input; a single reply may exceed it. If the unread messages of a subscriber exceed it, even
    /// a single one, the node closes the connection.
    pub output: usize,
    /// Bytes of all arguments of one request. More are a protocol error.
    pub request: usize,
}

impl ServerLimits {
    /// Enough for a million locks and ten thousand clients.
    pub const DEFAULT: Self = Self {
        arguments: 65_536,
        bulk: 1 << 20,
        channels: 1 << 16,
        connections: 10_000,
        keys: 1 << 20,
        memory: 256 << 20,
        output: 1 << 20,
        request: 4 << 20,
    };
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The identity of one incarnation of a node: 40 hexadecimal digits in `INFO server`.
///
/// A real server gets a new one when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Incarnation([u8; 20]);

impl Incarnation {
    /// The same seed gives the same id, for tests that must be repeatable.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let mut bytes = [0; 20];
        let mut state = seed;
        for chunk in bytes.chunks_mut(8) {
            // SplitMix64 (Steele, Lea, Flood 2014), which also spreads consecutive seeds
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut word = state;
            word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            word ^= word >> 31;
            for (byte, value) in chunk.iter_mut().zip(word.to_le_bytes()) {
                *byte = value;
            }
        }
        Self(bytes)
    }

    /// The id of the next incarnation. It follows from this one, so that restarts are repeatable too.
    pub(crate) fn next(self) -> Self {
        let seed = self.0.first_chunk().copied().unwrap_or_default();
        Self::from_seed(u64::from_le_bytes(seed))
    }

    /// A new random id. It is only meant to differ from others, and is not secret: the seed comes from the hash maps of the
    /// standard library.
    #[must_use]
    pub fn random() -> Self {
        Self::from_seed(RandomState::new().hash_one(()))
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_ids_have_forty_digits_and_follow_the_seed() {
        let id = Incarnation::from_seed(7);
        assert_eq!(id.to_string().len(), 40);
        assert!(
            id.to_string()
                .bytes()
                .all(|digit| digit.is_ascii_hexdigit())
        );
        assert_eq!(id, Incarnation::from_seed(7));
        assert_ne!(id, Incarnation::from_seed(8));
        assert_ne!(Incarnation::random(), Incarnation::random());
        assert_eq!(id.next(), Incarnation::from_seed(7).next());
        assert_ne!(id.next(), id);
        assert_ne!(id.next().next(), id.next());
    }

    #[test]
    fn a_printed_configuration_hides_its_password() {
        let config = ServerConfig {
            password: Some("secret".into()),
            ..ServerConfig::default()
        };
        let text = format!("{config:?}");
        assert!(
            text.contains("password") && !text.contains("secret"),
            "{text}"
        );
    }
}
