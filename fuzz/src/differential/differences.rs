//! Intended differences between our decoder and others. Any other difference is a finding.

use quorlock_resp::{DecodeError, DecodeErrorKind, DecodeLimits};

use super::Read;
use super::peers::Said;
use crate::tree::Tree;

/// An input, our result, and the result of another decoder.
pub(super) struct Case<'a> {
    pub(super) input: &'a [u8],
    pub(super) peer: &'static str,
    pub(super) ours: &'a Result<Option<Read>, DecodeError>,
    pub(super) theirs: &'a Said,
}

/// An intended difference.
pub(super) struct Difference {
    pub(super) peers: &'static [&'static str],
    /// The reason for our result.
    pub(super) reason: &'static str,
    /// An example for each of the other decoders.
    pub(super) example: &'static str,
    applies: fn(&Case<'_>) -> bool,
}

const ALL: &[&str] = &["redis-protocol", "redis-rs", "resp-rs"];
const LENIENT: &[&str] = &["redis-protocol", "redis-rs"];
const REDIS_PROTOCOL: &[&str] = &["redis-protocol"];
const REDIS_RS: &[&str] = &["redis-rs"];
const PIECEMEAL: &[&str] = &["redis-protocol", "resp-rs"];
const RESP_RS: &[&str] = &["resp-rs"];

/// Our errors for an invalid integer of any size.
const INTEGERS: &[DecodeErrorKind] = &[
    DecodeErrorKind::BigNumber,
    DecodeErrorKind::Integer,
    DecodeErrorKind::Length,
];

/// Our errors for an invalid number or length.
const NUMBERS: &[DecodeErrorKind] = &[
    DecodeErrorKind::Double,
    DecodeErrorKind::Integer,
    DecodeErrorKind::Length,
    DecodeErrorKind::Terminator,
];

pub(super) const DIFFERENCES: &[Difference] = &[
    Difference {
        peers: ALL,
        reason: "a number has only one form, and a leading zero may mean that the stream is out of step",
        example: ":007\r\n",
        applies: |case| rejected(case, INTEGERS) && padded(case),
    },
    Difference {
        peers: LENIENT,
        reason: "a length has no sign",
        example: "$+1\r\na\r\n",
        applies: |case| rejected(case, &[DecodeErrorKind::Length]) && line(case).starts_with(b"+"),
    },
    Difference {
        peers: REDIS_RS,
        reason: "-1 is the only null; hiredis CVE-2021-32765 began with other negative lengths",
        example: "$-2\r\n",
        applies: |case| rejected(case, NUMBERS) && line(case).starts_with(b"-"),
    },
    Difference {
        peers: REDIS_RS,
        reason: "no server pads numbers; redis-rs trims them",
        example: ": 1\r\n",
        applies: |case| rejected(case, NUMBERS) && trimmed(case),
    },
    Difference {
        peers: ALL,
        reason: "a double is decimal, inf, -inf or nan; peers take whatever Rust's parser takes",
        example: ",infinity\r\n",
        applies: |case| rejected(case, &[DecodeErrorKind::Double]) && !is_decimal(line(case)),
    },
    Difference {
        peers: LENIENT,
        reason: "a big number is digits; these peers hand out any line",
        example: "(12a\r\n",
        applies: |case| rejected(case, &[DecodeErrorKind::BigNumber]),
    },
    Difference {
        peers: ALL,
        reason: "a line ends with CR LF, and only an error may have another CR (the specification's simple types)",
        example: "+a\rb\r\n",
        applies: |case| rejected(case, &[DecodeErrorKind::Terminator]) && in_line(case),
    },
    Difference {
        peers: REDIS_PROTOCOL,
        reason: "a bulk ends with CR LF; redis-protocol skips any two bytes",
        example: "$1\r\naXY",
        applies: |case| rejected(case, &[DecodeErrorKind::Terminator]) && !in_line(case),
    },
    Difference {
        peers: LENIENT,
        reason: "a verbatim string has three bytes of format and a colon",
        example: "=6\r\ntxt-a:\r\n",
        applies: |case| rejected(case, &[DecodeErrorKind::Verbatim]),
    },
    Difference {
        peers: REDIS_PROTOCOL,
        reason: "order and duplicates are kept; redis-protocol hashes, and of equal keys one is left",
        example: "~2\r\n:1\r\n:1\r\n",
        applies: |case| accepted(case, repeats),
    },
    Difference {
        peers: PIECEMEAL,
        reason: "no server sends streamed values; these peers hand out their pieces, also in attributes",
        example: "|1\r\n+a\r\n.\r\n+b\r\n",
        applies: pieces,
    },
    Difference {
        peers: RESP_RS,
        reason: "a verbatim format is any three bytes; resp-rs wants no colon among them",
        example: "=5\r\na:b:c\r\n",
        applies: colon_in_format,
    },
    Difference {
        peers: RESP_RS,
        reason: "servers before 7.2 print nan as their C library does, with bits in parentheses",
        example: ",nan(0x8000000000000)\r\n",
        applies: nan_with_bits,
    },
];

/// The row that explains this difference.
pub(super) fn justification(case: &Case<'_>) -> Option<&'static Difference> {
    DIFFERENCES
        .iter()
        .find(|it| it.peers.contains(&case.peer) && (it.applies)(case))
}

fn rejected(case: &Case<'_>, kinds: &[DecodeErrorKind]) -> bool {
    matches!(case.ours, Err(error) if kinds.contains(&error.kind()))
}

/// The line with our error: its type byte, and the rest without the line end.
fn split_line<'a>(case: &Case<'a>) -> Option<(u8, &'a [u8])> {
    let at = case.ours.as_ref().err()?.offset();
    let (before, behind) = case.input.split_at_checked(at)?;
    let start = before.windows(2).rposition(|bytes| bytes == b"\r\n");
    let start = start.map_or(0, |place| place + 2);
    let length = behind.windows(2).position(|bytes| bytes == b"\r\n");
    let end = at + length.unwrap_or(behind.len());
    let (first, rest) = case.input.get(start..end)?.split_first()?;
    Some((*first, rest))
}

fn line<'a>(case: &Case<'a>) -> &'a [u8] {
    split_line(case).map_or(&[], |(_, rest)| rest)
}

/// Whether a number has a leading zero, or is -0.
fn padded(case: &Case<'_>) -> bool {
    let digits = line(case);
    let digits = digits.trim_prefix(b"-").trim_prefix(b"+");
    digits.starts_with(b"0")
}

/// Whether a line is a finite number in the form of JSON, which we must accept as a double.
fn is_decimal(line: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(line) else {
        return false;
    };
    let unsigned = text.trim_prefix('-');
    let mantissa = unsigned.split(['e', 'E']).next().unwrap_or_default();
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let are_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
    let is_padded = whole.len() > 1 && whole.starts_with('0');
    are_digits(whole)
        && are_digits(fraction)
        && !is_padded
        && text.parse().is_ok_and(f64::is_finite)
}

/// Whether a line is a number with white space around it.
fn trimmed(case: &Case<'_>) -> bool {
    str::from_utf8(line(case)).is_ok_and(|text| {
        let number = text.trim();
        number.len() < text.len() && number.parse::<f64>().is_ok()
    })
}

/// Whether the error is in a type that consists of one line.
fn in_line(case: &Case<'_>) -> bool {
    split_line(case).is_some_and(|(first, _)| b"+-:,(#_".contains(&first))
}

/// Whether the input begins a streamed type, or has a piece of one at a wrong place.
fn pieces(case: &Case<'_>) -> bool {
    let stray = split_line(case).is_some_and(|(first, _)| b".;".contains(&first));
    // we refuse a streamed type, so a frame that we have read has none
    stray || case.ours.is_err() && case.input.windows(3).any(|bytes| bytes == b"?\r\n")
}

/// Whether the other decoder refused a frame that has a verbatim string with a colon in its format. This reads the bytes, because
/// the string may be in an attribute, and a tree has none.
fn colon_in_format(case: &Case<'_>) -> bool {
    let (Ok(Some(read)), Said::Refused) = (case.ours, case.theirs) else {
        return false;
    };
    let has_colon = |tree| matches!(tree, Tree::Verbatim(format, _) if format.contains(&b':'));
    (0..read.length).any(|start| {
        let part = super::read(&case.input[start..read.length], DecodeLimits::DEFAULT);
        part.ok().flatten().is_some_and(|part| has_colon(part.tree))
    })
}

/// Whether the other decoder refused a frame that has `nan(..)`.
fn nan_with_bits(case: &Case<'_>) -> bool {
    let (Ok(Some(read)), Said::Refused) = (case.ours, case.theirs) else {
        return false;
    };
    let frame = String::from_utf8_lossy(&case.input[..read.length]).to_ascii_lowercase();
    [",nan(", ",-nan(", ",+nan("]
        .iter()
        .any(|start| frame.contains(start))
}

/// Whether our decoder accepted the input, and its value contains one like this.
fn accepted(case: &Case<'_>, like: fn(&Tree) -> bool) -> bool {
    matches!(case.ours, Ok(Some(read)) if holds(&read.tree, like))
}

fn holds(tree: &Tree, like: fn(&Tree) -> bool) -> bool {
    like(tree)
        || match tree {
            Tree::Array(trees) | Tree::Push(trees) | Tree::Set(trees) => {
                trees.iter().any(|it| holds(it, like))
            }
            Tree::Map(pairs) => pairs
                .iter()
                .any(|(key, value)| holds(key, like) || holds(value, like)),
            _ => false,
        }
}

/// Whether it is a map with equal keys, or a set with equal members.
fn repeats(tree: &Tree) -> bool {
    let mut seen: Vec<String> = match tree {
        Tree::Map(pairs) => pairs.iter().map(|(key, _)| format!("{key:?}")).collect(),
        Tree::Set(trees) => trees.iter().map(|it| format!("{it:?}")).collect(),
        _ => return false,
    };
    seen.sort_unstable();
    seen.array_windows().any(|[one, next]| one == next)
}
