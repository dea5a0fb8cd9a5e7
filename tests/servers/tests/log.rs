//! The log tells an operator of each trouble, and does not repeat itself.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "tests fail by panicking"
)]

use core::assert_matches;
use core::cell::Cell;
use core::sync::atomic::{AtomicU32, Ordering};
use core::time::Duration;
use std::fs;
use std::io::{self, Read};
use std::net::TcpListener;
use std::sync::{Mutex, Once};
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use quorlock_driver::{Builder, Client, Credentials, Guard, Login, RestartCheck, Tls, Warning};
use quorlock_tests::certificates::Certificates;
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::servers::{Fleet, Options, Server};
use tracing_subscriber::fmt::format::FmtSpan;

/// The log of all tests in this process.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// A line with this key makes the subscriber panic.
const BREAKS_THE_LOG: &str = "breaks the log";

struct ToLog;

impl io::Write for ToLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        assert!(!String::from_utf8_lossy(bytes).contains(BREAKS_THE_LOG));
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn logging_client(urls: Vec<String>) -> Client {
    logging_builder().nodes(urls).unwrap().build().unwrap()
}

fn logging_builder() -> Builder {
    static START: Once = Once::new();
    START.call_once(|| {
        let log = tracing_subscriber::fmt().with_writer(|| ToLog);
        let log = log.with_env_filter("info,quorlock_driver::calls=debug");
        log.init();
    });
    quorlock_tokio::builder().restart_check(RestartCheck::Off)
}

/// The lines of the log that have all these words.
fn lines_with(words: &[&str]) -> Vec<String> {
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    let has_all = |line: &&str| words.iter().all(|word| line.contains(word));
    log.lines().filter(has_all).map(str::to_owned).collect()
}

/// The other nodes grant each lock, so no call fails. But the next fault would stop all locks.
#[test]
fn a_node_that_refuses_all_locks_is_reported_once() {
    let fleet = Fleet::start(3);
    Connection::to(&fleet[1]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    let client = logging_client(fleet.urls());
    for _ in 0..50 {
        block_on(client.lock("key").run(async {})).unwrap();
        thread::sleep(Duration::from_millis(10));
    }
    let lines = lines_with(&["WARN", &fleet[1].address().to_string(), "OOM"]);
    assert_eq!(lines.len(), 1, "{lines:?}");
    let warnings: Vec<_> = client.nodes().into_iter().map(|it| it.warning).collect();
    assert_matches!(
        warnings[..],
        [None, Some(Warning::Refuses(_)), None],
        "{warnings:?}"
    );
}

/// A call without a deadline never fails, so nothing else would say why it waits.
#[test]
fn a_single_node_that_refuses_all_locks_is_reported_too() {
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    let client = logging_client(fleet.urls());
    block_on(client.lock("key").acquire_within(Duration::from_secs(1))).unwrap_err();
    let warning = client.nodes().remove(0).warning;
    assert_matches!(warning, Some(Warning::Refuses(_)));
}

#[test]
fn many_waiters_for_a_guard_of_their_own_client_cause_one_warning() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    let keys = ["first key", "second key"];
    let _guards = keys.map(|key| block_on(client.lock(key).acquire()).unwrap());
    thread::scope(|scope| {
        for key in keys.repeat(3) {
            let waiting = client.lock(key).acquire_within(Duration::from_secs(11));
            scope.spawn(|| block_on(waiting).unwrap_err());
        }
    });
    for key in keys {
        let lines = lines_with(&[key, "waits for itself"]);
        assert_eq!(lines.len(), 1, "{lines:?}");
    }
}

#[test]
fn waiters_for_many_guards_of_their_own_client_cause_a_limited_number_of_warnings() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    thread::scope(|scope| {
        for number in 0..120 {
            let request = client.lock(format!("own {number}"));
            let guard = block_on(request.clone().acquire()).unwrap();
            let waiting = request.acquire_within(Duration::from_secs(11));
            scope.spawn(|| {
                block_on(waiting).unwrap_err();
                drop(guard);
            });
        }
    });
    assert_eq!(lines_with(&["`own ", "waits for itself"]).len(), 100);
}

/// The line about the renewal names the nodes, and must not say that the lock is still held.
#[test]
fn the_loss_of_a_lock_comes_after_its_failed_renewal() {
    let fleet = Fleet::start(1);
    let request = logging_client(fleet.urls()).lock("deleted");
    let guard = block_on(request.ttl(Duration::from_secs(3)).acquire()).unwrap();
    Connection::to(&fleet[0]).call(&["DEL", "deleted"]);
    block_on(guard.lost());
    let lines = || lines_with(&["WARN", "`deleted`"]);
    wait_until("two warnings", || lines().len() == 2);
    let words = "lease not renewed key=";
    assert!(lines()[0].contains(words), "{:?}", lines());
}

/// The client renews no lock while it writes a line. So with a slow log, a line for each lock would turn a short outage into a loss.
#[test]
fn trouble_that_hits_many_locks_causes_a_limited_number_of_lines() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    let acquire = |number| block_on(client.lock(format!("crowd {number}")).acquire()).unwrap();
    let mut guards: Vec<_> = (0..600).map(acquire).collect();
    let unconfirmed = guards.split_off(300);
    Connection::to(&fleet[0]).order(&["FLUSHALL"]);
    for guard in guards {
        block_on(guard.extend(Duration::from_secs(10))).unwrap_err();
        block_on(guard.release());
    }
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "resetkeys"]);
    for guard in unconfirmed {
        block_on(guard.release());
    }
    block_on(client.close(Duration::ZERO));
    for kind in ["not renewed", "lock lost", "had ended", "not confirmed"] {
        let lines = lines_with(&["`crowd ", kind]);
        assert_eq!(lines.len(), 100, "{kind}");
        assert!(lines[99].contains("the level debug"), "{}", lines[99]);
    }
}

/// The old credentials still work, so nothing else would warn the operator before they expire.
#[test]
fn a_renewal_of_credentials_that_fails_is_reported_once_and_tried_less_often() {
    static ASKED: AtomicU32 = AtomicU32::new(0);
    let server = Server::start(&Options::new().with_password("secret"));
    let builder = logging_builder().logins(|| async {
        if ASKED.fetch_add(1, Ordering::Relaxed) > 0 {
            return Err(io::Error::other("the token service is down"));
        }
        Ok(Login {
            credentials: Credentials {
                username: None,
                password: "secret".to_owned(),
            },
            renew_after: Some(Duration::ZERO),
        })
    });
    let _client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let start = Instant::now();
    wait_until("five renewals", || ASKED.load(Ordering::Relaxed) > 5);
    assert!(start.elapsed() > Duration::from_secs(3));
    let lines = lines_with(&["WARN", "the token service is down"]);
    assert_eq!(lines.len(), 1, "{lines:?}");
}

/// The usual subscriber panics if stdout and stderr are a closed pipe.
#[test]
fn a_subscriber_that_panics_costs_no_lock() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    let kept = block_on(client.lock("kept").acquire()).unwrap();
    let short = client.lock(BREAKS_THE_LOG).ttl(Duration::from_millis(300));
    let _lost = block_on(short.auto_extend(false).acquire()).unwrap();
    thread::sleep(Duration::from_millis(500));
    block_on(kept.extend(Duration::from_secs(5))).unwrap();
}

/// Logs the end of each span on this thread, until the result is dropped.
fn log_closed_spans() -> tracing::subscriber::DefaultGuard {
    let log = tracing_subscriber::fmt().with_writer(|| ToLog);
    let log = log.with_env_filter("info,quorlock_driver::calls=debug");
    tracing::subscriber::set_default(log.with_span_events(FmtSpan::CLOSE).finish())
}

/// The span ends after the guard has become the result of the call. A panic at that moment would leak the guard.
#[test]
fn a_subscriber_that_panics_at_the_end_of_a_span_leaks_no_guard() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    let _log = log_closed_spans();
    drop(block_on(client.lock(BREAKS_THE_LOG).acquire()).unwrap());
    assert_eq!(client.metrics().held(), 0);
}

/// The subscriber belongs to this thread, so it sees nothing that the client's task does.
#[test]
fn the_span_of_each_call_is_a_child_of_the_span_of_its_caller() {
    let fleet = Fleet::start(1);
    let client = logging_client(fleet.urls());
    let _log = log_closed_spans();
    let request = |number: u32| tracing::info_span!("request", number).entered();
    let closed = |span: &str| lines_with(&[span, ": close"]).len();

    let first = request(1);
    let guard = block_on(client.lock("traced").acquire()).unwrap();
    let token = guard.token().unwrap();
    drop(first);
    let acquire = "quorlock.acquire{key=`traced`";
    assert_eq!(
        closed(&format!(
            "request{{number=1}}:{acquire} token={token} rounds=1}}"
        )),
        1
    );
    assert_eq!(
        closed("request{number=1}: "),
        1,
        "a held lock keeps no span open"
    );

    let _second = request(2);
    let error = block_on(client.lock("traced").try_acquire()).unwrap_err();
    block_on(guard.extend(Duration::from_secs(5))).unwrap();
    block_on(guard.release());
    for span in [
        &format!("{acquire} error={error}}}"),
        "quorlock.extend{key=`traced`}",
        "quorlock.release{key=`traced` verdict=released}",
    ] {
        assert_eq!(closed(&format!("request{{number=2}}:{span}")), 1, "{span}");
    }
}

/// When a thread ends, the thread-local values of the subscriber may be destroyed before ours.
#[test]
fn the_destructor_of_a_thread_local_value_may_release_while_spans_are_on() {
    struct Held(Option<Guard>);
    impl Drop for Held {
        fn drop(&mut self) {
            quorlock_blocking::block_on(self.0.take().unwrap().release());
        }
    }
    thread_local!(static HELD: Cell<Option<Held>> = const { Cell::new(None) });
    let fleet = Fleet::start(1);
    let request = logging_client(fleet.urls()).lock("key");
    let hold = move || {
        // values are destroyed in the reverse order of their first use
        HELD.take();
        HELD.set(Some(Held(block_on(request.acquire()).ok())));
    };
    thread::spawn(hold).join().unwrap();
    assert_eq!(keys(&fleet[0]), Vec::<String>::new());
}

/// The connection to the primary lasts, so no call fails. But the client would go on using that primary after a failover.
#[test]
fn sentinels_that_all_refuse_the_client_are_reported_once() {
    let primary = Server::start(&Options::new());
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 2", primary.port());
    let options = Options::new().into_sentinel().with_line(monitor);
    let sentinels = [(); 2].map(|()| Server::start_young(&options));
    let [first, second] = sentinels.each_ref().map(|it| it.address().to_string());
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}");
    let client = logging_client(vec![url]);
    block_on(client.ready(Duration::from_secs(10))).unwrap();
    let warnings = || lines_with(&["WARN", "may miss a failover"]).len();
    for (sentinel, name, expected) in [(&sentinels[0], first, 0), (&sentinels[1], second, 1)] {
        let mut admin = Connection::to(sentinel);
        admin.order(&["ACL", "SETUSER", "default", ">new"]);
        admin.call(&["CLIENT", "KILL", "USER", "default"]);
        let lines = || lines_with(&["INFO", &name, "needs a password"]).len();
        wait_until("the line about the sentinel", || lines() > 0);
        // the client asks again each second
        thread::sleep(Duration::from_millis(1_500));
        assert_eq!((lines(), warnings()), (1, expected));
    }
}

/// The client reads the file again for each attempt to connect.
#[test]
fn each_damage_of_a_certificate_file_is_reported_once() {
    let certificates = Certificates::new(None);
    let (path, valid) = (certificates.path("ca.pem"), certificates.read("ca.pem"));
    let tls = Tls::new().ca_file(&path).unwrap();
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let builder = logging_builder().nodes([format!("rediss://{}", node.local_addr().unwrap())]);
    let _client = builder.unwrap().tls(tls).build().unwrap();
    let (damaged, valid) = (Some(&b"damaged"[..]), Some(&*valid));
    for content in [damaged, valid, damaged, valid, None] {
        if let Some(content) = content {
            // the client must not see half a file
            fs::write(path.with_extension("new"), content).unwrap();
            fs::rename(path.with_extension("new"), &path).unwrap();
        } else {
            fs::remove_file(&path).unwrap();
        }
        for mut attempt in node.incoming().take(3).map(Result::unwrap) {
            // the client has read the file before it sends its first byte
            attempt.read_exact(&mut [0]).unwrap();
        }
    }
    let lines = lines_with(&["keeps its former certificates"]);
    assert_eq!(lines.len(), 3, "{lines:?}");
}
