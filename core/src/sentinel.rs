//! Asks a sentinel for the address of a primary, and hears when it changes.
//!
//! ```text
//! [AUTH [user] password] ─────────────────> OK
//! SENTINEL MASTER NAME ───────────────────> .., config-epoch, epoch, ..
//! SENTINEL get-master-addr-by-name NAME ──> host, port
//! SUBSCRIBE +switch-master ───────────────> NAME old-host old-port new-host new-port
//! SUBSCRIBE +promoted-slave ──────────────> slave label new-host new-port @ NAME old-host old-port
//! ```
//!
//! The client sends all of this at once, so that it can't miss a change in between. It uses RESP2, which every sentinel speaks.
//! Source: the documentation of Redis Sentinel, "Guidelines for Redis clients".
//!
//! Those guidelines also ask the primary for its `ROLE`. That is not needed here: a replica answers `READONLY` to a lock command,
//! or names its role in the reply to `HELLO`. Then the client asks the sentinel again.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::{Buf, BytesMut};

use quorlock_resp::{DecodeError, DecodeLimits, Decoder, Value, encode};

use crate::cluster::endpoint::Endpoint;
use crate::config::Credentials;
use crate::wire::server_error::ServerError;

/// The channel on which a sentinel announces a new primary.
const SWITCHES: &str = "+switch-master";

/// The sentinel that leads a failover uses this channel as soon as it names the new primary. It uses [`SWITCHES`] only when the
/// other replicas follow, which may take minutes.
const PROMOTIONS: &str = "+promoted-slave";

/// A sentinel that needs no password answers `AUTH` with an error that has these words.
const NO_PASSWORD: &str = "without any password configured";

/// The longest reply of a sentinel has about 25 fields.
const LIMITS: DecodeLimits = DecodeLimits {
    depth: 2,
    elements: 256,
    bulk: 4_096,
    line: 4_096,
    frame: 16_384,
};

/// A connection to a sentinel, without the I/O.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_core::{Endpoint, sentinel::Sentinel};
///
/// let mut sentinel = Sentinel::new("orders");
/// let mut out = BytesMut::new();
/// sentinel.encode(&mut out);
/// assert!(out.starts_with(b"*3\r\n$8\r\nSENTINEL\r\n"));
/// let mut input = BytesMut::from("*2\r\n$12\r\nconfig-epoch\r\n$1\r\n7\r\n*2\r\n$8\r\n10.0.0.1\r\n$4\r\n6379\r\n");
/// let primary = sentinel.receive(&mut input)?.unwrap();
/// assert_eq!(primary.endpoint, Endpoint::new("10.0.0.1", 6379));
/// assert_eq!(primary.epoch, Some(7));
/// # Ok::<(), quorlock_core::sentinel::SentinelError>(())
/// ```
#[derive(Debug)]
pub struct Sentinel {
    name: Box<str>,
    credentials: Option<Credentials>,
    decoder: Decoder,
    expected: SentinelQuestion,
    /// The primary that the sentinel has named last, and the lowest epoch that it can have.
    named: Option<Endpoint>,
    epoch: Option<u64>,
    refusal: Option<ServerError>,
    reports_changes: bool,
}

/// The primary that a sentinel names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPrimary {
    /// Where it listens.
    pub endpoint: Endpoint,
    /// Rises with each failover. If sentinels disagree, the one with the highest epoch is right (the documentation of Redis
    /// Sentinel, "Configuration epochs"). A message about a change does not name its epoch: then this is the lowest one
    /// that it can have. `None` if the user may not run `SENTINEL MASTER`.
    pub epoch: Option<u64>,
}

/// Which command the next reply answers.
#[derive(Clone, Copy, Debug)]
enum SentinelQuestion {
    Login,
    Epoch,
    Address,
    Subscription,
}

/// Why a sentinel can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SentinelError {
    /// It has sent bytes that are not RESP, or a reply over a limit.
    #[error("it sent something that is not RESP: {0}")]
    Decode(#[from] DecodeError),
    /// It answered with an error.
    #[error("{0}")]
    Refused(ServerError),
    /// It has sent a reply that a sentinel never sends.
    #[error("it does not answer as a sentinel does: is this a port of Redis Sentinel?")]
    Unexpected,
    /// It does not know a primary with this name.
    #[error("it knows no primary named {0:?}")]
    UnknownName(Box<str>),
    /// It knows the primary by a host name, and has found no address for it.
    #[error("it can't resolve the host name of the primary")]
    Unresolved,
}

impl Sentinel {
    /// A new connection to a sentinel, to ask for the primary with this name.
    #[must_use]
    pub fn new(name: impl Into<Box<str>>) -> Self {
        Self {
            name: name.into(),
            credentials: None,
            decoder: Decoder::new(LIMITS),
            expected: SentinelQuestion::Epoch,
            named: None,
            epoch: None,
            refusal: None,
            reports_changes: true,
        }
    }

    /// Logs in first, for sentinels with a password.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self.expected = SentinelQuestion::Login;
        self
    }

    /// Appends all commands. Call this once, at the start of the connection.
    pub fn encode(&self, out: &mut BytesMut) {
        if let Some(credentials) = &self.credentials {
            credentials.encode(out);
        }
        let name = self.name.as_bytes();
        // the epoch comes first, so that the address is never older than its epoch
        encode::command(out, &[b"SENTINEL", b"MASTER", name]);
        encode::command(out, &[b"SENTINEL", b"get-master-addr-by-name", name]);
        // two commands, because the user may have permission for one channel only
        for channel in [SWITCHES, PROMOTIONS] {
            encode::command(out, &[b"SUBSCRIBE", channel.as_bytes()]);
        }
    }

    /// False if the sentinel has refused a subscription. Then ask it often, each time on a new connection.
    #[must_use]
    pub const fn reports_changes(&self) -> bool {
        self.reports_changes
    }

    /// The error that the sentinel has sent as its reply to `SENTINEL MASTER`; `None` once it has named a primary. If the connection
    /// ends before that, this error is probably the reason: for example, the sentinel has too many clients.
    #[must_use]
    pub const fn refusal(&self) -> Option<&ServerError> {
        self.refusal.as_ref()
    }

    /// Reads all complete replies from the start of `input`, and leaves the rest. Returns the primary that these replies
    /// name last, if they name one.
    ///
    /// # Errors
    /// This sentinel can't help: ask another one.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<NamedPrimary>, SentinelError> {
        let mut primary = None;
        while let Some(reply) = self.decoder.decode(input)? {
            let said = match (self.expected, reply.value()) {
                (SentinelQuestion::Login, reply) => match reply.as_error().map(ServerError::new) {
                    // An operator must be able to give the clients a password before the sentinels ask for it.
                    Some(error) if !error.message().contains(NO_PASSWORD) => {
                        return Err(SentinelError::Refused(error));
                    }
                    _ => None,
                },
                (SentinelQuestion::Epoch, reply) => {
                    self.refusal = reply.as_error().map(ServerError::new);
                    self.epoch = epoch(reply);
                    None
                }
                (SentinelQuestion::Address, reply) => Some(address(&self.name, reply)?),
                (SentinelQuestion::Subscription, Value::Error(_)) => {
                    self.reports_changes = false;
                    None
                }
                (SentinelQuestion::Subscription, reply) => switched(&self.name, reply)?,
            };
            self.expected = match self.expected {
                SentinelQuestion::Login => SentinelQuestion::Epoch,
                SentinelQuestion::Epoch => SentinelQuestion::Address,
                SentinelQuestion::Address | SentinelQuestion::Subscription => {
                    SentinelQuestion::Subscription
                }
            };
            if let Some(endpoint) = said {
                self.refusal = None;
                // a sentinel may name the new primary before it sends its message about it
                let former = self.named.replace(endpoint.clone());
                let has_moved = former.is_some_and(|it| it != endpoint);
                self.epoch = self.epoch.map(|it| it.saturating_add(has_moved.into()));
                let epoch = self.epoch;
                primary = Some(NamedPrimary { endpoint, epoch });
            }
            let len = reply.len();
            input.advance(len);
        }
        Ok(primary)
    }
}

/// Reads the reply to `SENTINEL MASTER`, in which names and values alternate.
fn epoch(reply: Value<'_>) -> Option<u64> {
    let mut words = words(reply).ok()?;
    while words.next()? != Some("config-epoch") {
        words.next();
    }
    words.next()??.parse().ok()
}

/// Reads the reply to `get-master-addr-by-name`.
fn address(name: &str, reply: Value<'_>) -> Result<Endpoint, SentinelError> {
    if reply == Value::Null {
        return Err(SentinelError::UnknownName(name.into()));
    }
    let mut words = words(reply)?;
    let (host, port) = (words.next().flatten(), words.next().flatten());
    if host == Some("") {
        return Err(SentinelError::Unresolved);
    }
    endpoint(host, port).ok_or(SentinelError::Unexpected)
}

/// Reads a message. Returns the new address, if it is about this primary.
fn switched(name: &str, reply: Value<'_>) -> Result<Option<Endpoint>, SentinelError> {
    let mut parts = words(reply)?;
    if parts.next().flatten() != Some("message") {
        return Ok(None);
    }
    let channel = parts.next().flatten();
    let message = parts.next().flatten().unwrap_or_default();
    // the name of a primary may have spaces
    let words: Vec<&str> = message.split(' ').collect();
    let ((Some(PROMOTIONS), [_, _, host, port, "@", named @ .., _, _])
    | (Some(SWITCHES), [named @ .., _, _, host, port])) = (channel, &*words)
    else {
        return Err(SentinelError::Unexpected);
    };
    if named.join(" ") != name {
        return Ok(None);
    }
    let endpoint = endpoint(Some(host), Some(port));
    endpoint.map(Some).ok_or(SentinelError::Unexpected)
}

/// The elements of a reply; `None` for each one that is no text.
fn words(reply: Value<'_>) -> Result<impl Iterator<Item = Option<&str>>, SentinelError> {
    let error = reply.as_error().map(ServerError::new);
    // a server that is no sentinel does not know the command
    if let Some(error) = error.filter(|it| !it.lacks_command()) {
        return Err(SentinelError::Refused(error));
    }
    let items = reply.as_items().ok_or(SentinelError::Unexpected)?;
    Ok(items.map(|it| it.as_str()))
}

fn endpoint(host: Option<&str>, port: Option<&str>) -> Option<Endpoint> {
    Endpoint::checked(host?, port?.parse().ok()?)
}

#[cfg(test)]
#[expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests")]
mod tests {
    use core::assert_matches;

    use super::*;

    const EPOCH: &str =
        "*4\r\n$4\r\nname\r\n$12\r\nconfig-epoch\r\n$12\r\nconfig-epoch\r\n$2\r\n12\r\n";
    const ADDRESS: &str = "*2\r\n$9\r\n127.0.0.1\r\n$4\r\n7001\r\n";
    const SUBSCRIBED: &str = "*3\r\n$9\r\nsubscribe\r\n$14\r\n+switch-master\r\n:1\r\n";

    fn message(text: &str) -> alloc::string::String {
        let len = text.len();
        alloc::format!("*3\r\n$7\r\nmessage\r\n$14\r\n+switch-master\r\n${len}\r\n{text}\r\n")
    }

    fn receive(sentinel: &mut Sentinel, bytes: &str) -> Result<Option<Endpoint>, SentinelError> {
        let primary = sentinel.receive(&mut BytesMut::from(bytes))?;
        Ok(primary.map(|primary| primary.endpoint))
    }

    /// A sentinel that has answered the question for the epoch.
    fn after_epoch() -> Sentinel {
        let mut sentinel = Sentinel::new("orders");
        assert_eq!(receive(&mut sentinel, EPOCH), Ok(None));
        sentinel
    }

    #[test]
    fn a_message_about_a_change_has_a_higher_epoch_than_the_address() {
        let switch = message("orders 127.0.0.1 7001 127.0.0.1 7003");
        let known = message("orders 127.0.0.1 7000 127.0.0.1 7001");
        for (answers, epoch) in [
            (&[EPOCH, ADDRESS][..], Some(12)),
            (&["-NOPERM no\r\n", ADDRESS], None),
            (&["*1\r\n$12\r\nconfig-epoch\r\n", ADDRESS], None),
            (&[EPOCH, ADDRESS, SUBSCRIBED, &switch], Some(13)),
            (&[EPOCH, ADDRESS, SUBSCRIBED, &known], Some(12)),
            (&["-NOPERM no\r\n", ADDRESS, SUBSCRIBED, &switch], None),
        ] {
            let mut input = BytesMut::from(answers.concat().as_str());
            let primary = Sentinel::new("orders").receive(&mut input);
            assert_eq!(primary.map(|it| it.map(|it| it.epoch)), Ok(Some(epoch)));
        }
    }

    #[test]
    fn it_is_asked_for_the_address_and_then_for_its_changes() {
        let mut out = BytesMut::new();
        Sentinel::new("orders").encode(&mut out);
        let epoch = "*3\r\n$8\r\nSENTINEL\r\n$6\r\nMASTER\r\n$6\r\norders\r\n";
        let asked = "*3\r\n$8\r\nSENTINEL\r\n$23\r\nget-master-addr-by-name\r\n$6\r\norders\r\n";
        let subscribed = "*2\r\n$9\r\nSUBSCRIBE\r\n$14\r\n+switch-master\r\n";
        let promoted = "*2\r\n$9\r\nSUBSCRIBE\r\n$15\r\n+promoted-slave\r\n";
        assert_eq!(
            out,
            [epoch, asked, subscribed, promoted].concat().as_bytes()
        );
    }

    #[test]
    fn the_address_is_told_first_and_then_its_changes() {
        let mut sentinel = after_epoch();
        let at = |port| Ok(Some(Endpoint::new("127.0.0.1", port)));
        assert_eq!(receive(&mut sentinel, ADDRESS), at(7001));
        assert_eq!(receive(&mut sentinel, SUBSCRIBED), Ok(None));
        let other = message("invoices 127.0.0.1 7001 127.0.0.1 7002");
        assert_eq!(receive(&mut sentinel, &other), Ok(None));
        let ours = message("orders 127.0.0.1 7001 127.0.0.1 7003");
        assert_eq!(receive(&mut sentinel, &ours), at(7003));
        let again = message("orders 127.0.0.1 7003 127.0.0.1 7004");
        let both = [ours, again].concat();
        assert_eq!(
            receive(&mut sentinel, &both),
            at(7004),
            "the last message counts"
        );
        for (name, expected) in [("invoices", Ok(None)), ("orders", at(7005))] {
            let text = alloc::format!("slave r 127.0.0.1 7005 @ {name} 127.0.0.1 7004");
            let promoted = message(&text).replace("14\r\n+switch-master", "15\r\n+promoted-slave");
            assert_eq!(receive(&mut sentinel, &promoted), expected);
        }
    }

    #[test]
    fn the_name_of_a_primary_may_have_spaces() {
        for (name, is_ours) in [("my orders", true), ("my", false), ("my orders too", false)] {
            let switch = message(&alloc::format!("{name} old 1 new 2"));
            let promoted = message(&alloc::format!("slave new:2 new 2 @ {name} old 1"));
            let promoted = promoted.replace("14\r\n+switch-master", "15\r\n+promoted-slave");
            for text in [switch, promoted] {
                let mut sentinel = Sentinel::new("my orders");
                receive(&mut sentinel, &[EPOCH, ADDRESS].concat()).expect("an address");
                let expected = is_ours.then(|| Endpoint::new("new", 2));
                assert_eq!(receive(&mut sentinel, &text), Ok(expected), "{text}");
            }
        }
    }

    #[test]
    fn a_refused_subscription_does_not_hide_the_address() {
        let answers = [EPOCH, ADDRESS, "-NOPERM no channel\r\n"].concat();
        let primary = receive(&mut Sentinel::new("orders"), &answers);
        assert_eq!(primary, Ok(Some(Endpoint::new("127.0.0.1", 7001))));
    }

    #[test]
    fn a_sentinel_with_a_password_is_shown_it_first() {
        let login = || {
            Sentinel::new("orders").with_credentials(Credentials {
                username: None,
                password: "secret".into(),
            })
        };
        let mut out = BytesMut::new();
        login().encode(&mut out);
        assert!(out.starts_with(b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n*3\r\n"));
        let answers = ["+OK\r\n", EPOCH, ADDRESS].concat();
        let primary = receive(&mut login(), &answers);
        assert_eq!(primary, Ok(Some(Endpoint::new("127.0.0.1", 7001))));
        let refused = ["-WRONGPASS no\r\n", ADDRESS].concat();
        let error = SentinelError::Refused(ServerError::new(b"WRONGPASS no"));
        assert_eq!(receive(&mut login(), &refused), Err(error));
    }

    #[test]
    fn answers_cut_anywhere_are_read_alike() {
        let whole = [EPOCH, ADDRESS, SUBSCRIBED].concat();
        for cut in 1..whole.len() {
            let (mut sentinel, mut input) = (Sentinel::new("orders"), BytesMut::new());
            let mut told = None;
            for part in [&whole.as_bytes()[..cut], &whole.as_bytes()[cut..]] {
                input.extend_from_slice(part);
                told = sentinel.receive(&mut input).expect("answers").or(told);
            }
            let told = told.map(|it| (it.endpoint, it.epoch));
            assert_eq!(
                told,
                Some((Endpoint::new("127.0.0.1", 7001), Some(12))),
                "{cut}"
            );
            assert!(input.is_empty());
        }
    }

    #[test]
    fn what_is_no_answer_is_refused() {
        let unknown = SentinelError::UnknownName("orders".into());
        let refused = SentinelError::Refused(ServerError::new(b"NOAUTH no password"));
        for (bytes, error) in [
            ("*-1\r\n", unknown),
            ("-NOAUTH no password\r\n", refused),
            ("+OK\r\n", SentinelError::Unexpected),
            (
                "-ERR unknown command 'SENTINEL'\r\n",
                SentinelError::Unexpected,
            ),
            ("*1\r\n$1\r\nh\r\n", SentinelError::Unexpected),
            ("*2\r\n$0\r\n\r\n$1\r\n1\r\n", SentinelError::Unresolved),
            ("*2\r\n$1\r\nh\r\n$1\r\n0\r\n", SentinelError::Unexpected),
            (
                "*2\r\n$1\r\nh\r\n$5\r\n65536\r\n",
                SentinelError::Unexpected,
            ),
        ] {
            let found = receive(&mut after_epoch(), bytes);
            assert_eq!(found, Err(error), "{bytes}");
        }
        let mut sentinel = after_epoch();
        receive(&mut sentinel, ADDRESS).expect("an address");
        let short = message("orders 127.0.0.1 7001");
        assert_eq!(
            receive(&mut sentinel, &short),
            Err(SentinelError::Unexpected)
        );
        let huge = "$99999999\r\n";
        let error = receive(&mut sentinel, huge).expect_err("over the limit");
        assert_matches!(error, SentinelError::Decode(_), "{error}");
    }
}
