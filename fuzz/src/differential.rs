//! Compares the decoder with three others. If one of them accepts what ours refuses, or reads another value, one of them is
//! wrong.

mod differences;
mod peers;

use differences::Case;
use peers::{PEERS, Said};
use quorlock_resp::{DecodeError, DecodeLimits, Decoder, Value};

use crate::tree::Tree;

/// Reads the first frame of the input with every decoder. Except for the differences in `differential/differences.rs`, checks
/// that
/// - our decoder accepts what another one accepts, with the same value and the same length;
/// - resp-rs, which supports all of RESP3, accepts what our decoder accepts.
pub fn check(input: &[u8]) {
    let ours = read(input, DecodeLimits::DEFAULT);
    for peer in &PEERS {
        let case = Case {
            input,
            peer: peer.name,
            ours: &ours,
            theirs: &peer.read(input),
        };
        assert!(
            agree(&case, peer) || differences::justification(&case).is_some(),
            "{} says {:?}\nwe say {:?}\nto {:?}",
            case.peer,
            case.theirs,
            case.ours,
            input.escape_ascii().to_string(),
        );
    }
}

/// The intended differences: the other decoders, an example, and the reason.
pub fn meant() -> impl Iterator<Item = (&'static [&'static str], &'static str, &'static str)> {
    let rows = differences::DIFFERENCES.iter();
    rows.map(|it| (it.peers, it.example, it.reason))
}

fn agree(case: &Case<'_>, peer: &peers::Peer) -> bool {
    match (case.theirs, case.ours) {
        (Said::Value { tree, length }, Ok(Some(ours))) => {
            let same_length = length.is_none_or(|length| length == ours.length);
            same_length && peer.sees(tree) == peer.sees(&ours.tree)
        }
        (Said::Value { .. }, Ok(None) | Err(_)) => false,
        (Said::Refused, Ok(Some(_))) => !peer.complete,
        (Said::Refused | Said::Unclear, _) => true,
    }
}

/// A whole frame.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) tree: Tree,
    pub(super) length: usize,
}

/// The first frame of the input; `None` if it is not complete.
pub(super) fn read(input: &[u8], limits: DecodeLimits) -> Result<Option<Read>, DecodeError> {
    let mut decoder = Decoder::new(limits);
    let reply = decoder.decode(input)?;
    Ok(reply.map(|reply| Read {
        tree: tree(reply.value()),
        length: reply.len(),
    }))
}

/// A value without its attributes, because two of the other decoders drop them. Recursion is limited by the depth limit.
fn tree(value: Value<'_>) -> Tree {
    match value {
        Value::Array(items) => Tree::Array(items.map(tree).collect()),
        Value::BigNumber(digits) => Tree::BigNumber(digits.to_vec()),
        Value::Boolean(truth) => Tree::Boolean(truth),
        Value::Bulk(text) => Tree::Bulk(text.to_vec()),
        Value::BulkError(text) => Tree::BulkError(text.to_vec()),
        Value::Double(number) => Tree::Double(number),
        Value::Error(text) => Tree::Error(text.to_vec()),
        Value::Integer(number) => Tree::Integer(number),
        Value::Map(pairs) => Tree::Map(pairs.map(|(key, it)| (tree(key), tree(it))).collect()),
        Value::Null => Tree::Null,
        Value::Push(items) => Tree::Push(items.map(tree).collect()),
        Value::Set(items) => Tree::Set(items.map(tree).collect()),
        Value::Simple(text) => Tree::Simple(text.to_vec()),
        Value::Verbatim { format, text } => Tree::Verbatim(format, text.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of each row differs, and this row is the first that explains it.
    #[test]
    fn each_difference_has_its_example() {
        for (peers, example, reason) in meant() {
            for name in peers {
                let peer = PEERS.iter().find(|peer| peer.name == *name);
                let peer = peer.expect("a peer");
                let input = example.as_bytes();
                let case = Case {
                    input,
                    peer: peer.name,
                    ours: &read(input, DecodeLimits::DEFAULT),
                    theirs: &peer.read(input),
                };
                assert!(!agree(&case, peer), "{name} agrees on {input:?}");
                let found = differences::justification(&case).map(|it| it.reason);
                assert_eq!(found, Some(reason), "{name}");
            }
        }
    }
}
