//! Commands as a server reads them: arrays, and lines that people type.

use bytes::BytesMut;
use quorlock_resp::DecodeErrorKind::{
    Argument, BulkLimit, DepthLimit, FrameLimit, LineLimit, Quotes,
};
use quorlock_resp::{CommandDecoder, DecodeError, DecodeLimits};

/// The commands of a stream, with their arguments in brackets, and the remaining bytes or the error.
type Verdict = (Vec<String>, Result<Vec<u8>, DecodeError>);

/// The result for a stream. It must be the same for pieces of any size.
fn read(limits: DecodeLimits, stream: &[u8]) -> Verdict {
    let whole = read_in_pieces(limits, stream, stream.len().max(1));
    for size in [1, 2, 3, 7] {
        assert_eq!(
            read_in_pieces(limits, stream, size),
            whole,
            "pieces of {size}"
        );
    }
    whole
}

fn read_in_pieces(limits: DecodeLimits, stream: &[u8], size: usize) -> Verdict {
    let mut decoder = CommandDecoder::new(limits);
    let mut input = BytesMut::new();
    let mut commands = Vec::new();
    for piece in stream.chunks(size) {
        input.extend_from_slice(piece);
        loop {
            let before = input.clone();
            match decoder.decode(&mut input) {
                Ok(Some(command)) => {
                    let shown = command
                        .arguments()
                        .map(|argument| format!("[{}]", argument.escape_ascii()));
                    commands.push(shown.collect());
                }
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(input, before, "the input is left as it was");
                    assert_eq!(decoder.decode(&mut input), Err(error), "errors are sticky");
                    return (commands, Err(error));
                }
            }
        }
    }
    (commands, Ok(input.to_vec()))
}

#[track_caller]
fn accepts(stream: &str, commands: &[&str]) {
    let (found, rest) = read(DecodeLimits::DEFAULT, stream.as_bytes());
    assert_eq!(found, commands);
    assert_eq!(rest, Ok(Vec::new()));
}

#[track_caller]
fn rejects(limits: DecodeLimits, stream: &str, kind: quorlock_resp::DecodeErrorKind) {
    let (found, error) = read(limits, stream.as_bytes());
    assert!(found.is_empty(), "{found:?}");
    assert_eq!(error.map_err(|it| it.kind()), Err(kind), "{stream:?}");
}

#[test]
fn arrays_of_bulk_strings() {
    accepts(
        "*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$4\r\n\r\n*1\r\n",
        &["[PING]", "[SET][a][\\r\\n*1]"],
    );
    let long = "$1\r\nx\r\n".repeat(20);
    accepts(&format!("*20\r\n{long}"), &[&"[x]".repeat(20)]);
}

#[test]
fn lines_of_words() {
    accepts("PING\r\nping\n", &["[PING]", "[ping]"]);
    accepts("  set a \t b  \r\n", &["[set][a][b]"]);
    // as in C, a vertical tab is a space between words, but does not end a word
    accepts("\x0bset 'a'\x0bb\x0b c\n", &["[set][a][b\\x0b][c]"]);
    accepts(
        "PING\r\n*1\r\n$4\r\nPING\r\nGET a\r\n",
        &["[PING]", "[PING]", "[GET][a]"],
    );
}

/// The expected values are the replies of Redis 7.0 to `ECHO`.
#[test]
fn quotes() {
    for (word, read) in [
        (r#""""#, ""),
        ("''", ""),
        (r#""two words""#, "two words"),
        (r#"half"and half""#, "halfand half"),
        (r#""\x41\x5A\n\r\t\a\b\"\\\q""#, r#"AZ\n\r\t\x07\x08\"\\q"#),
        (r#""\x4g\x""#, "x4gx"),
        (r"'it\'s \n'", r"it\'s \\n"),
        (r#"'"'"#, r#"\""#),
    ] {
        accepts(&format!("ECHO {word}\r\n"), &[&format!("[ECHO][{read}]")]);
    }
    for line in [
        r#"ECHO "a"#,
        "ECHO 'a",
        r#"ECHO "a"b"#,
        "ECHO 'a'b",
        r#"ECHO "a\"#,
    ] {
        rejects(DecodeLimits::DEFAULT, &format!("{line}\r\n"), Quotes);
    }
}

#[test]
fn nothing_at_all() {
    accepts(
        "\r\n\n*0\r\n*-1\r\n  \r\nPING\r\n",
        &["", "", "", "", "", "[PING]"],
    );
}

#[test]
fn arguments_are_bulk_strings() {
    for argument in [":1\r\n", "+a\r\n", "$-1\r\n", "*1\r\n", "|0\r\n$1\r\na\r\n"] {
        // the decoder does not wait for the other arguments
        for before in ["*1\r\n", "*1000\r\n$1\r\na\r\n"] {
            let stream = format!("{before}{argument}");
            rejects(DecodeLimits::DEFAULT, &stream, Argument);
        }
    }
    let flat = DecodeLimits {
        depth: 0,
        ..DecodeLimits::DEFAULT
    };
    rejects(flat, "*1\r\n", DepthLimit);
}

#[test]
fn limits() {
    let limits = DecodeLimits {
        line: 4,
        bulk: 4,
        ..DecodeLimits::DEFAULT
    };
    assert_eq!(read(limits, b"PING\nPING\r\n").0, ["[PING]", "[PING]"]);
    for line in ["PINGS", "PINGS\r\n", "PING\r\r\n", "PING\r "] {
        rejects(limits, line, LineLimit);
    }
    rejects(limits, "*1\r\n$5\r\n", BulkLimit);
    let limits = DecodeLimits {
        frame: 4,
        ..DecodeLimits::DEFAULT
    };
    rejects(limits, "PINGS", FrameLimit);
}

#[test]
fn the_end_of_a_line_counts_towards_the_frame() {
    let limits = DecodeLimits {
        frame: 20,
        ..DecodeLimits::DEFAULT
    };
    for end in ["\n", "\r\n"] {
        let line = |len: usize| format!("{:1$}{end}", "PING", len - end.len());
        assert_eq!(read(limits, line(20).as_bytes()).0, ["[PING]"]);
        rejects(limits, &line(21), FrameLimit);
    }
}

/// a proxy passes a line on as an array, which every server accepts
#[test]
fn a_line_becomes_an_array() {
    let mut input = BytesMut::from("get 'a b'\r\n");
    let command = CommandDecoder::new(DecodeLimits::DEFAULT).decode(&mut input);
    let command = command.unwrap().unwrap();
    assert_eq!(command.bytes(), b"*2\r\n$3\r\nget\r\n$3\r\na b\r\n");
}
