//! Errors of servers, and what they mean for a vote.
//!
//! The texts were collected from Redis 6.2, 7.0, 8.2 and Valkey 9.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt;

use crate::keys::Keys;

/// The most bytes that are kept of a server's error.
const MESSAGE_MAX: usize = 256;

/// After these words, a server repeats the arguments of a command that it does not know. One of them may be a password.
const ARGUMENTS: &[u8] = b", with args beginning with";

/// An error reply of a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerError {
    kind: ErrorKind,
    message: Box<str>,
}

/// What an error means for the vote of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The node does not vote now, but may later: it is loading, running a long script, read-only or full. An unknown error also
    /// has this kind.
    Transient,
    /// The node refuses until an operator changes the server or the client: credentials, permissions, a key of another type, an
    /// unknown command.
    Permanent,
    /// The server does not know the digest of the script: send the text, once.
    NoScript,
}

/// Redis 6 puts these words, the digest of the script and the number of its line before each error from inside a script.
const IN_SCRIPT: &[u8] = b"ERR Error running script";

/// The first words of errors, and their meaning.
const CODES: [(&str, ErrorKind); 19] = [
    ("NOSCRIPT", ErrorKind::NoScript),
    ("LOADING", ErrorKind::Transient),
    ("MASTERDOWN", ErrorKind::Transient),
    ("BUSY", ErrorKind::Transient),
    ("CLUSTERDOWN", ErrorKind::Transient),
    ("TRYAGAIN", ErrorKind::Transient),
    ("READONLY", ErrorKind::Transient),
    ("NOREPLICAS", ErrorKind::Transient),
    ("MISCONF", ErrorKind::Transient),
    ("OOM", ErrorKind::Transient),
    ("NOAUTH", ErrorKind::Permanent),
    ("WRONGPASS", ErrorKind::Permanent),
    ("NOPERM", ErrorKind::Permanent),
    ("NOPROTO", ErrorKind::Permanent),
    ("WRONGTYPE", ErrorKind::Permanent),
    ("CROSSSLOT", ErrorKind::Permanent),
    ("MOVED", ErrorKind::Permanent),
    ("ASK", ErrorKind::Permanent),
    ("DENIED", ErrorKind::Permanent),
];

/// The error of a Valkey without Lua, which is a module from version 9.1 on.
pub(crate) const NO_LUA: &str = "Could not find scripting engine";

/// Errors without a code word of their own, after `ERR`.
const TEXTS: [(&str, ErrorKind); 13] = [
    // a node of a cluster adds `+ cluster connections reached`
    ("max number of clients", ErrorKind::Transient),
    ("script killed by user", ErrorKind::Transient),
    // from WAIT and WAITAOF; a replica may become a primary
    (
        "cannot be used with replica instances",
        ErrorKind::Transient,
    ),
    ("appendonly is disabled", ErrorKind::Permanent),
    ("unknown command", ErrorKind::Permanent),
    (NO_LUA, ErrorKind::Permanent),
    // inside a script
    ("unknown redis command", ErrorKind::Permanent),
    ("acl failure in script", ErrorKind::Permanent),
    ("can't run this command", ErrorKind::Permanent),
    ("invalid password", ErrorKind::Permanent),
    ("db index is out of range", ErrorKind::Permanent),
    ("select is not allowed", ErrorKind::Permanent),
    ("without any password configured", ErrorKind::Permanent),
];

/// Turns the words of a server into one short line without control characters or invisible ones, for logs and terminals.
pub(crate) fn printable(words: &[u8]) -> Box<str> {
    let text = String::from_utf8_lossy(words.get(..MESSAGE_MAX).unwrap_or(words));
    // `escape_debug` writes a code such as `\u{202e}` for each character that does not show
    let is_hidden = |c: char| c.is_control() || c.escape_debug().len() > 2;
    let clean = |c| if is_hidden(c) { '\u{fffd}' } else { c };
    let end = if words.len() > MESSAGE_MAX { "..." } else { "" };
    text.chars().map(clean).chain(end.chars()).collect()
}

impl ServerError {
    /// Reads the line of an error, without its leading `-`.
    #[must_use]
    pub fn new(line: &[u8]) -> Self {
        let arguments = line.windows(ARGUMENTS.len()).position(|it| it == ARGUMENTS);
        let line = unwrapped(arguments.and_then(|at| line.get(..at)).unwrap_or(line));
        // a new error of a future server costs a vote, but does not stop the client
        let kind = classify(line).unwrap_or(ErrorKind::Transient);
        let message = printable(line);
        Self { kind, message }
    }

    /// What the error means for the vote of the node.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the server is of no use for a while: it runs a long script, loads its data, or is a replica.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self.code(), "BUSY" | "LOADING" | "MASTERDOWN" | "READONLY")
    }

    /// Whether the server lacks the command: it is too old, is no Redis server, or the command was renamed.
    #[must_use]
    pub fn lacks_command(&self) -> bool {
        let message = &self.message;
        message.starts_with("ERR unknown command") || message.starts_with("ERR Unknown command")
    }

    /// Whether the node has certainly set none of these keys. An unknown error may come from the middle of a script, or from a proxy
    /// that has passed the command on. And a script may set one key, and then find that the user may not write the next one.
    pub(crate) fn precedes_write(&self, keys: &Keys) -> bool {
        self.kind == ErrorKind::Permanent && !keys.are_several()
            || self.is_unavailable()
            || matches!(self.code(), "CLUSTERDOWN" | "TRYAGAIN")
    }

    /// Whether no table has this error. It may come from a proxy that has passed the command on.
    pub(crate) fn is_unknown(&self) -> bool {
        classify(self.message.as_bytes()).is_none()
    }

    /// An error that makes the client send the command again, with the text of its script. An unknown error stays unknown.
    pub(crate) fn into_no_script(self) -> Self {
        if !self.is_unknown() {
            return Self::new(b"NOSCRIPT");
        }
        let kind = ErrorKind::NoScript;
        Self { kind, ..self }
    }

    /// Makes the error transient, if it is about a wrong password.
    pub(crate) fn tolerate_wrong_password(&mut self) {
        if self.code() == "WRONGPASS" {
            self.kind = ErrorKind::Transient;
        }
    }

    /// The first word of the [message](Self::message), such as `NOPERM`, `OOM` or `ERR`.
    #[must_use]
    pub fn code(&self) -> &str {
        self.message.split(' ').next().unwrap_or_default()
    }

    /// The first 256 bytes of the error, made printable, and `...` if there were more. The text begins with the code word, even if
    /// Redis 6 has put other words before it.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        // these errors do not tell a user what to do, so they get a hint
        let hint = match self.code() {
            // Redis 6 and 7.0 do not say which command or key they mean
            "ERR" if self.message.contains("user executing the script can't") => {
                " (ACL LOG on the server names the permission that the user lacks)"
            }
            "ERR" if self.message.contains(NO_LUA) => " (load the module lua on the server)",
            "MOVED" => " (the node belongs to a Redis Cluster: give the client the cluster)",
            "NOAUTH" => " (give the client a password)",
            // servers do not say which key they mean
            "NOPERM"
                if self.message.contains("one of the keys")
                    || self.message.contains("access a key") =>
            {
                " (allow the keys quorlock:*, and all keys that begin with the name of the lock)"
            }
            "TRYAGAIN" if self.message.contains("rehashing") => {
                " (the key's hash slot is moving to another node)"
            }
            "WRONGTYPE" if self.message.contains("wrong kind of value") => {
                " (other data has the name of the lock or of its fair queue, or a name that begins with quorlock:tokens)"
            }
            _ => "",
        };
        f.write_str(hint)
    }
}

/// Removes the words that Redis 6 puts before an error from inside a script. Changes nothing unless a known code word follows them.
fn unwrapped(line: &[u8]) -> &[u8] {
    let wrapped = line.strip_prefix(IN_SCRIPT).unwrap_or_default();
    let mut rests = (0..MESSAGE_MAX).filter_map(|at| match wrapped.get(at..) {
        Some([b' ' | b'-', rest @ ..]) => Some(rest.trim_ascii_end()),
        _ => None,
    });
    rests.find(|rest| by_code(rest).is_some()).unwrap_or(line)
}

/// The meaning of the first word of an error.
fn by_code(line: &[u8]) -> Option<ErrorKind> {
    let first = line.split(|byte| *byte == b' ').next()?;
    let (_, kind) = CODES.iter().find(|(code, _)| code.as_bytes() == first)?;
    Some(*kind)
}

/// The meaning of an error; `None` if it is unknown.
fn classify(line: &[u8]) -> Option<ErrorKind> {
    let contains = |text: &str| {
        line.windows(text.len())
            .any(|part| part.eq_ignore_ascii_case(text.as_bytes()))
    };
    let by_text = || TEXTS.iter().find(|(text, _)| contains(text));
    by_code(line).or_else(|| by_text().map(|(_, kind)| *kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::ToString;

    #[test]
    fn each_error_text_has_its_meaning() {
        use ErrorKind::{NoScript, Permanent, Transient};
        let table = [
            ("NOSCRIPT No matching script. Please use EVAL.", NoScript),
            ("NOSCRIPT No matching script.", NoScript),
            ("LOADING Redis is loading the dataset in memory", Transient),
            (
                "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
                Transient,
            ),
            (
                "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
                Transient,
            ),
            ("CLUSTERDOWN The cluster is down", Transient),
            (
                "READONLY You can't write against a read only replica.",
                Transient,
            ),
            (
                "OOM command not allowed when used memory > 'maxmemory'.",
                Transient,
            ),
            (
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.",
                Transient,
            ),
            ("NOREPLICAS Not enough good replicas to write.", Transient),
            ("ERR max number of clients reached", Transient),
            (
                "ERR max number of clients + cluster connections reached",
                Transient,
            ),
            ("NOAUTH Authentication required.", Permanent),
            (
                "WRONGPASS invalid username-password pair or user is disabled.",
                Permanent,
            ),
            (
                "NOPERM this user has no permissions to run the 'evalsha' command",
                Permanent,
            ),
            (
                "WRONGTYPE Operation against a key holding the wrong kind of value",
                Permanent,
            ),
            ("MOVED 2121 127.0.0.1:17060", Permanent),
            ("ERR DB index is out of range", Permanent),
            (
                "ERR unknown command 'EVALSHA', with args beginning with: ",
                Permanent,
            ),
            (
                "ERR Unknown Redis command called from script script: c350, on @user_script:5.",
                Permanent,
            ),
            (
                "ERR ACL failure in script: User alice has no permissions to run the 'set' command",
                Permanent,
            ),
            (
                "ERR The user executing the script can't run this command or subcommand script: x",
                Permanent,
            ),
            (
                "ERR Error running script (call to f_19fb): @user_script:1: @user_script: 1: -READONLY You can't write",
                Transient,
            ),
            (
                "ERR Error running script (call to f_19fb): @user_script:1: WRONGTYPE Operation against a key",
                Permanent,
            ),
            (
                "ERR WAIT cannot be used with replica instances. Please also note that writes",
                Transient,
            ),
            (
                "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
                Permanent,
            ),
            // the code word at the start decides, whatever follows
            ("LOADING unknown command", Transient),
            ("ERR something that no server says today", Transient),
            ("", Transient),
        ];
        for (text, kind) in table {
            assert_eq!(ServerError::new(text.as_bytes()).kind(), kind, "{text}");
        }
    }

    #[test]
    fn an_error_inside_a_script_of_redis_6_is_read_as_on_newer_servers() {
        let start = "ERR Error running script (call to f_19fb): @user_script:38: ";
        for (rest, newer) in [
            ("WRONGTYPE Operation against", "WRONGTYPE Operation against"),
            ("@user_script: 38: -OOM not allowed.  ", "OOM not allowed."),
        ] {
            let error = ServerError::new(format!("{start}{rest}").as_bytes());
            assert_eq!(error, ServerError::new(newer.as_bytes()));
        }
        // the digest and the line help to find a fault of the script itself
        let fault = format!("{start}attempt to compare nil with number");
        assert_eq!(ServerError::new(fault.as_bytes()).message(), fault);
    }

    #[test]
    fn a_message_is_short_and_one_line() {
        let long = format!("ERR {}\r\n\u{1b}[2J", "x".repeat(10_000));
        let error = ServerError::new(long.as_bytes());
        assert_eq!(error.message().get(MESSAGE_MAX..), Some("..."));
        let error = ServerError::new(b"ERR a\x1bb\xffc");
        assert_eq!(error.to_string(), "ERR a\u{fffd}b\u{fffd}c");
        let error = ServerError::new("ERR 'é' \u{202e}x".as_bytes());
        assert_eq!(error.to_string(), "ERR 'é' \u{fffd}x");
    }

    #[test]
    fn errors_for_authors_of_clients_are_explained() {
        for (text, hint) in [
            ("NOAUTH Authentication required.", "a password"),
            (
                "ERR The user executing the script can't run this command or subcommand script: x",
                "ACL LOG",
            ),
            ("MOVED 2121 127.0.0.1:17060", "a Redis Cluster"),
            (
                "TRYAGAIN Multiple keys request during rehashing of slot",
                "is moving",
            ),
            (
                "WRONGTYPE Operation against a key holding the wrong kind of value",
                "quorlock:tokens",
            ),
        ] {
            let error = ServerError::new(text.as_bytes()).to_string();
            assert!(error.starts_with(text) && error.contains(hint), "{error}");
        }
    }
}
