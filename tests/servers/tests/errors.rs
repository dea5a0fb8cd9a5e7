//! Causes each error that a server can return, on every kind of server. Checks what it means for the vote, what the caller
//! learns, and that no key is left.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::assert_matches;
use core::time::Duration;
use std::fs;
use std::thread;
use std::time::Instant;

use quorlock_core::ErrorKind::{self, NoScript, Permanent, Transient};
use quorlock_core::ServerError;
use quorlock_core::server::{COUNTERS, counter};
use quorlock_driver::{AcquireError, Client, Fencing, NodeVerdict, Problem, Verdict};
use quorlock_resp::Value;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::on_each_make;
use quorlock_tests::proxy::Proxy;
use quorlock_tests::servers::{Fleet, Options, Protocol, Server};
use quorlock_tests::turn;

on_each_make!(
    a_missing_database,
    a_key_out_of_bounds,
    a_password_that_is_wrong,
    a_password_that_is_not_needed,
    a_user_without_the_commands_of_a_script,
    a_missing_password,
    a_server_that_loads_its_data,
    a_server_that_runs_a_long_script,
    a_server_at_its_client_limit,
    a_cluster_node_at_its_client_limit,
    a_counter_that_holds_no_token,
    a_key_of_another_type,
    a_server_that_can_not_save,
    a_server_that_is_full,
    a_forgotten_script_is_sent_again,
    an_unknown_protocol,
    a_primary_without_its_replicas,
    a_replica,
    a_replica_without_its_primary,
    a_primary_that_becomes_a_stale_replica,
    a_cluster_that_is_down,
    a_database_of_a_cluster,
    a_slot_on_its_way,
    a_slot_that_is_elsewhere,
    keys_of_two_slots,
    released_after_a_long_script,
    released_after_the_data_is_loaded,
    released_when_the_replicas_are_back,
    released_when_the_server_can_save
);

// Redis 6 has its own form for errors inside scripts.
on_each_make!(Redis 6:
    a_user_without_the_commands_of_a_script,
    a_key_out_of_bounds,
    a_counter_that_holds_no_token,
    a_key_of_another_type,
    a_server_that_can_not_save,
    a_server_that_is_full,
    a_forgotten_script_is_sent_again,
    a_replica,
    released_when_the_server_can_save,
);

/// The key of the lock in all tests.
const KEY: &str = "key";

/// The deadline of an acquisition if the node may recover.
const WAIT: Duration = Duration::from_millis(200);

/// The time in which a client uses a recovered node again. The longest pause between two connections is 500 ms.
const RECOVERY: Duration = Duration::from_secs(10);

/// A node that returns an error.
struct Trouble<'a> {
    /// The options of the healthy nodes beside it.
    plain: &'a Options,
    node: &'a Server,
    /// The URL of the node.
    url: String,
    /// What the error means for the vote.
    kind: ErrorKind,
    /// The start of the error's text.
    words: &'a str,
    /// The settings of fencing to test with.
    ways: Vec<Fencing>,
}

impl<'a> Trouble<'a> {
    /// `node` returns an error that begins with `words` and is of this `kind`. The other nodes are `plain`.
    fn new(plain: &'a Options, node: &'a Server, kind: ErrorKind, words: &'a str) -> Self {
        Self {
            plain,
            node,
            url: node.url(),
            kind,
            words,
            ways: vec![Fencing::On, Fencing::Off],
        }
    }

    /// Uses another URL for the node.
    fn at(mut self, url: String) -> Self {
        self.url = url;
        self
    }

    /// Tests only one of the two ways, because the other one gives another error.
    fn only(mut self, way: Fencing) -> Self {
        self.ways = vec![way];
        self
    }

    /// Checks that the client reports the error, that it costs exactly one vote, and that no key is left. After `heal` the node
    /// must vote again.
    fn check(&self, heal: impl FnOnce()) {
        self.run(Some(heal));
    }

    /// As [`check`](Self::check), if only a restart of the server or the client would help.
    fn check_without_cure(&self) {
        self.run(None::<fn()>);
    }

    fn run(&self, heal: Option<impl FnOnce()>) {
        let peers = Fleet::start_with(2, self.plain);
        smol::block_on(async {
            let alone = self.ways.iter().map(|way| client([self.url.clone()], *way));
            let mut clients: Vec<Client> = alone.collect();
            for alone in &clients {
                self.is_told(alone).await;
            }
            let three = peers.urls().into_iter().chain([self.url.clone()]);
            let among_three = client(three, self.ways[0]);
            let guard = among_three.lock(KEY).acquire_within(RECOVERY).await;
            let guard = guard.expect("two of three nodes are a quorum");
            for peer in peers.iter() {
                assert!(has_lock(peer), "{} granted", peer.url());
            }
            let released = guard.release().await;
            assert_eq!(released.verdict, Verdict::Verified, "{released}");
            if let Some(heal) = heal {
                heal();
                for alone in &clients {
                    self.votes_again(alone).await;
                }
            }
            clients.push(among_three);
            for client in clients {
                let report = client.close(RECOVERY).await;
                assert!(report.unconfirmed.is_empty(), "no release: {report:?}");
            }
        });
        for server in peers.iter().chain([self.node]) {
            assert!(!has_lock(server), "the lock is left on {}", server.url());
        }
    }

    /// The node is the only one: the acquisition fails at once if waiting can't help, and otherwise at its deadline.
    async fn is_told(&self, client: &Client) {
        let start = Instant::now();
        // a server that is loading its data answers a handshake slowly
        while matches!(client.nodes()[0].problem, Some(Problem::Connecting)) {
            assert!(start.elapsed() < RECOVERY, "no answer to the handshake");
            smol::Timer::after(Duration::from_millis(5)).await;
        }
        let start = Instant::now();
        let wait = match self.kind {
            ErrorKind::Permanent => RECOVERY,
            ErrorKind::Transient | ErrorKind::NoScript => WAIT,
        };
        let error = client.lock(KEY).acquire_within(wait).await;
        let error = error.expect_err("the node errs");
        let took = start.elapsed();
        if self.kind == ErrorKind::Permanent {
            assert_matches!(error, AcquireError::Rejected { .. }, "{error}");
            assert!(took < Duration::from_secs(2), "told after {took:?}");
        } else {
            assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
            assert!(took >= wait, "told after {took:?}");
        }
        let (name, problem) = &error.refusal().expect("an answer of the node").problems[0];
        let Problem::Server(words) = problem else {
            panic!("{problem:?} is not the server's error")
        };
        assert_eq!(words.kind(), self.kind, "{words}");
        assert!(words.message().starts_with(self.words), "{words}");
        let text = error.to_string();
        assert!(
            text.contains(&format!("{name}: {}", words.message())),
            "{text}"
        );
        assert!(name.contains(&self.node.port().to_string()), "{name}");
    }

    async fn votes_again(&self, client: &Client) {
        let deadline = Instant::now() + RECOVERY;
        loop {
            match client.lock(KEY).acquire_within(WAIT).await {
                Ok(guard) => {
                    let released = guard.release().await;
                    assert_eq!(released.verdict, Verdict::Verified, "{released}");
                    return;
                }
                Err(error) => assert!(Instant::now() < deadline, "not repaired: {error}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// A client for these tests.
fn client(urls: impl IntoIterator<Item = String>, fencing: Fencing) -> Client {
    let builder = deployed(quorlock_smol::builder()).fencing(fencing);
    let builder = builder.nodes(urls).expect("URLs of nodes");
    builder.build().expect("a client")
}

/// Checks that the server answers a command with this error.
fn assert_answer(connection: &mut Connection, command: &[&str], kind: ErrorKind, words: &str) {
    let reply = connection.call(command);
    let Value::Error(line) = reply.value() else {
        panic!("{command:?} was answered with {:?}", reply.value())
    };
    let error = ServerError::new(line);
    assert!(error.message().starts_with(words), "{command:?}: {error}");
    assert_eq!(error.kind(), kind, "{command:?}: {error}");
}

/// Waits until the reply to a command is as expected.
fn await_answer(
    connection: &mut Connection,
    command: &[&str],
    expected: impl Fn(Value<'_>) -> bool,
) {
    let deadline = Instant::now() + RECOVERY;
    loop {
        let reply = connection.call(command);
        if expected(reply.value()) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{command:?} is still answered with {:?}",
            reply.value()
        );
        thread::sleep(Duration::from_millis(5));
    }
}

/// Whether a reply is an error that begins with these words.
fn is_error(reply: Value<'_>, words: &str) -> bool {
    matches!(reply, Value::Error(line) if line.starts_with(words.as_bytes()))
}

/// Whether a reply is a text that contains this part.
fn has_text(reply: Value<'_>, part: &str) -> bool {
    matches!(
        reply,
        Value::Bulk(text) | Value::Verbatim { text, .. }
            if String::from_utf8_lossy(text).contains(part)
    )
}

/// Whether any client holds the lock on this server.
fn has_lock(server: &Server) -> bool {
    keys(server).iter().any(|key| key == KEY)
}

// --- Passwords and permissions ---

/// A server on which the user `lock` has these permissions.
fn server_with_permissions(plain: &Options, permissions: &str) -> Server {
    Server::start(
        &plain
            .clone()
            .with_line(format!("user lock on >secret {permissions}")),
    )
}

/// The error for the user `lock` with this password.
fn as_user<'a>(
    plain: &'a Options,
    server: &'a Server,
    password: &str,
    words: &'a str,
) -> Trouble<'a> {
    let url = format!("redis://lock:{password}@{}", server.address());
    Trouble::new(plain, server, Permanent, words).at(url)
}

fn grant_all(server: &Server) {
    Connection::to(server).order(&["ACL", "SETUSER", "lock", "allkeys", "allcommands"]);
}

fn a_missing_password(plain: &Options) {
    let server = Server::start(&plain.clone().with_password("right"));
    let trouble = Trouble::new(plain, &server, Permanent, "NOAUTH")
        .at(format!("redis://{}", server.address()));
    trouble.check(|| Connection::to(&server).order(&["CONFIG", "SET", "requirepass", ""]));
}

fn a_password_that_is_wrong(plain: &Options) {
    let server = server_with_permissions(plain, "allkeys allcommands");
    let trouble = as_user(plain, &server, "wrong", "WRONGPASS");
    trouble.check(|| Connection::to(&server).order(&["ACL", "SETUSER", "lock", ">wrong"]));
}

/// `AUTH` refuses a password that is not needed, but `HELLO` accepts it.
fn a_password_that_is_not_needed(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    let words = "ERR AUTH <password> called without any password configured";
    assert_answer(&mut connection, &["AUTH", "secret"], Permanent, words);
    if plain.protocol() == Protocol::Resp2 {
        let trouble = Trouble::new(plain, &server, Permanent, words)
            .at(format!("redis://:secret@{}", server.address()));
        trouble.check_without_cure();
    }
}

fn a_key_out_of_bounds(plain: &Options) {
    let server = server_with_permissions(plain, "~other ~quorlock:* allcommands");
    let trouble = as_user(plain, &server, "secret", "NOPERM");
    trouble.check(|| grant_all(&server));
}

fn a_user_without_the_commands_of_a_script(plain: &Options) {
    let server = server_with_permissions(plain, "allkeys allcommands -set");
    let mut connection = Connection::to(&server);
    connection.order(&["AUTH", "lock", "secret"]);
    let script = "return redis.call('SET', KEYS[1], 'v')";
    let command = ["EVAL", script, "1", KEY];
    assert_answer(&mut connection, &command, Permanent, "ERR ");
    let trouble = as_user(plain, &server, "secret", "ERR ").only(Fencing::On);
    trouble.check(|| grant_all(&server));
}

fn a_missing_database(plain: &Options) {
    let server = Server::start(plain);
    let trouble = Trouble::new(plain, &server, Permanent, "ERR DB index is out of range")
        .at(format!("{}/99", server.url()));
    trouble.check_without_cure();
}

// --- Servers that are busy or full ---

/// Keeps the server busy until `SCRIPT KILL`. The returned connection must stay open. After `lua-time-limit` the server tells
/// other clients that it is busy.
fn run_long_script(server: &Server) -> Connection {
    let mut connection = Connection::to(server);
    connection.order(&["CONFIG", "SET", "lua-time-limit", "20"]);
    let mut runner = Connection::to(server);
    runner.send(b"EVAL \"while true do end\" 0\r\n").unwrap();
    await_answer(&mut connection, &["GET", KEY], |reply| {
        is_error(reply, "BUSY")
    });
    runner
}

/// Makes the server load its data slowly, until [`load_fast`] ends that. `DEBUG RELOAD` saves and loads the data without closing
/// connections; the options of the server must allow it.
fn load_slowly(server: &Server) -> Connection {
    let mut connection = Connection::to(server);
    connection.order(&["DEBUG", "POPULATE", "10000", "filler", "1000"]);
    for (name, value) in [
        ("key-load-delay", "2000"),
        ("loading-process-events-interval-bytes", "1024"),
    ] {
        connection.order(&["CONFIG", "SET", name, value]);
    }
    let mut loader = Connection::to(server);
    loader.send(b"DEBUG RELOAD\r\n").unwrap();
    await_answer(&mut connection, &["GET", KEY], |reply| {
        is_error(reply, "LOADING")
    });
    loader
}

fn load_fast(server: &Server) {
    let mut connection = Connection::to(server);
    let info = connection.call(&["INFO", "persistence"]);
    assert!(
        has_text(info.value(), "loading:1"),
        "the server has finished loading too early"
    );
    connection.order(&["CONFIG", "SET", "key-load-delay", "0"]);
}

fn a_server_that_runs_a_long_script(plain: &Options) {
    let server = Server::start(plain);
    let mut runner = run_long_script(&server);
    let mut connection = Connection::to(&server);
    let words = "BUSY";
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, words);
    let trouble = Trouble::new(plain, &server, Transient, words);
    trouble.check(|| connection.order(&["SCRIPT", "KILL"]));

    // `SCRIPT KILL` could also hit a script of the client, so this error must be transient
    let ended = runner.receive().unwrap();
    let Value::Error(line) = ended.value() else {
        panic!("the script ended with {:?}", ended.value())
    };
    let error = ServerError::new(line);
    assert!(error.message().contains("Script killed by user"), "{error}");
    assert_eq!(error.kind(), Transient, "{error}");
}

fn a_server_that_loads_its_data(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("enable-debug-command yes"));
    let _loader = load_slowly(&server);
    let mut connection = Connection::to(&server);
    let words = "LOADING";
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, words);
    let trouble = Trouble::new(plain, &server, Transient, words);
    trouble.check(|| load_fast(&server));
}

fn a_server_at_its_client_limit(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("maxclients 2"));
    check_crowd(
        plain,
        &server,
        [(); 2].map(|()| Connection::to(&server)),
        "ERR max number of clients reached",
    );
}

/// A cluster node also counts the connections of the cluster, and says so in its error.
fn a_cluster_node_at_its_client_limit(plain: &Options) {
    let server = Server::start(&cluster_options(plain).with_line("maxclients 2"));
    let mut crowd = [(); 2].map(|()| Connection::to(&server));
    own_all(&mut crowd[0]);
    check_crowd(
        plain,
        &server,
        crowd,
        "ERR max number of clients + cluster connections reached",
    );
}

/// `crowd` has as many connections as the server allows.
fn check_crowd(plain: &Options, server: &Server, mut crowd: [Connection; 2], words: &str) {
    for connection in &mut crowd {
        connection.call(&["PING"]);
    }
    let trouble = Trouble::new(plain, server, Transient, words);
    trouble.check(|| crowd[0].order(&["CONFIG", "SET", "maxclients", "100"]));
}

// --- Keys and disks ---

fn a_key_of_another_type(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    connection.call(&["RPUSH", KEY, "element"]);
    assert_answer(&mut connection, &["GET", KEY], Permanent, "WRONGTYPE");
    // without tokens the client may use SET NX, for which any key is a held lock
    let trouble = Trouble::new(plain, &server, Permanent, "WRONGTYPE").only(Fencing::On);
    trouble.check(|| {
        let element = connection.call(&["LPOP", KEY]);
        assert!(
            has_text(element.value(), "element"),
            "data of another program is gone"
        );
    });
}

/// The error costs only this lock. Other locks use the same connection.
fn a_counter_that_holds_no_token(plain: &Options) {
    let server = Server::start(plain);
    let proxy = Proxy::start(server.address());
    let mut connection = Connection::to(&server);
    let counter = counter(KEY.as_bytes());
    let [counters, counter] = [COUNTERS, &counter].map(|name| str::from_utf8(name).unwrap());
    smol::block_on(async {
        let builder = deployed(quorlock_smol::builder());
        let url = proxy.url();
        let client = builder.nodes([url]).unwrap().build().unwrap();
        let other = client.lock("other").acquire().await.unwrap();
        for score in ["1e300", "9007199254740991", "inf"] {
            connection.call(&["ZADD", counters, score, counter]);
            let error = client.lock(KEY).acquire().await.unwrap_err();
            assert!(
                error.to_string().contains("holds no token"),
                "{score}: {error}"
            );
        }
        // the keys are sorted, so the bad counter is not the first one
        let error = client.lock_all(["0", KEY]).acquire().await.unwrap_err();
        let advice = format!("remove {counter} from");
        assert!(error.to_string().contains(&advice), "{error}");
        connection.call(&["DEL", counters]);
        connection.call(&["RPUSH", counters, "element"]);
        let error = client.lock(KEY).acquire().await.unwrap_err();
        assert!(error.to_string().contains("WRONGTYPE"), "{error}");
        connection.call(&["DEL", counters]);
        client.lock(KEY).acquire().await.unwrap().release().await;
        assert_eq!(other.release().await.verdict, Verdict::Verified);
    });
    assert_eq!(proxy.accepted(), 1, "connections of the client");
}

fn a_server_that_is_full(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("maxmemory 1"));
    let mut connection = Connection::to(&server);
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, "OOM");
    let trouble = Trouble::new(plain, &server, Transient, "OOM");
    trouble.check(|| connection.order(&["CONFIG", "SET", "maxmemory", "0"]));
}

/// Makes saving fail, so that the server refuses writes until `save` is switched off.
fn fail_to_save(server: &Server) {
    // a directory takes the place of the file, because missing permissions would not stop a server that runs as root
    fs::create_dir(server.data().join("dump.rdb")).unwrap();
    let mut connection = Connection::to(server);
    connection.order(&["CONFIG", "SET", "save", "3600 1"]);
    connection.call(&["BGSAVE"]);
    await_answer(&mut connection, &["INFO", "persistence"], |info| {
        has_text(info, "rdb_last_bgsave_status:err")
    });
}

fn a_server_that_can_not_save(plain: &Options) {
    let server = Server::start(plain);
    fail_to_save(&server);
    let mut connection = Connection::to(&server);
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, "MISCONF");
    let trouble = Trouble::new(plain, &server, Transient, "MISCONF");
    trouble.check(|| connection.order(&["CONFIG", "SET", "save", ""]));
}

// --- Scripts and protocols ---

fn a_forgotten_script_is_sent_again(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    smol::block_on(async {
        let client = client([server.url()], Fencing::On);
        let warm = client.lock("warm").try_acquire().await.unwrap();
        warm.release().await;
        connection.order(&["SCRIPT", "FLUSH"]);
        connection.order(&["CONFIG", "RESETSTAT"]);
        let guard = client.lock(KEY).try_acquire().await.unwrap();
        assert!(has_lock(&server));
        let refused = client.lock(KEY).try_acquire().await.unwrap_err();
        assert_matches!(refused, AcquireError::Contended { .. }, "{refused}");
        let released = guard.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
    });
    assert!(!has_lock(&server));
    let stats = connection.call(&["INFO", "errorstats"]);
    // one error for the second acquire, and one for the release
    assert!(has_text(stats.value(), "errorstat_NOSCRIPT:count=2"));
    let command = ["EVALSHA", "0", "1", KEY];
    assert_answer(&mut connection, &command, NoScript, "NOSCRIPT");
}

fn an_unknown_protocol(plain: &Options) {
    let server = Server::start(plain);
    let words = match plain.protocol() {
        Protocol::Resp2 => "ERR unknown command",
        Protocol::Resp3 => "NOPROTO",
    };
    let mut connection = Connection::to(&server);
    assert_answer(&mut connection, &["HELLO", "9"], Permanent, words);
}

// --- Replicas ---

fn a_replica(plain: &Options) {
    let [primary, replica] = [(); 2].map(|()| Server::start(plain));
    replica.follow(&primary);
    let words = "READONLY";
    let mut connection = Connection::to(&replica);
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, words);
    // the handshake finds the replica, before any request for a lock
    let ready = client([replica.url()], Fencing::On);
    let not_ready = smol::block_on(ready.ready(WAIT)).expect_err("it is a replica");
    assert!(not_ready.to_string().contains(words), "{not_ready}");
    let trouble = Trouble::new(plain, &replica, Transient, words);
    trouble.check(|| replica.promote());
}

fn a_replica_without_its_primary(plain: &Options) {
    let primary = Server::start(plain);
    let replica = Server::start(&plain.clone().with_line("replica-serve-stale-data no"));
    replica.follow(&primary);
    primary.kill();
    let mut connection = Connection::to(&replica);
    await_answer(&mut connection, &["INFO", "replication"], |info| {
        has_text(info, "master_link_status:down")
    });
    assert_answer(&mut connection, &["GET", KEY], Transient, "MASTERDOWN");
    // the handshake gets `READONLY`, and not `MASTERDOWN`
    let trouble = Trouble::new(plain, &replica, Transient, "READONLY");
    trouble.check(|| replica.promote());
}

/// A stale replica answers each script with `MASTERDOWN`. The client connects again, because the address may lead to the new primary.
fn a_primary_that_becomes_a_stale_replica(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("replica-serve-stale-data no"));
    let frozen = Server::start(plain);
    frozen.pause();
    let proxy = Proxy::start(server.address());
    let client = client([proxy.url()], Fencing::On);
    smol::block_on(async {
        let guard = client.lock(KEY).acquire_within(RECOVERY).await.unwrap();
        let port = frozen.port().to_string();
        Connection::to(&server).order(&["REPLICAOF", "127.0.0.1", &port]);
        let release = guard.release().await;
        assert!(release.to_string().contains("MASTERDOWN"), "{release}");
    });
    assert!(proxy.accepted() > 1, "the client does not connect again");
}

fn a_primary_without_its_replicas(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("min-replicas-to-write 1"));
    let words = "NOREPLICAS";
    let mut connection = Connection::to(&server);
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, words);
    let trouble = Trouble::new(plain, &server, Transient, words);
    trouble.check(|| connection.order(&["CONFIG", "SET", "min-replicas-to-write", "0"]));
}

// --- Nodes of a cluster, used as if each were alone ---

/// Options of a cluster node. With a short timeout, nodes exchange their state sooner.
fn cluster_options(plain: &Options) -> Options {
    let options = plain.clone().with_line("cluster-enabled yes");
    options.with_line("cluster-node-timeout 500")
}

/// Gives all slots to the node, and waits until it serves them.
fn own_all(connection: &mut Connection) {
    assign_all(connection);
    await_ok(connection);
}

fn assign_all(connection: &mut Connection) {
    connection.add_slots(0..16_384);
}

fn await_ok(connection: &mut Connection) {
    await_answer(connection, &["CLUSTER", "INFO"], |info| {
        has_text(info, "cluster_state:ok")
    });
}

fn id(connection: &mut Connection) -> String {
    let reply = connection.call(&["CLUSTER", "MYID"]);
    let Value::Bulk(id) = reply.value() else {
        panic!("CLUSTER MYID answered {:?}", reply.value())
    };
    String::from_utf8_lossy(id).into_owned()
}

fn slot(connection: &mut Connection) -> String {
    let reply = connection.call(&["CLUSTER", "KEYSLOT", KEY]);
    let Value::Integer(slot) = reply.value() else {
        panic!("CLUSTER KEYSLOT answered {:?}", reply.value())
    };
    slot.to_string()
}

/// Two nodes. The first one has all slots, and the second one knows that.
fn pair(plain: &Options) -> [Server; 2] {
    let pair = [(); 2].map(|()| Server::start(&cluster_options(plain)));
    let mut owner = Connection::to(&pair[0]);
    own_all(&mut owner);
    let port = pair[1].port().to_string();
    owner.order(&["CLUSTER", "MEET", "127.0.0.1", &port]);
    let mut other = Connection::to(&pair[1]);
    await_answer(&mut other, &["CLUSTER", "INFO"], |info| {
        has_text(info, "cluster_slots_assigned:16384")
    });
    await_ok(&mut other);
    pair
}

fn a_cluster_that_is_down(plain: &Options) {
    let node = Server::start(&cluster_options(plain));
    let mut connection = Connection::to(&node);
    let words = "CLUSTERDOWN";
    assert_answer(&mut connection, &["SET", KEY, "v"], Transient, words);
    let trouble = Trouble::new(plain, &node, Transient, words);
    trouble.check(|| own_all(&mut connection));
}

fn a_slot_that_is_elsewhere(plain: &Options) {
    let pair = pair(plain);
    let [mut owner, mut other] = [&pair[0], &pair[1]].map(Connection::to);
    let slot = slot(&mut owner);
    let words = format!("MOVED {slot} 127.0.0.1:{}", pair[0].port());
    assert_answer(&mut other, &["SET", KEY, "v"], Permanent, &words);
    let trouble = Trouble::new(plain, &pair[1], Permanent, &words);
    trouble.check(|| {
        let (from, to) = (id(&mut owner), id(&mut other));
        other.order(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from]);
        other.order(&["CLUSTER", "SETSLOT", &slot, "NODE", &to]);
    });
}

fn a_slot_on_its_way(plain: &Options) {
    let pair = pair(plain);
    let [mut owner, mut other] = [&pair[0], &pair[1]].map(Connection::to);
    let (slot, to) = (slot(&mut owner), id(&mut other));
    owner.order(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to]);
    let words = format!("ASK {slot} 127.0.0.1:{}", pair[1].port());
    assert_answer(&mut owner, &["SET", KEY, "v"], Permanent, &words);
    let trouble = Trouble::new(plain, &pair[0], Permanent, &words);
    trouble.check(|| owner.order(&["CLUSTER", "SETSLOT", &slot, "STABLE"]));

    // some keys of one command are here, and others are not
    let key = format!("{{{KEY}}}");
    owner.order(&["SET", &key, "v"]);
    owner.order(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to]);
    let command = ["EVAL", "return 1", "2", &key, KEY];
    assert_answer(&mut owner, &command, Transient, "TRYAGAIN");
}

fn keys_of_two_slots(plain: &Options) {
    let node = Server::start(&cluster_options(plain));
    let mut connection = Connection::to(&node);
    assign_all(&mut connection);
    let command = ["EVAL", "return 1", "2", KEY, "other"];
    assert_answer(&mut connection, &command, Permanent, "CROSSSLOT");
}

fn a_database_of_a_cluster(plain: &Options) {
    let node = Server::start(&cluster_options(plain));
    let trouble = Trouble::new(plain, &node, Permanent, "ERR ").at(format!("{}/1", node.url()));
    trouble.check_without_cure();
}

// --- Errors while a lock is held ---

/// Longer than the test, so that no lease ends during it.
const TTL: Duration = Duration::from_mins(5);

/// Acquires the lock on three nodes, causes an error on the last one with `cause`, and releases the lock. After `heal` the
/// release must reach the node.
fn release_through<T>(
    options: &Options,
    cause: impl FnOnce(&Server) -> T,
    heal: impl FnOnce(&Server),
) {
    let fleet = Fleet::start_with(3, options);
    let node = &fleet[2];
    smol::block_on(async {
        let client = client(fleet.urls(), Fencing::On);
        let lock = client.lock(KEY).ttl(TTL);
        let guard = lock.acquire_within(Duration::from_secs(5)).await.unwrap();
        while !fleet.iter().all(has_lock) {
            smol::Timer::after(Duration::from_millis(5)).await;
        }
        let ill = cause(node);
        let released = guard.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
        let (_, of_the_node) = released.nodes().nth(2).unwrap();
        assert_eq!(of_the_node, NodeVerdict::Unknown, "{released}");
        heal(node);
        let report = client.close(Duration::from_secs(5)).await;
        assert!(
            report.unconfirmed.is_empty(),
            "no release from {}",
            report.unconfirmed
        );
        drop(ill);
    });
    for server in fleet.iter() {
        assert!(!has_lock(server), "the lock is left on {}", server.url());
    }
}

fn set(server: &Server, name: &str, value: &str) {
    Connection::to(server).order(&["CONFIG", "SET", name, value]);
}

fn released_after_a_long_script(plain: &Options) {
    let kill = |server: &Server| Connection::to(server).order(&["SCRIPT", "KILL"]);
    release_through(plain, run_long_script, kill);
}

fn released_after_the_data_is_loaded(plain: &Options) {
    let options = plain.clone().with_line("enable-debug-command yes");
    release_through(&options, load_slowly, load_fast);
}

fn released_when_the_server_can_save(plain: &Options) {
    let save_nothing = |server: &Server| set(server, "save", "");
    release_through(plain, fail_to_save, save_nothing);
}

fn released_when_the_replicas_are_back(plain: &Options) {
    let need = |server: &Server| set(server, "min-replicas-to-write", "1");
    let need_none = |server: &Server| set(server, "min-replicas-to-write", "0");
    release_through(plain, need, need_none);
}

/// The server has refused a renewal. Then it does not answer the release at all.
#[test]
fn a_release_is_not_explained_by_the_error_of_an_earlier_renewal() {
    turn::at_once([Server::pause, Server::kill], |silence| {
        let server = Server::start(&Options::new());
        let builder = deployed(quorlock_tokio::builder()).nodes([server.url()]);
        let client = builder.unwrap().build().unwrap();
        let guard = smol::block_on(client.lock("key").acquire()).unwrap();
        Connection::to(&server).order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        let error = smol::block_on(guard.extend(guard.ttl())).unwrap_err();
        assert!(error.to_string().contains("NOREPLICAS"), "{error}");
        silence(&server);
        // the client notices the end of a connection before the release
        thread::sleep(Duration::from_millis(100));
        let release = smol::block_on(guard.release());
        assert_matches!(release.verdict, Verdict::Unverified { .. });
        assert_eq!(release.errors, []);
    });
}
