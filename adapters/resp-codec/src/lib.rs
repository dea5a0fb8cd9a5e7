//! The decoders and encoders of `quorlock-resp` as codecs for tokio.
//!
#![doc = include_str!("../README.md")]

use core::mem;
use std::io;

use bytes::BytesMut;
use quorlock_resp::{
    CommandDecoder, CommandFrame, DecodeError, DecodeLimits, Decoder, Frame, Protocol, Value,
    encode,
};
use tokio_util::codec;

/// The types of frames, values and limits.
pub use quorlock_resp as resp;

/// The client's side of a connection: writes commands and reads replies.
///
/// A command is anything that iterates over texts, such as `["GET", "key"]`. The replies are in the order of the commands,
/// except for [pushes](Frame::is_push), which answer none. Subscriptions break this rule. In RESP3, a push is the only answer to
/// `SUBSCRIBE`. In RESP2, messages are plain arrays, so a subscriber needs a connection of its own.
#[derive(Debug, Default)]
pub struct ClientCodec {
    decoder: Decoder,
}

impl ClientCodec {
    /// A codec with these limits for replies.
    #[must_use]
    pub fn new(limits: DecodeLimits) -> Self {
        Self {
            decoder: Decoder::new(limits),
        }
    }
}

impl codec::Decoder for ClientCodec {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame>> {
        let frame = split_off(input, |input| self.decoder.decode_frame(input))?;
        if frame.is_none() {
            // with enough room, a long string needs fewer reads
            input.reserve(self.decoder.needed());
        }
        Ok(frame)
    }

    fn decode_eof(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame>> {
        at_end(self.decode(input)?, input)
    }
}

impl<C: IntoIterator<Item: AsRef<[u8]>>> codec::Encoder<C> for ClientCodec {
    type Error = io::Error;

    fn encode(&mut self, command: C, output: &mut BytesMut) -> io::Result<()> {
        let words: Vec<C::Item> = command.into_iter().collect();
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        if words.is_empty() {
            let error = "a command needs at least one word";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, error));
        }
        encode::command(shrunk(output), &words);
        Ok(())
    }
}

/// The server's side of a connection: reads commands and writes replies.
#[derive(Debug)]
pub struct ServerCodec {
    decoder: CommandDecoder,
    /// The protocol of the replies. Change it when the client sends `HELLO`.
    pub protocol: Protocol,
}

impl ServerCodec {
    /// A codec with these limits for commands. Like every connection, it begins with RESP2.
    #[must_use]
    pub fn new(limits: DecodeLimits) -> Self {
        Self {
            decoder: CommandDecoder::new(limits),
            protocol: Protocol::Resp2,
        }
    }
}

impl Default for ServerCodec {
    fn default() -> Self {
        Self::new(DecodeLimits::DEFAULT)
    }
}

impl codec::Decoder for ServerCodec {
    type Item = CommandFrame;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<CommandFrame>> {
        split_off(input, |input| self.decoder.decode(input))
    }

    fn decode_eof(&mut self, input: &mut BytesMut) -> io::Result<Option<CommandFrame>> {
        at_end(self.decode(input)?, input)
    }
}

/// Sends a value as a reply. You can't build a [`Value`] for a new array or map: write those into a [`BytesMut`] with [`encode`],
/// and send the buffer.
impl codec::Encoder<Value<'_>> for ServerCodec {
    type Error = io::Error;

    fn encode(&mut self, reply: Value<'_>, output: &mut BytesMut) -> io::Result<()> {
        encode::value(shrunk(output), reply, self.protocol);
        Ok(())
    }
}

/// A reply from another server.
impl codec::Encoder<Frame> for ServerCodec {
    type Error = io::Error;

    fn encode(&mut self, reply: Frame, output: &mut BytesMut) -> io::Result<()> {
        encode::reply(shrunk(output), reply.as_reply(), self.protocol);
        Ok(())
    }
}

/// Encoded replies.
impl codec::Encoder<BytesMut> for ServerCodec {
    type Error = io::Error;

    fn encode(&mut self, replies: BytesMut, output: &mut BytesMut) -> io::Result<()> {
        shrunk(output).extend_from_slice(&replies);
        Ok(())
    }
}

/// A connection replaces its read buffer after a frame of this many bytes, and its write buffer if it has grown to this size.
const HUGE: usize = 1 << 20;

/// The size of a new read buffer, as at the start of a `Framed`. `Framed` reads only as much as fits.
const READ_BUFFER: usize = 8 << 10;

/// Replaces the write buffer if it is huge and all its bytes are written. The codec sees that buffer only when it encodes, so an
/// idle connection keeps the memory until its next frame.
fn shrunk(output: &mut BytesMut) -> &mut BytesMut {
    if output.is_empty() && output.try_reclaim(HUGE) {
        *output = BytesMut::new();
    }
    output
}

/// Lets `decode` take a frame from `input`. Wraps a `DecodeError` in an `io::Error`, which `Framed` needs.
fn split_off<T>(
    input: &mut BytesMut,
    decode: impl FnOnce(&mut BytesMut) -> Result<T, DecodeError>,
) -> io::Result<T> {
    let before = input.len();
    let frame = decode(input);
    // A buffer never shrinks, so replace it after a huge frame. Do so only if the rest is no longer than that frame, so that
    // copying takes linear time.
    if before - input.len() >= HUGE.max(input.len()) {
        let rest = mem::replace(input, BytesMut::with_capacity(READ_BUFFER));
        input.extend_from_slice(&rest);
    }
    frame.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Fails if the stream has ended, and the `rest` is only a part of a frame.
fn at_end<T>(frame: Option<T>, rest: &[u8]) -> io::Result<Option<T>> {
    if frame.is_none() && !rest.is_empty() {
        let error = "the connection has ended in the middle of a frame";
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, error));
    }
    Ok(frame)
}
