#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

use core::future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::FutureExt;

use super::*;
use crate::mutex::locked;
use crate::runtime::{Task, Timer};
use crate::sentinels::{NewestPrimary, Sentinels};

/// A runtime for four ports: 0 is silent, 1 refuses connections, 2 accepts them and hangs up, and 3 hangs up before the
/// connection is reported.
#[derive(Debug)]
struct Host {
    addresses: Vec<SocketAddr>,
    started: Instant,
    /// Only moves when a timer is polled.
    passed: Arc<Mutex<Duration>>,
    /// The time of each attempt.
    tried: Mutex<Vec<(SocketAddr, Duration)>>,
}

struct Connection;

impl Stream for Connection {
    fn poll_read(&mut self, _: &mut Context<'_>, _: &mut [u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(0))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
    }
}

/// Fires at the second poll, so that others run first.
struct Late {
    span: Duration,
    passed: Arc<Mutex<Duration>>,
    looked: bool,
}

impl Future for Late {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if !self.looked {
            self.looked = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        *self.passed.lock().unwrap() = self.span;
        Poll::Ready(())
    }
}

impl Timer for Late {
    fn reset(self: Pin<&mut Self>, _: Instant) {}
}

#[async_trait::async_trait]
impl Runtime for Host {
    async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(self.addresses.clone())
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let passed = *self.passed.lock().unwrap();
        self.tried.lock().unwrap().push((address, passed));
        match address.port() {
            0 => future::pending().await,
            1 => Err(io::ErrorKind::ConnectionRefused.into()),
            3 => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(Box::new(Connection)),
        }
    }

    async fn connect_unix(&self, _: &Path) -> io::Result<Box<dyn Stream>> {
        future::pending().await
    }

    fn spawn(&self, _: Task) {}

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        Box::pin(Late {
            span: at - self.started,
            passed: Arc::clone(&self.passed),
            looked: false,
        })
    }

    fn now(&self) -> Instant {
        self.started + *locked(&self.passed)
    }
}

/// Addresses, with the milliseconds until each was tried.
type Tried = Vec<(String, u128)>;

/// A host with these addresses, and its name.
fn host(addresses: &[&str]) -> (Host, Address) {
    let host = Host {
        addresses: addresses.iter().map(|at| at.parse().unwrap()).collect(),
        started: Instant::now(),
        passed: Arc::default(),
        tried: Mutex::default(),
    };
    let address = Address::Tcp {
        host: "h".to_owned(),
        port: 1,
        tls: None,
    };
    (host, address)
}

/// Connects to a host with these addresses. Returns the result, and when each address was tried.
fn dial(addresses: &[&str]) -> (Option<Result<(), String>>, Tried) {
    let (host, address) = host(addresses);
    let (host, lookups) = (Arc::new(host), Lookups::default());
    let runtime: Arc<dyn Runtime> = Arc::<Host>::clone(&host);
    let mut connecting = Box::pin(connect(&runtime, &lookups, &address, &|_| ()));
    let mut cx = Context::from_waker(Waker::noop());
    let polled = (0..100).find_map(|_| match connecting.as_mut().poll(&mut cx) {
        Poll::Ready(done) => Some(done.map(|_| ()).map_err(|error| error.to_string())),
        Poll::Pending => None,
    });
    drop(connecting);
    let tried = host.tried.lock().unwrap();
    let tried = tried
        .iter()
        .map(|(at, when)| (at.to_string(), when.as_millis()));
    (polled, tried.collect())
}

fn tried(addresses: &[(&str, u128)]) -> Tried {
    let addresses = addresses.iter();
    addresses
        .map(|(at, when)| ((*at).to_owned(), *when))
        .collect()
}

#[test]
fn a_silent_address_holds_the_next_one_up_for_a_moment() {
    let (done, at) = dial(&["[::1]:0", "[::2]:0", "10.0.0.1:2"]);
    assert_eq!(done, Some(Ok(())));
    assert_eq!(at, tried(&[("[::1]:0", 0), ("10.0.0.1:2", 250)]));
    let (done, at) = dial(&["10.0.0.1:0", "10.0.0.2:0", "10.0.0.3:2"]);
    assert_eq!(done, Some(Ok(())));
    let apart = [("10.0.0.1:0", 0), ("10.0.0.2:0", 250), ("10.0.0.3:2", 500)];
    assert_eq!(at, tried(&apart));
}

#[test]
fn an_address_that_refuses_is_followed_by_the_next_one_at_once() {
    let (done, at) = dial(&["[::1]:1", "10.0.0.1:2"]);
    assert_eq!(done, Some(Ok(())));
    assert_eq!(at, tried(&[("[::1]:1", 0), ("10.0.0.1:2", 0)]));
}

#[test]
fn the_error_names_every_address() {
    let (done, _) = dial(&["10.0.0.1:1"]);
    assert_eq!(done, Some(Err("connection refused".to_owned())));
    let (done, _) = dial(&["10.0.0.1:1", "[::1]:1"]);
    let words = "10.0.0.1:1: connection refused; [::1]:1: connection refused";
    assert_eq!(done, Some(Err(words.to_owned())));
    let (done, _) = dial(&[]);
    assert_eq!(done, Some(Err("the host has no address".to_owned())));
}

#[test]
fn as_long_as_one_is_silent_there_is_hope() {
    let (done, at) = dial(&["10.0.0.1:0", "10.0.0.2:1"]);
    assert_eq!(done, None);
    assert_eq!(at.len(), 2);
}

/// On a busy machine, the connect or the first write notices it, and not the read.
#[test]
fn a_sentinel_that_hangs_up_early_is_reported_like_one_that_hangs_up_later() {
    for (at, has_hung_up) in [
        ("1.0.0.0:1", false),
        ("1.0.0.0:2", true),
        ("1.0.0.0:3", true),
    ] {
        let (host, address) = host(&[at]);
        let sentinels = Arc::new(Sentinels {
            name: "orders".to_owned(),
            sentinels: vec![address],
            credentials: None,
            tls: None,
        });
        let (runtime, newest): (Arc<dyn Runtime>, _) = (Arc::new(host), NewestPrimary::default());
        let found = sentinels
            .find(&runtime, &newest, &Lookups::default())
            .now_or_never()
            .unwrap();
        let error = found.err().unwrap().to_string();
        assert_eq!(error.contains("it hung up"), has_hung_up, "{error}");
    }
}
