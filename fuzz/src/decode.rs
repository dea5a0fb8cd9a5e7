//! Any bytes with any limits: the decoder does not panic, and owned and borrowed replies are the same.

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_resp::{DecodeError, DecodeLimits, Decoder, Frame, Protocol, encode};

/// Reads the whole stream. Checks that
/// - borrowed and owned replies are the same;
/// - every frame ends where a line or a bulk string can end;
/// - a frame can be written in both protocols, and its RESP3 form decodes to the same value;
/// - the work of the decoder is linear in the length of the stream.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    let limits = limits(&mut source);
    let stream = source.take_rest();
    let outcome = read(limits, [stream]);
    assert!(
        outcome.examined <= 2 * stream.len() as u64,
        "{} bytes examined",
        outcome.examined
    );

    let mut borrowing = Decoder::new(limits);
    let mut rest = stream;
    for frame in &outcome.frames {
        let reply = borrowing
            .decode(rest)
            .expect("`decode_frame` accepted these bytes")
            .expect("`decode_frame` found a whole frame");
        assert_eq!(reply.bytes(), frame.bytes());
        let whole = reply.bytes().ends_with(b"\r\n");
        assert!(whole, "{frame:?} ends in the middle");
        assert_eq!(reply.value(), frame.value());
        assert_eq!(reply.attributes(), frame.attributes());
        assert_eq!(reply.is_push(), frame.is_push());
        rest = &rest[reply.len()..];
        rewrite(frame);
    }
    assert_eq!(borrowing.decode(rest).err(), outcome.error);
    assert_eq!(rest.len(), stream.len() - outcome.consumed);
}

fn rewrite(frame: &Frame) {
    let mut written = BytesMut::new();
    encode::reply(&mut written, frame.as_reply(), Protocol::Resp2);
    let mut decoder = Decoder::new(DecodeLimits {
        depth: u8::MAX.into(),
        ..DecodeLimits::DEFAULT
    });
    let plain = decoder.decode(&written).expect("RESP2 is RESP");
    assert_eq!(plain.expect("all of it").len(), written.len());
    written.clear();
    encode::reply(&mut written, frame.as_reply(), Protocol::Resp3);
    let again = decoder.decode_frame(&mut written).expect("RESP3 is RESP");
    assert_eq!(again.as_ref(), Some(frame));
    assert!(written.is_empty());
}

/// The frames of a stream, and the error that ended it, if there was one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) frames: Vec<Frame>,
    pub(crate) error: Option<DecodeError>,
    /// The length of all frames.
    pub(crate) consumed: usize,
    /// The number of bytes that the decoder has read, by its own count.
    pub(crate) examined: u64,
}

/// Reads owned frames from a stream in pieces.
pub(crate) fn read<'a>(
    limits: DecodeLimits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> Outcome {
    let mut decoder = Decoder::new(limits);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    let mut consumed = 0;
    let mut error = None;
    'stream: for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            let before = buffer.len();
            match decoder.decode_frame(&mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(found) => {
                    error = Some(found);
                    break 'stream;
                }
            }
            consumed += before - buffer.len();
        }
    }
    Outcome {
        frames,
        error,
        consumed,
        examined: decoder.examined(),
    }
}

/// Limits from a few bytes of the input: the defaults, or small ones that the fuzzer can exceed.
pub(crate) fn limits(input: &mut Unstructured<'_>) -> DecodeLimits {
    let small = |input: &mut Unstructured<'_>| usize::from(u8::arbitrary(input).unwrap_or(u8::MAX));
    if !bool::arbitrary(input).unwrap_or(false) {
        return DecodeLimits::DEFAULT;
    }
    DecodeLimits {
        depth: small(input),
        elements: small(input),
        bulk: small(input),
        line: small(input),
        frame: small(input) * 4,
    }
}
