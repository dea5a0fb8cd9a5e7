//! Passes data between clients and a server, and prints it.
//!
//! ```text
//! cargo run -p quorlock-resp --example proxy -- 127.0.0.1:7000 127.0.0.1:6379
//! redis-cli -p 7000
//! ```

use core::error::Error;
use core::fmt::Arguments;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::{env, process, thread};

use bytes::{Buf, BytesMut};
use quorlock_resp::{CommandDecoder, DecodeLimits, Decoder};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

fn main() -> Outcome {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [listen, server] = arguments.as_slice() else {
        return Err("usage: proxy LISTEN SERVER".into());
    };
    let listener = TcpListener::bind(listen)?;
    show(format_args!("listening on {}", listener.local_addr()?));
    for client in listener.incoming() {
        if let Err(error) = client.and_then(|client| serve(client, server)) {
            show(format_args!("a client can't be served: {error}"));
        }
    }
    Ok(())
}

/// Connects to the server, and starts a thread for each direction.
fn serve(client: TcpStream, server: &str) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    // otherwise the second command of a pipeline would wait 40 ms
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (to_client, to_server) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || ended("client", &to_server, commands(&client, &to_server)));
    thread::spawn(move || {
        ended("server", &to_client, replies(&server, &to_client));
        // ends the other thread too: otherwise the server would pile up replies that are never read
        let _gone = to_client.shutdown(Shutdown::Read);
    });
    Ok(())
}

/// Prints each command, and passes it on.
fn commands(client: &TcpStream, mut server: &TcpStream) -> Outcome {
    let mut decoder = CommandDecoder::new(DecodeLimits::DEFAULT);
    let mut input = BytesMut::new();
    while read(client, &mut input)? {
        while let Some(command) = decoder.decode(&mut input)? {
            let words = command
                .arguments()
                .map(|word| word.escape_ascii().to_string());
            show(format_args!("> {}", words.collect::<Vec<_>>().join(" ")));
            server.write_all(command.bytes())?;
        }
    }
    Ok(())
}

/// Prints each reply and each push, and passes it on.
fn replies(server: &TcpStream, mut client: &TcpStream) -> Outcome {
    let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
    let mut input = BytesMut::new();
    while read(server, &mut input)? {
        while let Some(reply) = decoder.decode(&input)? {
            show(format_args!("< {:?}", reply.value()));
            client.write_all(reply.bytes())?;
            let len = reply.len();
            input.advance(len);
        }
    }
    Ok(())
}

/// Prints a line. Ends the proxy if its output is closed, as in `proxy .. | head`. With `println!`, only one thread would end.
fn show(line: Arguments<'_>) {
    if writeln!(io::stdout(), "{line}").is_err() {
        process::exit(1);
    }
}

/// Appends new data. Returns false at the end of the connection.
fn read(mut from: &TcpStream, input: &mut BytesMut) -> io::Result<bool> {
    let mut piece = [0; 16 << 10];
    let len = from.read(&mut piece)?;
    input.extend_from_slice(piece.get(..len).unwrap_or_default());
    Ok(len > 0)
}

/// Closes the other side, because one side has ended.
fn ended(who: &str, other: &TcpStream, outcome: Outcome) {
    match outcome {
        Ok(()) => show(format_args!("the {who} closed the connection")),
        Err(error) => show(format_args!("the {who}: {error}")),
    }
    // the other side may be closed already
    let _gone = other.shutdown(Shutdown::Write);
}
