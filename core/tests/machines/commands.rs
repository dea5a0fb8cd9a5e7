//! Tests the commands for nodes, word for word, and how the client reads their replies.

use core::assert_matches;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::commands::{Answer, NodeState, Operation, RunId, ServerInfo, TimedAnswer};
use quorlock_core::server::script;
use quorlock_core::{Config, Event, Fencing, RestartCheck, ServerError, Ttl, Wait};
use quorlock_resp::Decoder;

use crate::support::told::{asks_by, free, world};
use crate::support::wire::{HELLO, Wire, commands, info};
use crate::support::{Command, Said, World, acquired, at, config, held, millis, node, nodes};

/// The words of a single command.
fn words(bytes: &[u8]) -> Vec<String> {
    let mut commands = commands(bytes);
    assert_eq!(commands.len(), 1, "one command and nothing behind it");
    commands.remove(0)
}

fn encoded(world: &World, command: &Command) -> Vec<String> {
    let mut out = BytesMut::new();
    command.encode(&world.set.options(node(0), command), &mut out);
    words(&out)
}

fn facts() -> ServerInfo {
    ServerInfo {
        can_kill: true,
        run_id: RunId::new(&[b'a'; 40]),
        uptime: Some(Duration::from_hours(9)),
        ..ServerInfo::default()
    }
}

/// A client that acquires a lock on one node with this state, and its command.
fn acquiring(config: &Config, facts: ServerInfo) -> (World, Command) {
    acquiring_all(&["key"], config, facts)
}

/// As [`acquiring`], for these keys.
fn acquiring_all(keys: &[&'static str], config: &Config, facts: ServerInfo) -> (World, Command) {
    let mut world = World::unconnected(config);
    world.ready_with(0, facts);
    if config.restart_check == RestartCheck::Strict {
        let arm = world.command(Operation::Arm);
        world.answer(0, &arm, Said::Done);
    }
    world.acquire_all(keys, Wait::Try);
    let command = world.command(Operation::Acquire);
    (world, command)
}

fn fenced() -> Config {
    Config {
        fencing: Fencing::On,
        max_ttl: Ttl::from_millis(8_000),
        ..config(1)
    }
}

/// The counter of `key`, which is named after its CRC-16.
const COUNTER: &str = "70fb";

#[test]
fn an_acquire_that_needs_only_a_lock() {
    let (world, mut command) = acquiring(&config(1), facts());
    let owner = command.owner.to_string();
    // no deadline, no armed key, no token
    let arguments = ["1000", "0", "", "", "1073741823750", COUNTER];
    let words = encoded(&world, &command);
    assert_eq!(
        words[..5],
        ["EVALSHA", script::ACQUIRE.sha, "1", "key", &owner]
    );
    assert_eq!(words[5..], arguments);
    command.use_eval = true;
    let words = encoded(&world, &command);
    assert_eq!(words[..2], ["EVAL", script::ACQUIRE.text]);
}

#[test]
fn an_acquire_with_everything() {
    let strict = Config {
        restart_check: RestartCheck::Strict,
        ..fenced()
    };
    let (world, command) = acquiring(&strict, facts());
    let armed = format!("A:{}:8000", "a".repeat(40));
    let owner = command.owner.to_string();
    let token = command.token.unwrap().to_string();
    let words = encoded(&world, &command);
    assert_eq!(
        words[2..6],
        ["3", "key", "quorlock:armed", "quorlock:tokens"]
    );
    // a token may be ahead by a quarter of the longest lease
    let arguments = [&owner, "1000", "0", &armed, &token, "2000000", COUNTER];
    assert_eq!(words[6..], arguments);
}

#[test]
fn several_keys_go_in_one_script() {
    let (mut world, acquire) = acquiring_all(&["b", "a"], &config(1), facts());
    let owner = acquire.owner.to_string();
    let words = encoded(&world, &acquire);
    assert_eq!(words[..5], ["EVALSHA", script::ACQUIRE.sha, "2", "a", "b"]);
    assert_eq!(words.len(), 5 + 6 + 2, "a counter for each key");
    world.answer(0, &acquire, Said::Done);
    let lock = crate::support::acquired(world.event()).lock;
    let ttl = Ttl::from_millis(2_000);
    world.set.extend(world.now, lock, ttl).unwrap();
    let extend = world.command(Operation::Extend);
    let sha = script::EXTEND.sha;
    let expected = ["EVALSHA", sha, "2", "a", "b", &owner, "2000"];
    assert_eq!(encoded(&world, &extend), expected);
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    let words = encoded(&world, &release);
    assert_eq!(words[..5], ["EVALSHA", script::RELEASE.sha, "2", "a", "b"]);
    let channels = ["a:quorlock-free:{a}", "b:quorlock-free:{b}"];
    assert_eq!(words[5..7], [&*owner, &owner]);
    assert_eq!(words[7..], channels);
}

// --- Permissions ---

#[test]
fn a_user_without_scripts_is_told_what_to_allow() {
    let refusal = "NOPERM this user has no permissions to run the 'evalsha' command";
    let mut wire = Wire::new(config(1));
    wire.connect();
    wire.receive(HELLO);
    wire.receive(&info(&"a".repeat(40)).replace("NOSCRIPT No matching script.", refusal));
    let problem = wire.client.problem(wire.now, node(0)).unwrap();
    assert!(problem.is_permanent());
    let words = format!("this user may not run scripts there ({refusal}): allow EVAL and EVALSHA");
    assert_eq!(problem.to_string(), words);
}

#[test]
fn a_user_without_zadd_is_told_what_to_allow() {
    for refusal in ["NOPERM no permissions", "ERR unknown command 'ZADD'"] {
        let mut wire = Wire::new(Config {
            fencing: Fencing::On,
            ..config(1)
        });
        wire.connect();
        wire.receive(HELLO);
        wire.receive(&info(&"a".repeat(40)).replace("ERR syntax error", refusal));
        let problem = wire.client.problem(wire.now, node(0)).unwrap().to_string();
        assert!(problem.contains("allow ZADD"), "{problem}");
    }
}

// --- Replies ---

const VERBS: [Operation; 12] = [
    Operation::Acquire,
    Operation::Arm,
    Operation::Clock,
    Operation::Extend,
    Operation::HandOver,
    Operation::Inspect,
    Operation::RaiseCounter,
    Operation::Release,
    Operation::Repair,
    Operation::Set,
    Operation::Subscribe,
    Operation::Unsubscribe,
];

fn read(verb: Operation, bytes: &str) -> Option<TimedAnswer> {
    let mut decoder = Decoder::default();
    let reply = decoder.decode(bytes.as_bytes()).unwrap().unwrap();
    TimedAnswer::read(verb, reply.value()).ok()
}

fn foreign(millis: u64) -> Said {
    Said::HeldByOther(Some(Duration::from_millis(millis)))
}

#[test]
fn the_codes_of_scripts() {
    use Operation::{Acquire, Arm, Extend, Repair};
    let second = Duration::from_secs(1);
    // other numbers from -7 to 2 are no replies to this command
    let table = [
        (Acquire, 1, Said::Done),
        (Acquire, 0, foreign(1_000)),
        (Acquire, -1, Said::NotArmed),
        (Acquire, -3, Said::DeadlinePassed),
        (Acquire, -4, Said::TokenTooLow(1_000)),
        (Acquire, -5, Said::TokenTooHigh),
        (Acquire, -6, Said::NotNext(second)),
        (Arm, 1, Said::Done),
        (Arm, -1, Said::Quarantined(second)),
        (Arm, -2, Said::OtherMaxTtl(1_000)),
        (Extend, 1, Said::Done),
        (Extend, 0, Said::Missing),
        (Extend, -1, foreign(1_000)),
    ];
    for verb in [Acquire, Arm, Extend, Repair] {
        // a repair runs the script of an acquire, and may have a deadline too
        let script = if verb == Repair { Acquire } else { verb };
        for code in -7..=2 {
            let bytes = format!("*3\r\n:{code}\r\n:1000\r\n:77\r\n");
            let expected = table.iter().find(|row| (row.0, row.1) == (script, code));
            let expected = expected.map(|(_, _, answer)| TimedAnswer {
                answer: answer.to(verb),
                server_us: Some(77),
            });
            let found = read(verb, &bytes);
            assert_eq!(found, expected, "{verb:?} {code}");
        }
    }
}

#[test]
fn a_script_that_releases_answers_its_code_only() {
    for (code, expected) in [
        (-2, None),
        (-1, Some(Said::HeldByOther(None))),
        (0, Some(Said::Missing)),
        (1, Some(Said::Done)),
        (2, None),
    ] {
        let found = read(Operation::Release, &format!(":{code}\r\n"));
        let expected = expected.map(|said| TimedAnswer {
            answer: said.to(Operation::Release),
            server_us: None,
        });
        assert_eq!(found, expected, "{code}");
    }
}

/// A token only counts if it has raised the counter.
#[test]
fn zadd_says_whether_it_has_raised_the_counter() {
    for (bytes, is_raised) in [(":1\r\n", true), (":0\r\n", false)] {
        let found = read(Operation::RaiseCounter, bytes).unwrap();
        assert_eq!(found.answer, Answer::RaiseCounter(Ok(is_raised)));
    }
}

#[test]
fn a_handover_is_answered_with_two_codes() {
    for (code, released) in [
        (-1, Said::HeldByOther(None)),
        (0, Said::Missing),
        (1, Said::Done),
    ] {
        let bytes = format!("*4\r\n:0\r\n:1000\r\n:77\r\n:{code}\r\n");
        let found = read(Operation::HandOver, &bytes).unwrap();
        let expected = Said::HandedOver(Box::new((released, foreign(1_000))));
        let expected = expected.to(Operation::HandOver);
        assert_eq!((found.answer, found.server_us), (expected, Some(77)));
    }
}

#[test]
fn a_key_without_a_lease_is_held_without_an_end() {
    let found = read(Operation::Acquire, "*3\r\n:0\r\n:-1\r\n:77\r\n");
    let expected = Said::HeldByOther(None).to(Operation::Acquire);
    assert_eq!(found.unwrap().answer, expected);
}

/// A value that another program has written into a key must not close the connection.
#[test]
fn a_number_that_no_reply_can_have_is_read_as_a_large_one() {
    let large = i64::MAX.unsigned_abs();
    for (verb, code, said) in [
        (Operation::Acquire, -4, Said::TokenTooLow(large)),
        (Operation::Arm, -1, Said::Quarantined(millis(large))),
        (Operation::Arm, -2, Said::OtherMaxTtl(large)),
    ] {
        let bytes = format!("*3\r\n:{code}\r\n:{}\r\n:77\r\n", i64::MIN);
        assert_eq!(read(verb, &bytes).unwrap().answer, said.to(verb));
    }
}

#[test]
fn a_reply_of_another_shape_is_refused() {
    for bytes in [
        "+OK\r\n",
        ":1\r\n",
        "*2\r\n:1\r\n:2\r\n",
        "*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n",
        "*3\r\n:1\r\n:2\r\n+3\r\n",
    ] {
        assert_eq!(read(Operation::Acquire, bytes), None, "{bytes}");
    }
    // the second one is the reply to an acquire
    for bytes in ["+OK\r\n", "*3\r\n:1\r\n:0\r\n:77\r\n"] {
        assert_eq!(read(Operation::Release, bytes), None, "{bytes}");
    }
}

#[test]
fn every_command_may_be_answered_with_an_error() {
    for verb in VERBS {
        for bytes in ["-ERR no\r\n", "!6\r\nERR no\r\n"] {
            let reply = read(verb, bytes).unwrap();
            let refused = Said::Refused(ServerError::new(b"ERR no")).to(verb);
            assert_eq!(reply.answer, refused, "{verb:?} {reply:?}");
        }
        // a renewal that finds other data under its key has lost that key
        let expected = match verb {
            Operation::Extend => Said::Missing,
            _ => Said::Refused(ServerError::new(b"WRONGTYPE no")),
        };
        let reply = read(verb, "-WRONGTYPE no\r\n").unwrap();
        assert_eq!(reply.answer, expected.to(verb));
    }
}

/// A long lease in ms, which does not end during the test.
const LEFT: u64 = 60_000;

#[test]
fn a_refusal_of_an_older_round_is_ignored() {
    for (straggler, woken) in [("none", true), ("older", true), ("last", false)] {
        let mut world = world(3);
        world.acquire(Wait::Forever);
        let first = world.command(Operation::Acquire);
        for index in [0, 1] {
            world.answer(index, &first, held(LEFT));
        }
        assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
        world.command(Operation::Subscribe);
        let last = world.command(Operation::Acquire);
        for index in [0, 1] {
            world.answer(index, &last, held(LEFT));
        }
        assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
        match straggler {
            "older" => world.answer(2, &first, held(LEFT)),
            "last" => world.answer(2, &last, held(LEFT)),
            _ => {}
        }
        free(&mut world, 0);
        assert_eq!(asks_by(&mut world, 1), woken, "{straggler}");
    }
}

#[test]
fn a_late_extension_repairs_no_node() {
    for (late, heals) in [(96, true), (97, false)] {
        let mut world = World::new(3);
        let lock = world.hold();
        let short = Ttl::new(millis(100)).unwrap();
        world.set.extend(world.now, lock, short).unwrap();
        let extend = world.command(Operation::Extend);
        // the reply is useful for 100 ms less 1 % and 2 ms, although the lock lasts longer
        world.now = at(late);
        world.answer(0, &extend, Said::Done);
        world.answer(1, &extend, Said::Done);
        let extended = matches!(world.event(), Event::Extended(_));
        world.answer(2, &extend, Said::Missing);
        let repaired = world.next_command().map(|command| command.operation());
        assert_eq!(extended, heals, "{late} ms");
        assert_eq!(repaired, heals.then_some(Operation::Repair), "{late} ms");
    }
}

#[test]
fn a_node_that_stalls_may_still_answer() {
    let mut world = World::new(3);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(1, &command, held(LEFT));
    world
        .set
        .handle_node(world.now, node(0), NodeState::Stalled);
    world.no_event();
    world.answer(0, &command, Said::Done);
    world.answer(2, &command, Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
}

/// The node may have restarted with its data just before the job ended.
#[test]
fn the_mark_of_a_job_needs_no_armed_node() {
    let mut config = config(1);
    config.restart_check = RestartCheck::Strict;
    let (mut world, acquire) = acquiring(&config, facts());
    let armed = "quorlock:armed".to_owned();
    assert!(encoded(&world, &acquire).contains(&armed));
    world.answer(0, &acquire, Said::Done);
    let lock = acquired(world.event()).lock;
    let mark = world.finish(lock);
    assert!(!encoded(&world, &mark).contains(&armed));
}
