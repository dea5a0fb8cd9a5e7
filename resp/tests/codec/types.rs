//! All types of RESP2 and RESP3, in the forms that servers send.

use quorlock_resp::Frame;

use crate::harness::{accepts, rejects, waits};
use quorlock_resp::DecodeErrorKind::{Boolean, Terminator, Type, Verbatim};

#[test]
fn simple_strings() {
    accepts("+OK\r\n+QUEUED\r\n+\r\n", &["+OK", "+QUEUED", "+"]);
}

#[test]
fn errors() {
    accepts(
        "-NOSCRIPT No matching script. Please use EVAL.\r\n-\r\n",
        &["-NOSCRIPT No matching script. Please use EVAL.", "-"],
    );
}

#[test]
fn bulk_strings() {
    accepts(
        "$3\r\nabc\r\n$0\r\n\r\n$6\r\na\r\n$1\r\r\n",
        &["$abc", "$", "$a\\r\\n$1\\r"],
    );
    waits("$3\r\nabc");
    waits("$3\r\nabc\r");
}

#[test]
fn bulk_strings_of_every_width_of_length() {
    for len in [
        1, 9, 10, 11, 71, 72, 73, 99, 100, 101, 999, 1000, 9999, 10_000, 99_999, 100_000,
    ] {
        let body = "x".repeat(len);
        let stream = format!("${len}\r\n{body}\r\n:1\r\n");
        accepts(stream, &[&format!("${body}"), ":1"]);
    }
}

#[test]
fn bulk_errors() {
    accepts("!10\r\nERR a\r\nb c\r\n", &["!ERR a\\r\\nb c"]);
    accepts("!0\r\n\r\n", &["!"]);
}

#[test]
fn nulls_of_all_three_kinds() {
    accepts("_\r\n$-1\r\n*-1\r\n", &["_", "_", "_"]);
    accepts("*3\r\n_\r\n$-1\r\n*-1\r\n", &["*[_ _ _]"]);
}

#[test]
fn arrays() {
    accepts(
        "*0\r\n*3\r\n:1\r\n$1\r\na\r\n*2\r\n+x\r\n*0\r\n",
        &["*[]", "*[:1 $a *[+x *[]]]"],
    );
    waits("*2\r\n:1\r\n");
}

#[test]
fn arrays_of_every_small_length() {
    for len in 0..20 {
        let shown = vec![":1"; len].join(" ");
        let stream = format!("*{len}\r\n{}+OK\r\n", ":1\r\n".repeat(len));
        accepts(stream, &[&format!("*[{shown}]"), "+OK"]);
    }
}

#[test]
fn errors_inside_arrays() {
    accepts(
        "*2\r\n-WRONGTYPE Operation\r\n!3\r\nERR\r\n",
        &["*[-WRONGTYPE Operation !ERR]"],
    );
}

#[test]
fn booleans() {
    accepts("#t\r\n#f\r\n", &["#true", "#false"]);
    for malformed in ["#T\r\n", "#1\r\n", "#\r\n"] {
        rejects(malformed, Boolean, 1);
    }
    rejects("#tr\r\n", Terminator, 2);
    waits("#");
    waits("#t\r");
}

#[test]
fn sets_and_maps_keep_order_and_duplicates() {
    accepts("~3\r\n:2\r\n:1\r\n:2\r\n", &["~[:2 :1 :2]"]);
    accepts("%2\r\n+a\r\n:1\r\n+a\r\n:2\r\n", &["%{+a=:1 +a=:2}"]);
    accepts("%0\r\n~0\r\n", &["%{}", "~[]"]);
}

#[test]
fn maps_may_have_any_value_as_key() {
    accepts(
        "%2\r\n*1\r\n:1\r\n_\r\n%1\r\n,0.5\r\n#t\r\n~0\r\n",
        &["%{*[:1]=_ %{,0.5=#true}=~[]}"],
    );
}

#[test]
fn verbatim_strings() {
    accepts("=8\r\ntxt:abcd\r\n", &["=txt:abcd"]);
    accepts("=4\r\nmkd:\r\n", &["=mkd:"]);
    for len in 0..4 {
        let short = format!("={len}\r\n{}\r\n", &"txt:"[..len]);
        rejects(short, Verbatim, 0);
    }
    rejects("=5\r\ntxt_a\r\n", Verbatim, 7);
}

/// The specification of RESP3 also has strings and arrays that end with a marker. No server sends them.
#[test]
fn streamed_types_are_refused() {
    use quorlock_resp::DecodeErrorKind::Length;
    for kind in ["$", "*", "~", "%", ">", "|", "!", "="] {
        rejects(format!("{kind}?\r\n"), Length, 1);
    }
}

#[test]
fn unknown_types() {
    for byte in 0..=u8::MAX {
        if !b"+-:$*_#,(!=~%>|".contains(&byte) {
            rejects([byte, b'x'], Type, 0);
        }
    }
}

#[test]
fn frames_are_equal_by_content() {
    let frame = |bytes: &str| -> Frame {
        let mut input = bytes::BytesMut::from(bytes);
        quorlock_resp::Decoder::default()
            .decode_frame(&mut input)
            .unwrap()
            .unwrap()
    };
    let same = [
        ("$-1\r\n", "_\r\n"),
        (",nan\r\n", ",-nan\r\n"),
        (":+5\r\n", ":5\r\n"),
        ("*1\r\n%1\r\n+a\r\n,1.0\r\n", "*1\r\n%1\r\n+a\r\n,1\r\n"),
    ];
    for (left, right) in same {
        assert_eq!(frame(left), frame(right));
        assert_eq!(frame(left), frame(left).clone());
    }
    let different = [
        ("*1\r\n:1\r\n", "~1\r\n:1\r\n"),
        ("*1\r\n:1\r\n", "*1\r\n:2\r\n"),
        ("*2\r\n*1\r\n:1\r\n:2\r\n", "*2\r\n*2\r\n:1\r\n:2\r\n:3\r\n"),
        ("*2\r\n*0\r\n:1\r\n", "*1\r\n*1\r\n:1\r\n"),
        ("+a\r\n", "$1\r\na\r\n"),
        ("*1\r\n+a\r\n", "*1\r\n+b\r\n"),
        (",0\r\n", ",-0\r\n"),
        ("|1\r\n+a\r\n+b\r\n:1\r\n", ":1\r\n"),
        ("#t\r\n", "#f\r\n"),
        ("=5\r\ntxt:a\r\n", "=5\r\nmkd:a\r\n"),
    ];
    for (left, right) in different {
        assert_ne!(frame(left), frame(right), "{left} {right}");
    }
}
