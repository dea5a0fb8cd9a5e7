//! The runtime on its own thread, while requests keep the client's task awake.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use core::future::poll_fn;
use core::time::Duration;
use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use quorlock_tokio::{Runtime, TokioRuntime};

/// The client's task takes an empty socket to mean that the node has not answered.
#[test]
fn a_task_that_never_sleeps_reads_what_has_arrived() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let runtime = TokioRuntime::on_own_thread().unwrap();
    let (inner, (sender, counted)) = (runtime.clone(), mpsc::channel());
    runtime.spawn(Box::pin(async move {
        let connecting = inner.connect_tcp(listener.local_addr().unwrap());
        let mut stream = connecting.await.unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(b"+OK\r\n").unwrap();
        thread::sleep(Duration::from_millis(50));
        let mut polls = 0;
        let read = poll_fn(|cx| {
            polls += 1;
            cx.waker().wake_by_ref();
            stream.poll_read(cx, &mut [0; 8])
        });
        read.await.unwrap();
        sender.send(polls).unwrap();
    }));
    let polls = counted.recv().unwrap();
    assert!(polls <= 3, "the reply was read after {polls} polls");
}
