//! The runtime on its own thread.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;
use std::{env, thread};

use quorlock_tokio::{Runtime, TokioRuntime};

/// The test runs itself again, in a process whose threads want more stack than any system has.
#[tokio::test]
async fn no_thread_left_is_an_error() {
    let (variable, too_much) = ("RUST_MIN_STACK", (usize::MAX / 2).to_string());
    if env::var(variable).is_ok_and(|size| size == too_much) {
        TokioRuntime::on_own_thread().unwrap_err();
        return;
    }
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["no_thread_left_is_an_error", "--test-threads=1"]);
    assert!(again.env(variable, too_much).status().unwrap().success());
}

/// `Guard::run` polls such a timer. If it fires again and again, the paused clock never advances, and the work never ends.
#[tokio::test(start_paused = true)]
async fn a_timer_ignores_the_paused_clock_of_its_caller() {
    let runtime = TokioRuntime::on_own_thread().unwrap();
    let timer = runtime.timer(runtime.now() + Duration::from_mins(10));
    tokio::time::sleep(Duration::from_hours(1)).await;
    let fired = tokio::time::timeout(Duration::from_secs(1), timer).await;
    assert!(fired.is_err(), "the timer has fired ten minutes early");
}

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

/// After `SIGCONT`, tokio knows nothing of the replies that have arrived, and all timers are due. A caller may then wake the
/// client's task again. If the timer fired at that second poll, the client would end a healthy connection.
#[test]
fn a_timer_fires_only_after_the_runtime_has_polled_its_sockets() {
    /// For each use of the timer, whether the reset interrupts a yield.
    const INTERRUPTS: [bool; 4] = [false, false, true, false];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let runtime = TokioRuntime::on_own_thread().unwrap();
    let (inner, (sender, was_read)) = (runtime.clone(), mpsc::channel());
    runtime.spawn(Box::pin(async move {
        let connecting = inner.connect_tcp(listener.local_addr().unwrap());
        let mut stream = connecting.await.unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let mut timer = inner.timer(inner.now());
        for interrupts in INTERRUPTS {
            if interrupts {
                // tokio wakes this yield before the reply arrives, so it must not count after the reset
                assert!(
                    poll_fn(|cx| Poll::Ready(timer.as_mut().poll(cx)))
                        .await
                        .is_pending()
                );
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            server.write_all(b"+OK\r\n").unwrap();
            timer.as_mut().reset(inner.now());
            thread::sleep(Duration::from_millis(50));
            poll_fn(|cx| {
                if timer.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
                timer.as_mut().poll(cx)
            })
            .await;
            let read = poll_fn(|cx| Poll::Ready(stream.poll_read(cx, &mut [0; 8])));
            sender.send(read.await.is_ready()).unwrap();
        }
    }));
    for round in 0..INTERRUPTS.len() {
        let was_read = was_read.recv_timeout(Duration::from_secs(10));
        assert_eq!(was_read, Ok(true), "round {round}");
    }
}

/// A caller may block its task while it waits for the timer. If the timer yielded, tokio would never wake that task.
#[test]
fn a_due_timer_does_not_yield_outside_of_the_task_of_the_client() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let tokio = builder.enable_all().build().unwrap();
    let runtime = TokioRuntime::with_handle(tokio.handle().clone());
    let mut timer = runtime.timer(runtime.now());
    let first_poll = poll_fn(|cx| Poll::Ready(timer.as_mut().poll(cx)));
    assert!(tokio.block_on(first_poll).is_ready());
}

/// With equal numbers, all clients would pause equally long, and split their votes again.
#[test]
fn runtimes_differ_in_their_random_numbers() {
    let draw = || TokioRuntime::on_own_thread().unwrap().random();
    assert_ne!(draw(), draw());
}
