//! Nodes whose address comes from sentinels.

use core::time::Duration;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Options, Sentinels, Server};
use quorlock_tests::turn;
use rustix::process::Signal;

use crate::support::{Running, outcome, quorlock_on};

#[test]
fn a_key_is_locked_and_found_on_the_primary_that_sentinels_know() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    let url = [watched.url()];
    let inner = format!(
        "{} status --restart-check off --node '{}' job",
        env!("CARGO_BIN_EXE_quorlock"),
        url[0]
    );
    let arguments = ["-v", "--replicas", "1", "job", "--", "sh", "-c", &inner];
    let ran = outcome(quorlock_on("run", &url, &arguments));
    assert_eq!(ran.code(), 0, "{} {}", ran.stdout, ran.stderr);
    let primary = format!("primary={}", watched.primary.address());
    assert!(ran.stderr.contains(&primary), "{}", ran.stderr);
    assert!(ran.stdout.contains("1 of 1 nodes vote"), "{}", ran.stdout);
    assert!(ran.stdout.contains("`job`: held by"), "{}", ran.stdout);

    let unknown = [url[0].replace("/orders", "/invoices")];
    let arguments = ["--wait", "1s", "job", "--", "true"];
    let refused = outcome(quorlock_on("run", &unknown, &arguments));
    assert_eq!(refused.code(), 69, "{}", refused.stderr);
    let words = "it knows no primary named \"invoices\"";
    assert!(refused.stderr.contains(words), "{}", refused.stderr);
}

#[test]
fn a_sentinel_that_wants_a_password_says_so() {
    let _turn = turn::take();
    let options = Options::new().into_sentinel().with_password("s3cret");
    let options = options.with_line("sentinel monitor orders 127.0.0.1 1 1");
    let sentinel = Server::start_young(&options);
    for (query, words) in [
        ("", "it needs a password: add sentinel_password=.."),
        ("?sentinel_password=wrong", "WRONGPASS"),
        // the sentinel has named the address of the primary
        ("?sentinel_password=s3cret", "primary 127.0.0.1:1: "),
    ] {
        let url = format!("redis+sentinel://{}/orders{query}", sentinel.address());
        let arguments = ["--wait", "1s", "job", "--", "true"];
        let refused = outcome(quorlock_on("run", &[url], &arguments));
        assert!(refused.stderr.contains(words), "{}", refused.stderr);
    }
}

#[test]
fn a_frozen_sentinel_does_not_hide_the_locks() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    watched.sentinels[0].pause();
    let all = watched.url();
    let (two, _) = all.rsplit_once('&').unwrap();
    for (url, wait) in [(&*all, "1s"), (two, "2s")] {
        let listed = outcome(quorlock_on("list", &[url.to_owned()], &["--wait", wait]));
        assert_eq!(listed.code(), 0, "{url}: {}", listed.stderr);
    }
}

#[test]
fn one_sentinel_of_three_is_enough_for_the_list() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    watched.sentinels[0].pause();
    watched.sentinels[1].pause();
    let listed = outcome(quorlock_on("list", &[watched.url()], &[]));
    assert_eq!(listed.code(), 0, "{}", listed.stderr);
}

/// Each search for the name of a holder needs a new connection, and waits for the sentinels in vain.
#[test]
fn watch_keeps_up_while_all_sentinels_are_frozen() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    let watch = Running::start(quorlock_on("watch", &[watched.url()], &["job"]));
    thread::sleep(Duration::from_secs(1));
    watched.sentinels.iter().for_each(Server::pause);
    for _ in 0..10 {
        let run = quorlock_on("run", &[watched.primary.url()], &["job", "sleep", "0.5"]);
        assert_eq!(outcome(run).code(), 0);
    }
    watch.signal(Signal::TERM);
    let shown = watch.finish().stdout;
    assert!(shown.matches("held by").count() >= 6, "{shown}");
}

/// One working sentinel is enough to find the primary, so the others could fail unnoticed.
#[test]
fn status_names_the_sentinels_that_do_not_work() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    let status = || outcome(quorlock_on("status", &[watched.url()], &["--wait", "3s"]));
    assert_eq!(status().stderr, "");
    watched.sentinels[0].kill();
    watched.sentinels[1].pause();
    let check = |exit| {
        let told = status();
        assert_eq!(told.code(), exit, "{}{}", told.stdout, told.stderr);
        let is_named = |it: &Server| told.stderr.contains(&format!("sentinel {}:", it.address()));
        let named: Vec<bool> = watched.sentinels.iter().map(is_named).collect();
        assert_eq!(named, [true, true, false], "{}", told.stderr);
    };
    check(0);
    // now these sentinels are the reason why no failover comes
    watched.primary.kill();
    check(69);
    // now no sentinel answers
    watched.sentinels[2].pause();
    let told = status();
    for it in &watched.sentinels {
        let words = format!("sentinel {}:", it.address());
        let count = told.stdout.matches(&words).count() + told.stderr.matches(&words).count();
        assert_eq!(count, 1, "{}{}", told.stdout, told.stderr);
    }
}

/// Each connection waits a second for the frozen sentinels. So the probe for a full node must start as soon as the node votes.
#[test]
fn frozen_sentinels_do_not_hide_a_full_primary() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    Connection::to(&watched.primary).order(&["CONFIG", "SET", "maxmemory", "1"]);
    watched.sentinels[..2].iter().for_each(Server::pause);
    let told = outcome(quorlock_on("status", &[watched.url()], &["-w", "2600ms"]));
    assert!(told.stdout.contains("OOM"), "{}", told.stdout);
}

/// A sentinel that knows this primary as "orders".
fn sentinel_of(primary: &Server) -> Server {
    let port = primary.address().port();
    let monitor = format!("sentinel monitor orders 127.0.0.1 {port} 1");
    Server::start_young(&Options::new().into_sentinel().with_line(monitor))
}

#[test]
fn arm_names_a_primary_that_is_frozen() {
    let _turn = turn::take();
    let primary = Server::start(&Options::new());
    let sentinel = sentinel_of(&primary);
    primary.pause();
    let url = format!("redis+sentinel://{}/orders", sentinel.address());
    let told = outcome(quorlock_on("arm", &[url], &["-w", "1s"]));
    let words = format!("primary {}: no answer", primary.address());
    assert!(told.stdout.contains(&words), "{}", told.stdout);
}

/// Clients with these sentinels in different orders would use different primaries.
#[test]
fn status_warns_of_sentinels_that_name_different_primaries() {
    let _turn = turn::take();
    let primaries = Fleet::start(2);
    let [one, other] = [0, 1].map(|node| sentinel_of(&primaries[node]));
    let (one, other) = (one.address(), other.address());
    let url = format!("redis+sentinel://{one}/orders?sentinel={other}");
    let told = outcome(quorlock_on("status", &[url], &[]));
    for (sentinel, primary) in [(one, &primaries[0]), (other, &primaries[1])] {
        let words = format!("{sentinel} names {}", primary.address());
        assert!(told.stderr.contains(&words), "{}", told.stderr);
    }
}
