//! Sends one command to a server, and prints the reply.
//!
//! ```text
//! cargo run -p quorlock-resp --example client -- 127.0.0.1:6379 SET greeting 'hello world'
//! ```

use core::error::Error;
use std::env;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use quorlock_resp::{DecodeLimits, Decoder, encode};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let Some((address, command)) = arguments.split_first().filter(|(_, it)| !it.is_empty()) else {
        return Err("usage: client ADDRESS COMMAND [ARGUMENT ..]".into());
    };
    let mut server = TcpStream::connect(&*address.to_string_lossy())?;

    let words: Vec<&[u8]> = command.iter().map(|it| it.as_encoded_bytes()).collect();
    let mut output = BytesMut::new();
    encode::command(&mut output, &words);
    server.write_all(&output)?;

    let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
    let mut input = BytesMut::new();
    let mut piece = [0; 4096];
    loop {
        if let Some(reply) = decoder.decode(&input)? {
            println!("{:?}", reply.value());
            return Ok(());
        }
        let len = server.read(&mut piece)?;
        if len == 0 {
            return Err("the server closed the connection".into());
        }
        input.extend_from_slice(piece.get(..len).unwrap_or_default());
    }
}
