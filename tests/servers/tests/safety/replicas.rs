//! Failovers after a grant and after a renewal: with `WAIT` only one client holds the lock, without it two do.

use core::assert_matches;
use core::time::Duration;
use std::time::Instant;

use quorlock_core::server::script;
use quorlock_driver::{
    AcquireError, Client, Guard, JobRun, Problem, Replication, RestartCheck, Ttl,
};
use quorlock_resp::Value;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::history::{History, HoldId};
use quorlock_tests::proxy::{Cut, Direction, Link, Proxy};
use quorlock_tests::servers::{Options, Server, calls};
use quorlock_tests::{on_each_make, turn};

use crate::{KEY, MAX_TTL, PATIENCE, builder, built};

on_each_make!(
    a_failover_behind_a_grant,
    a_failover_behind_a_renewal,
    a_renewal_that_lengthens_nothing_waits_for_the_replica,
    an_acquire_that_finds_its_own_key_waits_for_the_replica,
    a_replica_that_keeps_up_has_the_lock_when_it_is_granted,
    a_grant_can_require_the_disk,
    a_lock_on_too_few_replicas_is_released,
);

mod on_disk {
    use super::{a_job_waits_for_a_slow_disk, busy_tasks_get_their_locks_on_disk};

    quorlock_tests::on_each_make!(
        newer than Redis 7:
        a_job_waits_for_a_slow_disk,
        busy_tasks_get_their_locks_on_disk,
    );
}

/// One replica must confirm, within a time that is long enough for a running replica.
const ONE: Replication = Replication {
    timeout: Duration::from_millis(100),
    ..Replication::new(1)
};

/// One replica, and both servers must have the lock on disk.
const ONE_ON_DISK: Replication = Replication { fsync: true, ..ONE };

/// A primary, and a replica behind a link that can be held.
struct Pair {
    primary: Server,
    replica: Server,
    link: Proxy,
}

impl Pair {
    fn start(options: &Options) -> Self {
        let [primary, replica] = [(); 2].map(|()| Server::start(options));
        let link = Proxy::start(primary.address());
        replica.follow_at(link.address());
        // the replica may have its first copy a second before it receives changes
        let mut connection = Connection::to(&primary);
        connection.order(&["SET", "first", "change"]);
        let gone = connection.call(&["DEL", "first"]);
        assert_eq!(gone.value(), Value::Integer(1));
        let heard = connection.call(&["WAIT", "1", "20000"]);
        assert_eq!(heard.value(), Value::Integer(1), "{}", replica.log());
        Self {
            primary,
            replica,
            link,
        }
    }

    /// Both servers write each command to disk at once. Otherwise that takes a second, which is longer than a round.
    fn on_disk(plain: &Options) -> Self {
        let options = plain.clone().with_line("appendonly yes");
        Self::start(&options.with_line("appendfsync always"))
    }

    /// From now on the replica receives nothing from its primary.
    fn hold_link(&self) {
        self.link.switch(Direction::ToClient, Link::Stall);
    }

    /// The primary dies, and the replica replaces it.
    fn fail_over(&self) {
        self.primary.kill();
        self.replica.promote();
    }
}

fn client_of(server: &Server, replication: Option<Replication>) -> Client {
    let builder = builder(RestartCheck::Off).nodes([server.url()]).unwrap();
    built(match replication {
        Some(replication) => builder.replicas(replication),
        None => builder,
    })
}

async fn acquire(client: &Client, patience: Duration) -> Result<Guard, AcquireError> {
    let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
    lock.auto_extend(false).acquire_within(patience).await
}

fn record(history: &History, holder: &str, guard: &Guard) -> HoldId {
    history.acquired(KEY, holder, Instant::now(), guard.valid_until())
}

/// The problem of the only node.
fn problem(error: &AcquireError) -> &Problem {
    let refusal = error.refusal().expect("answers of the nodes");
    &refusal.problems.first().expect("a problem").1
}

fn a_replica_that_keeps_up_has_the_lock_when_it_is_granted(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    // without WAIT, the replica would have the lock only this long after the grant
    let lag = Duration::from_millis(30);
    pair.link.switch(Direction::ToClient, Link::Delay(lag));
    let first = client_of(&pair.primary, Some(ONE));
    smol::block_on(async {
        let held = acquire(&first, PATIENCE).await.unwrap();
        assert_eq!(keys(&pair.replica), [KEY]);
        pair.fail_over();
        let second = client_of(&pair.replica, None);
        let error = acquire(&second, MAX_TTL.as_duration() / 4).await;
        let error = error.expect_err("it is held");
        assert!(held.is_held(), "too late to tell: the machine is too busy");
        assert_matches!(problem(&error), Problem::Held(_), "{error}");
    });
}

fn a_lock_on_too_few_replicas_is_released(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    let client = client_of(&pair.primary, Some(ONE));
    smol::block_on(async {
        pair.hold_link();
        let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
        let error = lock
            .try_acquire()
            .await
            .expect_err("no replica has confirmed");
        let short = Problem::TooFewReplicas {
            fsync: false,
            got: 0,
            wanted: 1,
        };
        assert_eq!(*problem(&error), short, "{error}");
        // waits until the primary has confirmed the release
        let report = client.close(PATIENCE).await;
        assert!(report.unconfirmed.is_empty());
    });
    assert_eq!(keys(&pair.primary), Vec::<String>::new());
    // `Pair::start` has sent the first `DEL`
    assert!(calls(&pair.primary, "del") > 1, "no key was released");
}

/// The link is held, the first client asks for the lock, the replica takes over, and the second client asks for it.
fn grants_around_a_failover(plain: &Options, replication: Option<Replication>) -> History {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    let history = History::new();
    smol::block_on(async {
        let first = client_of(&pair.primary, replication);
        pair.hold_link();
        let held = acquire(&first, MAX_TTL.as_duration() / 2).await;
        match &held {
            Ok(guard) => {
                record(&history, "first", guard);
            }
            Err(error) => {
                let short = matches!(problem(error), Problem::TooFewReplicas { .. });
                assert!(short, "{error}");
            }
        }
        pair.fail_over();
        let second = client_of(&pair.replica, None);
        let guard = acquire(&second, PATIENCE).await.unwrap();
        record(&history, "second", &guard);
    });
    history
}

fn a_failover_behind_a_grant(plain: &Options) {
    let alone = grants_around_a_failover(plain, Some(ONE));
    alone.assert_exclusive();
    assert_eq!(alone.len(), 1);
    let both = grants_around_a_failover(plain, None);
    assert_eq!(both.overlaps().len(), 1);
}

/// Both servers have the lock, the link is held, the first client renews the lease, the replica takes over, and the second client
/// asks for the lock.
fn renewals_around_a_failover(plain: &Options, replication: Option<Replication>) -> History {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    let history = History::new();
    let lease = MAX_TTL.as_duration();
    smol::block_on(async {
        let first = client_of(&pair.primary, replication);
        let held = acquire(&first, PATIENCE).await.unwrap();
        let tenure = record(&history, "first", &held);
        while keys(&pair.replica).is_empty() {
            smol::Timer::after(Duration::from_millis(1)).await;
        }
        pair.hold_link();
        smol::Timer::after(lease / 4).await;
        match held.extend(lease).await {
            Ok(until) => history.extended(tenure, Instant::now(), until),
            Err(error) => assert!(replication.is_some(), "{error}"),
        }
        assert!(held.is_held(), "too late to tell: the machine is too busy");
        pair.fail_over();
        let second = client_of(&pair.replica, None);
        let guard = acquire(&second, PATIENCE).await.unwrap();
        record(&history, "second", &guard);
    });
    assert_eq!(history.len(), 2);
    history
}

fn a_failover_behind_a_renewal(plain: &Options) {
    renewals_around_a_failover(plain, Some(ONE)).assert_exclusive();
    let without = renewals_around_a_failover(plain, None);
    assert_eq!(without.overlaps().len(), 1);
}

/// In a cluster, a round may ask a promoted replica that already has its key.
fn an_acquire_that_finds_its_own_key_waits_for_the_replica(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    pair.hold_link();
    Connection::to(&pair.primary).order(&["SET", KEY, "owner", "PX", "60000"]);
    let claim = ["owner", "10000", "0", "", "", "0", "counter"];
    let acquire = ["EVAL", script::ACQUIRE.text, "1", KEY];
    let fair = ["EVAL", script::ACQUIRE_FAIR.text, "2", KEY, "queue"];
    for command in [
        [&acquire[..], &claim].concat(),
        [&fair[..], &claim, &["", "0"]].concat(),
    ] {
        let mut connection = Connection::to(&pair.primary);
        assert_eq!(connection.call(&command).value().as_error(), None);
        let replicas = connection.call(&["WAIT", "1", "100"]);
        assert_eq!(replicas.value(), Value::Integer(0));
        let left = connection.call(&["PTTL", KEY]).value().as_int();
        assert!(left > Some(10_000), "the lease is shorter: {left:?}");
    }
}

/// Only the primary has the long lease. On Redis 8 and Valkey 9, `WAIT` does not wait on a connection that has written nothing.
fn a_renewal_that_lengthens_nothing_waits_for_the_replica(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain);
    let way = Proxy::start(pair.primary.address());
    let (short, long) = (Duration::from_secs(3), Duration::from_secs(10));
    let builder = builder(RestartCheck::Off).max_ttl(Ttl::new(long).unwrap());
    let url = way.url();
    let first = built(builder.nodes([url]).unwrap().replicas(ONE));
    let history = History::new();
    smol::block_on(async {
        let lock = first.lock(KEY).ttl(short).auto_extend(false);
        let held = lock.acquire_within(PATIENCE).await.unwrap();
        let tenure = record(&history, "first", &held);
        pair.hold_link();
        // the long lease begins late, so it ends later than the client expects
        way.switch(Direction::ToServer, Link::Delay(short / 6));
        held.extend(long).await.expect_err("no replica has it");
        way.heal();
        way.cut(Cut::Reset);
        smol::Timer::after(short / 6).await;
        if let Ok(until) = held.extend(short).await {
            history.extended(tenure, Instant::now(), until);
        }
        assert!(held.is_held(), "too late to tell: the machine is too busy");
        pair.fail_over();
        let second = client_of(&pair.replica, None);
        let guard = acquire(&second, PATIENCE).await.unwrap();
        record(&history, "second", &guard);
    });
    history.assert_exclusive();
}

fn a_grant_can_require_the_disk(plain: &Options) {
    let _turn = turn::take();
    let refused = |pair: &Pair| {
        let client = client_of(&pair.primary, Some(ONE_ON_DISK));
        let error = smol::block_on(acquire(&client, PATIENCE)).expect_err("WAITAOF must fail");
        assert_matches!(error, AcquireError::Rejected { .. }, "{error}");
        let Problem::CannotWait(words) = problem(&error) else {
            panic!("{error}")
        };
        words.to_string()
    };
    let words = refused(&Pair::start(plain));
    if words.contains("unknown command") {
        return;
    }
    assert!(words.contains("appendonly is disabled"), "{words}");
    let pair = Pair::on_disk(plain);
    let client = client_of(&pair.primary, Some(ONE_ON_DISK));
    smol::block_on(async {
        acquire(&client, PATIENCE).await.unwrap().release().await;
        pair.hold_link();
        let error = client.lock(KEY).ttl(MAX_TTL.as_duration()).try_acquire();
        let error = error.await.expect_err("no replica has confirmed");
        assert!(!problem(&error).is_permanent(), "{error}");
    });
}

/// A replica that reads a write together with the request of `WAITAOF` answers before the write is on its disk. Its next report
/// comes up to a second later.
fn busy_tasks_get_their_locks_on_disk(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::on_disk(plain);
    let timeout = Duration::from_millis(400);
    let client = client_of(
        &pair.primary,
        Some(Replication {
            timeout,
            ..ONE_ON_DISK
        }),
    );
    let task = |number: u64| {
        let request = client
            .lock(format!("{KEY}{number}"))
            .ttl(MAX_TTL.as_duration());
        smol::spawn(async move {
            let mut refused = 0;
            for _ in 0..50 {
                smol::Timer::after(Duration::from_micros(300 * number)).await;
                match request.clone().try_acquire().await {
                    Ok(guard) => drop(guard.release().await),
                    Err(_) => refused += 1,
                }
            }
            refused
        })
    };
    smol::block_on(async { acquire(&client, PATIENCE).await.unwrap().release().await });
    let tasks: Vec<_> = (0..10).map(task).collect();
    let refused: u32 = tasks.into_iter().map(smol::block_on).sum();
    // if the machine pauses once, a try of each task may fail
    assert!(refused <= 10, "{refused} of 500");
}

/// With `appendfsync everysec`, a grant may take two seconds. Here, a link that is held makes it slow.
fn a_job_waits_for_a_slow_disk(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::on_disk(plain);
    let timeout = Duration::from_millis(2_500);
    let client = built(
        builder(RestartCheck::Off)
            .max_ttl(Ttl::from_millis(10_000))
            .replicas(Replication {
                timeout,
                ..ONE_ON_DISK
            })
            .nodes([pair.primary.url()])
            .unwrap(),
    );
    smol::block_on(async { acquire(&client, PATIENCE).await.unwrap().release().await });
    let job = client.job("job").every(Duration::from_hours(1));
    let failed = client.metrics().failed;
    pair.hold_link();
    let run = smol::spawn(job.run(async { Ok::<_, ()>(()) }));
    std::thread::sleep(Duration::from_millis(1_300));
    pair.link.switch(Direction::ToClient, Link::Pass);
    assert_eq!(smol::block_on(run).unwrap(), JobRun::Done(()));
    assert_eq!(
        client.metrics().failed,
        failed,
        "the first try was given up"
    );
}
