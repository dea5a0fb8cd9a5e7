//! Writes a decoded reply again, for proxies and for tests.

use bytes::BytesMut;

use super::reply::line;
use super::{
    Protocol, array, attribute, big_number, boolean, bulk, bulk_error, double, error, integer, map,
    null, null_array, push, set, simple, verbatim,
};
use crate::reply::Reply;
use crate::tape::{Tag, TapeEntry};
use crate::value::Value;

/// Appends a reply with its attributes. In RESP3, decoding it gives an equal reply. In RESP2, the types that are missing
/// there become what servers send, and attributes are left out.
///
/// If the protocol stays the same, append the [`bytes`](Reply::bytes) of the reply instead.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_resp::{Decoder, DecodeLimits, Protocol, encode};
///
/// let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
/// let sent = b"|1\r\n+ttl\r\n:3600\r\n$1\r\na\r\n";
/// let reply = decoder.decode(sent).unwrap().unwrap();
/// let mut out = BytesMut::new();
/// encode::reply(&mut out, reply, Protocol::Resp3);
/// assert_eq!(&out[..], sent);
/// ```
pub fn reply(out: &mut BytesMut, reply: Reply<'_>, protocol: Protocol) {
    let (entries, frame) = reply.entries();
    tape(out, entries, frame, protocol);
}

/// Appends a value with all its elements, but without its own attributes. [`reply`] includes those.
///
/// If the value is a simple string or an error, CR and LF become spaces. So its text can't pass for a second reply.
/// Elements keep a single CR or LF, as the server has sent it. In RESP2, a null becomes `$-1`, but an element that was sent as `*-1`
/// keeps that form.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_resp::{Decoder, DecodeLimits, Protocol, encode};
///
/// let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
/// let reply = decoder.decode(b"%1\r\n+a\r\n#t\r\n").unwrap().unwrap();
/// let mut out = BytesMut::new();
/// encode::value(&mut out, reply.value(), Protocol::Resp2);
/// assert_eq!(&out[..], b"*2\r\n+a\r\n:1\r\n");
/// ```
pub fn value(out: &mut BytesMut, value: Value<'_>, protocol: Protocol) {
    head(out, value, protocol);
    let (entries, frame) = value.below();
    tape(out, entries, frame, protocol);
}

/// On the tape, parents come before their children, as in the encoded form. So this needs no recursion.
fn tape(out: &mut BytesMut, mut entries: &[TapeEntry], frame: &[u8], protocol: Protocol) {
    while let Some((entry, rest)) = entries.split_first() {
        let (children, after) = rest.split_at(entry.span().min(rest.len()));
        entries = rest;
        match (entry.tag, protocol) {
            (Tag::Attribute, Protocol::Resp2) => entries = after,
            (Tag::Attribute, Protocol::Resp3) => attribute(out, pairs(entry.len)),
            (Tag::Null, _) if entry.value == TapeEntry::NULL_ARRAY.value => {
                null_array(out, protocol);
            }
            // the server may have sent a single CR or LF as a part of the text
            (Tag::Error, _) => line(out, b'-', entry.text_in(frame), b""),
            (Tag::Simple, _) => line(out, b'+', entry.text_in(frame), b""),
            _ => head(out, Value::new(*entry, children, frame), protocol),
        }
    }
}

fn pairs(children: u32) -> usize {
    usize::try_from(children / 2).unwrap_or(usize::MAX)
}

/// Appends a single value, or the header of an array or map.
fn head(out: &mut BytesMut, value: Value<'_>, protocol: Protocol) {
    match value {
        Value::Array(items) => array(out, items.len()),
        Value::BigNumber(digits) => big_number(out, digits, protocol),
        Value::Boolean(truth) => boolean(out, truth, protocol),
        Value::Bulk(text) => bulk(out, text),
        Value::BulkError(text) => bulk_error(out, text, protocol),
        Value::Double(number) => double(out, number, protocol),
        Value::Error(text) => error(out, text),
        Value::Integer(number) => integer(out, number),
        Value::Map(pairs) => map(out, pairs.len(), protocol),
        Value::Null => null(out, protocol),
        Value::Push(items) => push(out, items.len(), protocol),
        Value::Set(items) => set(out, items.len(), protocol),
        Value::Simple(text) => simple(out, text),
        Value::Verbatim { format, text } => verbatim(out, format, text, protocol),
    }
}
