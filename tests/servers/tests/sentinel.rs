//! Locks on a primary that real sentinels watch: clients find it, and follow a failover.
#![allow(
    clippy::unwrap_used,
    reason = "a test that can't go on fails where it stands"
)]

use core::time::Duration;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Instant;

use bytes::BytesMut;
use quorlock_driver::{
    Backoff, Client, LostCause, Replication, RestartCheck, Timing, Ttl, Verdict,
};
use quorlock_resp::encode;
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Options, Sentinels, Server};
use quorlock_tests::{on_each_make, ports, turn};

on_each_make!(
    a_client_follows_when_the_primary_dies,
    a_primary_that_is_silent_is_left_when_it_is_replaced,
    a_sentinel_that_has_missed_a_failover_is_outvoted,
    a_client_follows_a_failover_that_a_frozen_replica_holds_up,
    a_sentinel_without_a_password_accepts_a_client_with_one,
    a_holder_keeps_its_lock_during_an_upgrade,
);

const KEY: &str = "key";

/// Longer than a failover, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(40);

/// Clients never disconnect a node because it is silent.
const TIMING: Timing = Timing {
    reconnect: Backoff {
        first: Duration::from_millis(20),
        longest: Duration::from_millis(200),
    },
    stall_limit: Duration::from_hours(1),
    ..Timing::DEFAULT
};

fn client_of(url: &str) -> Client {
    let builder = quorlock_smol::builder().timing(TIMING);
    let builder = builder
        .restart_check(RestartCheck::Off)
        .nodes([url])
        .unwrap();
    builder.build().unwrap()
}

/// Acquires and releases the lock, and checks that this server has its key meanwhile.
async fn lock_on(client: &Client, server: &Server) {
    let guard = client.lock(KEY).acquire_within(PATIENCE).await.unwrap();
    assert_eq!(keys(server), [KEY]);
    let release = guard.release().await;
    assert_eq!(release.verdict, Verdict::Verified, "{release}");
}

fn a_client_follows_when_the_primary_dies(plain: &Options) {
    let _turn = turn::take();
    let watched = Sentinels::start(plain);
    // the client asks the other sentinels
    watched.sentinels[0].pause();
    let client = client_of(&watched.url());
    smol::block_on(async {
        lock_on(&client, &watched.primary).await;
        watched.primary.kill();
        lock_on(&client, &watched.replica).await;
    });
}

/// The connections to the primary stay open, so that only the sentinels report the failover.
fn a_primary_that_is_silent_is_left_when_it_is_replaced(plain: &Options) {
    let _turn = turn::take();
    let watched = Sentinels::start(plain);
    let client = client_of(&watched.url());
    smol::block_on(async {
        lock_on(&client, &watched.primary).await;
        watched.primary.pause();
        watched.await_failover();
        lock_on(&client, &watched.replica).await;
    });
    watched.primary.resume();
}

/// A sentinel that knows no other sentinel, and that was told of this primary in this epoch.
fn sentinel_of(primary: &Server, epoch: u32, plain: &Options) -> Server {
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 2", primary.port());
    let options = plain.clone().into_sentinel().with_line(monitor);
    Server::start_young(&options.with_line(format!("sentinel config-epoch orders {epoch}")))
}

/// The first sentinel was cut off during a failover, together with the old primary, which still grants locks.
fn a_sentinel_that_has_missed_a_failover_is_outvoted(plain: &Options) {
    let _turn = turn::take();
    let [old, new] = [(); 2].map(|()| Server::start(plain));
    let (stale, fresh) = (sentinel_of(&old, 1, plain), sentinel_of(&new, 2, plain));
    let (first, second) = (stale.address(), fresh.address());
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}");
    smol::block_on(lock_on(&client_of(&url), &new));

    // this client can only ask the stale sentinel at first
    fresh.pause();
    let client = client_of(&url);
    let guard = smol::block_on(client.lock(KEY).acquire_within(PATIENCE)).unwrap();
    assert_eq!(keys(&old), [KEY]);
    fresh.resume();
    assert_eq!(smol::block_on(guard.lost()).cause, LostCause::KeyMissing);
}

/// The sentinel names the new primary to new clients at once. But it sends `+switch-master` only when all replicas follow.
fn a_client_follows_a_failover_that_a_frozen_replica_holds_up(plain: &Options) {
    follows_a_slow_failover(plain, "allchannels");
}

#[test]
fn a_client_that_may_not_subscribe_follows_a_failover_soon() {
    follows_a_slow_failover(&Options::new(), "resetchannels");
}

/// `channels`: the permission of the client on the only sentinel.
fn follows_a_slow_failover(plain: &Options, channels: &str) {
    let _turn = turn::take();
    let [old, new, frozen, sentinel] = with_two_replicas(plain);
    let mut admin = Connection::to(&sentinel);
    admin.order(&["ACL", "SETUSER", "default", channels]);
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    assert!(locks_on(&client, &old));
    frozen.pause();
    fail_over(&mut admin, &new);
    // without news, the client would ask again only after 10 s
    let until = Instant::now() + Duration::from_secs(4);
    while !locks_on(&client, &new) {
        assert!(Instant::now() < until, "it stays with the old primary");
    }
    frozen.resume();
}

/// A primary, the replica that a failover promotes, another replica, and a sentinel that knows them all.
fn with_two_replicas(plain: &Options) -> [Server; 4] {
    let [old, new] = [(); 2].map(|()| Server::start(plain));
    let other = Server::start(&plain.clone().with_line("replica-priority 0"));
    new.follow(&old);
    other.follow(&old);
    let sentinel = sentinel_of(&old, 1, plain);
    let mut admin = Connection::to(&sentinel);
    wait_until("the sentinel knows both replicas", || {
        let replicas = admin.call(&["SENTINEL", "REPLICAS", "orders"]);
        let replicas = String::from_utf8_lossy(replicas.bytes()).into_owned();
        replicas.matches("\r\nok\r\n").count() == 2
    });
    [old, new, other, sentinel]
}

/// Starts a failover, and waits until the sentinel names the `new` primary.
fn fail_over(sentinel: &mut Connection, new: &Server) {
    sentinel.order(&["SENTINEL", "FAILOVER", "orders"]);
    wait_until("the sentinel names the new primary", || {
        let named = sentinel.call(&["SENTINEL", "get-master-addr-by-name", "orders"]);
        String::from_utf8_lossy(named.bytes()).contains(&new.port().to_string())
    });
}

/// Follows steps 3 to 5 in changes.md for a primary with replicas. The sentinel has its default settings, so it would start a
/// failover only after 30 s, when the lease is over.
fn a_holder_keeps_its_lock_during_an_upgrade(plain: &Options) {
    const LEASE: Duration = Duration::from_secs(25);
    let _turn = turn::take();
    let [old, new, other, sentinel] = with_two_replicas(plain);
    let mut admin = Connection::to(&sentinel);
    let url = format!("redis+sentinel://{}/orders", sentinel.address());
    let builder = quorlock_smol::builder().restart_check(RestartCheck::Off);
    let builder = builder.max_ttl(Ttl::new(LEASE).unwrap());
    let builder = builder.replicas(Replication::new(1)).nodes([url]);
    let client = builder.unwrap().build().unwrap();
    let guard = smol::block_on(client.lock(KEY).ttl(LEASE).acquire_within(PATIENCE)).unwrap();

    other.restart_empty();
    other.follow(&old);
    old.stop();
    fail_over(&mut admin, &new);
    old.restart_empty();
    old.follow(&new);

    wait_until("the new primary renews the lock", || {
        assert!(guard.is_held(), "the lock is lost");
        smol::block_on(guard.extend(LEASE)).is_ok()
    });
    assert_eq!(keys(&new), [KEY]);
    let release = smol::block_on(guard.release());
    assert_eq!(release.verdict, Verdict::Verified, "{release}");
}

/// `SENTINEL RESET` during a failover leaves its leader with the new epoch and the old primary, until the next failover.
#[test]
fn the_majority_decides_between_primaries_of_one_epoch() {
    let _turn = turn::take();
    let plain = Options::new();
    let [old, new] = [(); 2].map(|()| Server::start(&plain));
    let sentinels = [&old, &new, &new].map(|primary| sentinel_of(primary, 1, &plain));
    let [first, second, third] = sentinels.each_ref().map(Server::address);
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}&sentinel={third}");
    smol::block_on(lock_on(&client_of(&url), &new));

    // a sentinel that is named twice has one vote; with two, it would tie with the others, and win because it comes first
    let twice = client_of(&format!("{url}&sentinel={first}"));
    smol::block_on(twice.ready(PATIENCE)).unwrap();
    assert!(locks_on(&twice, &new));
    drop(twice);

    // this client can only ask the sentinel with the old primary at first
    sentinels[1..].iter().for_each(Server::pause);
    let client = client_of(&url);
    let guard = smol::block_on(client.lock(KEY).acquire_within(PATIENCE)).unwrap();
    assert_eq!(keys(&old), [KEY]);
    sentinels[1..].iter().for_each(Server::resume);
    let lost = smol::block_on(guard.run(smol::Timer::after(PATIENCE / 2)));
    assert_eq!(lost.unwrap_err().cause, LostCause::KeyMissing);
}

/// A sentinel with `None` does not let the client read its epoch. The client rejects a stale epoch that arrives after a fresh one, so
/// each case runs several times.
#[test]
fn sentinels_without_an_epoch_have_a_vote() {
    let _turn = turn::take();
    let plain = Options::new();
    let [old, new] = [(); 2].map(|()| Server::start(&plain));
    for named in [
        [(&old, Some(1)), (&new, None), (&new, None)],
        [(&old, None), (&new, Some(2)), (&old, Some(1))],
    ] {
        let sentinels = named.map(|(primary, epoch)| {
            let permissions = epoch.map_or("-sentinel|master", |_| "");
            let user = format!("user default on nopass ~* &* +@all {permissions}");
            sentinel_of(primary, epoch.unwrap_or(0), &plain.clone().with_line(user))
        });
        let [first, second, third] = sentinels.each_ref().map(Server::address);
        let url = format!("redis+sentinel://{first}/orders?sentinel={second}&sentinel={third}");
        for _ in 0..20 {
            smol::block_on(lock_on(&client_of(&url), &new));
        }
    }
}

/// The new primary lacks the lock, so another client can get it there. The holder must not wait for its next renewal to find out.
#[test]
fn a_holder_is_told_at_once_if_a_failover_has_lost_its_lock() {
    let _turn = turn::take();
    let watched = Sentinels::start(&Options::new());
    let lease = Duration::from_mins(2);
    let builder = quorlock_smol::builder().restart_check(RestartCheck::Off);
    let builder = builder
        .max_ttl(Ttl::new(lease).unwrap())
        .nodes([watched.url()])
        .unwrap();
    let client = builder.build().unwrap();
    Connection::to(&watched.replica).order(&["CONFIG", "SET", "replica-read-only", "no"]);
    let guard = smol::block_on(client.lock(KEY).ttl(lease).acquire()).unwrap();
    // stands for a lock that was granted after the replica had left its primary
    let mut replica = Connection::to(&watched.replica);
    assert!((0..100_000).any(|_| replica.call(&["DEL", KEY]).bytes() == b":1\r\n"));
    let began = Instant::now();
    Connection::to(&watched.sentinels[0]).order(&["SENTINEL", "FAILOVER", "orders"]);
    assert_eq!(smol::block_on(guard.lost()).cause, LostCause::KeyMissing);
    assert!(began.elapsed() < lease / 6, "{:?}", began.elapsed());
}

/// Calls `test` with a client, the old primary and the new one. The first sentinel has missed the failover. The `others` know of it, but
/// need half a second to answer.
fn with_far_sentinels(others: usize, test: impl FnOnce(Client, &Server, &Server)) {
    let _turn = turn::take();
    let plain = Options::new();
    let [old, new] = [(); 2].map(|()| Server::start(&plain));
    let (stale, fresh) = (sentinel_of(&old, 1, &plain), sentinel_of(&new, 2, &plain));
    let far: Vec<_> = (0..others).map(|_| Proxy::start(fresh.address())).collect();
    let mut others = String::new();
    for proxy in &far {
        proxy.switch_both(Link::Delay(Duration::from_millis(250)));
        others = format!("{others}&sentinel={}", proxy.address());
    }
    let url = format!("redis+sentinel://{}/orders?{others}", stale.address());
    test(client_of(&url), &old, &new);
}

/// Whether the client gets its next lock on this server.
fn locks_on(client: &Client, server: &Server) -> bool {
    let guard = smol::block_on(client.lock(KEY).acquire_within(PATIENCE)).unwrap();
    thread::sleep(Duration::from_millis(50));
    let is_there = keys(server) == [KEY];
    smol::block_on(guard.release());
    is_there
}

/// The sentinel that is right answers too late for a new connection. The client must not return to the old primary each time.
#[test]
fn a_client_remembers_the_highest_epoch() {
    with_far_sentinels(1, |client, _, new| {
        assert!((0..100).any(|_| locks_on(&client, new)));
    });
}

/// Each attempt to connect fails before the sentinel that is right has answered.
#[test]
fn a_client_waits_for_a_slow_sentinel_if_the_quick_one_names_a_dead_primary() {
    with_far_sentinels(1, |client, old, new| {
        old.kill();
        smol::block_on(lock_on(&client, new));
    });
}

/// The client connects, and its handshake fails before the sentinel that is right has answered.
#[test]
fn a_client_waits_for_a_slow_sentinel_if_the_quick_one_names_a_replica() {
    with_far_sentinels(1, |client, old, new| {
        // a replica of the new primary would pass the news on to the stale sentinel
        Connection::to(old).order(&["REPLICAOF", "127.0.0.1", &ports::free().to_string()]);
        smol::block_on(lock_on(&client, new));
    });
}

/// A holder would lose its lock if the client waited 4 s for the frozen sentinel instead of trying the primary.
#[test]
fn a_frozen_sentinel_does_not_prolong_an_outage_of_the_primary() {
    let _turn = turn::take();
    let plain = Options::new();
    let primary = Server::start(&plain);
    let [good, frozen] = [(); 2].map(|()| sentinel_of(&primary, 1, &plain));
    frozen.pause();
    primary.kill();
    let (first, second) = (good.address(), frozen.address());
    let client = client_of(&format!(
        "redis+sentinel://{first}/orders?sentinel={second}"
    ));
    thread::sleep(Duration::from_secs(5));
    primary.restart();
    smol::block_on(client.ready(Duration::from_secs(2))).unwrap();
}

/// Two sentinels of three name the new primary, and answer too late for a new connection. Their epoch is not higher than that of
/// the first one. Sentinels with `-sentinel|master` in their ACL do not name their epoch.
#[test]
fn a_client_does_not_return_to_a_primary_that_a_late_majority_has_outvoted() {
    let _turn = turn::take();
    let (all, no_epoch) = ("", "-sentinel|master");
    let cases = [
        [all, all],
        [no_epoch, no_epoch],
        [no_epoch, all],
        [all, no_epoch],
    ];
    turn::at_once(cases, |permissions| {
        let [old, new] = [(); 2].map(|()| Server::start(&Options::new()));
        let [stale, fresh] =
            [(&old, permissions[0]), (&new, permissions[1])].map(|(primary, permissions)| {
                let user = format!("user default on nopass ~* &* +@all {permissions}");
                sentinel_of(primary, 1, &Options::new().with_line(user))
            });
        let far = [(); 2].map(|()| Proxy::start(fresh.address()));
        for proxy in &far {
            proxy.switch_both(Link::Delay(Duration::from_millis(750)));
        }
        let (first, [second, third]) = (stale.address(), far.each_ref().map(Proxy::address));
        let url = format!("redis+sentinel://{first}/orders?sentinel={second}&sentinel={third}");
        let client = client_of(&url);
        let began = Instant::now();
        while !locks_on(&client, &new) {
            assert!(
                began.elapsed() < PATIENCE / 2,
                "{permissions:?}: the client never uses the new primary"
            );
        }

        // one sentinel for each primary answers in time
        far[0].switch_both(Link::Delay(Duration::ZERO));
        Connection::to(&new).call(&["CLIENT", "KILL", "USER", "default"]);
        assert!(locks_on(&client, &new), "{permissions:?}: has returned");

        // the client does not insist on a primary that no sentinel names
        fresh.pause();
        new.kill();
        assert!(locks_on(&client, &old), "{permissions:?}");
    });
}

/// The sentinels name no epoch. One is frozen, and the other one names a new primary. Each attempt to connect ends before the client
/// has given up on the frozen one.
#[test]
fn a_short_connect_timeout_does_not_prolong_the_wait_for_a_frozen_sentinel() {
    let _turn = turn::take();
    let [old, new] = [(); 2].map(|()| Server::start(&Options::new()));
    let user = Options::new().with_line("user default on nopass ~* &* +@all -sentinel|master");
    let [stale, fresh] = [&old, &new].map(|primary| sentinel_of(primary, 1, &user));
    let (first, second) = (stale.address(), fresh.address());
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}");
    let builder = quorlock_smol::builder().timing(Timing {
        connect_timeout: Duration::from_secs(2),
        ..TIMING
    });
    let builder = builder.restart_check(RestartCheck::Off);
    let client = builder.nodes([url]).unwrap().build().unwrap();
    smol::block_on(lock_on(&client, &old));
    stale.pause();
    old.kill();
    let began = Instant::now();
    smol::block_on(lock_on(&client, &new));
    let waited = began.elapsed();
    assert!((3..10).contains(&waited.as_secs()), "{waited:?}");
}

/// A new client knows no epoch, so one answer of three is not enough.
#[test]
fn a_new_client_waits_for_half_of_the_sentinels() {
    with_far_sentinels(2, |client, _, new| smol::block_on(lock_on(&client, new)));
}

/// A slow name server, or a TLS handshake with another continent, can take as long. The other sentinel is down.
#[test]
fn a_sentinel_may_need_more_than_a_second_to_answer() {
    let plain = Options::new();
    let primary = Server::start(&plain);
    let sentinel = sentinel_of(&primary, 1, &plain);
    let far = Proxy::start(sentinel.address());
    far.switch_both(Link::Delay(Duration::from_millis(700)));
    let (far, down) = (far.address(), ports::free());
    let url = format!("redis+sentinel://{far}/orders?sentinel=127.0.0.1:{down}");
    smol::block_on(lock_on(&client_of(&url), &primary));
}

/// One sentinel of three is not enough to end the wait early.
#[test]
fn a_client_waits_a_second_for_frozen_sentinels() {
    let _turn = turn::take();
    let plain = Options::new();
    let primary = Server::start(&plain);
    let sentinels = [(); 3].map(|()| sentinel_of(&primary, 1, &plain));
    let url = url_with_two_frozen(&sentinels);
    smol::block_on(client_of(&url).ready(Duration::from_secs(3))).unwrap();
}

/// Freezes all sentinels but the first, and returns the URL of all three.
fn url_with_two_frozen(sentinels: &[Server; 3]) -> String {
    sentinels.iter().skip(1).for_each(Server::pause);
    let [first, second, third] = sentinels.each_ref().map(Server::address);
    format!("redis+sentinel://{first}/orders?sentinel={second}&sentinel={third}")
}

/// A firewall has forgotten the connection to the primary. A probe through the sentinels would always be too late.
#[test]
fn frozen_sentinels_do_not_delay_the_probe_of_a_silent_connection() {
    let _turn = turn::take();
    let plain = Options::new();
    let primary = Server::start(&plain);
    let firewall = Proxy::start(primary.address());
    let port = firewall.address().port();
    let monitor = format!("sentinel monitor orders 127.0.0.1 {port} 2");
    let options = plain.into_sentinel().with_line(monitor);
    let sentinels = [(); 3].map(|()| Server::start_young(&options));
    let url = url_with_two_frozen(&sentinels);
    let client = client_of(&url);
    smol::block_on(client.ready(PATIENCE)).unwrap();
    firewall.forget();
    let _guard = smol::block_on(client.lock(KEY).acquire_within(Duration::from_secs(8))).unwrap();
}

/// Accepts a connection to a fake sentinel, and answers its first questions.
fn name_primary(fake: &TcpListener, primary: &Server, epoch: u64) -> TcpStream {
    let (mut stream, _) = fake.accept().unwrap();
    let (epoch, port) = (epoch.to_string(), primary.port().to_string());
    let mut answers = BytesMut::new();
    encode::command(&mut answers, &[b"config-epoch", epoch.as_bytes()]);
    encode::command(&mut answers, &[b"127.0.0.1", port.as_bytes()]);
    stream.write_all(&answers).unwrap();
    stream
}

#[test]
fn a_client_hangs_up_on_a_sentinel_that_sends_without_end() {
    let primary = Server::start(&Options::new());
    let real = sentinel_of(&primary, 1, &Options::new());
    let (client, fake) = client_with_fake_sentinel(&real);
    let mut stream = name_primary(&fake, &primary, 1);
    let (flood, start) = ("*1\r\n$4\r\npong\r\n".repeat(20_000), Instant::now());
    let limit = Duration::from_secs(5);
    stream.set_write_timeout(Some(limit)).unwrap();
    while start.elapsed() < limit && stream.write_all(flood.as_bytes()).is_ok() {}
    assert!(start.elapsed() < limit, "the client has not hung up");
    smol::block_on(lock_on(&client, &primary));
}

#[test]
fn a_sentinel_that_hangs_up_is_quoted() {
    let options = Options::new().into_sentinel().with_line("maxclients 1");
    let sentinel = Server::start_young(&options);
    let _only_client = Connection::to(&sentinel);
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    let is_quoted = |_| {
        let error = smol::block_on(client.ready(Duration::from_millis(100))).unwrap_err();
        error.to_string().contains("max number of clients")
    };
    assert!((0..30).any(is_quoted));
}

/// A proxy hangs up while its sentinel restarts.
#[test]
fn a_sentinel_that_has_answered_before_is_not_suspected_of_tls() {
    let plain = Options::new();
    let primary = Server::start(&plain);
    let sentinel = sentinel_of(&primary, 1, &plain);
    let proxy = Proxy::start(sentinel.address());
    let client = client_of(&format!("redis+sentinel://{}/orders", proxy.address()));
    smol::block_on(lock_on(&client, &primary));
    sentinel.kill();
    primary.kill();
    let problem = problem_with(&client, &format!("sentinel {}: ", proxy.address()));
    assert!(problem.contains("it hung up"), "{problem}");
    assert!(!problem.contains("TLS"), "{problem}");
}

#[test]
fn a_client_follows_a_failover_while_it_connects() {
    let _turn = turn::take();
    let plain = Options::new();
    let (old, new) = (Server::start_vanished(), Server::start(&plain));
    let sentinel = sentinel_of(&old, 1, &plain);
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    thread::sleep(Duration::from_millis(300));
    announce(&mut Connection::to(&sentinel), &new);
    let began = Instant::now();
    smol::block_on(lock_on(&client, &new));
    let waited = began.elapsed();
    assert!(waited < Duration::from_secs(2), "{waited:?}");
}

/// The old primary still grants locks. The open subscription is the only way to learn of the new one. After 10 s, the client tries to
/// replace that subscription.
#[test]
fn a_holder_leaves_its_primary_even_if_the_sentinel_accepts_no_new_connection() {
    let _turn = turn::take();
    turn::at_once([0, 12].map(Duration::from_secs), |quiet| {
        let plain = Options::new();
        let [old, new] = [(); 2].map(|()| Server::start(&plain));
        let sentinel = sentinel_of(&old, 1, &plain);
        let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
        let _guard = smol::block_on(client.lock(KEY).acquire_within(PATIENCE)).unwrap();
        let mut admin = Connection::to(&sentinel);
        admin.order(&["ACL", "SETUSER", "default", "resetpass", ">new"]);
        thread::sleep(quiet);
        announce(&mut admin, &new);
        let began = Instant::now();
        wait_until("the client has left the old primary", || {
            client.nodes().iter().all(|node| node.problem.is_some())
        });
        // after some seconds, the sentinel makes the old primary close its connections
        let waited = began.elapsed();
        assert!(waited < Duration::from_secs(2), "{quiet:?}: {waited:?}");
    });
}

/// A sentinel reports a failover twice: when the replica is promoted, and at the end. A client that has connected in between already
/// knows the primary in the second message.
#[test]
fn a_message_about_the_present_primary_does_not_end_the_only_subscription() {
    let [old, new] = [(); 2].map(|()| Server::start(&Options::new()));
    let fake = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = client_of(&format!(
        "redis+sentinel://{}/orders",
        fake.local_addr().unwrap()
    ));
    let mut stream = name_primary(&fake, &old, 1);
    smol::block_on(lock_on(&client, &old));
    for primary in [&old, &new] {
        let switch = format!("orders 127.0.0.1 1 127.0.0.1 {}", primary.port());
        let mut message = BytesMut::new();
        encode::command(
            &mut message,
            &[b"message", b"+switch-master", switch.as_bytes()],
        );
        stream.write_all(&message).unwrap();
        // the client must read each message on its own
        thread::sleep(Duration::from_millis(200));
    }
    wait_until("the client has left the old primary", || {
        client.nodes().iter().all(|node| node.problem.is_some())
    });
}

/// An operator who introduces a password gives it to the clients first, and then to the sentinels.
fn a_sentinel_without_a_password_accepts_a_client_with_one(plain: &Options) {
    let primary = Server::start(plain);
    let sentinel = sentinel_of(&primary, 1, plain);
    let url = format!("redis+sentinel://{}/orders", sentinel.address());
    let client = client_of(&format!("{url}?sentinel_password=secret"));
    smol::block_on(lock_on(&client, &primary));
}

/// A client of two sentinels: the `real` one, and a socket on which the test plays the other.
fn client_with_fake_sentinel(real: &Server) -> (Client, TcpListener) {
    let fake = TcpListener::bind("127.0.0.1:0").unwrap();
    let (first, second) = (real.address(), fake.local_addr().unwrap());
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}");
    (client_of(&url), fake)
}

/// If the client asked again at once, a sentinel that restarts would refuse the connection, and the client would log a warning.
#[test]
fn a_client_pauses_after_a_sentinel_has_ended_an_old_connection() {
    let primary = Server::start(&Options::new());
    let good = sentinel_of(&primary, 5, &Options::new());
    let (_client, restarting) = client_with_fake_sentinel(&good);
    let socket = name_primary(&restarting, &primary, 5);
    // longer than the shortest time between two connections
    thread::sleep(Duration::from_millis(1_200));
    let ended = Instant::now();
    drop(socket);
    restarting.accept().unwrap();
    let paused = ended.elapsed();
    assert!(paused > Duration::from_millis(900), "{paused:?}");
}

/// On each connection, the faulty sentinel names an old primary, and then announces a failover to the present one.
#[test]
fn a_sentinel_that_always_announces_a_failover_is_asked_once_a_second() {
    let _turn = turn::take();
    let primary = Server::start(&Options::new());
    let good = sentinel_of(&primary, 5, &Options::new());
    let (_client, faulty) = client_with_fake_sentinel(&good);
    let switch = format!("orders 127.0.0.1 1 127.0.0.1 {}", primary.port());
    let replies: [&[&[u8]]; 3] = [
        &[b"config-epoch", b"4"],
        &[b"127.0.0.1", b"1"],
        &[b"message", b"+switch-master", switch.as_bytes()],
    ];
    let began = Instant::now();
    for socket in faulty.incoming().take(3) {
        let mut socket = socket.unwrap();
        for words in replies {
            let mut reply = BytesMut::new();
            encode::command(&mut reply, words);
            socket.write_all(&reply).unwrap();
            // the client must read the message on its own
            thread::sleep(Duration::from_millis(50));
        }
    }
    let took = began.elapsed();
    assert!(took > Duration::from_millis(1_500), "{took:?}");
}

/// Tells a sentinel of a failover to `new`, as the sentinel that has led it would.
fn announce(sentinel: &mut Connection, new: &Server) {
    let (other, port) = ("a".repeat(40), new.port());
    let hello = format!("127.0.0.1,1,{other},2,orders,127.0.0.1,{port},2");
    sentinel.call(&["PUBLISH", "__sentinel__:hello", &hello]);
}

/// The node has the name of its first sentinel, which is healthy.
#[test]
fn the_error_names_a_primary_whose_host_is_silent() {
    let _turn = turn::take();
    let primary = Server::start_vanished();
    let sentinel = sentinel_of(&primary, 1, &Options::new());
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    let error = smol::block_on(client.ready(Duration::from_secs(8))).unwrap_err();
    let words = format!("primary {}: it took too long", primary.address());
    assert!(error.to_string().contains(&words), "{error}");
}

/// The kernel accepts the connection for the frozen server, so the core must end the attempt.
#[test]
fn the_error_names_a_primary_that_is_frozen() {
    let _turn = turn::take();
    let primary = Server::start(&Options::new());
    let sentinel = sentinel_of(&primary, 1, &Options::new());
    primary.pause();
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    let problem = problem_with(&client, "did not answer");
    let words = format!("primary {}: it did not answer", primary.address());
    assert!(problem.contains(&words), "{problem}");
}

mod with_resp3 {
    use super::a_replica_that_accepts_writes_grants_nothing;

    quorlock_tests::on_each_make!(newest protocol: a_replica_that_accepts_writes_grants_nothing);
}

/// The old primary is a replica by now, and the only sentinel that the second client reaches has missed that.
fn a_replica_that_accepts_writes_grants_nothing(plain: &Options) {
    let _turn = turn::take();
    let writable = plain.clone().with_line("replica-read-only no");
    let [old, new] = [(); 2].map(|()| Server::start(&writable));
    old.follow(&new);
    let [on_old, on_new] = [(&old, 1), (&new, 2)].map(|(primary, epoch)| {
        let sentinel = sentinel_of(primary, epoch, &Options::new());
        let url = format!("redis+sentinel://{}/orders", sentinel.address());
        (client_of(&url), sentinel)
    });
    smol::block_on(async {
        let first = on_old
            .0
            .lock(KEY)
            .acquire_within(Duration::from_secs(1))
            .await;
        let _second = on_new.0.lock(KEY).acquire_within(PATIENCE).await.unwrap();
        let error = first.unwrap_err();
        assert!(error.to_string().contains("replica"), "{error}");
    });
}

/// The first problem of the only node that contains these words.
fn problem_with(client: &Client, words: &str) -> String {
    let look = |_| {
        thread::sleep(Duration::from_millis(2));
        let problem = client.nodes().pop()?.problem?.to_string();
        Some(problem).filter(|it| it.contains(words))
    };
    (0..5_000).find_map(look).unwrap()
}

/// The client leaves the frozen primary in its handshake. The new one has no host, so the problem stays for a while.
#[test]
fn a_primary_that_the_client_has_left_is_not_suspected_of_tls() {
    let _turn = turn::take();
    let plain = Options::new();
    let (old, new) = (Server::start(&plain), Server::start_vanished());
    let sentinel = sentinel_of(&old, 1, &plain);
    old.pause();
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    wait_until("the client has reached the sentinel", || {
        sentinel.info("clients", "connected_clients") != "1"
    });
    thread::sleep(Duration::from_millis(300));
    announce(&mut Connection::to(&sentinel), &new);
    let problem = problem_with(&client, "a new primary");
    assert!(!problem.contains("hung up"), "{problem}");
}

/// The node has the name of its first sentinel, which is healthy.
#[test]
fn the_error_names_a_primary_that_hangs_up() {
    let _turn = turn::take();
    let primary = Server::start(&Options::new());
    let proxy = Proxy::start(primary.address());
    let monitor = format!(
        "sentinel monitor orders 127.0.0.1 {} 2",
        proxy.address().port()
    );
    primary.kill();
    let sentinel = Server::start_young(&Options::new().into_sentinel().with_line(monitor));
    let client = client_of(&format!("redis+sentinel://{}/orders", sentinel.address()));
    let problem = problem_with(&client, "hung up");
    assert!(
        problem.contains(&format!("primary {}: ", proxy.address())),
        "{problem}"
    );
}

#[test]
fn a_frozen_sentinel_does_not_hide_the_errors_of_the_others() {
    let _turn = turn::take();
    let plain = Options::new();
    let primary = Server::start(&plain);
    let [dead, frozen] = [(); 2].map(|()| sentinel_of(&primary, 1, &plain));
    dead.kill();
    frozen.pause();
    let (first, second) = (frozen.address(), dead.address());
    let timing = Timing {
        connect_timeout: Duration::from_millis(300),
        ..TIMING
    };
    let url = format!("redis+sentinel://{first}/orders?sentinel={second}");
    let builder = quorlock_smol::builder().timing(timing).nodes([url]);
    let client = builder.unwrap().build().unwrap();
    let problem = problem_with(&client, "too few sentinels");
    assert!(
        problem.contains(&format!("sentinel {second}: ")),
        "{problem}"
    );
}
