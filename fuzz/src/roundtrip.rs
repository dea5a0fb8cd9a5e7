//! Values and commands decode to what was encoded.

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_resp::encode::{self, Argument, Prepared};
use quorlock_resp::{CommandDecoder, DecodeLimits, Decoder, Frame, Protocol};

use crate::tree::Tree;

/// A value or a command.
#[derive(Arbitrary, Debug)]
enum Case<'a> {
    /// The arguments, a number that decides how many of them are in the prepared part, and a number for the end.
    Command(Vec<&'a [u8]>, u8, i64),
    Value(Tree),
}

/// Creates values or commands from the input. Checks that
/// - a value decodes to itself, and encodes to the same bytes again;
/// - a command decodes to its arguments, and a prepared command has the same bytes.
pub fn check(input: &[u8]) {
    match Case::arbitrary_take_rest(Unstructured::new(input)) {
        Ok(Case::Value(tree)) => value(&tree),
        Ok(Case::Command(arguments, fixed, number)) => command(&arguments, fixed, number),
        Err(_) => {}
    }
}

fn value(tree: &Tree) {
    let mut sent = BytesMut::new();
    tree.write(&mut sent);
    let frame = only_frame(&sent);
    assert!(tree.is(frame.value()), "{tree:?} came back as {frame:?}");
    let mut again = BytesMut::new();
    encode::value(&mut again, frame.value(), Protocol::Resp3);
    assert_eq!(again, sent);
}

fn command(arguments: &[&[u8]], fixed: u8, number: i64) {
    let digits = number.to_string();
    let mut all = arguments.to_vec();
    all.push(digits.as_bytes());
    let mut sent = BytesMut::new();
    encode::command(&mut sent, &all);

    let expected = Tree::Array(all.iter().map(|text| Tree::Bulk(text.to_vec())).collect());
    let frame = only_frame(&sent);
    assert!(
        expected.is(frame.value()),
        "{expected:?} came back as {frame:?}"
    );

    let read = CommandDecoder::new(DecodeLimits::DEFAULT).decode(&mut sent.clone());
    let read = read.expect("a command").expect("and whole");
    assert!(read.arguments().eq(all.iter().copied()), "{read:?}");

    let number = Argument::Integer(number);
    let mut prepared = BytesMut::new();
    match arguments {
        [head @ .., one, two] if fixed.is_multiple_of(2) => Prepared::new(head).command(
            &mut prepared,
            &[Argument::Text(one), Argument::Text(two), number],
        ),
        [head @ .., one] => {
            Prepared::new(head).command(&mut prepared, &[Argument::Text(one), number]);
        }
        [] => Prepared::new(&[]).command(&mut prepared, &[number]),
    }
    assert_eq!(prepared, sent);
}

/// Decodes the only frame, which must use all bytes.
fn only_frame(bytes: &[u8]) -> Frame {
    let mut input = BytesMut::from(bytes);
    let frame = Decoder::default()
        .decode_frame(&mut input)
        .expect("what was encoded is RESP")
        .expect("and whole");
    assert!(input.is_empty(), "{} bytes left", input.len());
    frame
}
