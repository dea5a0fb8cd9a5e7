//! What the client reads from a connection of redis-rs.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use core::assert_matches;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;

use quorlock_redis::{SharedConnection, Stream};
use redis::aio::ConnectionLike;
use redis::{Cmd, ErrorKind, Pipeline, RedisFuture, RedisResult, Value};

/// A connection that has these answers for the next commands.
#[derive(Clone)]
struct Script(Arc<Mutex<VecDeque<RedisResult<Value>>>>);

impl ConnectionLike for Script {
    fn req_packed_command<'a>(&'a mut self, _: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async { self.0.lock().unwrap().pop_front().unwrap() })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move { self.0.lock().unwrap().drain(..count).collect() })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// A stream over a connection that has these answers.
fn stream_with(answers: VecDeque<RedisResult<Value>>) -> Box<dyn Stream> {
    SharedConnection::new(Script(Arc::new(Mutex::new(answers)))).stream()
}

fn write(stream: &mut dyn Stream, commands: usize) -> Poll<io::Result<usize>> {
    let bytes = b"*1\r\n$4\r\nTIME\r\n".repeat(commands);
    stream.poll_write(&mut Context::from_waker(Waker::noop()), &bytes)
}

fn read(stream: &mut dyn Stream) -> Poll<io::Result<Vec<u8>>> {
    let mut buffer = vec![0; 1_000];
    let read = stream.poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer);
    read.map_ok(|len| {
        buffer.truncate(len);
        buffer
    })
}

/// Otherwise, the client would take the next answer for that of the failed command.
#[tokio::test]
async fn no_answer_follows_an_error() {
    let error = (ErrorKind::Io, "timed out").into();
    // each pipeline ends with `INFO`
    let info = || Ok(Value::Nil);
    let answers = [
        Ok(Value::Int(1)),
        info(),
        Err(error),
        Ok(Value::Int(3)),
        info(),
    ];
    let mut stream = stream_with(answers.into());
    assert_matches!(write(&mut *stream, 1), Poll::Ready(Ok(_)));
    assert_matches!(write(&mut *stream, 2), Poll::Ready(Err(_)));
    assert_matches!(read(&mut *stream), Poll::Ready(Ok(bytes)) if bytes == b":1\r\n");
    let rest = read(&mut *stream);
    assert!(rest.is_pending(), "{rest:?}");
}

/// A server that refuses `INFO` may be one that has restarted and lost its locks.
#[tokio::test]
async fn no_answer_counts_if_the_run_id_is_not_confirmed() {
    let busy = redis::parse_redis_value(b"-BUSY Redis is busy running a script\r\n");
    assert_matches!(busy, Ok(Value::ServerError(_)));
    let without_run_id = Value::BulkString(b"redis_version:7.0.15\r\n".into());
    for second in [busy, Ok(without_run_id), Ok(Value::Nil)] {
        let info = Value::BulkString(b"run_id:first\r\n".into());
        let answers = [Ok(Value::Int(1)), Ok(info), Ok(Value::Int(2)), second];
        let mut stream = stream_with(answers.into());
        assert_matches!(write(&mut *stream, 1), Poll::Ready(Ok(_)));
        assert_matches!(read(&mut *stream), Poll::Ready(Ok(bytes)) if bytes == b":1\r\n");
        let written = write(&mut *stream, 1);
        let rest = read(&mut *stream);
        assert!(rest.is_pending(), "{rest:?}");
        assert_matches!(written, Poll::Ready(Err(_)));
    }
}

/// `WAIT` confirms only the writes of its own connection, so on a new one it counts replicas that lack the lock.
#[tokio::test]
async fn no_wait_counts_after_redis_rs_has_connected_again() {
    // the answers to `INFO`, `CLIENT ID` and `WAIT`
    let answers = [7, 7, 8].map(|id| [Value::Nil, Value::Int(id), Value::Int(1)]);
    let answers = answers.into_iter().flatten().map(Ok).collect();
    let mut stream = stream_with(answers);
    for counts in [true, true, false] {
        let wait = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n9\r\n";
        let written = stream.poll_write(&mut Context::from_waker(Waker::noop()), wait);
        assert_eq!(matches!(written, Poll::Ready(Ok(_))), counts);
        assert_eq!(read(&mut *stream).is_ready(), counts);
    }
}

/// If a write of the program came between them, the replica might report only a second later that it has the lock on disk.
#[tokio::test]
async fn waitaof_is_in_the_pipeline_of_its_wait() {
    let wait = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n9\r\n";
    let waitaof = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n9\r\n";
    let time = "*1\r\n$4\r\nTIME\r\n";
    // the answers to `TIME`, `INFO`, `CLIENT ID`, `WAIT` and `WAITAOF`
    let answers = [Some(1), None, Some(7), Some(2), Some(3)];
    let answers = answers.map(|it| Ok(it.map_or(Value::Nil, Value::Int)));
    let mut stream = stream_with(answers.into());
    let bytes = [time, wait, waitaof, time].concat();
    let taken = stream.poll_write(&mut Context::from_waker(Waker::noop()), bytes.as_bytes());
    let first_three = bytes.len() - time.len();
    assert_matches!(taken, Poll::Ready(Ok(it)) if it == first_three);
    let replies = b":1\r\n:2\r\n:3\r\n";
    assert_matches!(read(&mut *stream), Poll::Ready(Ok(it)) if it == replies[..]);
}

/// Valkey 9.1 reads 20 KB at a time. If that ends inside the `WAITAOF`, it stops answering.
#[tokio::test]
async fn wait_and_waitaof_do_not_follow_a_long_pipeline() {
    let wait = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n9\r\n";
    let waitaof = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n9\r\n";
    let time = "*1\r\n$4\r\nTIME\r\n";
    // in the second case, the limit for a pipeline is just behind the `WAIT`
    for count in [1_450, (256 * 1024 - wait.len()) / time.len()] {
        let times = time.repeat(count);
        let mut stream = stream_with((0..count + 4).map(|_| Ok(Value::Int(1))).collect());
        let bytes = [&times, wait, waitaof].concat();
        let taken = stream.poll_write(&mut Context::from_waker(Waker::noop()), bytes.as_bytes());
        assert_matches!(taken, Poll::Ready(Ok(it)) if it == times.len(), "{count}");
    }
}

/// redis-rs has one time limit for a whole pipeline. If it is over, the client sends the same releases again, so a pipeline that is
/// too long for the server would never be answered in time.
#[tokio::test]
async fn many_commands_go_out_in_several_pipelines() {
    const COMMANDS: usize = 100_000;
    let mut answers = VecDeque::new();
    answers.resize_with(2 * COMMANDS, || Ok(Value::Int(1)));
    let mut stream = stream_with(answers);
    let bytes = b"*1\r\n$4\r\nTIME\r\n".repeat(COMMANDS);
    let (mut rest, mut replies) = (bytes.as_slice(), Vec::new());
    let mut cx = Context::from_waker(Waker::noop());
    while let Poll::Ready(Ok(len @ 1..)) = stream.poll_write(&mut cx, rest) {
        assert!(len <= 256 * 1024, "a pipeline of {len} bytes");
        rest = rest.split_at(len).1;
        while let Poll::Ready(reply) = read(&mut *stream) {
            replies.extend(reply.unwrap());
        }
    }
    assert!(replies == b":1\r\n".repeat(COMMANDS));
}

/// A timeout ends the stream, and the client sends its releases again on the next one.
#[tokio::test]
async fn the_next_stream_has_smaller_pipelines_after_a_timeout() {
    const COMMANDS: usize = 20_000;
    let mut answers = VecDeque::from([Err(io::Error::from(io::ErrorKind::TimedOut).into())]);
    answers.resize_with(2 * COMMANDS, || Ok(Value::Int(1)));
    let shared = SharedConnection::new(Script(Arc::new(Mutex::new(answers))));
    assert_matches!(write(&mut *shared.stream(), COMMANDS), Poll::Ready(Err(_)));
    let taken = write(&mut *shared.stream(), COMMANDS);
    assert_matches!(taken, Poll::Ready(Ok(len)) if len == 128 * 1024);
}

/// `INFO server` has the paths of the program and of its configuration, and they need not be UTF-8.
#[tokio::test]
async fn a_restart_is_noticed_if_a_path_of_the_server_is_not_utf_8() {
    let answers = [b"run_id:one", b"run_id:two"].map(|run_id| {
        let info = [&run_id[..], b"\r\nconfig_file:/m\xfcller/redis.conf\r\n"].concat();
        [Value::Int(1), Value::BulkString(info)]
    });
    let answers = answers.into_iter().flatten().map(Ok).collect();
    let mut stream = stream_with(answers);
    for counts in [true, false] {
        let written = write(&mut *stream, 1);
        assert_eq!(matches!(written, Poll::Ready(Ok(_))), counts);
        assert_eq!(read(&mut *stream).is_ready(), counts);
    }
}

/// Dragonfly, for example. The client accepts such a server, because the restart check needs only its uptime.
#[tokio::test]
async fn a_restart_is_noticed_if_the_server_reports_its_uptime_but_no_run_id() {
    let answers = [500, 500, 501, 2].map(|seconds| {
        let info = format!("redis_version:7.4.0\r\nuptime_in_seconds:{seconds}\r\n");
        [Value::Int(1), Value::BulkString(info.into())]
    });
    let answers = answers.into_iter().flatten().map(Ok).collect();
    let mut stream = stream_with(answers);
    for counts in [true, true, true, false] {
        let written = write(&mut *stream, 1);
        assert_eq!(matches!(written, Poll::Ready(Ok(_))), counts);
        assert_eq!(read(&mut *stream).is_ready(), counts);
    }
}

/// A server that restarts again and again may be as old as it was at the last command.
#[tokio::test]
async fn a_restart_is_noticed_if_the_uptime_has_not_grown() {
    let answers = [(); 2].map(|()| {
        [
            Value::Int(1),
            Value::BulkString(b"uptime_in_seconds:2\r\n".into()),
        ]
    });
    let answers = answers.into_iter().flatten().map(Ok).collect();
    let mut stream = stream_with(answers);
    assert_matches!(write(&mut *stream, 1), Poll::Ready(Ok(_)));
    thread::sleep(Duration::from_millis(1_100));
    assert_matches!(write(&mut *stream, 1), Poll::Ready(Err(_)));
}

#[test]
fn the_name_of_a_connection_may_be_any_url_of_redis_rs() {
    for (url, name) in [
        ("rediss://user:secret@host:7000", "host:7000"),
        ("rediss://host:7000/#insecure", "host:7000"),
        ("valkeys://host:7000?protocol=resp3", "host:7000"),
        ("redis+unix:///run/a.sock?db=1&pass=secret", "/run/a.sock"),
        ("unix:///run/a.sock?protocol=resp3", "/run/a.sock"),
        ("redis://user@host", "host:6379"),
        ("redis://user:@host", "host:6379"),
        ("redis://user:@secret@host", "host:6379"),
        ("unix://localhost/run/a.sock", "/run/a.sock"),
        ("unix:/run/a.sock?pass=se@cret", "/run/a.sock"),
        ("valkey+unix:///run/a.sock", "/run/a.sock"),
        ("redis://host/2/", "host:6379/2"),
        ("redis://host:/", "host:6379"),
        ("REDISS://[::1]:7000//2", "[::1]:7000/2"),
        ("redis://user&co@host", "host:6379"),
        // redis-rs would take `user:12` for the address
        ("redis://user:12#secret@host", "host:6379"),
        ("redis://user:12?secret@host", "host:6379"),
        ("redis://user:12/secret@host", "host:6379"),
    ] {
        let mut errors = VecDeque::new();
        errors.resize_with(1_000, || Err((ErrorKind::Io, "refused").into()));
        let builder = quorlock_redis::builder([(url, Script(Arc::new(Mutex::new(errors))))]);
        let client = builder.unwrap().build().unwrap();
        assert_eq!(client.nodes().first().unwrap().name, name);
    }
}

/// The program shares the connection, so the client must not change its state.
#[tokio::test]
async fn commands_that_would_change_the_connection_are_not_sent() {
    for name in ["AUTH", "CLIENT", "HELLO", "SELECT", "SUBSCRIBE"] {
        let mut stream = stream_with([Ok(Value::Nil), Ok(Value::Nil)].into());
        let command = redis::cmd(name).arg("1").get_packed_command();
        assert!(
            stream
                .poll_write(&mut Context::from_waker(Waker::noop()), &command)
                .is_ready()
        );
        assert_matches!(
            read(&mut *stream),
            Poll::Ready(Ok(it)) if it.starts_with(b"-ERR"),
            "{name}"
        );
    }
}
