//! Embedded nodes and real nodes give the same replies if they have the same view of their cluster.

use core::time::Duration;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorlock_core::server::script::{
    ACQUIRE, ACQUIRE_FAIR, ALL, ARM, EXTEND, HANDOVER, INSPECT, RELEASE, RELEASE_FAIR, Script,
};
use quorlock_core::{Endpoint, server::HashSlot};
use quorlock_embedded::{ClusterView, ConnectionId, Node, ServerConfig, ServerTime};
use quorlock_resp::encode;
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Cluster, Options, PRIMARIES, Server, home_of};
use quorlock_tests::skew::Skew;
use quorlock_tests::{on_each_make, turn};

on_each_make!(
    newest protocol:
    scripts_do_the_same_while_their_slot_moves,
    tokens_rise_after_old_counters_are_removed,
);

/// The keys that move. Both are in one slot.
const TAG: &str = "foo";

const NOW: ServerTime = ServerTime::from_micros(1_700_000_000_000_000);

/// Requests for each node, one after the other.
const QUESTIONS: &[&str] = &[
    "GET foo",
    "SET bar 1",
    "GET bar",
    "DEL foo bar",
    "EXISTS {foo}a",
    "EXISTS {foo}a {foo}b",
    "EXISTS {foo}b {foo}c",
    "SPUBLISH foo hi",
    "SUNSUBSCRIBE foo bar",
    "PUBLISH foo hi",
    "EVALSHA aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 1 foo",
    "EVALSHA aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 2 foo bar",
    "EVALSHA aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0",
    "SELECT 1",
    "ASKING",
    "GET {foo}b",
    "GET {foo}b",
    "ASKING",
    "PING",
    "GET {foo}b",
    "ASKING",
    "EXISTS {foo}a {foo}b",
    "ASKING",
    "EXISTS {foo}b {foo}c",
    "ASKING",
    "SPUBLISH foo hi",
];

/// A real node and an embedded one.
struct Pair {
    real: Connection,
    twin: Node,
    connection: ConnectionId,
}

impl Pair {
    fn of(servers: &[Server], place: usize) -> Self {
        let mut twin = Node::new(ServerConfig::default(), NOW);
        let mut view = ClusterView::new(endpoint(&servers[place]));
        for (home, server) in servers.iter().take(PRIMARIES).enumerate() {
            let mut slots = (0..HashSlot::COUNT).filter(|slot| home_of(*slot) == home);
            let first = slots.next().unwrap();
            view.assign(
                first..=slots.next_back().unwrap_or(first),
                &endpoint(server),
            );
        }
        twin.set_cluster(view);
        Self {
            real: Connection::to(&servers[place]),
            connection: twin.connect().unwrap(),
            twin,
        }
    }

    fn agree(&mut self, question: &str) -> String {
        self.agree_on(&question.split(' ').collect::<Vec<_>>())
    }

    /// Returns the reply of both.
    fn agree_on(&mut self, question: &[&str]) -> String {
        let real = self.real.call(question);
        let words: Vec<&[u8]> = question.iter().map(|word| word.as_bytes()).collect();
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        encode::command(&mut input, &words);
        self.twin
            .handle_input(NOW, self.connection, &mut input, &mut output);
        let told = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert_eq!(told(&output), told(real.bytes()), "{question:?}");
        told(&output)
    }

    fn learn(&mut self, change: impl FnOnce(&mut ClusterView)) {
        let mut view = self.twin.cluster().unwrap().clone();
        change(&mut view);
        self.twin.set_cluster(view);
    }
}

fn endpoint(server: &Server) -> Endpoint {
    Endpoint::new("127.0.0.1", server.port())
}

fn all_agree(pairs: &mut [Pair]) {
    for pair in pairs {
        for question in QUESTIONS {
            pair.agree(question);
        }
    }
}

#[test]
fn embedded_nodes_redirect_like_real_ones() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let slot = HashSlot::of(TAG.as_bytes());
    let from = home_of(slot.number());
    let to = (from + 1) % PRIMARIES;
    let mut pairs: Vec<Pair> = (0..PRIMARIES)
        .map(|place| Pair::of(&cluster, place))
        .collect();
    pairs[from].agree("SET {foo}a 1");
    all_agree(&mut pairs);
    pairs[to].learn(|view| view.expect(slot));
    let there = endpoint(&cluster[to]);
    pairs[from].learn(|view| view.send(slot, there.clone()));
    cluster.move_slot(slot.number(), [from, to], || all_agree(&mut pairs));
    let name = Bytes::from_static(b"{foo}a");
    let [source, target] = pairs.get_disjoint_mut([from, to]).unwrap();
    assert!(source.twin.migrate(NOW, &name, (&mut target.twin, NOW)));
    for pair in [source, target] {
        pair.learn(|view| view.assign(slot.number()..=slot.number(), &there));
        for question in QUESTIONS {
            pair.agree(question);
        }
    }
}

/// Calls of the scripts: the number of keys, the keys and the arguments. `@` begins a key, and `-` is an empty argument.
const CALLS: [(Script, &str); 19] = [
    (ACQUIRE, "1 @lock we 900 0 - - 0 c"),
    (ACQUIRE, "2 @lock @tokens we 900 0 - 2 0 c"),
    (ACQUIRE, "2 @lock @other we 900 0 - - 0 c d"),
    (ACQUIRE_FAIR, "2 @lock @queue we 900 0 - - 0 c FIRST 50"),
    (
        ACQUIRE_FAIR,
        "3 @lock @queue @tokens we 900 0 - 2 0 c LAST 50",
    ),
    (EXTEND, "1 @lock we 900"),
    (EXTEND, "2 @lock @other we 900"),
    (HANDOVER, "1 @lock next 100 0 - - 0 c we 0 @free sharded"),
    (HANDOVER, "1 @lock next 900 0 - - 0 c we 1 @free sharded"),
    (HANDOVER, "1 @lock we 900 0 - - 0 c former 0 @free sharded"),
    (
        HANDOVER,
        "2 @lock @tokens next 900 0 - 2 0 c we 0 @free sharded",
    ),
    (
        HANDOVER,
        "2 @lock @tokens next 900 0 - 1 0 c we 0 @free sharded",
    ),
    (
        HANDOVER,
        "2 @lock @other next 900 0 - - 0 c d we 0 @free @free sharded",
    ),
    (
        HANDOVER,
        "3 @lock @other @tokens next 900 0 - 1 0 c d we 0 @free @free sharded",
    ),
    (INSPECT, "1 @lock"),
    (RELEASE, "1 @lock we @free sharded"),
    (RELEASE, "2 @lock @other we we @free @free sharded"),
    (RELEASE_FAIR, "2 @lock @queue we WAITING - 0 @free sharded"),
    (RELEASE_FAIR, "2 @lock @queue we - LAST 50 @free sharded"),
];

#[test]
fn each_script_is_called_in_a_cluster() {
    // the strict restart check does not work in a cluster
    for script in ALL.into_iter().filter(|it| *it != ARM) {
        let is_called = CALLS.iter().any(|(it, _)| *it == script);
        assert!(is_called, "add this script to CALLS:\n{}", script.text);
    }
}

/// Each call runs after each subset of these commands.
const WRITES: [&str; 5] = [
    "SET @lock they PX 500",
    "SET @lock we PX 500",
    "SET @other we PX 500",
    "SET @queue PLACE PX 500",
    "ZADD @tokens 1 c",
];

const READS: [&str; 6] = [
    "GET @lock",
    "PTTL @lock",
    "GET @other",
    "PTTL @other",
    "GET @queue",
    "ZSCORE @tokens c",
];

/// The command in full. Each case has keys of its own.
fn spelled(command: &str, case: usize) -> String {
    let word = |word: &str| match word {
        "-" => String::new(),
        "FIRST" => "1".repeat(61),
        "WAITING" => "2".repeat(61),
        "PLACE" => "2".repeat(61) + ":9000000000000000",
        "LAST" => "3".repeat(61),
        _ => word.replace('@', &format!("{{{TAG}}}{case}")),
    };
    let words: Vec<String> = command.split(' ').map(word).collect();
    words.join(" ")
}

/// A node checks each command of a script again, so a script may stop half way if it has deleted one of its keys.
fn scripts_do_the_same_while_their_slot_moves(plain: &Options) {
    let _turn = turn::take();
    let skew = Skew::build(Path::new(env!("CARGO_TARGET_TMPDIR")));
    let cluster = Cluster::start(&skew.steer(plain.clone()));
    skew.freeze(Duration::from_micros(NOW.as_micros()));
    let slot = HashSlot::of(TAG.as_bytes());
    let from = home_of(slot.number());
    let to = (from + 1) % PRIMARIES;
    let [mut source, mut target] = [from, to].map(|place| Pair::of(&cluster, place));
    let cases = 0..CALLS.len() << WRITES.len();
    let write = |pair: &mut Pair, case: usize| {
        for (bit, write) in WRITES.iter().enumerate() {
            if case >> bit & 1 == 1 {
                pair.agree("ASKING");
                pair.agree(&spelled(write, case));
            }
        }
    };
    let run = |pair: &mut Pair, case: usize| {
        let (script, call) = CALLS[case >> WRITES.len()];
        let call = format!("EVALSHA {} {call}", script.sha);
        for command in [call.as_str()].iter().chain(&READS) {
            pair.agree("ASKING");
            pair.agree(&spelled(command, case));
        }
    };
    for script in ALL {
        source.agree_on(&["SCRIPT", "LOAD", script.text]);
        target.agree_on(&["SCRIPT", "LOAD", script.text]);
    }
    for case in cases.clone() {
        write(&mut source, case);
    }
    source.learn(|view| view.send(slot, endpoint(&cluster[to])));
    target.learn(|view| view.expect(slot));
    cluster.begin_move(slot.number(), [from, to]);
    for case in cases {
        run(&mut source, case);
        write(&mut target, case);
        run(&mut target, case);
    }
}

/// A set of 16 counters is small enough to stay as it is. Then a new counter removes those that are at least 10 s old.
fn tokens_rise_after_old_counters_are_removed(plain: &Options) {
    let _turn = turn::take();
    let skew = Skew::build(Path::new(env!("CARGO_TARGET_TMPDIR")));
    let cluster = Cluster::start(&skew.steer(plain.clone()));
    skew.freeze(Duration::from_micros(NOW.as_micros()));
    let mut pair = Pair::of(&cluster, home_of(HashSlot::of(TAG.as_bytes()).number()));
    pair.agree_on(&["SCRIPT", "LOAD", ACQUIRE.text]);
    let (now, old) = (NOW.as_micros(), NOW.as_micros() - 10_000_000);
    // returns the code of the script, and the number of members afterwards
    let mut acquire = |counter: u64, token: u64| {
        let call = format!("2 @lock @tokens we 900 0 - {token} 0 {counter}");
        let reply = pair.agree(&spelled(&format!("EVALSHA {} {call}", ACQUIRE.sha), 0));
        for member in (0..18).map(|it| it.to_string()).chain(["floor".into()]) {
            pair.agree(&spelled(&format!("ZSCORE @tokens {member}"), 0));
        }
        let members = pair.real.call(&["ZCARD", &spelled("@tokens", 0)]);
        let code = reply.lines().nth(1).unwrap().to_owned();
        (code, members.value().as_int().unwrap())
    };
    for counter in 0..16 {
        // the counters 14 and 15 are younger than 10 s
        let members = u64::cast_signed(counter) + 1;
        let token = if counter < 15 {
            old - 13 + counter
        } else {
            now
        };
        assert_eq!(acquire(counter, token), (":1".into(), members));
    }
    assert_eq!(
        acquire(17, old),
        (":1".into(), 17),
        "a late token removes no counter"
    );
    assert_eq!(acquire(16, now), (":1".into(), 4), "14, 15, 16, the floor");
    assert_eq!(acquire(13, old), (":-4".into(), 4), "its former token");
    assert_eq!(acquire(13, old + 1), (":1".into(), 5));
}
