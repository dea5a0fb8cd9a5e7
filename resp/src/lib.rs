//! RESP2 and RESP3, the protocol of Redis and Valkey, without I/O.
//!
//! [`Decoder`] reads what a server sends, in pieces of any size, in linear time. It returns a
//! reply borrowed ([`Reply`]) or owned ([`Frame`]). [`CommandDecoder`] reads what a client sends. [`encode`] appends
//! commands and replies to a buffer.
//!
//! The decoders do not recurse, and they refuse input that exceeds the [limits](DecodeLimits). They allocate memory for an
//! element only when it arrives. An error has the position of the wrong byte.
//!
//! ```
//! use bytes::BytesMut;
//! use quorlock_resp::{Decoder, DecodeLimits, Value, encode};
//!
//! let mut out = BytesMut::new();
//! encode::command(&mut out, &[b"GET", b"key"]);
//! assert_eq!(&out[..], b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
//!
//! let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
//! let reply = decoder.decode(b"$5\r\nvalue\r\n").unwrap().unwrap();
//! assert_eq!(reply.value(), Value::Bulk(b"value"));
//! ```
#![no_std]

extern crate alloc;

mod command;
mod decoder;
pub mod encode;
mod error;
mod frame;
mod iter;
mod limits;
mod reply;
mod scan;
mod tape;
mod value;

pub use command::{CommandDecoder, CommandFrame};
pub use decoder::Decoder;
pub use encode::Protocol;
pub use error::{DecodeError, DecodeErrorKind};
pub use frame::Frame;
pub use iter::{Items, Pairs};
pub use limits::DecodeLimits;
pub use reply::Reply;
pub use value::Value;

/// Runs the example of the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
