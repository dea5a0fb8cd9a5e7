//! Requests and replies as bytes, with the error texts of Redis 7.0.
//!
//! A request is an array of bulk strings. The parsers of `quorlock-resp` do not fit: Redis has its own error texts for requests,
//! and lower limits for clients without a password.

use std::borrow::Cow;

use bytes::{Buf, Bytes, BytesMut};
use quorlock_core::{Endpoint, server::HashSlot};
use quorlock_resp::{Protocol, encode};

use crate::config::ServerLimits;

/// Parses the requests of one connection. Each argument leaves the input as soon as it is complete, so parsing takes linear time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Parser {
    arguments: Vec<Bytes>,
    /// How many arguments of this request are missing.
    missing: usize,
    /// The length of the next argument, if it is known.
    bulk: Option<usize>,
    /// How many bytes of the current line were searched for its end.
    scanned: usize,
    /// The length of all arguments so far.
    size: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) limits: ServerLimits,
    pub(crate) authenticated: bool,
}

/// The end of a line or an argument.
const END: &[u8] = b"\r\n";
/// The capacity for arguments at the start of a request. Larger requests grow it.
const USUAL_ARGUMENTS: usize = 16;
/// The longest line that Redis accepts.
const LINE: usize = 64 * 1024;
/// Lower limits for clients that have sent no password, as in Redis since 6.2.6 (CVE-2021-32675). Otherwise, strangers could
/// fill the memory of the server.
const UNAUTHENTICATED_ARGUMENTS: usize = 10;
const UNAUTHENTICATED_BULK: usize = 16 * 1024;

impl Parser {
    /// Returns the next complete request with at least one argument. `None` if more bytes are needed.
    ///
    /// # Errors
    /// The input is not valid. The connection must be closed.
    pub(crate) fn next(
        &mut self,
        input: &mut BytesMut,
        bounds: Bounds,
    ) -> Result<Option<Vec<Bytes>>, Failure> {
        loop {
            if let Some(length) = self.bulk {
                if !self.argument(input, length)? {
                    return Ok(None);
                }
                if self.missing == 0 {
                    self.size = 0;
                    return Ok(Some(core::mem::take(&mut self.arguments)));
                }
            } else if self.missing == 0 {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => {}
                    Some(&other) => return Err(unexpected(b"*", other)),
                }
                let Some(line) = self.line(input, "too big mbulk count string")? else {
                    return Ok(None);
                };
                self.missing = array_length(line, bounds)?;
                self.arguments.reserve(self.missing.min(USUAL_ARGUMENTS));
                input.advance(line.len() + END.len());
            } else {
                let Some(line) = self.line(input, "too big bulk count string")? else {
                    return Ok(None);
                };
                let length = self.bulk_length(line, bounds)?;
                input.advance(line.len() + END.len());
                self.bulk = Some(length);
            }
        }
    }

    /// Takes an argument of `length` bytes from the input, if it is complete.
    fn argument(&mut self, input: &mut BytesMut, length: usize) -> Result<bool, Failure> {
        // the length is below the limits, so the sum can't overflow
        let Some(end) = input.get(length..length + END.len()) else {
            return Ok(false);
        };
        // Redis ignores these two bytes. A node for tests should notice a client that counts its bytes wrong.
        if end != END {
            return Err(malformed("expected CRLF after an argument"));
        }
        self.arguments.push(input.split_to(length).freeze());
        input.advance(END.len());
        self.missing -= 1;
        self.bulk = None;
        Ok(true)
    }

    /// The line at the front of the input, without its end. `None` if it is not complete.
    fn line<'i>(
        &mut self,
        input: &'i [u8],
        too_long: &'static str,
    ) -> Result<Option<&'i [u8]>, Failure> {
        let unseen = input.get(self.scanned..).unwrap_or_default();
        let Some(offset) = unseen.iter().position(|&byte| byte == b'\r') else {
            self.scanned = input.len();
            return if input.len() > LINE {
                Err(malformed(too_long))
            } else {
                Ok(None)
            };
        };
        let end = self.scanned + offset;
        match input.get(end + 1) {
            None => {
                self.scanned = end;
                Ok(None)
            }
            Some(b'\n') => {
                self.scanned = 0;
                Ok(input.get(..end))
            }
            Some(_) => Err(malformed("expected LF after CR")),
        }
    }

    fn bulk_length(&mut self, line: &[u8], bounds: Bounds) -> Result<usize, Failure> {
        let digits = match line {
            [b'$', digits @ ..] => digits,
            [other, ..] => return Err(unexpected(b"$", *other)),
            [] => return Err(unexpected(b"$", b'\r')),
        };
        let length = integer(digits)
            .and_then(|length| usize::try_from(length).ok())
            .filter(|&length| length <= bounds.limits.bulk)
            .ok_or_else(|| malformed("invalid bulk length"))?;
        if !bounds.authenticated && length > UNAUTHENTICATED_BULK {
            return Err(malformed("unauthenticated bulk length"));
        }
        self.size = self.size.saturating_add(length);
        if self.size > bounds.limits.request {
            return Err(malformed("too big request"));
        }
        Ok(length)
    }
}

/// The number of arguments. 0 for an empty or negative array, which Redis skips.
fn array_length(line: &[u8], bounds: Bounds) -> Result<usize, Failure> {
    let digits = line.trim_prefix(b"*");
    let invalid = || malformed("invalid multibulk length");
    let length = integer(digits).ok_or_else(invalid)?;
    let length = usize::try_from(length.max(0)).map_err(|_| invalid())?;
    if length > bounds.limits.arguments {
        return Err(invalid());
    }
    if !bounds.authenticated && length > UNAUTHENTICATED_ARGUMENTS {
        return Err(malformed("unauthenticated multibulk length"));
    }
    Ok(length)
}

fn malformed(what: impl AsRef<[u8]>) -> Failure {
    Failure::of(&[b"ERR Protocol error: ", what.as_ref()])
}

fn unexpected(wanted: &[u8], found: u8) -> Failure {
    malformed([b"expected '", wanted, b"', got '", &[found], b"'"].concat())
}

/// Parses a number.
///
/// This is stricter than Rust's own parser, like `string2ll` of Redis: it accepts no `+`, no leading zeros and no `-0`.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.trim_prefix(b"-");
    let is_canonical = match digits {
        [b'0'] => text.len() == 1,
        [first, ..] => first.is_ascii_digit() && *first != b'0',
        [] => false,
    };
    let number = core::str::from_utf8(text).ok()?.parse().ok();
    number.filter(|_| is_canonical)
}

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

    pub(crate) fn array(items: impl IntoIterator<Item: Into<Self>>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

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
    pub(crate) const NO_CLUSTER: Self =
        Self::fixed("ERR This instance has cluster support disabled");
    pub(crate) const NO_SCRIPT: Self = Self::fixed("NOSCRIPT No matching script. Please use EVAL.");
    pub(crate) const NOT_AN_INTEGER: Self =
        Self::fixed("ERR value is not an integer or out of range");
    pub(crate) const NOT_OURS: Self =
        Self::fixed("ERR this node runs scripts with the arguments of quorlock-core only");
    pub(crate) const OUT_OF_MEMORY: Self =
        Self::fixed("OOM command not allowed when used memory > 'maxmemory'.");
    pub(crate) const SYNTAX: Self = Self::fixed("ERR syntax error");
    pub(crate) const TRY_AGAIN: Self =
        Self::fixed("TRYAGAIN Multiple keys request during rehashing of slot");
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

    /// `MOVED` or `ASK`. As in Redis, an IPv6 address has no brackets.
    pub(crate) fn redirect(word: &str, slot: HashSlot, to: &Endpoint) -> Self {
        let (slot, Endpoint { host, port }) = (slot.number(), to);
        Self::of(&[format!("{word} {slot} {host}:{port}").as_bytes()])
    }

    /// Quotes the name, and all arguments that begin within 128 bytes. Each is cut at its first NUL, because Redis uses a C
    /// format string.
    pub(crate) fn unknown_command(name: &[u8], arguments: &[impl AsRef<[u8]>]) -> Self {
        let mut quoted = Vec::new();
        for argument in arguments {
            let Some(room) = QUOTED.checked_sub(quoted.len()).filter(|&room| room > 0) else {
                break;
            };
            quoted.push(b'\'');
            quoted.extend_from_slice(quote(argument.as_ref(), room));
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
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const OPEN: Bounds = Bounds {
        limits: ServerLimits::DEFAULT,
        authenticated: true,
    };

    fn parse_all(bytes: &[u8], bounds: Bounds) -> Result<Vec<Vec<Bytes>>, Failure> {
        let mut parser = Parser::default();
        let mut input = BytesMut::from(bytes);
        let mut requests = Vec::new();
        while let Some(request) = parser.next(&mut input, bounds)? {
            requests.push(request);
        }
        Ok(requests)
    }

    #[test]
    fn requests_come_out_whole_however_they_come_in() {
        let bytes = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*-1\r\n*0\r\n*1\r\n$0\r\n\r\n";
        let expected = vec![
            vec![Bytes::from("GET"), Bytes::from("k")],
            vec![Bytes::new()],
        ];
        assert_eq!(parse_all(bytes, OPEN), Ok(expected.clone()));

        let mut parser = Parser::default();
        let mut input = BytesMut::new();
        let mut requests = Vec::new();
        for &byte in bytes {
            input.extend_from_slice(&[byte]);
            requests.extend(parser.next(&mut input, OPEN).unwrap());
        }
        assert_eq!(requests, expected);
        assert!(input.is_empty());
    }

    #[test]
    fn says_what_is_wrong() {
        let long = [b"*".as_slice(), &b"1".repeat(LINE)].concat();
        for (bytes, text) in [
            (b"PING\r\n".as_slice(), "expected '*', got 'P'"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*+1\r\n", "invalid multibulk length"),
            (b"*99999999999\r\n", "invalid multibulk length"),
            (b"*1\r\nfoo\r\n", "expected '$', got 'f'"),
            (b"*1\r\n\r\n", "expected '$', got ' '"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$999999999999\r\n", "invalid bulk length"),
            (b"*1\r\n$4\r\nPINGxx", "expected CRLF after an argument"),
            (b"*1\rx", "expected LF after CR"),
            (&long, "too big mbulk count string"),
        ] {
            let failure = parse_all(bytes, OPEN).unwrap_err();
            assert_eq!(failure, malformed(text));
        }
    }

    #[test]
    fn nothing_grows_past_the_limits() {
        let closed = Bounds {
            authenticated: false,
            ..OPEN
        };
        assert_eq!(
            parse_all(b"*11\r\n", closed),
            Err(malformed("unauthenticated multibulk length"))
        );
        assert_eq!(
            parse_all(b"*1\r\n$16385\r\n", closed),
            Err(malformed("unauthenticated bulk length"))
        );
        assert_eq!(parse_all(b"*10\r\n$16384\r\n", closed), Ok(Vec::new()));

        let limits = ServerLimits {
            request: 5,
            ..ServerLimits::DEFAULT
        };
        let bytes = b"*2\r\n$3\r\nabc\r\n$3\r\n";
        let small = Bounds {
            limits,
            authenticated: true,
        };
        assert_eq!(parse_all(bytes, small), Err(malformed("too big request")));
    }

    #[test]
    fn reads_what_redis_reads() {
        for (text, value) in [
            ("0", 0),
            ("7", 7),
            ("-7", -7),
            ("10", 10),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(integer(text.as_bytes()), Some(value), "{text}");
        }
    }

    #[test]
    fn refuses_what_redis_refuses() {
        for text in [
            "",
            "-",
            "+1",
            "01",
            "-0",
            "-01",
            " 1",
            "1 ",
            "1.0",
            "0x1",
            "1e3",
            "--1",
            "1/",
            "1:",
            "\u{661}",
            "9223372036854775808",
            "-9223372036854775809",
        ] {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(integer(b"1\0"), None);
        assert_eq!(integer(b"\xff"), None);
    }

    #[test]
    fn quotes_what_the_client_said_on_one_line() {
        let failure = Failure::unknown_command(b"f\r\nx\0y", &[b"a\nb".as_slice(), b"c\0d"]);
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
        let failure = Failure::unknown_command(&[b'f'; 200], &[a.as_slice(), &b, b"never"]);
        let expected = format!(
            "ERR unknown command '{}', with args beginning with: '{}' '{}' ",
            "f".repeat(128),
            "a".repeat(100),
            "b".repeat(25)
        );
        assert_eq!(failure.text(), expected.as_bytes());
    }
}
