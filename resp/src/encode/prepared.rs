//! Commands that always begin with the same arguments.

use alloc::vec::Vec;

use bytes::{BufMut, BytesMut};

use super::digits::Digits;
use super::{array, bulk, bulk_integer, bulk_size, short};

/// The encoded beginning of a command, which `REST` more arguments follow. The compiler checks their number.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_resp::encode::{Argument, Prepared};
///
/// let expire = Prepared::new(&[b"PEXPIRE"]);
/// let mut out = BytesMut::new();
/// expire.command(&mut out, &[Argument::Text(b"key"), Argument::Integer(100)]);
/// assert_eq!(&out[..], b"*3\r\n$7\r\nPEXPIRE\r\n$3\r\nkey\r\n$3\r\n100\r\n");
/// ```
///
/// ```compile_fail
/// # use quorlock_resp::encode::{Argument, Prepared};
/// let get = Prepared::<1>::new(&[b"GET"]);
/// get.command(&mut bytes::BytesMut::new(), &[Argument::Text(b"a"), Argument::Text(b"b")]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared<const REST: usize> {
    head: Vec<u8>,
}

/// An argument of a command. It is always sent as a bulk string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Argument<'a> {
    /// A number, sent as decimal digits.
    Integer(i64),
    /// Any bytes.
    Text(&'a [u8]),
}

impl<const REST: usize> Prepared<REST> {
    /// A command that begins with `fixed`.
    #[must_use]
    pub fn new(fixed: &[&[u8]]) -> Self {
        let mut head = BytesMut::new();
        array(&mut head, fixed.len() + REST);
        for argument in fixed {
            bulk(&mut head, argument);
        }
        Self { head: head.into() }
    }

    /// Appends the command with its other arguments.
    #[inline]
    pub fn command(&self, out: &mut BytesMut, rest: &[Argument<'_>; REST]) {
        command(&self.head, out, rest);
    }
}

/// Separate, so that it is compiled only once for all values of `REST`.
fn command(head: &[u8], out: &mut BytesMut, rest: &[Argument<'_>]) {
    let short = short::append(out, |short| {
        short.head(head)?;
        rest.iter().try_for_each(|argument| match *argument {
            Argument::Integer(number) => short.integer(number),
            Argument::Text(text) => short.text(text),
        })
    });
    if short.is_none() {
        long(head, out, rest);
    }
}

/// Appends a command that [`short`](super::short) has refused.
#[inline(never)]
fn long(head: &[u8], out: &mut BytesMut, rest: &[Argument<'_>]) {
    out.reserve(head.len() + rest.iter().map(Argument::size).sum::<usize>());
    out.put_slice(head);
    for argument in rest {
        match *argument {
            Argument::Integer(number) => bulk_integer(out, number),
            Argument::Text(text) => bulk(out, text),
        }
    }
}

impl Argument<'_> {
    fn size(&self) -> usize {
        match self {
            Self::Integer(number) => bulk_size(Digits::len_of(*number)),
            Self::Text(text) => bulk_size(text.len()),
        }
    }
}
