//! Commands that a server executes after their client has closed the connection, or after the lease.

use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use bytes::BytesMut;
use quorlock_core::event::Warning;
use quorlock_core::server::script;
use quorlock_driver::{Builder, Client, Fencing, Guard, RestartCheck, Verdict};
use quorlock_resp::{Value, encode};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::servers::{Options, Server, statistics};
use quorlock_tests::{on_each_make, turn};

use crate::{KEY, MAX_TTL, PATIENCE, builder, built, client_of, votes};

on_each_make!(
    a_client_that_may_kill_ends_its_old_connection,
    a_client_that_may_not_kill_gives_a_deadline,
    a_client_that_may_not_kill_releases_again_after_the_deadline,
    a_client_that_may_not_kill_is_warned,
    a_client_without_info_gives_its_first_acquire_a_deadline,
    without_these_protections_the_key_stays,
    a_release_after_the_lease_leaves_the_next_holder_alone,
    a_release_that_arrives_late_leaves_the_next_holder_alone,
    a_release_without_compare_takes_the_lock_away
);

/// A network between clients and one server that can deliver bytes late. Its threads end with their connections, and the
/// accepting thread ends with the process.
pub(crate) struct LateNetwork {
    address: SocketAddr,
    lanes: Arc<Mutex<Vec<Lane>>>,
}

/// One connection.
struct Lane {
    client: TcpStream,
    server: TcpStream,
    /// Bytes for the server that are held back.
    kept: Arc<Mutex<Option<Vec<u8>>>>,
    /// Forwards the replies and records them. Ends when the server closes the connection.
    replies: JoinHandle<Vec<u8>>,
}

impl LateNetwork {
    /// Starts a network in front of the server at `target`. It forwards everything at first.
    pub(crate) fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let network = Self {
            address: listener.local_addr().unwrap(),
            lanes: Arc::default(),
        };
        let lanes = Arc::clone(&network.lanes);
        thread::spawn(move || {
            for client in listener.incoming() {
                lanes
                    .lock()
                    .unwrap()
                    .push(Lane::new(client.unwrap(), target));
            }
        });
        network
    }

    /// The address for clients.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// From now on holds back all bytes of the open connections.
    pub(crate) fn keep(&self) {
        for lane in &*self.lanes.lock().unwrap() {
            *lane.kept.lock().unwrap() = Some(Vec::new());
        }
    }

    /// Waits until bytes are held back, and closes the clients' ends of those connections. The server does not notice it. New
    /// connections work as usual.
    pub(crate) fn forsake(&self) -> Forsaken {
        let mut lanes = self.lanes.lock().unwrap();
        let deadline = Instant::now() + PATIENCE;
        while lanes.iter().all(Lane::is_empty) {
            assert!(Instant::now() < deadline, "the client sends nothing");
            thread::sleep(Duration::from_millis(1));
        }
        for lane in &*lanes {
            lane.client.shutdown(Shutdown::Both).unwrap();
        }
        Forsaken(lanes.drain(..).collect())
    }
}

/// Connections that their clients have closed, with the bytes that are held back.
pub(crate) struct Forsaken(Vec<Lane>);

impl Forsaken {
    /// Delivers the bytes. Returns when the server has executed them and closed the connections. The result describes what was
    /// delivered and all replies, for messages.
    pub(crate) fn deliver(self) -> String {
        let deliver = |mut lane: Lane| {
            let kept = lane.kept.lock().unwrap().take().unwrap();
            // fails if the server has closed the connection
            let _ = lane.server.write_all(&kept);
            let _ = lane.server.shutdown(Shutdown::Write);
            let replies = lane.replies.join().unwrap();
            let (kept, replies) = (kept.escape_ascii(), replies.escape_ascii());
            format!("delivered {kept}\nanswered {replies}\n")
        };
        self.0.into_iter().map(deliver).collect()
    }
}

impl Lane {
    fn new(client: TcpStream, target: SocketAddr) -> Self {
        let server = TcpStream::connect(target).unwrap();
        let kept: Arc<Mutex<Option<Vec<u8>>>> = Arc::default();
        let replies = {
            let (server, client) = (twin(&server), twin(&client));
            thread::spawn(move || {
                let mut all = Vec::new();
                carry(server, |bytes| {
                    all.extend_from_slice(bytes);
                    drop((&client).write_all(bytes));
                });
                all
            })
        };
        let (source, mut sink, keeper) = (twin(&client), twin(&server), Arc::clone(&kept));
        thread::spawn(move || {
            carry(source, |bytes| match &mut *keeper.lock().unwrap() {
                Some(kept) => kept.extend_from_slice(bytes),
                None => drop(sink.write_all(bytes)),
            });
        });
        Self {
            client,
            server,
            kept,
            replies,
        }
    }

    fn is_empty(&self) -> bool {
        self.kept.lock().unwrap().as_ref().is_none_or(Vec::is_empty)
    }
}

fn twin(stream: &TcpStream) -> TcpStream {
    stream.try_clone().unwrap()
}

/// Passes on all bytes until the stream ends.
fn carry(mut from: TcpStream, mut to: impl FnMut(&[u8])) {
    let mut chunk = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut chunk) {
        to(&chunk[..length]);
    }
}

/// The permissions of a user who may not kill connections.
const MAY_NOT_KILL: &str = "user lock on >secret ~* &* +@all -client|kill";

/// Whether the server has run a script.
fn has_run(server: &Server) -> bool {
    let mut all = statistics(server).into_iter();
    all.any(|it| it.name == "evalsha" && it.calls > it.failed)
}

/// A client of one server whose acquire is held back in a closed connection. The client has connected again, and the server has
/// executed the release.
fn strand(server: &Server, login: &str) -> (Client, Forsaken) {
    strand_with(builder(RestartCheck::Off), server, login)
}

fn strand_with(builder: Builder, server: &Server, login: &str) -> (Client, Forsaken) {
    let network = LateNetwork::start(server.address());
    let url = format!("redis://{login}{}", network.address());
    let client = built(builder.nodes([url]).unwrap());
    let stranded = smol::block_on(async {
        votes(&client, 1).await;
        network.keep();
        let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
        let acquire = smol::spawn(lock.try_acquire());
        let stranded = smol::unblock(move || network.forsake()).await;
        acquire.await.expect_err("the connection ended");
        votes(&client, 1).await;
        stranded
    });
    let deadline = Instant::now() + PATIENCE;
    while !has_run(server) {
        assert!(Instant::now() < deadline, "nothing is released");
        thread::sleep(Duration::from_millis(1));
    }
    (client, stranded)
}

/// Waits until every release is confirmed.
fn close(client: &Client) {
    let report = smol::block_on(client.close(PATIENCE));
    assert!(report.unconfirmed.is_empty(), "{report:?}");
}

fn a_client_that_may_kill_ends_its_old_connection(plain: &Options) {
    let server = Server::start_young(plain);
    let (client, stranded) = strand(&server, "");
    close(&client);
    stranded.deliver();
    assert_eq!(keys(&server), [""; 0]);
}

/// `close` waits for the deadline of the acquire, which is half a lease after it was sent. Then the node refuses the acquire.
fn a_client_that_may_not_kill_gives_a_deadline(plain: &Options) {
    let server = Server::start_young(&plain.clone().with_line(MAY_NOT_KILL));
    let (client, stranded) = strand(&server, "lock:secret@");
    close(&client);
    stranded.deliver();
    assert_eq!(keys(&server), [""; 0]);
}

/// `INFO` does not tell this user the time. Without fencing, no other check refuses the late acquire.
fn a_client_without_info_gives_its_first_acquire_a_deadline(plain: &Options) {
    let user = "user lock on >secret ~* &* +@all -info";
    let server = Server::start_young(&plain.clone().with_line(user));
    let unfenced = builder(RestartCheck::Off).fencing(Fencing::Off);
    let (client, stranded) = strand_with(unfenced, &server, "lock:secret@");
    close(&client);
    stranded.deliver();
    assert_eq!(keys(&server), [""; 0]);
}

/// The server executes the acquire before its deadline, but after the first release. The second release deletes the key.
fn a_client_that_may_not_kill_releases_again_after_the_deadline(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start_young(&plain.clone().with_line(MAY_NOT_KILL));
    let (client, stranded) = strand(&server, "lock:secret@");
    let story = stranded.deliver();
    let taken = Instant::now();
    assert_eq!(
        keys(&server),
        [KEY],
        "executed before the deadline\n{story}"
    );
    close(&client);
    assert_eq!(keys(&server), [""; 0]);
    assert!(
        taken.elapsed() < MAX_TTL.as_duration(),
        "the key may have expired without a release"
    );
}

/// Without a deadline and without killing the connection, a late acquire leaves its key for a whole lease.
fn without_these_protections_the_key_stays(plain: &Options) {
    let server = Server::start_young(plain);
    let network = LateNetwork::start(server.address());
    let mut old = Connection::open(network.address()).unwrap();
    old.call(&["PING"]);
    network.keep();
    let mut acquire = BytesMut::new();
    let text = script::ACQUIRE.text.as_bytes();
    encode::command(
        &mut acquire,
        &[
            b"EVAL",
            text,
            b"1",
            KEY.as_bytes(),
            b"owner",
            b"30000",
            b"0",
            b"",
            b"",
            b"0",
            b"counter",
        ],
    );
    old.send(&acquire).unwrap();
    let stranded = network.forsake();
    let release = ["EVAL", script::RELEASE.text, "1", KEY, "owner", "channel"];
    let reply = Connection::to(&server).call(&release);
    let Value::Array(codes) = reply.value() else {
        panic!("{reply:?}")
    };
    assert!(codes.eq([Value::Integer(0)]), "nothing to release yet");
    stranded.deliver();
    assert_eq!(keys(&server), [KEY]);
}

fn a_client_that_may_not_kill_is_warned(plain: &Options) {
    let server = Server::start_young(&plain.clone().with_line(MAY_NOT_KILL));
    let caution = |login: &str| {
        let url = format!("redis://{login}{}", server.address());
        let client = built(builder(RestartCheck::Off).nodes([url]).unwrap());
        // the node votes anyway
        smol::block_on(votes(&client, 1));
        client.nodes().remove(0).warning
    };
    assert_eq!(caution("lock:secret@"), Some(Warning::CannotKill));
    assert_eq!(caution(""), None);
}

/// The lease of the first holder, which ends soon.
const SHORT: Duration = Duration::from_millis(300);

/// The lease of the second holder.
const LONG: Duration = Duration::from_secs(1);

async fn hold(client: &Client, lease: Duration) -> Guard {
    let lock = client.lock(KEY).ttl(lease).auto_extend(false);
    lock.acquire_within(PATIENCE).await.unwrap()
}

/// Whether the node has the key of this holder.
fn has(server: &Server, holder: &Guard) -> bool {
    let reply = Connection::to(server).call(&["GET", KEY]);
    reply.value() == Value::Bulk(holder.owner().to_string().as_bytes())
}

fn a_release_after_the_lease_leaves_the_next_holder_alone(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start_young(plain);
    let client = || client_of([&server], &[0], RestartCheck::Off);
    let (first, second) = (client(), client());
    smol::block_on(async {
        let stale = hold(&first, SHORT).await;
        let holder = hold(&second, LONG).await;
        let released = stale.release().await;
        assert_eq!(released.verdict, Verdict::ExpiredEarlier, "{released}");
        assert!(has(&server, &holder));
        let released = holder.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
    });
}

/// The release is held back in a closed connection, which the client may not kill. The server executes it when another client
/// holds the lock.
fn a_release_that_arrives_late_leaves_the_next_holder_alone(plain: &Options) {
    let _turn = turn::take();
    let may_not_kill = "user lock on >secret ~* &* +@all -client|kill";
    let server = Server::start_young(&plain.clone().with_line(may_not_kill));
    let network = LateNetwork::start(server.address());
    let url = format!("redis://lock:secret@{}", network.address());
    let first = built(builder(RestartCheck::Off).nodes([url]).unwrap());
    let second = client_of([&server], &[0], RestartCheck::Off);
    smol::block_on(async {
        votes(&first, 1).await;
        let stale = hold(&first, SHORT).await;
        network.keep();
        let release = smol::spawn(stale.release());
        let stranded = smol::unblock(move || network.forsake()).await;
        release.await;
        let holder = hold(&second, LONG).await;
        smol::unblock(move || stranded.deliver()).await;
        assert!(has(&server, &holder));
        let released = holder.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
    });
}

/// A different client simply deletes the key. This deletes the lock of another client, and a third client gets it.
fn a_release_without_compare_takes_the_lock_away(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start_young(plain);
    let network = LateNetwork::start(server.address());
    let mut by_hand = Connection::open(network.address()).unwrap();
    by_hand.call(&["SET", KEY, "first", "NX", "PX", "100"]);
    network.keep();
    let mut delete = bytes::BytesMut::new();
    encode::command(&mut delete, &[b"DEL", KEY.as_bytes()]);
    by_hand.send(&delete).unwrap();
    let stranded = network.forsake();
    let client = || client_of([&server], &[0], RestartCheck::Off);
    let (second, third) = (client(), client());
    smol::block_on(async {
        let holder = hold(&second, LONG).await;
        smol::unblock(move || stranded.deliver()).await;
        assert!(!has(&server, &holder));
        let other = hold(&third, LONG).await;
        assert!(
            holder.is_held() && other.is_held(),
            "two clients hold the lock at the same time"
        );
    });
}
