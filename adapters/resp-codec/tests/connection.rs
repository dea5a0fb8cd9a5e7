//! Tests both codecs, at the two ends of one connection.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::io;

use bytes::{Buf, BytesMut};
use futures_util::{SinkExt, StreamExt};
use quorlock_resp::{DecodeError, DecodeErrorKind, DecodeLimits, Protocol, Value, encode};
use quorlock_resp_codec::{ClientCodec, ServerCodec};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Decoder, Encoder, Framed};

/// The two ends of a connection over loopback.
async fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap());
    let (client, server) = tokio::join!(client, listener.accept());
    (client.unwrap(), server.unwrap().0)
}

async fn serve(stream: TcpStream) {
    let mut client = Framed::new(stream, ServerCodec::default());
    while let Some(command) = client.next().await {
        let command = command.unwrap();
        let arguments: Vec<&[u8]> = command.arguments().collect();
        match arguments.as_slice() {
            [b"HELLO", b"3"] => {
                client.codec_mut().protocol = Protocol::Resp3;
                client.send(Value::Simple(b"OK")).await.unwrap();
            }
            [b"EXISTS", _] => client.send(Value::Boolean(true)).await.unwrap(),
            [b"ECHO", text] => client.send(Value::Bulk(text)).await.unwrap(),
            [b"KEYS"] => {
                let mut keys = BytesMut::new();
                encode::array(&mut keys, 1);
                encode::bulk(&mut keys, b"a");
                client.send(keys).await.unwrap();
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn commands_arrive_and_are_answered() {
    let (client, server) = connected().await;
    let mut client = Framed::new(client, ClientCodec::default());
    let talk = async {
        let long = "x".repeat(1 << 20);
        for (command, reply) in [
            (vec!["EXISTS", "a"], Value::Integer(1)),
            (vec!["HELLO", "3"], Value::Simple(b"OK")),
            (vec!["EXISTS", "a"], Value::Boolean(true)),
            (vec!["ECHO", &long], Value::Bulk(long.as_bytes())),
        ] {
            client.send(command).await.unwrap();
            assert_eq!(client.next().await.unwrap().unwrap().value(), reply);
        }
        client.send(["KEYS"]).await.unwrap();
        let keys = client.next().await.unwrap().unwrap();
        assert!(keys.value().as_items().unwrap().eq([Value::Bulk(b"a")]));
        drop(client);
    };
    tokio::join!(talk, serve(server));
}

/// A reply of another server, for a client that uses the older protocol.
#[tokio::test]
async fn a_frame_is_written_in_the_protocol_of_the_client() {
    let (upstream, mut other) = connected().await;
    other.write_all(b"%1\r\n+a\r\n#t\r\n").await.unwrap();
    let frame = Framed::new(upstream, ClientCodec::default()).next().await;
    let (client, server) = connected().await;
    let mut server = Framed::new(server, ServerCodec::default());
    server.send(frame.unwrap().unwrap()).await.unwrap();
    let mut client = Framed::new(client, ClientCodec::default());
    let reply = client.next().await.unwrap().unwrap();
    assert_eq!(reply.bytes(), b"*2\r\n+a\r\n:1\r\n");
}

#[tokio::test]
async fn what_is_no_resp_ends_the_stream_with_its_cause() {
    let cause = |error: io::Error| {
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let cause = error.into_inner().unwrap().downcast::<DecodeError>();
        cause.unwrap().kind()
    };
    let limits = DecodeLimits {
        bulk: 3,
        ..DecodeLimits::DEFAULT
    };
    let (client, mut server) = connected().await;
    server
        .write_all(b"HTTP/1.1 400 Bad Request\r\n")
        .await
        .unwrap();
    let mut client = Framed::new(client, ClientCodec::new(limits));
    let error = client.next().await.unwrap().unwrap_err();
    assert_eq!(cause(error), DecodeErrorKind::Type);

    let (mut client, server) = connected().await;
    client.write_all(b"*1\r\n$4\r\nPING\r\n").await.unwrap();
    let mut server = Framed::new(server, ServerCodec::new(limits));
    let error = server.next().await.unwrap().unwrap_err();
    assert_eq!(cause(error), DecodeErrorKind::BulkLimit);
}

/// A server would not answer it.
#[test]
fn an_empty_command_is_refused() {
    let refused = ClientCodec::default().encode([""; 0], &mut BytesMut::new());
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::InvalidInput);
}

#[test]
fn a_connection_does_not_keep_the_memory_of_a_huge_frame() {
    fn check(mut codec: impl Decoder<Error = io::Error>) {
        let mut input = BytesMut::new();
        encode::command(&mut input, &[&vec![b'x'; 8 << 20]]);
        encode::command(&mut input, &[b"PING"]);
        for _ in 0..2 {
            assert!(codec.decode(&mut input).unwrap().is_some());
        }
        assert!(input.is_empty() && !input.try_reclaim(4 << 20));
        // `Framed` reads no more than fits, so with less room each small frame would need its own read
        assert!(input.try_reclaim(8 << 10));
    }
    check(ClientCodec::default());
    check(ServerCodec::default());
}

#[test]
fn the_end_of_the_stream_inside_a_frame_is_an_unexpected_eof() {
    fn check(mut codec: impl Decoder<Error = io::Error>) {
        assert!(codec.decode_eof(&mut BytesMut::new()).unwrap().is_none());
        let mut input = BytesMut::from("*1\r\n$4\r\nPING\r\n*1\r\n");
        assert!(codec.decode_eof(&mut input).unwrap().is_some());
        let error = codec.decode_eof(&mut input).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
    check(ClientCodec::default());
    check(ServerCodec::default());
}

#[test]
fn a_connection_does_not_keep_the_memory_of_a_huge_write() {
    fn check<T>(mut codec: impl Encoder<T, Error = io::Error>, item: impl Fn() -> T) {
        let mut output = BytesMut::zeroed(8 << 20);
        // the socket has accepted all but one byte, which must stay
        output.advance(output.len() - 1);
        codec.encode(item(), &mut output).unwrap();
        assert!(output.starts_with(&[0]));
        output.advance(output.len());
        codec.encode(item(), &mut output).unwrap();
        assert!(!output.is_empty() && !output.try_reclaim(4 << 20));
    }
    let encoded = || BytesMut::from("+OK\r\n");
    let frame = || ClientCodec::default().decode(&mut encoded()).unwrap();
    check(ClientCodec::default(), || ["PING"]);
    check(ServerCodec::default(), || Value::Null);
    check(ServerCodec::default(), || frame().unwrap());
    check(ServerCodec::default(), encoded);
}
