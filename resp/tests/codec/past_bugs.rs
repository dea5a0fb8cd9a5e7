//! Bugs of other decoders, ordered by where they were reported.

use core::fmt::Write as _;

use allocation_counter::measure;
use bytes::BytesMut;
use quorlock_resp::DecodeErrorKind::{ElementLimit, LineLimit, Terminator, Type};
use quorlock_resp::{DecodeLimits, Decoder};

use crate::harness::{End, accepts, frame_len, rejects, verdict_within};

/// CVE-2021-32765 (hiredis, GHSA-hfm9-39pp-55p2): the number of elements times their size overflows.
#[test]
fn count_times_size() {
    for shift in [31, 32, 59, 60, 61, 62] {
        for count in [(1_u64 << shift) - 1, 1 << shift, (1 << shift) + 1] {
            rejects(format!("*{count}\r\n"), ElementLimit, 0);
        }
    }
}

/// hiredis #1322 (2026) and redis-rs 765075f (2024): the number of entries times two overflows.
#[test]
fn entries_times_two() {
    for count in [i64::MAX, i64::MAX / 2, i64::MAX / 2 + 1] {
        rejects(format!("%{count}\r\n"), ElementLimit, 0);
        rejects(format!("|{count}\r\n"), ElementLimit, 0);
    }
}

/// resp-rs #52: 121 KB of nested headers reserved 351 MB. Here, a frame needs at most its tape: 16 bytes for each value that
/// has arrived, and up to three times that while the tape grows.
#[test]
fn memory_follows_what_arrived() {
    let mut headers = String::new();
    for _ in 0..100 {
        headers.push_str("*10000\r\n");
    }
    for stream in [
        headers,
        "*1000000\r\n".to_owned() + &"_\r\n".repeat(100_000),
    ] {
        let values = stream.matches("\r\n").count() as u64;
        let cost = measure(|| {
            let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
            assert!(decoder.decode(stream.as_bytes()).unwrap().is_none());
        });
        assert!(
            cost.bytes_max <= 3 * 16 * values + 1024,
            "{} bytes",
            cost.bytes_max
        );
    }
}

/// `HGETALL` with 600,000 fields in both protocols, and `LRANGE` with 1,100,000 elements.
#[test]
fn large_answers_pass_within_the_default_limits() {
    for (header, values) in [
        ("*1200000", 1_200_000),
        ("%600000", 1_200_000),
        ("*1100000", 1_100_000),
    ] {
        let stream = format!("{header}\r\n{}", "$1\r\nx\r\n".repeat(values));
        let mut decoder = Decoder::default();
        let reply = decoder.decode(stream.as_bytes()).unwrap();
        assert_eq!(reply.unwrap().len(), stream.len(), "{header}");
    }
}

/// resp-rs #59 and #66, hiredis 1.5, respite: an attribute counts as an element, so all later replies are wrong by one.
#[test]
fn attributes_at_every_position() {
    let attribute = "|1\r\n+a\r\n:0\r\n";
    let elements = [":1\r\n", "*1\r\n:2\r\n", "$1\r\n3\r\n"];
    for mask in 0..8 {
        let mut stream = "*3\r\n".to_owned();
        for (place, element) in elements.iter().enumerate() {
            if mask >> place & 1 == 1 {
                stream.push_str(attribute);
            }
            stream.push_str(element);
        }
        let (frames, end) = verdict_within(DecodeLimits::DEFAULT, (stream + ":4\r\n").as_bytes());
        assert_eq!(end, End::Clean);
        let plain = frames[0].replace("|{+a=:0}", "");
        assert_eq!([plain.as_str(), &frames[1]], ["*[:1 *[:2] $3]", ":4"]);
    }
}

/// resp-rs #65 and #68: only one of two code paths notices a CR without LF. This tries all positions in lines of about eight
/// bytes.
#[test]
fn bare_line_ends_at_every_place() {
    for width in 1..=20_usize {
        for place in 0..width {
            let line = |byte| {
                let mut text = vec![b'x'; width];
                text[place] = byte;
                [b"+", text.as_slice(), b"\r\n"].concat()
            };
            rejects(line(b'\r'), Terminator, 2 + place);
            let shown = format!("+{}\\n{}", "x".repeat(place), "x".repeat(width - place - 1));
            accepts(line(b'\n'), &[&shown]);
        }
    }
}

/// resp-rs #69 and #71: a line without an end blocks the parser, and is searched again and again.
#[test]
fn unterminated_lines() {
    let line = "x".repeat(70_000);
    rejects(format!("+{line}"), LineLimit, 0);
    rejects(format!("+{line}\r\n"), LineLimit, 0);
}

/// resp-rs #77 (`:+0` decoded as 2510) and #80 (`i64::MIN` overflows): all code paths must read the same digits.
#[test]
fn signs_and_extremes_on_every_path() {
    accepts(
        ":+0\r\n*3\r\n:+0\r\n:-9223372036854775808\r\n:9223372036854775807\r\n",
        &[":0", "*[:0 :-9223372036854775808 :9223372036854775807]"],
    );
}

/// hiredis 1091975, 7bef042, bc8d837, #830, #1030: lengths are cut to 32 bits.
#[test]
fn lengths_around_32_bits() {
    use quorlock_resp::DecodeErrorKind::BulkLimit;
    let wide = DecodeLimits {
        bulk: usize::MAX,
        frame: usize::MAX,
        ..DecodeLimits::DEFAULT
    };
    for length in [u64::from(u32::MAX) + 1, u64::from(u32::MAX) + 2, 1 << 33] {
        let stream = format!("${length}\r\n\r\n");
        crate::harness::rejects_within(wide, stream, BulkLimit, 0);
    }
    for length in [1_u64 << 31, (1 << 31) + 1, u64::from(u32::MAX)] {
        let stream = format!("${length}\r\n\r\n");
        assert_eq!(verdict_within(wide, stream.as_bytes()), (vec![], End::More));
    }
}

/// The three streams of redis/tests/unit/protocol.tcl after which a server misreads all later input.
#[test]
fn desync_streams_of_the_server_tests() {
    use quorlock_resp::DecodeErrorKind::Length;
    rejects("\0junk", Type, 0);
    rejects("*\0junk", Length, 1);
    rejects("$\0junk", Length, 1);
}

/// redis-protocol, resp-rs and redis-async start again at each read, which takes quadratic time. Here, the decoder's own
/// counter shows that it examines each byte at most twice.
#[test]
fn no_byte_is_examined_a_third_time() {
    let mut array = "*2000\r\n".to_owned();
    for number in 0..1000_u32 {
        write!(
            array,
            ":{}\r\n$3\r\nabc\r\n",
            number.wrapping_mul(2_654_435_761)
        )
        .unwrap();
    }
    let line = format!("+{}\r\n", "x".repeat(60_000));
    let mixed = "*2\r\n,3.25\r\n(123456789012345678901234567890\r\n$-1\r\n_\r\n#t\r\n".repeat(200)
        + &"*1\r\n$5\r\nabcde\r\n|1\r\n+a\r\n+b\r\n-ERR x\r\n".repeat(200);
    let bulk = format!("${}\r\n{}\r\n", 100_000, "x".repeat(100_000));
    for stream in [array, line, mixed, bulk] {
        for size in [1, 2, 3, 5, 8, 13, 64, 1448, usize::MAX] {
            let mut decoder = Decoder::default();
            let mut start = 0;
            let mut end = 0;
            while end < stream.len() {
                end = end.saturating_add(size).min(stream.len());
                while let Some(len) =
                    frame_len(&mut decoder, &stream.as_bytes()[start..end]).unwrap()
                {
                    start += len;
                }
            }
            assert_eq!(start, stream.len());
            assert!(
                decoder.examined() <= 2 * stream.len() as u64,
                "{} of {} bytes in pieces of {size}",
                decoder.examined(),
                stream.len()
            );
        }
    }
}

/// The counter includes lines, but not the text of bulk strings. The test above relies on it.
#[test]
fn the_count_of_what_is_examined_is_true() {
    let examined = |stream: &str| {
        let mut decoder = Decoder::default();
        let mut input = BytesMut::from(stream);
        while let Some(frame) = decoder.decode_frame(&mut input).unwrap() {
            assert!(!frame.is_push());
        }
        assert!(input.is_empty());
        decoder.examined()
    };
    for stream in [":12345\r\n", "+OK\r\n", "*2\r\n:1\r\n,1.5\r\n"] {
        let len = stream.len() as u64;
        assert_eq!(examined(stream), len, "{stream:?}");
        assert_eq!(examined(&stream.repeat(10)), 10 * len, "{stream:?}");
    }
    // lines without a usual form, without their type bytes: they are examined once more, to try a usual form or to compute
    // the value
    assert_eq!(examined("(12345\r\n"), 7 + 7);
    assert_eq!(examined(",1.2345678\r\n"), 11 + 9);
    // the same for a header whose text is incomplete
    let mut decoder = Decoder::default();
    assert!(decoder.decode(b"$100\r\na text").unwrap().is_none());
    assert_eq!(decoder.examined(), 5 + 5);
    // the rest of a line that arrived in parts is counted when it arrives
    let mut decoder = Decoder::default();
    assert!(decoder.decode(b"+a line").unwrap().is_none());
    let before = decoder.examined();
    assert!(decoder.decode(b"+a line of some words").unwrap().is_none());
    assert_eq!(decoder.examined() - before, 14);
    for len in [20, 64, 100_000] {
        let stream = format!("${len}\r\n{}\r\n", "x".repeat(len));
        assert!(examined(&stream) <= 20, "{}", examined(&stream));
        let two = format!("*2\r\n{stream}{stream}");
        assert!(examined(&two) <= 44, "{}", examined(&two));
        let mut decoder = Decoder::default();
        let begun = format!("*3\r\n{stream}{stream}");
        assert!(decoder.decode(begun.as_bytes()).unwrap().is_none());
        assert!(decoder.examined() <= 44, "{}", decoder.examined());
    }
}

/// All other Rust decoders are slow with a string of 16 MiB in small reads, because they give the reader no hint.
#[test]
fn large_bulks_say_how_much_to_reserve() {
    let mut decoder = Decoder::default();
    let mut input = b"$16777216\r\n".to_vec();
    assert_eq!(frame_len(&mut decoder, &input), Ok(None));
    assert_eq!(decoder.needed(), 16 << 10);
    input.resize(1 << 20, b'x');
    assert_eq!(frame_len(&mut decoder, &input), Ok(None));
    assert_eq!(decoder.needed(), 1 << 20);
    input.resize(11 + (16 << 20), b'x');
    assert_eq!(frame_len(&mut decoder, &input), Ok(None));
    assert_eq!(decoder.needed(), 2);
    input.push(b'\r');
    assert_eq!(frame_len(&mut decoder, &input), Ok(None));
    assert_eq!(decoder.needed(), 1);
    input.push(b'\n');
    assert_eq!(frame_len(&mut decoder, &input), Ok(Some(input.len())));
    assert_eq!(decoder.needed(), 1);
}
