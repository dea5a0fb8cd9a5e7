//! What a lock costs: commands, time and traffic on the server, and allocations in the client.
//!
//! `cargo test --release -p quorlock-tests --test cost -- --nocapture` prints the table.
#![allow(
    clippy::cast_precision_loss,
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::assert_matches;
use core::time::Duration;
use std::io::Write as _;

use bytes::Bytes;
use quorlock_core::server::script::{self, ARM};
use quorlock_core::{
    AcquireRequest, Config, Conn, CoreClient, Event, Instant, LockId, NodeConfig, Output, Ttl,
};
use quorlock_driver::{Fencing, RestartCheck};
use quorlock_resp::Value;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::{MAX_TTL, client_id, deployed};
use quorlock_tests::servers::{CommandStatistics, Make, Options, Server, statistics};
use quorlock_tests::turn;

/// The number of locks for each row of the table.
const LOCKS: u32 = 500;

/// Settings of the client, from a plain lock to all features.
const LEVELS: [(&str, RestartCheck, Fencing); 4] = [
    ("lock only", RestartCheck::Off, Fencing::Off),
    ("+ guard", RestartCheck::Strict, Fencing::Off),
    ("+ token", RestartCheck::Off, Fencing::On),
    ("+ guard + token", RestartCheck::Strict, Fencing::On),
];

/// The cost of acquiring and releasing one lock.
struct Cost {
    commands: f64,
    micros: f64,
    bytes_in: f64,
    bytes_out: f64,
    /// The counted commands, for messages.
    by: String,
    /// The average time of each command, by its name.
    each: Vec<(String, f64)>,
}

#[test]
fn a_table_of_what_a_lock_costs_its_server() {
    let _turn = turn::take();
    println!(
        "\n| server | asked for | commands | server us | bytes to | bytes from | by command, us each |"
    );
    println!("|---|---|---:|---:|---:|---:|---|");
    for make in [Make::Redis7, Make::Redis8, Make::Valkey9] {
        let program = match make.program() {
            Ok(program) => program,
            Err(reason) => {
                println!("| {make} | LEFT OUT: {reason} | | | | | |");
                continue;
            }
        };
        let mut before = 0.0;
        for (name, guard, fencing) in LEVELS {
            let options = Options::new().with_binary(&program);
            let cost = measure(&options, guard, fencing);
            let each: Vec<String> = cost
                .each
                .iter()
                .map(|(name, micros)| format!("{name} {micros:.2}"))
                .collect();
            println!(
                "| {make} | {name} | {:.2} | {:.2} | {:.0} | {:.0} | {} |",
                cost.commands,
                cost.micros,
                cost.bytes_in,
                cost.bytes_out,
                each.join(", ")
            );
            // one command to acquire and one to release; without a script, the token needs a `ZADD`
            let has_zadd = guard == RestartCheck::Off && fencing == Fencing::On;
            let most = if has_zadd { 3.1 } else { 2.1 };
            assert!(cost.commands < most, "too many commands: {}", cost.by);
            assert!(
                cost.bytes_in > before || guard == RestartCheck::Off,
                "the strict restart check must add bytes to the requests"
            );
            before = cost.bytes_in;
        }
    }
}

fn measure(options: &Options, restart_check: RestartCheck, fencing: Fencing) -> Cost {
    let server = Server::start(options);
    arm(&server);
    smol::block_on(async {
        let builder = deployed(quorlock_smol::builder())
            .restart_check(restart_check)
            .fencing(fencing);
        let client = builder.nodes([server.url()]).unwrap().build().unwrap();
        // the handshake ends before the measurement
        client.lock("warm").acquire().await.unwrap().release().await;
        let (stats, bytes) = (statistics(&server), traffic(&server));
        for _ in 0..LOCKS {
            client
                .lock("invoice-7")
                .try_acquire()
                .await
                .unwrap()
                .release()
                .await;
        }
        let (stats_after, bytes_after) = (statistics(&server), traffic(&server));
        let per_lock = |count: u64| count as f64 / f64::from(LOCKS);
        let mut spent = difference(&stats, &stats_after);
        spent.retain(|it| it.calls >= u64::from(LOCKS));
        let calls = spent.iter().map(|it| it.calls).sum();
        let micros = spent.iter().map(|it| it.micros).sum();
        client.close(core::time::Duration::from_secs(5)).await;
        Cost {
            commands: per_lock(calls),
            micros: per_lock(micros),
            bytes_in: per_lock(bytes_after.0 - bytes.0),
            bytes_out: per_lock(bytes_after.1 - bytes.1),
            by: format!("{spent:?}"),
            each: spent
                .iter()
                .map(|it| (it.name.clone(), it.micros as f64 / it.calls as f64))
                .collect(),
        }
    })
}

/// Arms the server, so that it may vote at once.
fn arm(server: &Server) {
    let mut connection = Connection::to(server);
    let reply = connection.call(&["INFO", "server"]);
    let (Value::Bulk(text) | Value::Verbatim { text, .. }) = reply.value() else {
        unreachable!("INFO is answered with a text")
    };
    let text = String::from_utf8_lossy(text).into_owned();
    let run_id = text.lines().find_map(|line| line.strip_prefix("run_id:"));
    let max_ttl = MAX_TTL.as_millis().to_string();
    connection.call(&[
        "EVAL",
        ARM.text,
        "1",
        "quorlock:armed",
        run_id.unwrap(),
        &max_ttl,
        "1",
    ]);
}

fn difference(before: &[CommandStatistics], after: &[CommandStatistics]) -> Vec<CommandStatistics> {
    let known = |name: &str| before.iter().find(|it| it.name == name);
    let less = |it: &CommandStatistics| CommandStatistics {
        calls: it.calls - known(&it.name).map_or(0, |it| it.calls),
        micros: it.micros - known(&it.name).map_or(0, |it| it.micros),
        ..it.clone()
    };
    // commands inside of scripts are counted separately, but their time is a part of the script's
    let own = |it: &&CommandStatistics| matches!(it.name.as_str(), "evalsha" | "set" | "zadd");
    let mut difference: Vec<_> = after.iter().filter(own).map(less).collect();
    // each release is a script; if each acquire is one too, `SET` and `ZADD` ran inside of it
    if difference
        .iter()
        .any(|it| it.name == "evalsha" && it.calls >= 2 * u64::from(LOCKS))
    {
        difference.retain(|it| it.name == "evalsha");
    }
    difference
}

/// Bytes that the server has received and sent.
fn traffic(server: &Server) -> (u64, u64) {
    let reply = Connection::to(server).call(&["INFO", "stats"]);
    let (Value::Bulk(text) | Value::Verbatim { text, .. }) = reply.value() else {
        unreachable!("INFO is answered with a text")
    };
    let text = String::from_utf8_lossy(text).into_owned();
    let field = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap().trim().parse().unwrap()
    };
    (
        field("total_net_input_bytes:"),
        field("total_net_output_bytes:"),
    )
}

// --- Allocations ---

const NODES: usize = 3;
const RELEASED: &[u8] = b"*1\r\n:1\r\n";

/// A client whose nodes grant everything.
struct Granting {
    conns: Vec<Conn>,
    client: CoreClient,
    now: Instant,
}

impl Granting {
    fn new() -> Self {
        let nodes = (0..NODES).map(|index| NodeConfig::new(index.to_string()));
        let mut config = Config::new(nodes, client_id(1), 1);
        config.restart_check = RestartCheck::Off;
        config.max_ttl = Ttl::MAX;
        let client = CoreClient::new(config, Instant::ORIGIN).unwrap();
        let mut this = Self {
            conns: Vec::new(),
            client,
            now: Instant::ORIGIN,
        };
        while let Output::Connect(conn) = this.client.poll() {
            this.client.handle_connected(this.now, conn);
            this.conns.push(conn);
        }
        this.answer(b"%1\r\n$2\r\nid\r\n:1\r\n");
        let loaded = "+sha\r\n".repeat(script::PRELOADED.len());
        for (index, conn) in this.conns.iter().enumerate() {
            let info = format!("run_id:{index:040}\nserver_time_usec:1700000000000000");
            let told = format!(
                "${}\r\n{info}\r\n$1\r\nx\r\n:0\r\n-ERR no time\r\n{loaded}-NOSCRIPT\r\n:0\r\n",
                info.len()
            );
            answer(&mut this.client, this.now, *conn, told.as_bytes());
        }
        for conn in &this.conns {
            assert_matches!(
                this.client.poll(),
                Output::Event(Event::Node(_)),
                "{} is ready",
                conn.node()
            );
        }
        this
    }

    fn answer(&mut self, bytes: &[u8]) {
        for conn in &self.conns {
            answer(&mut self.client, self.now, *conn, bytes);
        }
    }

    fn acquire(&mut self, key: &Bytes) -> LockId {
        // after this time the client reads the clocks again
        self.now += Duration::from_millis(1);
        let mut request = AcquireRequest::new(key.clone(), Ttl::MAX);
        request.auto_extend = false;
        self.client.acquire(self.now, request).unwrap();
        let time = self.now.duration_since(Instant::ORIGIN);
        let mut granted = [0; 42];
        write!(
            &mut granted[..],
            "*2\r\n$10\r\n{}\r\n$6\r\n{:06}\r\n+OK\r\n:1\r\n",
            1_700_000_000 + time.as_secs(),
            time.subsec_micros(),
        )
        .unwrap();
        self.answer(&granted);
        let Output::Event(Event::Acquired(acquired)) = self.client.poll() else {
            panic!("granted")
        };
        acquired.lock
    }

    fn acquire_and_release(&mut self, key: &Bytes) {
        let lock = self.acquire(key);
        self.client.release(self.now, lock).unwrap();
        self.answer(RELEASED);
        assert_matches!(self.client.poll(), Output::Event(Event::Released(_)));
    }
}

/// Takes what the client has written to a node, and answers it.
fn answer(client: &mut CoreClient, now: Instant, conn: Conn, bytes: &[u8]) {
    let (mut written, mut has_padding) = (0, false);
    let Ok(()) = client.write(conn, |bytes| {
        written += bytes.len();
        has_padding |= bytes.windows(10).any(|it| it == b"plain list");
        Ok::<_, !>(bytes.len())
    });
    assert!(written > 0);
    client.handle_input(now, conn, bytes);
    // now and then, a second `ZADD` adds a long member to the counters
    if has_padding {
        client.handle_input(now, conn, b":1\r\n");
    }
}

#[test]
fn acquire_and_release_allocate_nothing() {
    for held in [0, 10_000] {
        let mut granting = Granting::new();
        let key = Bytes::from_static(b"invoice-7");
        for _ in 0..held {
            granting.acquire(&key);
        }
        for _ in 0..1_000 {
            granting.acquire_and_release(&key);
        }
        let counted = allocation_counter::measure(|| {
            for _ in 0..10_000 {
                granting.acquire_and_release(&key);
            }
        });
        println!(
            "{held} locks held: {} allocations in 10,000 rounds",
            counted.count_total
        );
        assert_eq!(counted.count_total, 0, "with {held} locks held");
    }
}

/// Shows that the counter works: a new key causes an allocation each time.
#[test]
fn the_counter_counts() {
    let mut granting = Granting::new();
    let counted = allocation_counter::measure(|| {
        for round in 0..10_u8 {
            granting.acquire_and_release(&Bytes::copy_from_slice(&[round]));
        }
    });
    assert!(counted.count_total >= 10);
}
