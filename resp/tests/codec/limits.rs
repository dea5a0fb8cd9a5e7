//! All limits: one below, exactly at the limit, and one above.

use core::assert_matches;

use quorlock_resp::DecodeErrorKind::{BulkLimit, DepthLimit, ElementLimit, FrameLimit, LineLimit};
use quorlock_resp::{DecodeLimits, Decoder};

use crate::harness::{End, frame_len, rejects_within, verdict_within};

#[track_caller]
fn accepts_within(limits: DecodeLimits, stream: impl AsRef<[u8]>) {
    let (frames, end) = verdict_within(limits, stream.as_ref());
    assert_eq!(end, End::Clean);
    assert_eq!(frames.len(), 1);
}

#[test]
fn depth_of_every_aggregate() {
    let nests = [
        ("*1\r\n", ":1\r\n", ""),
        ("%1\r\n+k\r\n", ":1\r\n", ""),
        ("%1\r\n", ":1\r\n", ":1\r\n"),
        ("~1\r\n", ":1\r\n", ""),
        (">1\r\n", ":1\r\n", ""),
        ("|1\r\n", ":1\r\n:1\r\n", ":1\r\n"),
    ];
    for (open, inside, close) in nests {
        let nest = |depth: usize| {
            let mut close = close.repeat(depth);
            if open.starts_with('|') {
                // each level has one more: key, value and the annotated value
                close = ":1\r\n:1\r\n".repeat(depth - 1) + ":1\r\n";
            }
            open.repeat(depth) + inside + &close
        };
        accepts_within(DecodeLimits::DEFAULT, nest(127));
        accepts_within(DecodeLimits::DEFAULT, nest(128));
        rejects_within(
            DecodeLimits::DEFAULT,
            nest(129),
            DepthLimit,
            open.len() * 128,
        );
    }
}

#[test]
fn depth_zero_lets_plain_values_through() {
    let limits = DecodeLimits {
        depth: 0,
        ..DecodeLimits::DEFAULT
    };
    accepts_within(limits, "$1\r\na\r\n");
    for nested in ["*0\r\n", "*1\r\n:1\r\n", "|0\r\n:1\r\n"] {
        rejects_within(limits, nested, DepthLimit, 0);
    }
}

#[test]
fn siblings_do_not_add_up_to_depth() {
    let limits = DecodeLimits {
        depth: 2,
        ..DecodeLimits::DEFAULT
    };
    accepts_within(limits, "*3\r\n*1\r\n:1\r\n*0\r\n|1\r\n:1\r\n:2\r\n~0\r\n");
}

#[test]
fn elements_of_one_aggregate() {
    let limits = DecodeLimits {
        elements: 4,
        ..DecodeLimits::DEFAULT
    };
    accepts_within(limits, "*3\r\n:1\r\n:2\r\n:3\r\n");
    accepts_within(limits, "*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n");
    accepts_within(limits, "%2\r\n:1\r\n:2\r\n:3\r\n:4\r\n");
    rejects_within(limits, "*5\r\n", ElementLimit, 0);
    rejects_within(limits, "%3\r\n", ElementLimit, 0);
    accepts_within(limits, "|1\r\n:1\r\n:2\r\n:3\r\n");
    rejects_within(limits, "|2\r\n", ElementLimit, 0);
}

#[test]
fn elements_are_summed_over_the_frame() {
    let limits = DecodeLimits {
        elements: 4,
        ..DecodeLimits::DEFAULT
    };
    accepts_within(limits, "*2\r\n*1\r\n:1\r\n*1\r\n:1\r\n");
    rejects_within(
        limits,
        "*2\r\n*1\r\n:1\r\n*2\r\n:1\r\n:2\r\n",
        ElementLimit,
        12,
    );
}

#[test]
fn elements_start_anew_with_each_frame() {
    let limits = DecodeLimits {
        elements: 1,
        ..DecodeLimits::DEFAULT
    };
    let (frames, end) = verdict_within(limits, "*1\r\n:1\r\n".repeat(10).as_bytes());
    assert_eq!((frames.len(), end), (10, End::Clean));
}

#[test]
fn bulk_lengths() {
    let limits = DecodeLimits {
        bulk: 5,
        ..DecodeLimits::DEFAULT
    };
    for kind in ["$", "!", "="] {
        accepts_within(limits, format!("{kind}4\r\ntxt:\r\n"));
        accepts_within(limits, format!("{kind}5\r\ntxt:a\r\n"));
        rejects_within(limits, format!("{kind}6\r\n"), BulkLimit, 0);
    }
}

#[test]
fn lines() {
    let limits = DecodeLimits {
        line: 3,
        ..DecodeLimits::DEFAULT
    };
    for kind in ["+", "-", ",", "("] {
        accepts_within(limits, format!("{kind}12\r\n"));
        accepts_within(limits, format!("{kind}123\r\n"));
        rejects_within(limits, format!("{kind}1234\r\n"), LineLimit, 0);
        rejects_within(limits, format!("{kind}1234"), LineLimit, 0);
    }
    let whole = "a".repeat(64 << 10);
    accepts_within(DecodeLimits::DEFAULT, format!("+{whole}\r\n"));
    rejects_within(
        DecodeLimits::DEFAULT,
        format!("+{whole}a\r\n"),
        LineLimit,
        0,
    );
}

#[test]
fn frames() {
    let limits = |frame| DecodeLimits {
        frame,
        ..DecodeLimits::DEFAULT
    };
    for stream in [
        "+OK\r\n",
        ":123\r\n",
        "$3\r\nabc\r\n",
        "*2\r\n:1\r\n$1\r\na\r\n",
        "|1\r\n+a\r\n+b\r\n:1\r\n",
        "#t\r\n",
    ] {
        accepts_within(limits(stream.len() + 1), stream);
        accepts_within(limits(stream.len()), stream);
        let (frames, end) = verdict_within(limits(stream.len() - 1), stream.as_bytes());
        assert_eq!(frames, Vec::<String>::new());
        assert_matches!(end, End::Error(FrameLimit, _), "{stream}");
    }
    rejects_within(limits(12), "*2\r\n:1\r\n$1\r\n", FrameLimit, 8);
}

#[test]
fn limits_wider_than_the_tape_are_cut_to_it() {
    let everything = DecodeLimits {
        depth: usize::MAX,
        elements: usize::MAX,
        bulk: usize::MAX,
        line: usize::MAX,
        frame: usize::MAX,
    };
    rejects_within(everything, "$4294967296\r\n", BulkLimit, 0);
    rejects_within(everything, "*4294967295\r\n", ElementLimit, 0);
    let nest = "*1\r\n".repeat(10_000) + "+a\r\n";
    assert_eq!(
        frame_len(&mut Decoder::new(everything), nest.as_bytes()),
        Ok(Some(nest.len()))
    );
    accepts_within(everything, "+".to_owned() + &"a".repeat(100_000) + "\r\n");
}

/// Nothing recurses: a million levels are read, compared, printed and dropped on a small stack.
#[test]
fn depth_costs_no_stack() {
    let work = || {
        let limits = DecodeLimits {
            depth: usize::MAX,
            ..DecodeLimits::DEFAULT
        };
        let nest = "*1\r\n".repeat(1_000_000) + ":1\r\n";
        let mut frames = [0, 1].map(|_| {
            let mut input = bytes::BytesMut::from(nest.as_str());
            Decoder::new(limits)
                .decode_frame(&mut input)
                .unwrap()
                .unwrap()
        });
        assert_eq!(frames[0], frames[1]);
        let shown = "Array([".repeat(8) + "Array(..)" + &"])".repeat(8);
        assert_eq!(format!("{:?}", frames[0]), format!("Frame({shown})"));
        frames[0] = frames[1].clone();
        let mut out = bytes::BytesMut::new();
        quorlock_resp::encode::value(&mut out, frames[0].value(), quorlock_resp::Protocol::Resp3);
        assert_eq!(out, nest);
    };
    std::thread::Builder::new()
        .stack_size(128 << 10)
        .spawn(work)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn a_reset_decoder_starts_anew() {
    let mut decoder = Decoder::default();
    let error = decoder.decode(b"*1\r\n?").unwrap_err();
    assert_eq!(frame_len(&mut decoder, b"+OK\r\n"), Err(error));
    assert_eq!(
        error.to_string(),
        "unknown type byte at byte 4 of the frame"
    );
    decoder.reset();
    assert_eq!(frame_len(&mut decoder, b"+OK\r\n"), Ok(Some(5)));
    assert_eq!(frame_len(&mut decoder, b"*1\r\n$5\r\nab"), Ok(None));
    decoder.reset();
    assert_eq!(frame_len(&mut decoder, b"+OK\r\n"), Ok(Some(5)));
}

/// The fast path reads lines of up to 1,024 bytes.
#[test]
fn a_line_that_is_one_byte_too_long_for_the_frame() {
    for frame in 1_020..1_030 {
        let limits = DecodeLimits {
            frame,
            ..DecodeLimits::DEFAULT
        };
        let line = |len: usize| format!("+{}\r\n", "x".repeat(len - 3));
        accepts_within(limits, line(frame));
        rejects_within(limits, line(frame + 1), FrameLimit, 0);
    }
}

#[test]
fn the_limit_for_frames_also_ends_an_endless_line() {
    let limits = DecodeLimits {
        frame: 64,
        line: usize::MAX,
        ..DecodeLimits::DEFAULT
    };
    rejects_within(limits, "+".to_owned() + &"x".repeat(65), FrameLimit, 0);
}
