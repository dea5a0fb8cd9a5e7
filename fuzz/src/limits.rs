//! Generated sizes near every limit: the decoder accepts sizes up to the limit, refuses larger ones, and allocates no memory for
//! announced sizes.

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_resp::{DecodeErrorKind, DecodeLimits, Decoder};

/// A stream whose size is the limit minus one, the limit, or the limit plus one.
#[derive(Arbitrary, Debug)]
struct Case {
    limit: u16,
    delta: Delta,
    shape: Shape,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Delta {
    Above,
    At,
    Below,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Shape {
    /// Headers that announce a size near a power of two, without contents.
    Announced(u8, i8),
    Bulk(Text),
    Depth(Nest),
    Elements(Many),
    Frame(Whole),
    Line(Line),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Text {
    Bulk,
    Error,
    Verbatim,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Nest {
    Array,
    Attribute,
    Map,
    Push,
    Set,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Many {
    Flat,
    /// This many elements, one level deeper.
    Nested(u16),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Whole {
    Bulk,
    Line,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Line {
    BigNumber,
    Error,
    Simple,
}

/// The memory of a decoder that does not depend on its input.
const MEMORY: u64 = 64 * 1024;
/// The memory for each byte of input: two bytes in a growing buffer, and the tape, which has 16 bytes for each value of at least
/// three bytes, in a growing vector.
const MEMORY_PER_BYTE: u64 = 18;
/// Bit widths at which a count times a size may overflow.
const WIDTHS: [u32; 6] = [15, 16, 31, 32, 62, 63];
/// A limit that keeps the fuzzer fast.
const LARGEST: u16 = 500;

/// Decodes the generated stream, whole and byte by byte. Checks that
/// - the decoder accepts it exactly if its size is within the limit, and the error names the limit;
/// - the used memory depends on the length of the input, and not on announced sizes.
pub fn check(input: &[u8]) {
    let Ok(case) = Case::arbitrary(&mut Unstructured::new(input)) else {
        return;
    };
    let limit = usize::from(case.limit % LARGEST) + 1;
    let size = match case.delta {
        Delta::Above => limit + 1,
        Delta::At => limit,
        Delta::Below => limit - 1,
    };
    let default = DecodeLimits::DEFAULT;
    let (limits, stream, refusal) = match case.shape {
        Shape::Announced(kind, near) => {
            for bits in WIDTHS {
                announced(kind, (1_u64 << bits).wrapping_add_signed(near.into()));
            }
            return;
        }
        Shape::Bulk(text) => {
            let bulk = limit;
            let stream = bulk_of(text, size);
            (
                DecodeLimits { bulk, ..default },
                stream,
                DecodeErrorKind::BulkLimit,
            )
        }
        Shape::Depth(nest) => {
            let depth = limit;
            let stream = nested(nest, size);
            (
                DecodeLimits { depth, ..default },
                stream,
                DecodeErrorKind::DepthLimit,
            )
        }
        Shape::Elements(many) => {
            let limits = DecodeLimits {
                elements: limit,
                ..default
            };
            (limits, elements(many, size), DecodeErrorKind::ElementLimit)
        }
        Shape::Frame(whole) => {
            let frame = limit;
            let stream = frame_of(whole, size);
            (
                DecodeLimits { frame, ..default },
                stream,
                DecodeErrorKind::FrameLimit,
            )
        }
        Shape::Line(line) => {
            let limits = DecodeLimits {
                line: limit,
                ..default
            };
            (limits, line_of(line, size), DecodeErrorKind::LineLimit)
        }
    };
    // a generator may not be able to create such a small size
    let Some(stream) = stream else {
        return;
    };
    let expected = if size <= limit {
        Ok(stream.len())
    } else {
        Err(refusal)
    };
    assert_eq!(decode(limits, &stream, stream.len()), expected, "{case:?}");
    assert_eq!(decode(limits, &stream, 1), expected, "{case:?} by bytes");
}

/// Decodes the only frame, `step` bytes at a time. Returns its length or the error.
fn decode(limits: DecodeLimits, stream: &[u8], step: usize) -> Result<usize, DecodeErrorKind> {
    let mut outcome = Ok(0);
    let mut buffer = BytesMut::with_capacity(stream.len());
    let info = allocation_counter::measure(|| {
        let mut decoder = Decoder::new(limits);
        for piece in stream.chunks(step) {
            buffer.extend_from_slice(piece);
            match decoder.decode_frame(&mut buffer) {
                Ok(Some(frame)) => outcome = Ok(frame.bytes().len()),
                Ok(None) => {}
                Err(error) => {
                    outcome = Err(error.kind());
                    break;
                }
            }
        }
    });
    let most = MEMORY + MEMORY_PER_BYTE * stream.len() as u64;
    assert!(
        info.bytes_max <= most,
        "{} bytes held for {}",
        info.bytes_max,
        stream.len()
    );
    outcome
}

/// Headers with any count and no contents, also nested. The decoder must not allocate memory for them.
fn announced(kind: u8, count: u64) {
    const KINDS: &[u8] = b"*~>%|$!=";
    let kind = KINDS[usize::from(kind) % KINDS.len()];
    let header = format!("{}{count}\r\n", char::from(kind));
    // the next header would be the contents of the string
    let nesting = if b"$!=".contains(&kind) { 1 } else { 100 };
    let stream = header.repeat(nesting);
    let info = allocation_counter::measure(|| {
        let mut decoder = Decoder::default();
        let whole = decoder.decode(stream.as_bytes()).map(|it| it.is_some());
        assert!(whole != Ok(true) || count == 0, "{header:?} is a frame");
        assert!(decoder.needed() <= MEMORY as usize, "{header:?}");
    });
    assert!(
        info.bytes_max <= MEMORY,
        "{} bytes held for {header:?}",
        info.bytes_max
    );
}

fn bulk_of(text: Text, size: usize) -> Option<Vec<u8>> {
    let body = "x".repeat(size);
    let stream = match text {
        Text::Bulk => format!("${size}\r\n{body}\r\n"),
        Text::Error => format!("!{size}\r\n{body}\r\n"),
        Text::Verbatim => {
            let text = "x".repeat(size.checked_sub(4)?);
            format!("={size}\r\ntxt:{text}\r\n")
        }
    };
    Some(stream.into_bytes())
}

fn nested(nest: Nest, depth: usize) -> Option<Vec<u8>> {
    let (open, close) = match nest {
        Nest::Array => ("*1\r\n", ""),
        // the attributed value follows its attributes
        Nest::Attribute => ("|1\r\n+a\r\n", ":1\r\n"),
        Nest::Map => ("%1\r\n+a\r\n", ""),
        Nest::Push => (">1\r\n", ""),
        Nest::Set => ("~1\r\n", ""),
    };
    Some(
        [&open.repeat(depth), ":1\r\n", &close.repeat(depth)]
            .concat()
            .into_bytes(),
    )
}

fn elements(many: Many, count: usize) -> Option<Vec<u8>> {
    let values = ":1\r\n".repeat(count);
    let stream = match many {
        Many::Flat => format!("*{count}\r\n{values}"),
        Many::Nested(inner) => {
            // the inner array is an element of the outer one
            let inner = usize::from(inner) % count.checked_sub(1)?.max(1);
            let outer = count - inner;
            let values = ":1\r\n".repeat(count - 1);
            format!("*{outer}\r\n*{inner}\r\n{values}")
        }
    };
    Some(stream.into_bytes())
}

fn frame_of(whole: Whole, size: usize) -> Option<Vec<u8>> {
    let stream = match whole {
        Whole::Bulk => {
            // the digits of the length count too, so not every size is possible
            let body = (1..=4).find_map(|digits| {
                let body = size.checked_sub(5 + digits)?;
                (body.to_string().len() == digits).then_some(body)
            })?;
            format!("${body}\r\n{}\r\n", "x".repeat(body))
        }
        Whole::Line => format!("+{}\r\n", "x".repeat(size.checked_sub(3)?)),
    };
    Some(stream.into_bytes())
}

fn line_of(line: Line, size: usize) -> Option<Vec<u8>> {
    let stream = match line {
        Line::BigNumber if size == 0 => return None,
        Line::BigNumber => format!("({}\r\n", "9".repeat(size)),
        Line::Error => format!("-{}\r\n", "x".repeat(size)),
        Line::Simple => format!("+{}\r\n", "x".repeat(size)),
    };
    Some(stream.into_bytes())
}
