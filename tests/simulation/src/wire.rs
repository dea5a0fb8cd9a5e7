//! Reads the bytes between clients and nodes: enough to check changes of keys, and to label messages in pictures.

use bytes::{Buf, BytesMut};
use quorlock_core::server::counter;
use quorlock_core::server::script::{
    ACQUIRE, ACQUIRE_FAIR, ARM, EXTEND, HANDOVER, RELEASE, RELEASE_FAIR, Script,
};
use quorlock_core::{Owner, Replication};
use quorlock_resp::{Decoder, Value};

/// The reply of a node whose slot is moving away.
pub(super) const ASKED_THERE: &str = "ASK";

/// The reply of a node that can't execute a request at present.
pub(super) const ERROR: &str = "error";

/// The reply to a command that the node forbids.
pub(super) const FORBIDDEN: &str = "forbidden";

/// The reply of a node that does not know a script.
pub(super) const NO_SCRIPT: &str = "no script";

/// The reply of a node that does not own the slot.
pub(super) const MOVED: &str = "MOVED";

/// The reply of a node if only some of several keys have moved.
pub(super) const TRY_AGAIN: &str = "TRYAGAIN";

/// The owner of a key, as its owner string says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OwnerName {
    /// The number of the client's process, from the client id.
    pub(super) life: usize,
    /// The number of the round.
    pub(super) round: usize,
}

impl OwnerName {
    /// The mark of a job that is done. No round has the number 0.
    pub(super) const DONE: Self = Self { life: 0, round: 0 };

    pub(super) fn of(owner: Owner) -> Self {
        Self::parse(&owner.text()).expect("an owner of a simulated client")
    }

    /// Reads 32 hexadecimal digits, a dash and 11 digits of base 32. Numbers of a simulation are small, so the last digits are enough.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        if text.len() != Owner::LEN || text[32] != b'-' {
            return None;
        }
        if text == Owner::DONE.text() {
            return Some(Self::DONE);
        }
        Some(Self {
            life: last_digits(&text[..32], 16)?,
            round: last_digits(text, 32)?,
        })
    }
}

/// The number in the last eight digits.
fn last_digits(text: &[u8], base: u32) -> Option<usize> {
    let digits = str::from_utf8(text.last_chunk::<8>()?).ok()?;
    usize::from_str_radix(digits, base).ok()
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// Acquires a lock. `heals`: the script gets no token, as when a holder repairs a key.
    Acquire { heals: bool },
    /// Asks whether the node is armed.
    Arm,
    /// Asks for the time.
    Clock,
    /// Raises the token counter of a lock, after a `SET` that acquires it.
    Count,
    /// Renews a lease.
    Extend,
    /// Releases a lock and acquires it for another round of the same client.
    HandOver,
    /// Subscribes to a channel, or unsubscribes.
    Listen,
    /// Any other request, such as a part of the handshake or an inspection. Changes no lock.
    Other,
    /// Sends `ASKING`, before a request for a slot that is moving to the node.
    Asking,
    /// Asks for the slot map.
    Slots,
    /// Releases a lock.
    Release,
    /// Waits for this many replicas.
    Wait { replicas: i64 },
}

impl Ask {
    /// Whether the request may give its owner the keys of a lock.
    pub(super) const fn sets_key(self) -> bool {
        matches!(self, Self::Acquire { .. } | Self::HandOver)
    }
}

/// How a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// With the digest of a script.
    Digest,
    /// As `WAITAOF`.
    Fsync,
    /// Without a script.
    Plain,
    /// With the text of a script, after `NOSCRIPT`.
    Text,
}

/// A request on its way.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// Bytes on the wire.
    pub(super) len: usize,
    pub(super) ask: Ask,
    /// The key of the lock, and the owner in the request.
    pub(super) lock: Option<(usize, OwnerName)>,
    /// The other keys, for a lock of several keys or for several releases in one request.
    pub(super) with: Vec<(usize, OwnerName)>,
    /// For a handover: the owner that releases the lock.
    pub(super) giver: Option<OwnerName>,
    /// For a handover: the giver keeps the lock if the new owner does not get it.
    pub(super) adopts: bool,
    /// The requested lease, in milliseconds.
    pub(super) lease_ms: i64,
    /// The token counters that it raises, each with its token.
    pub(super) tokens: Vec<(Counter, u64)>,
    pub(super) form: Form,
}

/// The name of a token counter.
pub(super) type Counter = [u8; 4];

/// The name of a key. Keys 4 and 5 have the checksum of key 0, and key 6 that of key 1. So they share a token counter and a
/// hash slot with it.
pub(super) fn key_name(key: usize) -> String {
    match key {
        4 => "key 4 cnwd".into(),
        5 => "key 5 bjre".into(),
        6 => "key 6 dxqm".into(),
        _ => format!("key {key}"),
    }
}

/// The name of the key that has the queue of waiters.
pub(super) fn queue_name(key: usize) -> String {
    let key = key_name(key);
    format!("{key}:quorlock-queue:{{{key}}}")
}

/// The number of a key; `None` if this is not the key of a lock.
pub(super) fn key_of(name: &[u8]) -> Option<usize> {
    let name = core::str::from_utf8(name).ok()?;
    let mut words = name.strip_prefix("key ")?.split(' ');
    words.next()?.parse().ok().filter(|_| !name.contains(':'))
}

/// Takes the whole requests out of these bytes.
pub(super) fn requests(decoder: &mut Decoder, bytes: &mut BytesMut) -> Vec<Request> {
    let mut found = Vec::with_capacity(1);
    while let Some(request) = decoder.decode(bytes).expect("a client sends RESP") {
        let len = request.len();
        found.push(read(request.value(), len));
        bytes.advance(len);
    }
    // the next bytes may be those of another connection
    decoder.reset();
    found
}

fn read(request: Value<'_>, len: usize) -> Request {
    let mut asked = Request {
        len,
        ask: Ask::Other,
        lock: None,
        with: Vec::new(),
        giver: None,
        lease_ms: 0,
        tokens: Vec::new(),
        form: Form::Plain,
        adopts: false,
    };
    let Value::Array(words) = request else {
        panic!("a request is an array, not {request:?}");
    };
    let mut words = words.map(|word| {
        let Value::Bulk(text) = word else {
            panic!("a request has words, not {word:?}");
        };
        text
    });
    let mut next = || words.next().unwrap_or_default();
    asked.ask = match next() {
        name @ (b"WAIT" | b"WAITAOF") => {
            if name == b"WAITAOF" {
                asked.form = Form::Fsync;
                next();
            }
            match number(next()) {
                // the handshake tests whether the user may run this command
                0 => Ask::Other,
                replicas => Ask::Wait { replicas },
            }
        }
        b"ASKING" => Ask::Asking,
        b"CLUSTER" => Ask::Slots,
        b"SSUBSCRIBE" | b"SUBSCRIBE" | b"SUNSUBSCRIBE" | b"UNSUBSCRIBE" => Ask::Listen,
        b"TIME" => Ask::Clock,
        b"SET" => {
            asked.lock = key_of(next()).zip(OwnerName::parse(next()));
            // NX PX
            next();
            next();
            asked.lease_ms = number(next());
            Ask::Acquire { heals: false }
        }
        // the handshake tests it with XX
        b"ZADD"
            if {
                next();
                next() == b"GT"
            } =>
        {
            // CH
            next();
            while let (token, Ok(counter)) = (next(), next().try_into()) {
                asked.tokens.push((counter, number(token)));
            }
            Ask::Count
        }
        b"EVAL" | b"EVALSHA" => read_call(&mut asked, next),
        _ => Ask::Other,
    };
    asked
}

/// Reads the call of a script into `asked`. `next` returns its words after the name of the command.
fn read_call<'w>(asked: &mut Request, mut next: impl FnMut() -> &'w [u8]) -> Ask {
    let script = next();
    let is_digest = script.len() == ACQUIRE.sha.len();
    asked.form = if is_digest { Form::Digest } else { Form::Text };
    let keys: usize = number(next());
    let lock = next();
    let others: Vec<usize> = (1..keys).filter_map(|_| key_of(next())).collect();
    let owner = OwnerName::parse(next());
    let is = |known: &Script| script == known.sha.as_bytes() || script == known.text.as_bytes();
    for key in others {
        // a release names an owner for each key
        let own = is(&RELEASE).then(|| OwnerName::parse(next()));
        asked
            .with
            .extend(own.unwrap_or(owner).map(|own| (key, own)));
    }
    let lease = next();
    // in the scripts that set a key, the token follows the deadline and the text of the armed key
    let [_, _, token] = [next(), next(), next()];
    let ask = if is(&ACQUIRE) {
        let heals = token.is_empty();
        Ask::Acquire { heals }
    } else if is(&ACQUIRE_FAIR) {
        Ask::Acquire { heals: false }
    } else if is(&HANDOVER) {
        for _ in 0..2 + asked.with.len() {
            next();
        }
        asked.giver = OwnerName::parse(next());
        asked.adopts = next() == b"1";
        Ask::HandOver
    } else if is(&EXTEND) {
        Ask::Extend
    } else if is(&RELEASE) || is(&RELEASE_FAIR) {
        Ask::Release
    } else if is(&ARM) {
        Ask::Arm
    } else {
        Ask::Other
    };
    if let (Some(key), Some(owner)) = (key_of(lock), owner) {
        asked.lock = Some((key, owner));
        asked.lease_ms = number(lease);
        if ask.sets_key() && !token.is_empty() {
            asked.tokens.push((counter(lock), number(token)));
        }
    }
    ask
}

fn number<N: core::str::FromStr + Default>(text: &[u8]) -> N {
    let text = core::str::from_utf8(text).unwrap_or_default();
    text.parse().unwrap_or_default()
}

/// The first number in a reply. `SET` counts as 1 or 0, as from a script. `None` for an error.
pub(super) fn code(reply: &[u8]) -> Option<i64> {
    match reply {
        b"+OK\r\n" => return Some(1),
        b"_\r\n" | b"$-1\r\n" => return Some(0),
        _ => {}
    }
    let reply = match reply {
        [b'*', ..] => reply.splitn(2, |byte| *byte == b'\n').nth(1)?,
        _ => reply,
    };
    let line = reply
        .strip_prefix(b":")?
        .split(|byte| *byte == b'\r')
        .next()?;
    core::str::from_utf8(line).ok()?.parse().ok()
}

/// The label of an error with which a node refuses to execute a request.
pub(super) fn refusal(reply: &[u8]) -> Option<&'static str> {
    let known: [(&[u8], _); 6] = [
        (b"-ASK ", ASKED_THERE),
        (b"-CLUSTERDOWN ", "cluster down"),
        (b"-MOVED ", MOVED),
        (b"-NOPERM ", FORBIDDEN),
        (b"-NOSCRIPT ", NO_SCRIPT),
        (b"-TRYAGAIN ", TRY_AGAIN),
    ];
    let found = known.iter().find(|(start, _)| reply.starts_with(start));
    found.map(|(_, words)| *words)
}

/// The label of requests or replies that travel together.
pub(super) fn labels(all: impl Iterator<Item = &'static str>) -> String {
    let mut words: Vec<&str> = all.filter(|label| !label.is_empty()).collect();
    words.dedup();
    words.join(" + ")
}

impl Request {
    /// The keys in the request, each with its owner.
    pub(super) fn locks(&self) -> impl Iterator<Item = (usize, OwnerName)> {
        self.lock.into_iter().chain(self.with.iter().copied())
    }

    /// The counters that the node has raised, if it answers with this code. For a `ZADD` that has raised only some of its counters,
    /// this returns none: the client can't know which ones.
    pub(super) fn raised(&self, code: Option<i64>) -> &[(Counter, u64)] {
        let success = if self.ask == Ask::Count {
            self.tokens.len()
        } else {
            1
        };
        if code == success.try_into().ok() {
            &self.tokens
        } else {
            &[]
        }
    }

    /// Whether this answer shows that enough replicas have all earlier writes of the connection.
    pub(super) fn confirms(&self, code: Option<i64>, wanted: Replication) -> bool {
        matches!(self.ask, Ask::Wait { .. })
            && code >= Some(wanted.replicas.into())
            && (self.form == Form::Fsync || !wanted.fsync)
    }

    /// The label of the request; empty if it belongs to the request before or after it.
    pub(super) const fn label(&self) -> &'static str {
        match self.ask {
            Ask::Acquire { heals: false } => "acquire",
            Ask::Acquire { heals: true } => "repair",
            Ask::Arm => "armed?",
            Ask::Asking => "asking",
            Ask::Clock | Ask::Count => "",
            Ask::Extend => "extend",
            Ask::HandOver => "handover",
            Ask::Listen => "subscribe",
            Ask::Other => "hello",
            Ask::Release => "release",
            Ask::Wait { .. } => "wait",
            Ask::Slots => "slots?",
        }
    }

    /// The label of the reply.
    pub(super) const fn answer_label(&self, code: Option<i64>) -> &'static str {
        match (self.ask, code) {
            (Ask::Acquire { .. } | Ask::HandOver, Some(1)) => "granted",
            (Ask::Acquire { .. } | Ask::HandOver, Some(0)) => "held",
            (Ask::Acquire { .. } | Ask::HandOver, Some(-1)) => "not armed",
            (Ask::Acquire { .. } | Ask::HandOver, Some(-3)) => "too late",
            (Ask::Acquire { .. } | Ask::HandOver, Some(-4)) => "token too low",
            (Ask::Acquire { .. } | Ask::HandOver, Some(-5)) => "token too high",
            (Ask::Acquire { .. }, Some(-6)) => "not first",
            (Ask::Arm, Some(1)) => "armed",
            (Ask::Arm, Some(_)) => "quarantined",
            (Ask::Extend, Some(1)) => "extended",
            (Ask::Release, Some(1)) => "released",
            (Ask::Extend | Ask::Release, Some(0)) => "missing",
            (Ask::Extend | Ask::Release, Some(-1)) => "other owner",
            (Ask::Asking, _) => "ok",
            (Ask::Clock, _) | (Ask::Count, Some(1)) => "",
            (Ask::Count, Some(_)) => "token too low",
            (Ask::Slots, _) => "slots",
            (Ask::Listen, _) => "subscribed",
            (Ask::Other, _) => "hello",
            (Ask::Wait { replicas }, Some(heard)) if heard < replicas => "too few replicas",
            (Ask::Wait { .. }, Some(_)) => "replicated",
            _ => "error",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{counter, key_name};

    #[test]
    fn some_keys_share_their_checksum() {
        let of = |key| counter(key_name(key).as_bytes());
        assert_eq!([4, 5, 6].map(of), [0, 0, 1].map(of));
        assert_ne!(of(0), of(1));
    }
}
