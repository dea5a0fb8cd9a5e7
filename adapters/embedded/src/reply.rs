//! The replies of the node, with the texts of Redis 7.0.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use quorlock_core::{Endpoint, server::HashSlot};
use quorlock_resp::{Protocol, encode};

/// The result of a command: a reply or an error.
pub(crate) type CommandResult = Result<Response, Failure>;

/// A reply that is not an error. The protocol of the session determines its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Array(Vec<Response>),
    Bulk(Bytes),
    Integer(i64),
    /// In RESP2, an array of keys and values in turn.
    Map(Vec<(Response, Response)>),
    /// In RESP2, a null bulk string.
    Null,
    /// A message, or the reply to `SUBSCRIBE`. In RESP2, an array.
    Push(Vec<Response>),
    /// A double without a fraction. In RESP2, a bulk string.
    Score(i64),
    /// Several replies to one command, or none yet.
    Sequence(Vec<Response>),
    Simple(&'static str),
    /// A verbatim string with the format `txt`. In RESP2, a bulk string.
    Text(Bytes),
}

impl Response {
    pub(crate) const OK: Self = Self::Simple("OK");

    /// Appends the bytes of the reply. The recursion is only as deep as the replies that commands build.
    pub(crate) fn encode(&self, output: &mut BytesMut, protocol: Protocol) {
        let encode_all = |items: &[Self], output: &mut BytesMut| {
            for item in items {
                item.encode(output, protocol);
            }
        };
        match self {
            Self::Array(items) => {
                encode::array(output, items.len());
                encode_all(items, output);
            }
            Self::Bulk(bytes) => encode::bulk(output, bytes),
            Self::Integer(value) => encode::integer(output, *value),
            Self::Map(pairs) => {
                encode::map(output, pairs.len(), protocol);
                for (key, value) in pairs {
                    key.encode(output, protocol);
                    value.encode(output, protocol);
                }
            }
            Self::Null => encode::null(output, protocol),
            Self::Push(items) => {
                encode::push(output, items.len(), protocol);
                encode_all(items, output);
            }
            #[expect(clippy::cast_precision_loss, reason = "tokens are below 2^53")]
            Self::Score(score) => encode::double(output, *score as f64, protocol),
            Self::Sequence(answers) => encode_all(answers, output),
            Self::Simple(text) => encode::simple(output, text.as_bytes()),
            Self::Text(text) => encode::verbatim(output, *b"txt", text, protocol),
        }
    }
}

impl From<i64> for Response {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<bool> for Response {
    /// 1 or 0, like the counts of commands.
    fn from(done: bool) -> Self {
        Self::Integer(i64::from(done))
    }
}

impl From<usize> for Response {
    fn from(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl From<&'static str> for Response {
    fn from(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }
}

/// An error reply: a code and a text, without the leading `-`.
///
/// It may quote arguments, so it consists of bytes and may not be UTF-8. A reply is one line: line ends are removed at the
/// end, and replaced by spaces elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure(Cow<'static, [u8]>);

impl Failure {
    pub(crate) const CLUSTER_DATABASE: Self =
        Self::fixed("ERR SELECT is not allowed in cluster mode");
    pub(crate) const CLUSTER_DOWN: Self = Self::fixed("CLUSTERDOWN The cluster is down");
    pub(crate) const CROSS_SLOT: Self =
        Self::fixed("CROSSSLOT Keys in request don't hash to the same slot");
    pub(crate) const DATABASE_RANGE: Self = Self::fixed("ERR DB index is out of range");
    pub(crate) const NO_AUTH: Self = Self::fixed("NOAUTH Authentication required.");
    pub(crate) const NO_CLUSTER: Self =
        Self::fixed("ERR This instance has cluster support disabled");
    pub(crate) const NOT_A_FLOAT: Self = Self::fixed("ERR value is not a valid float");
    pub(crate) const NO_SCRIPT: Self = Self::fixed("NOSCRIPT No matching script. Please use EVAL.");
    pub(crate) const NOT_AN_INTEGER: Self =
        Self::fixed("ERR value is not an integer or out of range");
    pub(crate) const NOT_OURS: Self =
        Self::fixed("ERR this node runs scripts with the arguments of quorlock-core only");
    pub(crate) const NOT_LOCAL: Self =
        Self::fixed("ERR Script attempted to access a non local key in a cluster node");
    pub(crate) const OUT_OF_MEMORY: Self =
        Self::fixed("OOM command not allowed when used memory > 'maxmemory'.");
    pub(crate) const SYNTAX: Self = Self::fixed("ERR syntax error");
    pub(crate) const TRY_AGAIN: Self =
        Self::fixed("TRYAGAIN Multiple keys request during rehashing of slot");
    pub(crate) const UNBOUND_SLOT: Self = Self::fixed("CLUSTERDOWN Hash slot not served");
    pub(crate) const WRONG_PASSWORD: Self =
        Self::fixed("WRONGPASS invalid username-password pair or user is disabled.");
    pub(crate) const WRONG_TYPE: Self =
        Self::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");

    pub(crate) const fn fixed(text: &'static str) -> Self {
        Self(Cow::Borrowed(text.as_bytes()))
    }

    pub(crate) fn of(parts: &[&[u8]]) -> Self {
        let mut text = parts.concat();
        while let Some(b'\r' | b'\n') = text.last() {
            text.pop();
        }
        for byte in &mut text {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        Self(Cow::Owned(text))
    }

    pub(crate) fn arity(command: &str) -> Self {
        let text = format!("ERR wrong number of arguments for '{command}' command");
        Self::of(&[text.as_bytes()])
    }

    pub(crate) fn forbidden(command: &str) -> Self {
        let text = format!("NOPERM this user has no permissions to run the '{command}' command");
        Self::of(&[text.as_bytes()])
    }

    pub(crate) fn expire_time(command: &str) -> Self {
        let text = format!("ERR invalid expire time in '{command}' command");
        Self::of(&[text.as_bytes()])
    }

    /// `MOVED` or `ASK`. As in Redis, an IPv6 address has no brackets.
    pub(crate) fn redirect(word: &str, slot: HashSlot, to: &Endpoint) -> Self {
        let (slot, Endpoint { host, port }) = (slot.number(), to);
        Self::of(&[format!("{word} {slot} {host}:{port}").as_bytes()])
    }

    /// Quotes the name, and all arguments that begin within 128 bytes. Each is cut at its first NUL, because Redis uses a C
    /// format string.
    pub(crate) fn unknown_command<'a>(
        name: &[u8],
        arguments: impl IntoIterator<Item = &'a [u8]>,
    ) -> Self {
        let mut quoted = Vec::new();
        for argument in arguments {
            let Some(room) = QUOTED.checked_sub(quoted.len()).filter(|&room| room > 0) else {
                break;
            };
            quoted.push(b'\'');
            quoted.extend_from_slice(quote(argument, room));
            quoted.extend_from_slice(b"' ");
        }
        let name = quote(name, QUOTED);
        Self::of(&[
            b"ERR unknown command '",
            name,
            b"', with args beginning with: ",
            &quoted,
        ])
    }

    pub(crate) fn unknown_subcommand(group: &str, name: &[u8]) -> Self {
        let group = group.to_ascii_uppercase();
        let name = quote(name, QUOTED);
        Self::of(&[
            b"ERR unknown subcommand '",
            name,
            b"'. Try ",
            group.as_bytes(),
            b" HELP.",
        ])
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.0
    }
}

/// How many bytes of a request an error quotes.
const QUOTED: usize = 128;

/// `text` up to its first NUL, but at most `room` bytes.
pub(crate) fn quote(text: &[u8], room: usize) -> &[u8] {
    let before_nul = text.split(|&byte| byte == 0).next().unwrap_or(text);
    before_nul.get(..room).unwrap_or(before_nul)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn quotes_what_the_client_said_on_one_line() {
        let failure = Failure::unknown_command(b"f\r\nx\0y", [b"a\nb".as_slice(), b"c\0d"]);
        assert_eq!(
            failure.text(),
            b"ERR unknown command 'f  x', with args beginning with: 'a b' 'c' "
        );
    }

    #[test]
    fn ends_without_a_line_end() {
        let failure = Failure::of(&[b"ERR Unsupported option ", b"\nx\r\n\n"]);
        assert_eq!(failure.text(), b"ERR Unsupported option  x");
    }

    #[test]
    fn quotes_no_more_than_redis_does() {
        // measured on Redis 7.0.15: 100 times 'a', then 25 times 'b'
        let (a, b) = ([b'a'; 100], [b'b'; 100]);
        let failure = Failure::unknown_command(&[b'f'; 200], [a.as_slice(), &b, b"never"]);
        let expected = format!(
            "ERR unknown command '{}', with args beginning with: '{}' '{}' ",
            "f".repeat(128),
            "a".repeat(100),
            "b".repeat(25)
        );
        assert_eq!(failure.text(), expected.as_bytes());
    }
}
