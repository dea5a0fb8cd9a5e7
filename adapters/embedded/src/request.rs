//! Parses requests, which are arrays of bulk strings, and the numbers in them.
//!
//! The parsers of `quorlock-resp` do not fit: Redis has its own error texts for requests, and lower limits for clients
//! without a password. Each argument leaves the input as soon as it is complete, so parsing takes linear time.

use bytes::{Buf, Bytes, BytesMut};

use crate::config::ServerLimits;
use crate::reply::Failure;

/// The state of one connection's parser.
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
            return Err(protocol("expected CRLF after an argument"));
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
                Err(protocol(too_long))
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
            Some(_) => Err(protocol("expected LF after CR")),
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
            .ok_or_else(|| protocol("invalid bulk length"))?;
        if !bounds.authenticated && length > UNAUTHENTICATED_BULK {
            return Err(protocol("unauthenticated bulk length"));
        }
        self.size = self.size.saturating_add(length);
        if self.size > bounds.limits.request {
            return Err(protocol("too big request"));
        }
        Ok(length)
    }
}

/// The number of arguments. 0 for an empty or negative array, which Redis skips.
fn array_length(line: &[u8], bounds: Bounds) -> Result<usize, Failure> {
    let digits = line.strip_prefix(b"*").unwrap_or(line);
    let invalid = || protocol("invalid multibulk length");
    let length = integer(digits).ok_or_else(invalid)?;
    let length = usize::try_from(length.max(0)).map_err(|_| invalid())?;
    if length > bounds.limits.arguments {
        return Err(invalid());
    }
    if !bounds.authenticated && length > UNAUTHENTICATED_ARGUMENTS {
        return Err(protocol("unauthenticated multibulk length"));
    }
    Ok(length)
}

fn protocol(what: &str) -> Failure {
    Failure::of(&[b"ERR Protocol error: ", what.as_bytes()])
}

fn unexpected(wanted: &[u8], found: u8) -> Failure {
    Failure::of(&[
        b"ERR Protocol error: expected '",
        wanted,
        b"', got '",
        &[found],
        b"'",
    ])
}

/// Parses a number.
///
/// This is stricter than Rust's own parser, like `string2ll` of Redis: it accepts no `+`, no leading zeros and no `-0`.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical = match digits {
        [b'0'] => text.len() == 1,
        [first, ..] => first.is_ascii_digit() && *first != b'0',
        [] => false,
    };
    let number = core::str::from_utf8(text).ok()?.parse().ok();
    number.filter(|_| is_canonical)
}

/// Whether these are valid options of a flush: `SYNC`, `ASYNC` or none. They make no difference here.
pub(crate) fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"),
        _ => false,
    }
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
            assert_eq!(failure, protocol(text));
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
            Err(protocol("unauthenticated multibulk length"))
        );
        assert_eq!(
            parse_all(b"*1\r\n$16385\r\n", closed),
            Err(protocol("unauthenticated bulk length"))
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
        assert_eq!(parse_all(bytes, small), Err(protocol("too big request")));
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
}
