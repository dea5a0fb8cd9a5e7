//! Cutting a stream into pieces must not change its frames, or its error and offset.

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_resp::{CommandDecoder, CommandFrame, DecodeError, DecodeLimits, Decoder, Frame};

use crate::decode::{limits, read};

/// Cuts the stream into pieces whose lengths come from the input. Checks that
/// - owned frames, error and offset are the same as for the whole stream;
/// - borrowed replies are the same, and so are the commands that a server reads;
/// - the work of the decoder is linear in the length of the stream.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    let limits = limits(&mut source);
    let lengths = <[u8; 4]>::arbitrary(&mut source).unwrap_or([1; 4]);
    let stream = source.take_rest();
    let pieces = cut(stream, lengths);

    let whole = read(limits, [stream]);
    let parts = read(limits, pieces.iter().copied());
    assert_eq!(parts.frames, whole.frames);
    assert_eq!(parts.error, whole.error);
    assert_eq!(parts.consumed, whole.consumed);
    assert!(
        parts.examined <= 2 * stream.len() as u64,
        "{} bytes examined",
        parts.examined
    );
    for (part, frame) in parts.frames.iter().zip(&whole.frames) {
        assert_eq!(part.bytes(), frame.bytes());
    }
    assert_eq!(borrow(limits, stream, &pieces, &whole.frames), whole.error);
    assert_eq!(commands(limits, pieces), commands(limits, [stream]));
}

/// Cuts the stream into pieces of 1 to 16 bytes, using the lengths in turn. If the top bit of a length is set, the piece is 16
/// times as long.
fn cut(mut stream: &[u8], lengths: [u8; 4]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    for byte in lengths.into_iter().cycle() {
        if stream.is_empty() {
            break;
        }
        let unit = if byte & 0x80 == 0 { 1 } else { 16 };
        let length = (usize::from(byte & 0x0f) + 1) * unit;
        let (piece, rest) = stream.split_at(length.min(stream.len()));
        pieces.push(piece);
        stream = rest;
    }
    pieces
}

/// Reads borrowed replies from the pieces up to the first error, and compares them with these frames. Returns the error.
fn borrow(
    limits: DecodeLimits,
    stream: &[u8],
    pieces: &[&[u8]],
    frames: &[Frame],
) -> Option<DecodeError> {
    let mut decoder = Decoder::new(limits);
    let mut frames = frames.iter();
    let (mut start, mut end) = (0, 0);
    for piece in pieces {
        end += piece.len();
        while let Ok(Some(reply)) = decoder.decode(&stream[start..end]) {
            let frame = frames
                .next()
                .expect("more borrowed replies than owned frames");
            assert_eq!(reply.bytes(), frame.bytes());
            assert_eq!(reply.value(), frame.value());
            start += reply.len();
        }
    }
    assert_eq!(frames.next(), None, "a frame was missed");
    decoder.decode(&stream[start..]).err()
}

/// Reads commands from the pieces, as a server does.
fn commands<'a>(
    limits: DecodeLimits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<CommandFrame>, Option<DecodeError>) {
    let mut decoder = CommandDecoder::new(limits);
    let mut input = BytesMut::new();
    let mut commands = Vec::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut input) {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}
