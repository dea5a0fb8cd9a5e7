//! Runs the examples as processes: a client, through the proxy, to a server that also uses the codec.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use core::net::SocketAddr;
use core::time::Duration;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;

use bytes::BytesMut;
use quorlock_resp::{CommandDecoder, DecodeLimits, Protocol, encode};

/// Builds an example, and returns its path. With `-p`, cargo would build the dependencies again, with fewer features.
fn example(name: &str) -> PathBuf {
    let built = Command::new(env!("CARGO"))
        .args([
            "build",
            "--profile=test",
            "-q",
            "--workspace",
            "--example",
            name,
        ])
        .status();
    assert!(built.unwrap().success(), "{name}");
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    target.join("debug/examples").join(name)
}

/// A process that is killed at the end of the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Starts a server that serves one connection after the other. Returns its address.
fn start_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        listener
            .incoming()
            .for_each(|client| serve(client.unwrap()));
    });
    address
}

fn serve(mut client: TcpStream) {
    let mut decoder = CommandDecoder::new(DecodeLimits::DEFAULT);
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    let mut piece = [0; 100];
    loop {
        let len = client.read(&mut piece).unwrap();
        if len == 0 {
            return;
        }
        input.extend_from_slice(piece.get(..len).unwrap());
        while let Some(command) = decoder.decode(&mut input).unwrap() {
            let arguments: Vec<&[u8]> = command.arguments().collect();
            match arguments.as_slice() {
                [b"PING"] => encode::simple(&mut output, b"PONG"),
                [b"HGETALL", name] => {
                    encode::map(&mut output, 1, Protocol::Resp3);
                    encode::bulk(&mut output, name);
                    encode::integer(&mut output, 1815);
                }
                _ => encode::error(&mut output, b"ERR unknown command"),
            }
        }
        client.write_all(&output).unwrap();
        output.clear();
    }
}

/// Starts the proxy for a server. Also returns its address, and the lines that it prints from now on.
fn start_proxy(server: &str) -> (Running, String, Lines<BufReader<ChildStdout>>) {
    let mut proxy = Command::new(example("proxy"));
    let proxy = proxy.args(["127.0.0.1:0", server]).stdout(Stdio::piped());
    let mut proxy = Running(proxy.spawn().unwrap());
    let mut shown = BufReader::new(proxy.0.stdout.take().unwrap()).lines();
    let first = shown.next().unwrap().unwrap();
    let address = first.strip_prefix("listening on ").unwrap().to_owned();
    (proxy, address, shown)
}

#[test]
fn a_client_speaks_to_a_server_through_a_proxy() {
    let server = start_server().to_string();
    let client = example("client");
    let (_proxy, address, mut shown) = start_proxy(&server);

    for (command, reply) in [
        (&["PING"][..], r#"Simple(b"PONG")"#),
        (
            &["HGETALL", "two words"],
            r#"Map({Bulk(b"two words"): Integer(1815)})"#,
        ),
        (&["SET"], r#"Error(b"ERR unknown command")"#),
    ] {
        let output = Command::new(&client)
            .arg(&address)
            .args(command)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8(output.stdout).unwrap().trim_end(), reply);
        // events of this connection are printed between the data of the next ones
        let mut said = shown
            .by_ref()
            .map(Result::unwrap)
            .filter(|line| !line.starts_with("the "));
        assert_eq!(said.next().unwrap(), format!("> {}", command.join(" ")));
        assert_eq!(said.next().unwrap(), format!("< {reply}"));
    }
}

#[test]
fn the_proxy_outlives_its_server() {
    let gone = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let (_proxy, address, mut shown) = start_proxy(&gone.to_string());
    for _ in 0..2 {
        let _client = TcpStream::connect(&address).unwrap();
        assert!(shown.next().unwrap().unwrap().contains("can't be served"));
    }
}

#[test]
fn the_proxy_leaves_no_client_waiting_after_its_output_is_closed() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let (_proxy, address, shown) = start_proxy(&server.local_addr().unwrap().to_string());
    drop(shown);
    let mut client = TcpStream::connect(&address).unwrap();
    client.write_all(b"PING\r\n").unwrap();
    client
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
}

/// The client keeps its connection open. The server would pile up replies that the proxy never reads.
#[test]
fn the_proxy_closes_the_connection_to_a_server_that_it_can_not_understand() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (_proxy, address, _shown) = start_proxy(&listener.local_addr().unwrap().to_string());
    let _client = TcpStream::connect(&address).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.write_all(b"no RESP\r\n").unwrap();
    server
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    assert_eq!(server.read(&mut [0]).unwrap(), 0);
}

/// A server does not answer an empty command.
#[test]
fn the_client_needs_a_command() {
    let output = Command::new(example("client")).arg("127.0.0.1:1").output();
    assert!(
        String::from_utf8(output.unwrap().stderr)
            .unwrap()
            .contains("usage")
    );
}
