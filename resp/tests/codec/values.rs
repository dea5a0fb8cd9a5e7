//! Operations on values: comparing, writing and printing.

use bytes::BytesMut;
use quorlock_resp::{DecodeErrorKind, Decoder, Frame, Protocol, Value, encode};

/// Two different values of each type, in RESP3.
const PAIRS: [(&str, &str); 13] = [
    ("(12\r\n", "(13\r\n"),
    ("#t\r\n", "#f\r\n"),
    ("$1\r\na\r\n", "$1\r\nb\r\n"),
    ("!1\r\na\r\n", "!1\r\nb\r\n"),
    (",1.5\r\n", ",2.5\r\n"),
    ("-a\r\n", "-b\r\n"),
    (":1\r\n", ":2\r\n"),
    ("+a\r\n", "+b\r\n"),
    ("=5\r\ntxt:a\r\n", "=5\r\nmkd:a\r\n"),
    ("*2\r\n+a\r\n:1\r\n", "*2\r\n+a\r\n:2\r\n"),
    (">2\r\n+a\r\n*1\r\n_\r\n", ">2\r\n+a\r\n*1\r\n#t\r\n"),
    ("~2\r\n+a\r\n,1\r\n", "~2\r\n+b\r\n,1\r\n"),
    ("%1\r\n+a\r\n:1\r\n", "%1\r\n+b\r\n:1\r\n"),
];

fn frame(stream: &str) -> Frame {
    let mut input = BytesMut::from(stream);
    let frame = Decoder::default().decode_frame(&mut input);
    frame.unwrap().unwrap()
}

#[test]
fn values_are_equal_to_themselves_and_to_no_other() {
    let all: Vec<Frame> = PAIRS
        .iter()
        .flat_map(|(one, other)| [frame(one), frame(other)])
        .chain([frame("_\r\n"), frame("*0\r\n"), frame("~0\r\n")])
        .collect();
    for (at, one) in all.iter().enumerate() {
        for (place, other) in all.iter().enumerate() {
            assert_eq!(one == other, at == place, "{one:?} and {other:?}");
            assert_eq!(one.value() == other.value(), at == place);
        }
    }
}

#[test]
fn doubles_without_digits_are_written_as_they_are() {
    for (number, text) in [
        (0.0, ",0\r\n"),
        (-0.0, ",-0\r\n"),
        (f64::INFINITY, ",inf\r\n"),
        (f64::NEG_INFINITY, ",-inf\r\n"),
        (f64::NAN, ",nan\r\n"),
    ] {
        let mut out = BytesMut::new();
        encode::double(&mut out, number, Protocol::Resp3);
        assert_eq!(out, text);
    }
}

#[test]
fn attributes_make_a_difference_and_the_kind_of_null_makes_none() {
    assert_eq!(frame("$-1\r\n"), frame("_\r\n"));
    assert_ne!(frame("|1\r\n+a\r\n:1\r\n:7\r\n"), frame(":7\r\n"));
}

#[test]
fn every_reply_can_be_written_again() {
    let others = [
        "_\r\n",
        "*0\r\n",
        // details that a proxy could lose without notice
        "|1\r\n+ttl\r\n:3600\r\n$1\r\na\r\n",
        "|1\r\n+a\r\n:1\r\n|0\r\n*1\r\n|1\r\n+b\r\n:2\r\n:3\r\n",
        "-ERR user_script:1: x\ny\rz\r\r\n",
        "*1\r\n+card: 3\nmin: 1\r\n",
    ];
    let pairs = PAIRS.into_iter().flat_map(|(one, other)| [one, other]);
    for stream in pairs.chain(others) {
        let frame = frame(stream);
        let mut out = BytesMut::new();
        encode::reply(&mut out, frame.as_reply(), Protocol::Resp3);
        assert_eq!(out, stream);
        let mut decoder = Decoder::default();
        let reply = decoder.decode(stream.as_bytes()).unwrap().unwrap();
        encode::reply(&mut out, reply, Protocol::Resp3);
        assert_eq!(out, stream.repeat(2));
    }
}

/// the replies to an aborted `EXEC`, and to `GEOPOS` for an unknown member
#[test]
fn a_null_array_stays_an_array_in_resp2() {
    for stream in ["*-1\r\n", "*2\r\n*-1\r\n$-1\r\n"] {
        let mut out = BytesMut::new();
        encode::reply(&mut out, frame(stream).as_reply(), Protocol::Resp2);
        assert_eq!(out, stream);
        assert_eq!(frame(stream).bytes(), stream.as_bytes());
        assert_eq!(frame(stream), frame(&stream.replace("*-1", "_")));
    }
}

#[test]
fn resp2_has_no_attributes() {
    let frame = frame("|1\r\n+a\r\n:1\r\n%1\r\n+b\r\n|0\r\n#t\r\n");
    let mut out = BytesMut::new();
    encode::reply(&mut out, frame.as_reply(), Protocol::Resp2);
    assert_eq!(out, "*2\r\n+b\r\n:1\r\n");
}

/// a caller can build a value whose text looks like a reply of its own
#[test]
fn no_text_ends_its_line() {
    let texts = [
        Value::Simple(b"a\r\n+b"),
        Value::Error(b"a\r\n+b"),
        Value::BigNumber(b"1\r\n+b"),
    ];
    for value in texts {
        let mut out = BytesMut::new();
        encode::value(&mut out, value, Protocol::Resp3);
        // some clients end a line at the first LF
        let end = out.iter().position(|byte| b"\r\n".contains(byte));
        assert_eq!(end, Some(out.len() - 2));
    }
}

#[test]
fn pushes_are_told_apart() {
    assert!(frame(">1\r\n+a\r\n").is_push());
    assert!(frame("|1\r\n+a\r\n:1\r\n>1\r\n+a\r\n").is_push());
    assert!(!frame("*1\r\n+a\r\n").is_push());
    assert!(!frame("+a\r\n").is_push());
}

#[test]
fn a_reply_shows_its_text_and_its_elements() {
    for (stream, shown) in [
        (
            "-WRONGTYPE not \"a\" list\n\r\n",
            r#"Error(b"WRONGTYPE not \"a\" list\n")"#,
        ),
        (
            "*3\r\n:1\r\n$2\r\n\u{e9}\r\n_\r\n",
            r#"Array([Integer(1), Bulk(b"\xc3\xa9"), Null])"#,
        ),
        (
            "%1\r\n+a\r\n~2\r\n#t\r\n,1\r\n",
            r#"Map({Simple(b"a"): Set([Boolean(true), Double(1.0)])})"#,
        ),
        (
            ">2\r\n!1\r\na\r\n(12\r\n",
            r#"Push([BulkError(b"a"), BigNumber(b"12")])"#,
        ),
        ("=5\r\ntxt:a\r\n", r#"Verbatim(b"txt:a")"#),
        (
            "|1\r\n+ttl\r\n:9\r\n+a\r\n",
            r#"|{Simple(b"ttl"): Integer(9)}, Simple(b"a")"#,
        ),
    ] {
        let mut decoder = Decoder::default();
        let reply = decoder.decode(stream.as_bytes()).unwrap().unwrap();
        assert_eq!(format!("{reply:?}"), format!("Reply({shown})"));
        assert_eq!(format!("{:?}", frame(stream)), format!("Frame({shown})"));
    }
}

#[test]
fn errors_say_what_and_where() {
    let error = Decoder::default().decode(b"_x\r\n").unwrap_err();
    assert_eq!(error.kind(), DecodeErrorKind::Terminator);
    assert_eq!(error.to_string(), "CR LF expected at byte 1 of the frame");
}

#[test]
fn a_bulk_of_several_pieces_is_one_bulk() {
    let none: &[&[u8]] = &[];
    for pieces in [none, &[b""], &[b"{job}", b"", b":count"]] {
        let (mut joined, mut whole) = (BytesMut::new(), BytesMut::new());
        encode::bulk_of(&mut joined, pieces);
        encode::bulk(&mut whole, &pieces.concat());
        assert_eq!(joined, whole);
    }
}

/// The methods of a value give the same result in both protocols.
#[test]
fn both_protocols_have_the_same_accessors() {
    for (resp2, resp3) in [(":1\r\n", "#t\r\n"), (":0\r\n", "#f\r\n")] {
        let truth = Some(resp2 == ":1\r\n");
        assert_eq!(frame(resp2).value().as_bool(), truth);
        assert_eq!(frame(resp3).value().as_bool(), truth);
    }
    assert_eq!(frame(":2\r\n").value().as_bool(), None);
    for stream in ["$3\r\n1.5\r\n", ",1.5\r\n", "+1.5\r\n"] {
        assert_eq!(frame(stream).value().as_double(), Some(1.5));
        assert_eq!(frame(stream).value().as_int(), None);
    }
    for stream in [":-12\r\n", "$3\r\n-12\r\n", "+-12\r\n", "(-12\r\n"] {
        assert_eq!(frame(stream).value().as_int(), Some(-12));
        assert_eq!(frame(stream).value().as_double(), Some(-12.0));
    }
    for stream in ["%1\r\n+a\r\n:7\r\n", "*2\r\n$1\r\na\r\n:7\r\n"] {
        let fields = frame(stream);
        let fields = fields.value().as_pairs().unwrap();
        assert_eq!(fields.get("a"), Some(Value::Integer(7)));
        assert_eq!(fields.get("b"), None);
    }
    assert_eq!(frame("*1\r\n:7\r\n").value().as_pairs(), None);
    // `ZRANGE .. WITHSCORES` in RESP3: the first member with its score is no key
    let scores = frame("*2\r\n*2\r\n+a\r\n,1\r\n*2\r\n+b\r\n,2\r\n");
    assert_eq!(scores.value().as_pairs(), None);
    for stream in [
        "*2\r\n:1\r\n:2\r\n",
        "~2\r\n:1\r\n:2\r\n",
        ">2\r\n:1\r\n:2\r\n",
    ] {
        let numbers = frame(stream);
        let numbers = numbers.value().as_items().unwrap();
        assert_eq!(numbers.filter_map(|it| it.as_int()).sum::<i64>(), 3);
    }
}

#[test]
fn an_accessor_wants_its_type() {
    for stream in ["$1\r\na\r\n", "+a\r\n", "=5\r\ntxt:a\r\n"] {
        let frame = frame(stream);
        assert_eq!(frame.value().as_bytes(), Some(&b"a"[..]));
        assert_eq!(frame.value().as_str(), Some("a"));
        assert_eq!(frame.value().as_error(), None);
    }
    for stream in ["-ERR x\r\n", "!5\r\nERR x\r\n"] {
        let frame = frame(stream);
        assert_eq!(frame.value().as_error(), Some(&b"ERR x"[..]));
        assert_eq!(frame.value().as_bytes(), None);
    }
    assert_eq!(frame("$1\r\n\u{0}\r\n").value().as_str(), Some("\0"));
    assert!(frame("$-1\r\n").value().is_null());
    for stream in ["$-1\r\n", "%0\r\n", "*0\r\n"] {
        let frame = frame(stream);
        assert_eq!(frame.value().as_bytes(), None);
        assert_eq!(frame.value().as_int(), None);
        assert_eq!(frame.value().as_double(), None);
        assert_eq!(frame.value().as_bool(), None);
    }
    assert_eq!(frame("%0\r\n").value().as_items(), None);
}
