//! Decodes in every way: whole or cut, borrowed or owned. All ways must give the same result.

use bytes::BytesMut;
use quorlock_resp::{DecodeError, DecodeErrorKind, DecodeLimits, Decoder, Pairs, Value};

/// How a stream has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// With a complete frame.
    Clean,
    /// With an incomplete frame.
    More,
    /// With an error, at this position of the stream.
    Error(DecodeErrorKind, usize),
}

/// The frames of a stream, written by [`show`], and how it has ended.
pub(crate) type Verdict = (Vec<String>, End);

/// A way to read a stream that arrives in pieces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Way {
    Borrowed,
    Owned,
}

pub(crate) const WAYS: [Way; 2] = [Way::Borrowed, Way::Owned];

/// Reads a stream that arrives in these pieces.
pub(crate) fn read<'a>(
    way: Way,
    limits: DecodeLimits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> Verdict {
    let mut decoder = Decoder::new(limits);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    let mut consumed = 0;
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            let before = buffer.len();
            match next(way, &mut decoder, &mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => {
                    assert!(
                        decoder.needed() > 0,
                        "`needed` is 0, but a read of 0 bytes looks like the end of the stream"
                    );
                    break;
                }
                Err(error) => {
                    let again = next(way, &mut decoder, &mut buffer);
                    assert_eq!(again, Err(error), "errors are sticky");
                    return (frames, End::Error(error.kind(), consumed + error.offset()));
                }
            }
            consumed += before - buffer.len();
        }
    }
    let end = if buffer.is_empty() {
        End::Clean
    } else {
        End::More
    };
    (frames, end)
}

/// Removes the next frame from the front of the buffer.
fn next(
    way: Way,
    decoder: &mut Decoder,
    buffer: &mut BytesMut,
) -> Result<Option<String>, DecodeError> {
    match way {
        Way::Borrowed => {
            let Some(reply) = decoder.decode(buffer)? else {
                return Ok(None);
            };
            assert_eq!(reply.bytes(), &buffer[..reply.len()]);
            assert_eq!(reply.is_push(), matches!(reply.value(), Value::Push(_)));
            let shown = show_reply(reply.attributes(), reply.value());
            let len = reply.len();
            drop(buffer.split_to(len));
            Ok(Some(shown))
        }
        Way::Owned => {
            let before = buffer.clone();
            let Some(frame) = decoder.decode_frame(buffer)? else {
                return Ok(None);
            };
            assert_eq!([frame.bytes(), &buffer[..]].concat(), before);
            Ok(Some(show_reply(frame.attributes(), frame.value())))
        }
    }
}

/// The length of the frame at the front of `input`.
pub(crate) fn frame_len(decoder: &mut Decoder, input: &[u8]) -> Result<Option<usize>, DecodeError> {
    Ok(decoder.decode(input)?.map(|reply| reply.len()))
}

/// The result for a stream. Checks that all ways of reading and cutting give it.
pub(crate) fn verdict_within(limits: DecodeLimits, stream: &[u8]) -> Verdict {
    let expected = read(Way::Borrowed, limits, [stream]);
    for way in WAYS {
        let sizes: &[usize] = if stream.len() > 4096 {
            &[1448]
        } else {
            &[1, 2, 3, 7]
        };
        assert_eq!(read(way, limits, [stream]), expected, "{way:?}");
        for &size in sizes {
            let cut = read(way, limits, stream.chunks(size));
            assert_eq!(cut, expected, "{way:?} in pieces of {size}");
        }
    }
    expected
}

/// Checks that a stream consists of exactly these frames.
#[track_caller]
pub(crate) fn accepts(stream: impl AsRef<[u8]>, frames: &[&str]) {
    let (found, end) = verdict_within(DecodeLimits::DEFAULT, stream.as_ref());
    assert_eq!(found, frames);
    assert_eq!(end, End::Clean);
}

/// Checks that the first frame of a stream is an error.
#[track_caller]
pub(crate) fn rejects(stream: impl AsRef<[u8]>, kind: DecodeErrorKind, offset: usize) {
    rejects_within(DecodeLimits::DEFAULT, stream, kind, offset);
}

/// Checks that the first frame of a stream is an error for a decoder with these limits, whatever follows. What follows
/// matters to readers that examine eight bytes at a time.
#[track_caller]
pub(crate) fn rejects_within(
    limits: DecodeLimits,
    stream: impl AsRef<[u8]>,
    kind: DecodeErrorKind,
    offset: usize,
) {
    let stream = stream.as_ref();
    for stream in [stream.to_vec(), [stream, b"+more\r\n+more\r\n"].concat()] {
        let (frames, end) = verdict_within(limits, &stream);
        assert_eq!(end, End::Error(kind, offset));
        assert!(frames.is_empty(), "{frames:?}");
    }
}

/// Checks that a stream is the beginning of a frame.
#[track_caller]
pub(crate) fn waits(stream: impl AsRef<[u8]>) {
    let verdict = verdict_within(DecodeLimits::DEFAULT, stream.as_ref());
    assert_eq!(verdict, (Vec::new(), End::More));
}

fn show_reply(attributes: Option<Pairs<'_>>, value: Value<'_>) -> String {
    match attributes {
        Some(pairs) => format!("|{{{}}}{}", show_pairs(pairs), show(value)),
        None => show(value),
    }
}

/// Formats a value on one line: the type byte, then the contents. Attributes come before their value, as `|{..}`.
pub(crate) fn show(value: Value<'_>) -> String {
    let text = |kind: char, bytes: &[u8]| format!("{kind}{}", bytes.escape_ascii());
    match value {
        Value::Array(items) => format!("*[{}]", show_items(items)),
        Value::BigNumber(digits) => text('(', digits),
        Value::Boolean(truth) => format!("#{truth}"),
        Value::Bulk(bytes) => text('$', bytes),
        Value::BulkError(bytes) => text('!', bytes),
        Value::Double(number) => format!(",{number:?}"),
        Value::Error(bytes) => text('-', bytes),
        Value::Integer(number) => format!(":{number}"),
        Value::Map(pairs) => format!("%{{{}}}", show_pairs(pairs)),
        Value::Null => "_".to_owned(),
        Value::Push(items) => format!(">[{}]", show_items(items)),
        Value::Set(items) => format!("~[{}]", show_items(items)),
        Value::Simple(bytes) => text('+', bytes),
        Value::Verbatim { format, text } => {
            format!("={}:{}", format.escape_ascii(), text.escape_ascii())
        }
    }
}

fn show_items(mut items: quorlock_resp::Items<'_>) -> String {
    let mut shown = Vec::new();
    while items.len() > 0 {
        let attributes = items.attributes();
        shown.push(show_reply(
            attributes,
            items.next().expect("as many as len says"),
        ));
    }
    assert_eq!(items.next(), None);
    shown.join(" ")
}

fn show_pairs(mut pairs: Pairs<'_>) -> String {
    let mut shown = Vec::new();
    while pairs.len() > 0 {
        let attributes = pairs.attributes();
        let (key, value) = pairs.next().expect("as many as len says");
        shown.push(format!("{}={}", show_reply(attributes, key), show(value)));
    }
    assert_eq!(pairs.next(), None);
    shown.join(" ")
}
