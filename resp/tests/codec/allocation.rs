//! A decoder and a buffer that were used before allocate nothing.

use allocation_counter::measure;
use bytes::BytesMut;
use quorlock_resp::encode::{self, Argument, Prepared};
use quorlock_resp::{CommandDecoder, DecodeLimits, Decoder, Value};

/// Typical replies for a lock client: OK, nil, integers, short arrays, pushes and errors.
const CONVERSATION: &[u8] = b"+OK\r\n$-1\r\n_\r\n:1\r\n:1700000000000\r\n*3\r\n:1\r\n:2\r\n:3\r\n\
    $22\r\nabcdefghijklmnopqrstuv\r\n-NOSCRIPT No matching script.\r\n\
    >2\r\n+invalidate\r\n*1\r\n$4\r\nlock\r\n%2\r\n+server\r\n$5\r\nredis\r\n+proto\r\n:3\r\n\
    |1\r\n+ttl\r\n:5\r\n*2\r\n*2\r\n#t\r\n,1.5\r\n~1\r\n(12345678901234567890\r\n";

/// Reads all values of the conversation, one level deep, and counts those that are not null.
fn read_all(decoder: &mut Decoder, mut input: &[u8]) -> usize {
    let mut values = 0;
    while let Some(reply) = decoder.decode(input).unwrap() {
        values += usize::from(reply.value() != Value::Null);
        if let Value::Array(items) | Value::Push(items) = reply.value() {
            values += items.filter(|value| *value != Value::Null).count();
        }
        input = &input[reply.len()..];
    }
    assert_eq!(input, []);
    values
}

#[test]
fn reading_borrowed() {
    let mut decoder = Decoder::default();
    let cold = read_all(&mut decoder, CONVERSATION);
    let cost = measure(|| {
        for _ in 0..10 {
            assert_eq!(read_all(&mut decoder, CONVERSATION), cold);
        }
    });
    assert_eq!(cost.count_total, 0);
}

#[test]
fn reading_borrowed_in_small_pieces() {
    let mut decoder = Decoder::default();
    read_all(&mut decoder, CONVERSATION);
    let cost = measure(|| {
        let mut start = 0;
        for end in 0..=CONVERSATION.len() {
            if let Some(reply) = decoder.decode(&CONVERSATION[start..end]).unwrap() {
                start += reply.len();
            }
        }
        assert_eq!(start, CONVERSATION.len());
    });
    assert_eq!(cost.count_total, 0);
}

/// Keeps all frames of a stream. Returns how many allocations they need, besides the list.
fn allocations_of_frames(stream: &str) -> u64 {
    let mut decoder = Decoder::default();
    // the buffer of a reader is shared after its first large frame
    let mut input = BytesMut::from(format!("${}\r\n{}\r\n{stream}", 200, "x".repeat(200)).as_str());
    let first = decoder.decode_frame(&mut input).unwrap().unwrap();
    assert_eq!(first.bytes().len(), 208);
    let warm = "*16\r\n".to_owned() + &":1\r\n".repeat(16);
    decoder.decode(warm.as_bytes()).unwrap();
    let mut frames = Vec::with_capacity(100);
    let cost = measure(|| {
        while let Some(frame) = decoder.decode_frame(&mut input).unwrap() {
            frames.push(frame);
        }
    });
    assert!(input.is_empty());
    assert_ne!(frames.len(), 0);
    cost.count_total
}

#[test]
fn small_integers_are_owned_without_allocations() {
    assert_eq!(
        allocations_of_frames(":10\r\n:-9999\r\n:-1\r\n:99999\r\n"),
        0
    );
    assert_eq!(allocations_of_frames(":100000\r\n:10\r\n"), 1);
}

#[test]
fn what_a_lock_client_reads_most_is_owned_without_allocations() {
    assert_eq!(allocations_of_frames("+OK\r\n$-1\r\n_\r\n:0\r\n:9\r\n"), 0);
}

/// A loop that reads from a socket ends each turn with a call that finds no bytes.
#[test]
fn a_call_without_bytes_does_not_make_the_next_frame_allocate() {
    let (mut decoder, mut input) = (Decoder::default(), BytesMut::with_capacity(64));
    assert!(decoder.decode_frame(&mut input).unwrap().is_none());
    let cost = measure(|| {
        for reply in ["+OK\r\n", ":1\r\n", ":-2\r\n", "$-1\r\n", "_\r\n"] {
            input.extend_from_slice(reply.as_bytes());
            assert!(decoder.decode_frame(&mut input).unwrap().is_some());
            assert!(decoder.decode_frame(&mut input).unwrap().is_none());
        }
    });
    assert_eq!(cost.count_total, 0);
}

#[test]
fn an_empty_array_is_owned_without_allocations() {
    assert_eq!(allocations_of_frames("*0\r\n*0\r\n*0\r\n"), 0);
    for other in ["~0\r\n", "*1\r\n*0\r\n", "|0\r\n*0\r\n"] {
        assert_eq!(allocations_of_frames(other), 1, "{other:?}");
    }
}

#[test]
fn short_frames_have_one_allocation_of_their_own() {
    for stream in [
        ":1700000000000\r\n",
        "-ERR x\r\n",
        "$3\r\nabc\r\n",
        "%1\r\n+a\r\n*2\r\n~1\r\n#t\r\n_\r\n",
    ] {
        assert_eq!(allocations_of_frames(stream), 1, "{stream:?}");
    }
}

/// The frame needs one allocation. Its tape needs another if there are several values.
#[test]
fn long_frames_share_the_buffer() {
    let bulk = format!("$300\r\n{}\r\n", "x".repeat(300));
    assert_eq!(allocations_of_frames(&bulk), 1);
    assert_eq!(allocations_of_frames(&("*1\r\n".to_owned() + &bulk)), 2);
    let array = "*8\r\n".to_owned() + &":1\r\n".repeat(8);
    assert_eq!(allocations_of_frames(&array), 2);
}

#[test]
fn a_kept_token_does_not_hold_the_read_buffer() {
    let cost = measure(|| {
        let mut input = BytesMut::with_capacity(16 << 10);
        input.extend_from_slice(b"$22\r\nabcdefghijklmnopqrstuv\r\n");
        let frame = Decoder::default()
            .decode_frame(&mut input)
            .unwrap()
            .unwrap();
        assert_eq!(frame.value(), Value::Bulk(b"abcdefghijklmnopqrstuv"));
        core::mem::forget(frame);
    });
    assert!(cost.bytes_current <= 256, "{}", cost.bytes_current);
}

#[test]
fn a_huge_reply_is_not_remembered() {
    let stream = "*1000000\r\n".to_owned() + &"_\r\n".repeat(1_000_000);
    let cost = measure(|| {
        let mut decoder = Decoder::default();
        assert!(decoder.decode(stream.as_bytes()).unwrap().is_some());
        assert!(decoder.decode(b"*1\r\n").unwrap().is_none());
        core::mem::forget(decoder);
    });
    assert!(cost.bytes_current <= 2 << 20, "{}", cost.bytes_current);
}

#[test]
fn a_huge_command_is_not_remembered() {
    let stream = "*1000000\r\n".to_owned() + &"$0\r\n\r\n".repeat(1_000_000);
    let cost = measure(|| {
        let mut decoder = CommandDecoder::new(DecodeLimits::DEFAULT);
        assert!(decoder.decode(&mut stream[..].into()).unwrap().is_some());
        core::mem::forget(decoder);
    });
    assert!(cost.bytes_current <= 2 << 20, "{}", cost.bytes_current);
}

#[test]
fn writing() {
    let prepared = Prepared::new(&[
        b"EVALSHA",
        b"da39a3ee5e6b4b0d3255bfef95601890afd80709",
        b"1",
    ]);
    let mut out = BytesMut::with_capacity(4096);
    let mut write = || {
        out.clear();
        encode::command(
            &mut out,
            &[b"SET", b"key", b"token", b"NX", b"PX", b"10000"],
        );
        let rest = [
            Argument::Text(b"key"),
            Argument::Text(b"token"),
            Argument::Integer(10_000),
        ];
        prepared.command(&mut out, &rest);
        encode::integer(&mut out, i64::MIN);
        encode::double(&mut out, 0.1, quorlock_resp::Protocol::Resp3);
        encode::error(&mut out, b"ERR x");
    };
    write();
    let cost = measure(write);
    assert_eq!(cost.count_total, 0);
}
