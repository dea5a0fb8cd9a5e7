//! Tests a client of a cluster through its bytes: how it finds nodes, follows redirects, and notices nodes that leave.

use core::assert_matches;
use core::cell::Cell;
use core::ops::Range;
use std::collections::VecDeque;

use quorlock_core::{
    AcquireRequest, ClientId, CommandError, Config, Credentials, Detached, Event, Fencing,
    InspectFor, Keys, LockId, MAX_NODES, Owner, Problem, Quarantine, QuarantineCause, Replication,
    RestartCheck, Ttl, Wait,
    event::{AcquireFailure, Verdict, Warning},
    server::{HashSlot, script},
};

use crate::support::cluster::{ASKING, DONE, FOO, SLOTS, Wants, World};
use crate::support::wire::{HELLO, RUN, Wire, commands, info, info_with};
use crate::support::{at, config, millis, nodes};

#[test]
fn primaries_are_found_and_asked_for_their_slots_only() {
    assert_eq!(HashSlot::of(b"foo").number(), FOO);
    let mut world = World::new(&["seed"]);
    let seed = world.node("seed");
    assert_eq!(world.wants(), [Wants::Connect(seed)]);
    assert_eq!(world.client.name(seed), Some("seed:1"));
    world.connect("seed");
    world.client.handle_timeout(world.now);
    assert_eq!(world.sent("seed"), SLOTS);
    world.tell_slots("seed", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    // the first node is not a primary
    assert_eq!(world.find("seed"), None);
    let [a, b] = ["a", "b"].map(|host| world.node(host));
    let wants = [
        Wants::Connect(a),
        Wants::Connect(b),
        Wants::Disconnect(seed),
    ];
    assert_eq!(world.wants(), wants);
    world.connect("a");
    let lock = world.acquire("foo", Wait::Try);
    assert!(
        !world.sent("a").contains("EVALSHA"),
        "its slot is not there"
    );
    world.connect("b");
    assert!(
        world.sent("b").contains("foo"),
        "asked as soon as it is connected"
    );
    world.receive("b", DONE);
    world.client.release(world.now, lock).unwrap();
    assert!(world.sent("b").contains("foo"));
    world.receive("b", ":1\r\n");
    let released = world.events().into_iter().find_map(|event| match event {
        Event::Released(released) => Some(released),
        _ => None,
    });
    let released = released.unwrap();
    assert_eq!(released.verdict, Verdict::Verified);
    assert_eq!(released.report.released, [b].into_iter().collect());
}

#[test]
fn a_redirect_is_followed_within_the_round_and_learned() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    let first = world.sent("b");
    world.receive("b", &World::moved("a"));
    let second = world.sent("a");
    assert_eq!(
        World::owner(&first),
        World::owner(&second),
        "the client uses one round"
    );
    world.receive("a", DONE);
    assert_matches!(world.events()[..], [Event::Acquired(_)]);
    // the next command goes to the new node at once
    world.acquire("foo", Wait::Try);
    assert!(world.sent("a").contains("foo"));
    assert_eq!(world.sent("b"), "");
}

/// A node gets about 1,000 renewals before it answers. The other leases wait for it, and the new node of their slot has no room
/// for all of them either.
#[test]
fn renewals_that_wait_for_a_node_follow_their_slot() {
    const LOCKS: usize = 3_500;
    let mut world = World::halves();
    hold_many(&mut world, LOCKS);
    world.to(5_000);
    world.sent("b");
    world.receive("b", &World::moved("a"));
    world.break_off("b");
    let map = World::slots(&[(0, 16_383, "a")]);
    assert_eq!(renewals_on_a(&mut world, 5_000..6_000, &map), LOCKS);
}

/// `b` gets about 1,000 renewals at once. Each redirect makes room for another one.
#[test]
fn redirected_renewals_make_room_for_those_that_wait() {
    const LOCKS: usize = 1_100;
    let mut world = World::halves();
    hold_many(&mut world, LOCKS);
    world.to(5_000);
    let mut asked = 0;
    for _ in 0..2 {
        let renewals = world.sent("b").matches(script::EXTEND.sha).count();
        world.receive("b", &World::ask("a").repeat(renewals));
        asked += renewals;
    }
    assert_eq!(asked, LOCKS);
}

/// Takes this many locks in the slot of `foo`, on `b`.
fn hold_many(world: &mut World, count: usize) {
    for number in 0..count {
        let request = AcquireRequest::new(format!("{{foo}}{number}"), Ttl::from_millis(10_000));
        world.client.acquire(world.now, request).unwrap();
        world.sent("b");
        world.receive("b", DONE);
    }
    world.events();
}

/// Lets `a` answer everything during these milliseconds, with this map. Returns how many leases were renewed.
fn renewals_on_a(world: &mut World, during: Range<u64>, map: &str) -> usize {
    for millis in during.step_by(50) {
        world.to(millis);
        for command in commands(world.sent("a").as_bytes()) {
            match &*command[0] {
                "CLUSTER" => world.receive("a", map),
                "EVALSHA" => world.receive("a", DONE),
                _ => world.receive("a", "*2\r\n$1\r\n0\r\n$1\r\n0\r\n"),
            }
        }
    }
    let is_renewal = |event: &Event| matches!(event, Event::Extended(_));
    world.events().into_iter().filter(is_renewal).count()
}

/// The cluster knows its nodes under other names, for example by their addresses.
#[test]
fn the_most_seeds_leave_room_for_a_primary() {
    let seeds: Vec<_> = (0..MAX_NODES).map(|it| format!("seed{it}")).collect();
    let mut world = World::new(&seeds.iter().map(String::as_str).collect::<Vec<_>>());
    world.connect("seed0");
    world.tell_slots("seed0", &[(0, 16_383, "a")]);
    assert!(world.find("a").is_some());
}

/// The seeds are replicas, or the cluster knows them under other names.
#[test]
fn seeds_make_room_for_all_primaries() {
    let seeds: Vec<_> = (0..40).map(|it| format!("seed{it}")).collect();
    let mut world = World::new(&seeds.iter().map(String::as_str).collect::<Vec<_>>());
    world.connect("seed0");
    let names: Vec<_> = (0..64).map(|index| format!("h{index}")).collect();
    let range = |(index, name): (u16, _)| (index * 256, index * 256 + 255, name);
    let ranges: Vec<_> = (0..)
        .zip(names.iter().map(String::as_str))
        .map(range)
        .collect();
    world.tell_slots("seed0", &ranges);
    assert!(names.iter().all(|name| world.find(name).is_some()));
    assert!(world.client.knows_all_slots());
}

/// A client that knows this many primaries, and is connected to the first one, which has `foo`. Also returns their names.
fn large_cluster(count: u16) -> (World, Vec<String>) {
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    let names: Vec<_> = (0..count).map(|index| format!("old{index}")).collect();
    let ranges = (0..).zip(&names).map(|(slot, name)| (slot, slot, &**name));
    let ranges: Vec<_> = ranges.chain([(count, 16_383, "old0")]).collect();
    world.tell_slots("seed", &ranges);
    world.connect("old0");
    world.to(100);
    world.tell_slots("old0", &ranges);
    (world, names)
}

/// All nodes of a large cluster get new addresses. The former primaries leave no room for a new one, or even for the seed.
#[test]
fn dead_primaries_make_room() {
    for (count, are_refused) in [(63, true), (63, false), (64, true)] {
        let (mut world, names) = large_cluster(count);
        let mut seed = None;
        for millis in (200..4_000).step_by(100) {
            world.to(millis);
            for name in names.iter().filter(|name| are_refused || *name == "old0") {
                if world.find(name).is_some() {
                    world.break_off(name);
                }
            }
            if world.find("seed").is_some() {
                if seed.replace(world.conn("seed")) != Some(world.conn("seed")) {
                    world.connect("seed");
                }
                if world.sent("seed").contains(SLOTS) {
                    world.receive("seed", &World::slots(&[(0, 16_383, "new")]));
                }
            }
        }
        assert!(world.find("new").is_some(), "{count}, {are_refused}");
    }
}

#[test]
fn a_holder_keeps_its_primaries_during_an_outage() {
    let (mut world, names) = large_cluster(64);
    world.acquire("foo", Wait::Try);
    world.sent("old0");
    world.receive("old0", DONE);
    for millis in (200..4_000).step_by(100) {
        world.to(millis);
        for name in &names {
            world.break_off(name);
        }
    }
    assert_eq!(world.client.voters(b"foo"), Some(world.node("old0").into()));
}

#[test]
fn a_node_that_was_not_known_is_connected_and_then_asked() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.receive("b", &World::moved("c"));
    assert_eq!(world.events(), [], "waits for the connection");
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
    world.receive("c", DONE);
    let events = world.events();
    assert_matches!(events.last(), Some(Event::Acquired(_)), "{events:?}");
}

/// The client was paused before it read the redirect. No grant could count any more, but its key would block the lock.
#[test]
fn a_round_that_is_over_follows_no_redirect() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.now += millis(6_000);
    world.receive("b", &World::ask("a"));
    assert!(!world.sent("a").contains("foo"));
    assert_matches!(world.events()[..], [Event::AcquireFailed(_)]);
}

/// The first round times out. Its redirect arrives when the node has already got the second round.
#[test]
fn a_round_does_not_follow_the_redirect_of_an_earlier_one() {
    let mut world = World::halves();
    let request = AcquireRequest {
        wait: Wait::Forever,
        ..AcquireRequest::new("foo", Ttl::from_millis(400))
    };
    world.client.acquire(world.now, request).unwrap();
    world.to(1_200);
    world.to(1_210);
    assert_eq!(world.sent("b").matches(script::ACQUIRE.sha).count(), 2);
    world.receive("b", &World::ask("a"));
    assert!(!world.sent("a").contains(script::ACQUIRE.sha));
    // the replies to the release of the first round, and to the second round
    world.receive("b", &format!(":0\r\n{DONE}"));
    assert!(has_acquired(&mut world));
}

/// The next command only gets a redirect. Without the warning, the user would not learn why locks fail while a slot moves.
#[test]
fn a_node_that_refuses_asking_gets_a_warning() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::ask("a"));
    world.sent("a");
    world.receive(
        "a",
        "-NOPERM this user has no permissions to run the 'asking' command\r\n",
    );
    let warning = world.client.warning(world.node("a")).unwrap();
    assert!(warning.to_string().contains("'asking'"), "{warning}");
}

#[test]
fn a_moving_slot_is_asked_for_once_after_asking() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::ask("a"));
    let asked = world.sent("a");
    assert!(
        asked.starts_with(ASKING) && asked.contains("foo"),
        "{asked}"
    );
    world.receive("a", &format!("+OK\r\n{DONE}"));
    assert_matches!(world.events()[..], [Event::Acquired(_)]);
    // the client has not changed its slot map
    let ttl = Ttl::new(millis(10_000)).unwrap();
    world.client.extend(world.now, lock, ttl).unwrap();
    assert!(world.sent("b").contains("foo"));
    world.receive("b", &World::ask("a"));
    assert!(world.sent("a").starts_with(ASKING));
    world.receive("a", &format!("+OK\r\n{DONE}"));
    assert_matches!(world.events()[..], [Event::Extended(_)]);
    // until the slot has moved
    world.client.release(world.now, lock).unwrap();
    world.sent("b");
    world.receive("b", &World::moved("a"));
    let released = world.sent("a");
    assert!(!released.contains("ASKING") && released.contains("foo"));
    world.receive("a", ":1\r\n");
    assert_matches!(world.events()[..], [Event::Released(it)] if it.verdict == Verdict::Verified);
}

#[test]
fn nodes_that_redirect_in_a_circle_are_not_asked_for_a_while() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    let mut asked = 0;
    let mut events = Vec::new();
    for (from, to) in [("b", "a"), ("a", "b")].into_iter().cycle().take(20) {
        asked += usize::from(world.sent(from).contains("foo"));
        world.receive(from, &World::moved(to));
        events.extend(world.events());
        if !events.is_empty() {
            break;
        }
    }
    let [Event::AcquireFailed(failed)] = &events[..] else {
        panic!("{events:?}");
    };
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    assert_eq!(failed.problems, [(world.node("a"), Problem::Moving)]);
    assert_eq!(asked, 6);
}

#[test]
fn a_waiter_that_is_redirected_in_a_circle_pauses() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Forever);
    let mut asked = 0;
    for millis in 1_000..3_000 {
        world.to(millis);
        for (from, to) in [("b", "a"), ("a", "b")].into_iter().cycle().take(16) {
            for command in commands(world.sent(from).as_bytes()) {
                if command[0] == "CLUSTER" {
                    let slots = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
                    world.receive(from, &slots);
                } else {
                    asked += usize::from(millis >= 2_000 && command[1] == script::ACQUIRE.sha);
                    world.receive(from, &World::moved(to));
                }
            }
        }
    }
    // six commands in each round, and at least 100 ms between two rounds
    assert!((30..=66).contains(&asked), "{asked} commands in a second");
}

#[test]
fn the_slot_map_is_requested_once_in_each_first_pause() {
    let mut world = World::halves();
    let mut maps = 0;
    for millis in 2_000..3_000 {
        world.to(millis);
        let lock = world.acquire("foo", Wait::Try);
        for (from, to) in [("b", "a"), ("a", "b")] {
            let sent = world.sent(from);
            if sent.contains(SLOTS) {
                maps += 1;
                world.tell_slots(from, &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
            }
            if sent.contains("foo") {
                world.receive(from, &World::moved(to));
            }
        }
        world.client.cancel(world.now, lock);
        world.events();
    }
    // once in 50 ms, although slots move a thousand times
    assert!((2..=20).contains(&maps), "{maps} maps");
}

/// All slots of `b` have moved to `a`, and both nodes are 80 ms away. Each lock brings a `MOVED` for another slot. So the client
/// asks the next node for the map before the last one has answered.
#[test]
fn a_map_counts_although_the_client_has_asked_another_node_since() {
    let mut world = World::halves();
    let keys = (0..).map(|number| format!("key {number}"));
    let mut keys = keys.filter(|key| HashSlot::of(key.as_bytes()).number() > 8_191);
    let mut replies: VecDeque<(u64, &str, String)> = VecDeque::new();
    for now in (2_000..2_500).step_by(10) {
        world.to(now);
        while let Some((_, host, reply)) = replies.pop_front_if(|(at, ..)| *at <= now) {
            world.receive(host, &reply);
        }
        if world.client.voters(b"foo") == Some(world.node("a").into()) {
            return;
        }
        let request = AcquireRequest::new(keys.next().unwrap(), Ttl::from_millis(10_000));
        world.client.acquire(world.now, request).unwrap();
        for host in ["a", "b"] {
            for command in commands(world.sent(host).as_bytes()) {
                let reply = match (host, &command[..]) {
                    (_, [_, _]) => World::slots(&[(0, 16_383, "a")]),
                    ("a", _) => DONE.to_owned(),
                    _ => format!(
                        "-MOVED {} a:1\r\n",
                        HashSlot::of(command[3].as_bytes()).number()
                    ),
                };
                replies.push_back((now + 80, host, reply));
            }
        }
    }
    panic!("the client has dropped all maps");
}

/// The first node answers so late that the client has asked it again, and has got a newer map from the second node.
#[test]
fn a_late_map_does_not_replace_a_newer_one() {
    let mut config = World::config(&["a"]);
    config.timing.refresh.longest = millis(100);
    let mut world = World::with(config, "").found();
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", "-CLUSTERDOWN The cluster is down\r\n");
    // without an answer, the client asks the next node after the longest pause
    let mut asked = Vec::new();
    for millis in [1_100, 1_200, 1_300] {
        world.to(millis);
        asked.extend(world.asker());
    }
    let (slow, fast) = (asked[0], asked[1]);
    assert_eq!(asked, [slow, fast, slow]);
    world.receive(fast, &World::slots(&[(0, 16_383, "a")]));
    world.receive(
        slow,
        &World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]),
    );
    assert_eq!(world.client.voters(b"foo"), Some(world.node("a").into()));
}

#[test]
fn primaries_beyond_the_limit_are_reported_by_name() {
    let mut world = World::new(&["h0"]);
    world.connect("h0");
    let names: Vec<_> = (0..100).map(|index| format!("h{index}")).collect();
    let ranges: Vec<_> = (0..100)
        .map(|index| (index * 163, index * 163 + 162, &*names[usize::from(index)]))
        .collect();
    world.tell_slots("h0", &ranges);
    assert_eq!(world.client.nodes().len(), MAX_NODES);
    // the slot of `foo` belongs to the 75th primary, which is beyond the limit
    world.acquire("foo", Wait::Forever);
    world.receive("h0", &World::moved("h74"));
    let Some(Event::AcquireFailed(failed)) = world.events().pop() else {
        panic!("still waiting");
    };
    assert_eq!(
        failed.reason,
        AcquireFailure::Rejected,
        "a pause would not help"
    );
    let problem = &failed.problems[0];
    assert_eq!(*problem, (world.node("h0"), Problem::TooManyPrimaries));
}

#[test]
fn after_a_failover_a_release_goes_to_the_new_primary() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", DONE);
    world.events();
    world.break_off("b");
    world.client.release(world.now, lock).unwrap();
    world.to(1_200);
    assert!(world.sent("a").contains(SLOTS), "a primary was lost");
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "c")]);
    assert_eq!(world.find("b"), None);
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
    world.receive("c", ":1\r\n");
    let events = world.events();
    let verdict = events.iter().find_map(|event| match event {
        Event::Released(released) => Some(released.verdict),
        _ => None,
    });
    assert_eq!(verdict, Some(Verdict::Verified));
}

#[test]
fn a_release_that_hangs_goes_on_when_its_node_is_given_up() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", DONE);
    world.client.release(world.now, lock).unwrap();
    assert!(world.sent("b").contains("foo"));
    // the other node knows about the new primary
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", "-MOVED 5061 c:1\r\n");
    world.connect("c");
    world.sent("c");
    world.receive("c", DONE);
    world.to(1_200);
    // the client asks another node for the slot map now
    world.to(2_400);
    assert!(world.sent("a").contains(SLOTS));
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "c")]);
    assert_eq!(world.find("b"), None, "it stalls");
    let released = world.sent("c");
    assert!(released.contains("foo"), "{released}");
}

#[test]
fn after_a_failover_a_round_asks_the_new_primary() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Until(at(9_000)));
    let first = world.sent("b");
    // the node does not answer; the other node knows about the new primary
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", "-MOVED 5061 c:1\r\n");
    world.connect("c");
    world.sent("c");
    world.receive("c", DONE);
    world.to(1_200);
    assert!(world.sent("c").contains(SLOTS), "another node each time");
    world.tell_slots("c", &[(0, 8_191, "a"), (8_192, 16_383, "c")]);
    let second = world.sent("c");
    assert!(second.contains("foo"), "{second}");
    assert_eq!(
        World::owner(&first),
        World::owner(&second),
        "the client uses one round"
    );
}

/// A client that has held `foo`, and has sent its release to node `b`.
fn releasing() -> World {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", DONE);
    world.client.release(world.now, lock).unwrap();
    world.sent("b");
    world
}

#[test]
fn a_release_that_waits_for_a_connection_follows_its_slot() {
    let mut world = releasing();
    world.receive("b", &World::ask("c"));
    world.connect("c");
    let released = world.sent("b") + &world.sent("c");
    assert!(released.contains("foo"), "{released}");
}

#[test]
fn a_release_waits_for_the_connection_to_a_node_that_imports_its_key() {
    let mut world = World::halves();
    let lock = hold(&mut world);
    world.client.release(world.now, lock).unwrap();
    world.sent("b");
    world.receive("b", &World::ask("c"));
    world.to(1_300);
    assert!(!world.sent("b").contains(script::RELEASE.sha));
    world.connect("c");
    // the map still names `b`, which redirects again
    assert!(world.sent("b").contains(script::RELEASE.sha));
    world.receive("b", &World::ask("c"));
    assert!(world.sent("c").contains(script::RELEASE.sha));
}

#[test]
fn without_any_node_the_seeds_are_tried_again() {
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.tell_slots("seed", &[(0, 16_383, "a")]);
    world.connect("a");
    world.wants();
    world.break_off("a");
    world.to(2_000);
    let seed = world.node("seed");
    assert!(world.wants().contains(&Wants::Connect(seed)));
}

#[test]
fn a_closed_client_does_not_try_the_seeds_again() {
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.tell_slots("seed", &[(0, 16_383, "a")]);
    world.break_off("a");
    world.client.close(world.now, world.now);
    assert_matches!(world.events().last(), Some(Event::Closed(_)));
    world.wants();
    world.to(5_000);
    assert_eq!(world.wants(), []);
    assert_eq!(world.client.poll_timeout(), None);
}

/// The only primary was reset. It still accepts connections, but only the seed leads to the new primary.
#[test]
fn the_seeds_are_tried_again_if_a_node_knows_no_slots() {
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.tell_slots("seed", &[(0, 16_383, "a")]);
    world.connect("a");
    assert_eq!(world.find("seed"), None);
    world.to(1_000);
    world.tell_slots("a", &[]);
    assert!(world.find("seed").is_some());
}

/// Lets time pass until 9 s. Hosts with a map accept connections and tell that map, and all other hosts are dead. Returns the hosts to which
/// the client has tried to connect.
fn run_with_maps(world: &mut World, map_of: impl Fn(&str) -> Option<String>) -> Vec<String> {
    run_during(world, 10..9_000, map_of)
}

/// Like [`run_with_maps`], during these milliseconds.
fn run_during(
    world: &mut World,
    during: Range<u64>,
    map_of: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let mut tried = Vec::new();
    let host = |world: &World, node| world.client.endpoint(node).unwrap().host.to_string();
    for millis in during.step_by(10) {
        world.to(millis);
        for want in world.wants() {
            let Wants::Connect(node) = want else { continue };
            let host = host(world, node);
            match map_of(&host) {
                _ if world.find(&host).is_none() => {}
                Some(_) => world.connect(&host),
                None => world.break_off(&host),
            }
            tried.push(host);
        }
        for node in world.client.nodes() {
            let host = host(world, node);
            if world.find(&host).is_none() {
                continue;
            }
            for command in commands(world.sent(&host).as_bytes()) {
                let time = format!("*2\r\n$2\r\n{:02}\r\n$1\r\n0\r\n", millis / 1_000);
                let map = map_of(&host).filter(|_| command[0] == "CLUSTER");
                let done = (command[0] == "EVALSHA").then(|| DONE.to_owned());
                world.receive(&host, &map.or(done).unwrap_or(time));
            }
        }
    }
    tried
}

/// The seed that answers first has lost its cluster, and still names the old addresses of the primaries. It is a primary itself,
/// or a replica.
#[test]
fn the_seeds_are_tried_again_if_most_slots_stay_out_of_reach() {
    for first in ["stale", "gone"] {
        let stale = [(0, 5_000, first), (5_001, 16_383, "old")];
        let good = [(0, 5_000, "good"), (5_001, 16_383, "new")];
        let mut world = World::new(&["stale", "good"]);
        world.connect("stale");
        world.wants();
        world.tell_slots("stale", &stale);
        assert_eq!(world.find("good"), None);
        run_with_maps(&mut world, |host| match host {
            "stale" => Some(World::slots(&stale)),
            "good" | "new" => Some(World::slots(&good)),
            _ => None,
        });
        assert_eq!(world.client.voters(b"foo"), Some(world.node("new").into()));
        assert_eq!(world.client.nodes().len(), 2, "{first}");
    }
}

/// A map in which these primaries have equal parts of the slots. Each word is a host of one letter, followed by the id of its node.
fn map_with_ids(nodes: &str) -> String {
    let count = nodes.split(' ').count();
    let entry = |(place, node): (usize, &str)| {
        let (first, last) = (place * 16_384 / count, (place + 1) * 16_384 / count - 1);
        let (host, id) = node.split_at(1);
        format!("*3 :{first} :{last} *3 $1 {host} :1 $1 {id} ")
    };
    let entries: String = nodes.split(' ').enumerate().map(entry).collect();
    format!("*{count} {entries}").replace(' ', "\r\n")
}

/// The seeds are `s` and `a`, and `a` has named these primaries. The client is about to connect to the others, and to ask them.
fn told_by_a(nodes: &str) -> World {
    let mut world = World::new(&["s", "a"]);
    world.connect("a");
    world.to(0);
    world.wants();
    world.sent("a");
    world.receive("a", &map_with_ids(nodes));
    world
}

/// `b` was removed and reset. It knows no slots, or is in another cluster, with a new id or with its old one. That cluster would grant
/// locks that are held. The other seed may be just as wrong, so the client must not ask it.
#[test]
fn a_removed_primary_does_not_lead_the_client_to_another_cluster() {
    for of_b in [
        World::slots(&[]),
        map_with_ids("b9 x8"),
        map_with_ids("b2 x8"),
    ] {
        let mut world = told_by_a("a1 b2 c3");
        let tried = run_with_maps(&mut world, |host| match host {
            "a" | "c" => Some(map_with_ids("a1 c3")),
            _ => Some(of_b.clone()),
        });
        assert_eq!(tried, ["b", "c"]);
        assert_eq!(world.client.voters(b"foo"), Some(world.node("c").into()));
        assert_eq!(world.find("b"), None);
    }
}

/// The client sends `b` only heartbeats, which still succeed after `b` has left the cluster.
#[test]
fn an_idle_client_notices_that_a_primary_has_left() {
    for of_b in [World::slots(&[]), map_with_ids("b9 x8")] {
        let mut world = told_by_a("a1 c3 b2");
        run_with_maps(&mut world, |_| Some(map_with_ids("a1 c3 b2")));
        run_during(&mut world, 9_000..20_000, |host| match host {
            "b" => Some(of_b.clone()),
            _ => Some(map_with_ids("a1 c3")),
        });
        assert_eq!(world.client.voters(b"foo"), Some(world.node("c").into()));
        assert_eq!(world.find("b"), None);
    }
}

/// The lock is on `b`, so `a` gets only heartbeats.
#[test]
fn a_holder_notices_that_another_primary_has_left() {
    let mut world = World::halves();
    world.wants();
    hold_many(&mut world, 1);
    run_during(&mut world, 1_000..20_000, |host| match host {
        "b" => Some(World::slots(&[(0, 16_383, "b")])),
        _ => Some(World::slots(&[])),
    });
    assert_eq!(world.client.primaries(), world.node("b").into());
    assert!(!world.events().iter().any(|it| matches!(it, Event::Lost(_))));
}

/// `a` is cut off, and has missed that `c` has replaced `b`.
#[test]
fn an_idle_client_does_not_use_the_maps_of_its_heartbeats() {
    let mut world = told_by_a("a1 d4 c3");
    run_with_maps(&mut world, |_| Some(map_with_ids("a1 d4 c3")));
    let tried = run_during(&mut world, 9_000..90_000, |host| {
        Some(map_with_ids(if host == "a" {
            "a1 d4 b2"
        } else {
            "a1 d4 c3"
        }))
    });
    assert!(tried.is_empty(), "{tried:?}");
}

/// The name of the seed may also stand for other servers. But if the seed refuses the command, the client needs its redirects.
#[test]
fn the_client_leaves_a_seed_that_knows_no_slots_for_long() {
    for (reply, leaves) in [("*0\r\n", true), ("-NOPERM no\r\n", false)] {
        let mut world = World::new(&["seed"]);
        let tried = run_during(&mut world, 0..15_000, |_| Some(reply.to_owned()));
        assert_eq!(tried, ["seed"]);
        world.to(16_500);
        assert_eq!(world.sent("seed"), SLOTS);
        world.receive("seed", reply);
        let disconnect = Wants::Disconnect(world.node("seed"));
        assert_eq!(world.wants().contains(&disconnect), leaves, "{reply}");
    }
}

/// A node of another cluster has got the address of one primary, and the other one is dead. The seed still names both.
#[test]
fn the_map_of_another_cluster_is_ignored_as_long_as_a_seed_has_ours() {
    let mut world = told_by_a("b2 d4");
    let tried = run_with_maps(&mut world, |host| match host {
        "b" => Some(map_with_ids("b9 x8")),
        "s" => Some(map_with_ids("b2 d4")),
        _ => None,
    });
    assert!(tried.iter().all(|host| host != "x"));
}

#[test]
fn a_map_of_unknown_nodes_counts_if_there_is_no_other() {
    for (first, alive, new, most_questions) in [
        // the cluster was set up anew, on the same addresses or on others
        ("a1 b2 c3", "abcn", "a7 b8 n9", 4),
        ("b2", "sn", "n9", 2),
        // all slots have moved to a new node, and the seeds are gone
        ("b2", "bn", "n9", 10),
        // one primary is left
        ("b2 c3 n4", "n", "n4", 2),
    ] {
        let (mut world, questions) = (told_by_a(first), Cell::new(0));
        run_with_maps(&mut world, |host| {
            questions.update(|it| it + usize::from(alive.contains(host)));
            alive.contains(host).then(|| map_with_ids(new))
        });
        assert_eq!(world.client.voters(b"foo"), Some(world.node("n").into()));
        assert_eq!(world.client.nodes().len(), new.split(' ').count());
        // each host is also called once when the client connects
        assert!(
            questions.get() <= most_questions + alive.len(),
            "{alive}: {questions:?}"
        );
    }
}

/// `a` has left the cluster long ago. The other primaries in its map are dead, or were reset.
#[test]
fn a_client_with_a_stale_first_map_believes_its_other_seed() {
    for others in [None, Some(World::slots(&[]))] {
        let mut world = told_by_a("a1 b2 c3 d4");
        let tried = run_with_maps(&mut world, |host| match host {
            "a" => Some(map_with_ids("a1 b2 c3 d4")),
            "d" => None,
            "s" => Some(map_with_ids("s9")),
            _ => others.clone(),
        });
        assert_eq!(world.client.nodes(), world.node("s").into(), "{tried:?}");
    }
}

/// `a` was reset, `b` is cut off and has the old map, and `c` is dead. The client asks `b` before its seed.
#[test]
fn a_stale_map_does_not_drop_a_seed_that_was_not_asked_yet() {
    let mut world = World::new(&["s"]);
    world.connect("s");
    world.to(0);
    world.wants();
    world.sent("s");
    world.receive("s", &map_with_ids("a1 b2 c3"));
    let tried = run_with_maps(&mut world, |host| match host {
        "a" => Some(World::slots(&[])),
        "b" => Some(map_with_ids("a1 b2 c3")),
        "s" => Some(map_with_ids("s9")),
        _ => None,
    });
    assert_eq!(world.client.nodes(), world.node("s").into(), "{tried:?}");
}

/// `a` was removed, and has become a cluster of its own. It must not get the last word only because it is a seed.
#[test]
fn the_last_of_two_primaries_is_believed_at_once() {
    let mut world = told_by_a("a1 b2");
    run_with_maps(&mut world, |host| {
        Some(map_with_ids(if host == "a" { "a9" } else { "b2" }))
    });
    assert_eq!(world.client.nodes(), world.node("b").into());
}

/// An operator has given all slots to `b`. The client still reaches `a`, which is cut off.
#[test]
fn a_primary_whose_cluster_is_down_does_not_keep_the_client_from_a_new_map() {
    let mut world = told_by_a("b2 c3 a1");
    world.acquire("foo", Wait::Forever);
    world.sent("a");
    world.receive("a", "-CLUSTERDOWN The cluster is down\r\n");
    world.connect("b");
    world.to(50);
    assert_eq!(world.sent("b"), SLOTS);
    world.receive("b", &map_with_ids("b2"));
    assert_eq!(world.client.voters(b"foo"), Some(world.node("b").into()));
}

/// `b` is cut off from its cluster, and `c` has taken over. The map of `b` would make the client drop `c` before it has connected.
#[test]
fn a_former_primary_whose_cluster_is_down_is_not_asked_for_the_map() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
    // `b` stays, because it has to answer this
    world.to(1_990);
    world.acquire("{foo}2", Wait::Try);
    let mut maps = 0;
    for millis in (2_000..2_900).step_by(10) {
        world.to(millis);
        assert!(!world.sent("b").contains(SLOTS), "at {millis} ms");
        if world.sent("a").contains(SLOTS) {
            world.receive("a", &World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "c")]));
            maps += 1;
        }
    }
    assert!(maps > 1 && world.find("b").is_some(), "{maps}");
}

/// Another primary is dead, so the client doubts its map. But the map of `b` would lead the renewals away from `c`.
#[test]
fn a_holder_does_not_ask_a_former_primary_whose_cluster_is_down() {
    let mut world = World::halves();
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", DONE);
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
    // `b` stays, because it has to answer this
    world.to(1_990);
    world.acquire("{foo}2", Wait::Try);
    let map = [
        (0, 8_191, "a"),
        (8_192, 16_000, "c"),
        (16_001, 16_383, "dead"),
    ];
    world.to(2_000);
    world.tell_slots("a", &map);
    world.break_off("dead");
    for millis in (2_010..2_900).step_by(10) {
        world.to(millis);
        assert!(!world.sent("b").contains(SLOTS), "at {millis} ms");
        if world.sent("a").contains(SLOTS) {
            world.receive("a", &World::slots(&map));
        }
    }
    assert!(world.find("b").is_some());
}

/// `b` has lost its slots after a `CLUSTERDOWN`. Later it has the only right map, because `a` was reset, and `c` is dead.
#[test]
fn a_former_primary_is_asked_again_if_the_others_do_not_help() {
    for seeds in [&["a", "b"][..], &["a"]] {
        let mut world = World::new(seeds).found();
        world.wants();
        world.acquire("foo", Wait::Try);
        world.sent("b");
        world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
        // `b` stays, because it has to answer this
        world.to(1_990);
        world.acquire("{foo}2", Wait::Try);
        world.to(2_000);
        assert!(world.sent("a").contains(SLOTS));
        world.receive("a", &World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "c")]));
        run_during(&mut world, 2_010..12_000, |host| match host {
            "a" => Some(World::slots(&[])),
            "b" => Some(World::slots(&[(0, 16_383, "b")])),
            _ => None,
        });
        assert_eq!(world.client.voters(b"foo"), Some(world.node("b").into()));
    }
}

/// After the outage the client asks only one node for the map. It must not count the others as out of reach.
#[test]
fn a_short_outage_of_the_cluster_does_not_lead_back_to_the_seeds() {
    let map = [
        (0, 4_095, "a"),
        (4_096, 8_191, "b"),
        (8_192, 12_287, "c"),
        (12_288, 16_383, "d"),
    ];
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.tell_slots("seed", &map);
    let ask_all = |world: &mut World, millis| {
        world.to(millis);
        for (.., host) in map {
            for command in commands(world.sent(host).as_bytes()) {
                match &*command[0] {
                    "CLUSTER" => world.receive(host, &World::slots(&map)),
                    "TIME" => world.receive(host, "*2\r\n$1\r\n1\r\n$1\r\n0\r\n"),
                    _ => world.receive(host, "-CLUSTERDOWN The cluster is down\r\n"),
                }
            }
        }
    };
    for (.., host) in map {
        world.connect(host);
    }
    ask_all(&mut world, 1_000);
    for key in ["b", "c", "d", "a"] {
        world.acquire(key, Wait::Try);
    }
    for millis in (1_000..9_000).step_by(100) {
        ask_all(&mut world, millis);
    }
    world.break_off("a");
    for millis in (9_000..10_000).step_by(10) {
        ask_all(&mut world, millis);
        assert_eq!(world.find("seed"), None);
    }
}

/// An old seed might replace a good map, and that would cost the locks on the other primaries.
#[test]
fn the_seeds_are_not_tried_again_while_most_slots_can_be_reached() {
    let map = [(0, 11_000, "a"), (11_001, 16_383, "dead")];
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.wants();
    world.tell_slots("seed", &map);
    let tried = run_with_maps(&mut world, |host| (host == "a").then(|| World::slots(&map)));
    assert!(tried.len() > 3 && tried.iter().all(|host| host != "seed"));
}

/// Most slots are down, but the primary of the lock still serves it.
#[test]
fn the_seeds_are_not_tried_again_while_a_lock_is_held() {
    let map = [(0, 11_000, "dead"), (11_001, 16_383, "a")];
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.tell_slots("seed", &map);
    world.connect("a");
    world.acquire("foo", Wait::Try);
    world.sent("a");
    world.receive("a", DONE);
    world.wants();
    world.break_off("dead");
    let tried = run_with_maps(&mut world, |host| (host == "a").then(|| World::slots(&map)));
    assert!(tried.len() > 3 && tried.iter().all(|host| host != "seed"));
}

/// Most slots are down, so the client has gone back to its seed. Then `a` has granted a lock.
fn holding_with_seed() -> World {
    let map = [(0, 11_000, "dead"), (11_001, 16_383, "a")];
    let mut world = World::new(&["seed"]);
    world.connect("seed");
    world.wants();
    world.tell_slots("seed", &map);
    run_with_maps(&mut world, |host| {
        (host != "dead").then(|| World::slots(&map))
    });
    world.acquire("foo", Wait::Try);
    assert!(world.sent("a").contains("foo"));
    world.receive("a", DONE);
    world
}

/// The seed is cut off.
#[test]
fn the_map_of_a_seed_does_not_replace_that_of_a_primary_with_a_lock() {
    let mut world = holding_with_seed();
    let a = world.node("a");
    let is_asked = (9_000..11_000).step_by(10).any(|millis| {
        world.to(millis);
        world.sent("seed").contains(SLOTS)
    });
    assert!(is_asked);
    world.receive("seed", &World::slots(&[(0, 16_383, "seed")]));
    assert_eq!(world.client.voters(b"foo"), Some(a.into()));
}

/// Only the seed can tell the holder where its slot is now.
#[test]
fn the_map_of_a_seed_counts_if_a_holder_reaches_no_primary() {
    let mut world = holding_with_seed();
    world.break_off("a");
    world.wants();
    run_during(&mut world, 9_000..11_000, |host| {
        (host == "seed").then(|| World::slots(&[(0, 16_383, "seed")]))
    });
    assert_eq!(world.client.voters(b"foo"), Some(world.node("seed").into()));
}

/// The cluster knows the seed under an address that the client can't reach, as behind a NAT. So a lock from the seed could be
/// neither renewed nor released.
#[test]
fn a_seed_grants_nothing_before_it_has_named_the_primaries() {
    for primary in ["seed", "unreachable"] {
        let mut world = World::new(&["seed"]);
        world.acquire("foo", Wait::Try);
        world.connect("seed");
        world.to(0);
        assert_eq!(world.sent("seed"), SLOTS);
        world.receive("seed", &World::slots(&[(0, 16_383, primary)]));
        let is_asked = world.find("seed").is_some() && world.sent("seed").contains("foo");
        assert_eq!(is_asked, primary == "seed");
    }
}

/// Some servers of a cluster say `standalone` in their answer to `HELLO`.
#[test]
fn a_seed_that_refuses_to_name_slots_is_refused_unless_it_is_in_a_cluster() {
    for (line, is_refused) in [
        ("redis_version:7.0.15", true),
        ("redis_mode:cluster\r\n", false),
    ] {
        let mut wire = Wire::new(World::config(&["a"]));
        wire.connect();
        wire.receive("%1\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n");
        wire.receive(&info(RUN).replace("redis_version:7.0.15", line));
        wire.receive("-ERR no slots\r\n");
        let problem = wire
            .client
            .problem(wire.now, wire.conn.node())
            .unwrap()
            .to_string();
        assert_eq!(
            problem.contains("leave out --cluster"),
            is_refused,
            "{problem}"
        );
    }
}

/// The seed pauses after the handshake, for longer than a node may be silent.
#[test]
fn a_single_try_waits_for_the_map_of_a_slow_seed() {
    let mut world = World::new(&["a"]);
    world.acquire("foo", Wait::Try);
    world.connect("a");
    world.to(0);
    world.sent("a");
    world.to(1_500);
    world.receive("a", &World::slots(&[(0, 16_383, "a")]));
    assert!(world.sent("a").contains("foo"));
}

/// The seeds are far away, so the client has asked the second one before the first one answers. Of two further seeds, one is
/// dead, and one may know more than this map.
#[test]
fn the_first_map_counts_even_if_it_is_late() {
    let mut world = World::new(&["a", "b", "dead", "slow"]);
    world.acquire("foo", Wait::Try);
    for (host, millis) in [("a", 0), ("b", 100)] {
        world.connect(host);
        world.to(millis);
        assert_eq!(world.sent(host), SLOTS);
    }
    world.break_off("dead");
    world.receive("a", &World::slots(&[(0, 8_191, "b"), (8_192, 16_383, "a")]));
    assert!(world.sent("a").contains("foo"));
    assert_eq!(world.find("dead"), None);
    assert!(world.find("slow").is_some());
}

/// Two primaries on different hosts announce no host, and the same port.
#[test]
fn primaries_without_addresses_of_their_own_are_reported() {
    let mut world = World::new(&["a"]);
    world.connect("a");
    world.to(0);
    let map = World::slots(&[(0, 8_191, "?"), (8_192, 16_383, "?")]);
    world.receive("a", &map.replacen("id", "xy", 1));
    assert!(!world.client.knows_all_slots());
    world.events();
    world.acquire("foo", Wait::Try);
    assert!(world.sent("a").contains("foo"));
    world.receive("a", &World::moved("?"));
    let events = world.events();
    let [Event::AcquireFailed(failed)] = &events[..] else {
        panic!("{events:?}");
    };
    assert_eq!(failed.problems, [(world.node("a"), Problem::NoAddress)]);
}

/// The first seed was removed from the cluster, and still answers.
#[test]
fn a_single_try_outlasts_a_seed_without_slots() {
    let mut world = World::new(&["removed", "a"]);
    world.acquire("foo", Wait::Try);
    world.connect("removed");
    world.connect("a");
    world.tell_slots("removed", &[]);
    assert!(world.sent("removed").contains("foo"));
    world.receive("removed", "-CLUSTERDOWN Hash slot not served\r\n");
    world.to(200);
    world.tell_slots("a", &[(0, 16_383, "a")]);
    assert!(world.sent("a").contains("foo"));
    world.events();
    world.receive("a", DONE);
    assert_matches!(world.events()[..], [Event::Acquired(_)]);
}

/// This user may not ask for the slots. The round has turned to the first seed, so it does not follow the redirect of the other one.
#[test]
fn a_single_try_outlasts_a_seed_without_slots_that_connects_later() {
    let mut world = World::new(&["removed", "a"]);
    world.acquire("foo", Wait::Try);
    world.connect("a");
    world.tell_slots("a", &[]);
    assert!(world.sent("a").contains("foo"));
    world.connect("removed");
    world.to(100);
    world.tell_slots("removed", &[]);
    assert!(world.sent("removed").contains("foo"));
    world.receive("removed", "-CLUSTERDOWN Hash slot not served\r\n");
    world.receive("a", &World::moved("b"));
    world.connect("b");
    world.sent("b");
    world.events();
    world.receive("b", DONE);
    assert_matches!(world.events()[..], [Event::Acquired(_)]);
}

/// The client holds `foo` on `b`, and its first renewal is due.
fn renewing() -> World {
    let mut world = World::halves();
    let request = AcquireRequest::new("foo", Ttl::from_millis(10_000));
    world.client.acquire(world.now, request).unwrap();
    world.sent("b");
    world.receive("b", DONE);
    world.to(4_400);
    world
}

/// A planned failover, or the first slot of a new shard. If the new primary does not answer, the renewal is soon repeated.
#[test]
fn a_redirected_renewal_waits_for_the_connection_to_its_new_node() {
    let redirects = [World::moved("c"), World::ask("c")];
    for (redirect, connects) in redirects.iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut world = renewing();
        world.sent("b");
        world.events();
        world.receive("b", redirect);
        assert_eq!(world.events(), []);
        if connects {
            world.connect("c");
            let sent = world.sent("c");
            assert!(sent.contains(script::EXTEND.sha));
            assert_eq!(sent.starts_with(ASKING), redirect.starts_with("-ASK"));
        } else {
            world.to(4_600);
            if redirect.starts_with("-ASK") {
                // the slot is still on the former node
                assert!(world.sent("b").contains(script::EXTEND.sha));
            } else {
                assert_matches!(world.events()[..], [Event::ExtendFailed(_)]);
            }
        }
    }
}

#[test]
fn a_renewal_fails_at_once_if_it_is_redirected_to_a_node_that_is_down() {
    let mut world = renewing();
    world.sent("b");
    world.break_off("a");
    world.events();
    world.receive("b", &World::ask("a"));
    let events = world.events();
    assert_matches!(events[..], [Event::ExtendFailed(_)], "{events:?}");
}

/// The client reaches `b`, but the rest of the cluster does not, and has promoted its replica.
#[test]
fn a_primary_that_is_cut_off_from_its_cluster_is_left() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Forever);
    world.sent("b");
    world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
    tell(&mut world, 2_000, "c");
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
}

/// Nodes report port 0 for a primary whose address they have lost, until its replica takes over.
#[test]
fn a_waiter_outlasts_a_primary_without_an_address() {
    let mut world = World::new(&["a"]);
    world.connect("a");
    let map = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "")]);
    world.client.handle_timeout(world.now);
    world.receive("a", &map.replace("$0\r\n\r\n:1", "$0\r\n\r\n:0"));
    assert_eq!(world.client.voters(b"bar"), Some(world.node("a").into()));
    world.acquire("foo", Wait::Forever);
    world.events();
    world.sent("a");
    world.receive("a", &format!("-MOVED {FOO} :0\r\n"));
    assert_eq!(world.events(), []);
    world.to(60);
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "c")]);
    world.connect("c");
    world.to(300);
    assert!(world.sent("c").contains("foo"));
}

/// Only `a` has lost the address of `b`.
#[test]
fn a_primary_stays_if_another_node_has_no_address_for_it() {
    let mut world = World::halves();
    let b = world.node("b");
    want_map(&mut world);
    world.to(1_200);
    assert_eq!(world.asker(), Some("a"));
    let map = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "")]);
    world.receive("a", &map.replace("$0\r\n\r\n:1", "$0\r\n\r\n:0"));
    assert_eq!(world.client.voters(b"foo"), Some(b.into()));
}

/// After `NOSCRIPT`, the caller's next command would overtake the release. And the release of a mark is never repeated.
#[test]
fn unlock_takes_its_script_along_to_another_node() {
    for owner in [Owner::DONE, Owner::new(ClientId::from_random([7; 16]), 1)] {
        let mut world = World::halves();
        world.client.unlock(world.now, "foo", owner).unwrap();
        world.sent("b");
        world.receive("b", &World::ask("a"));
        assert!(world.sent("a").contains("\r\nEVAL\r\n"));
    }
}

/// By the time that the other node is connected, the job may have run again.
#[test]
fn the_release_of_a_mark_does_not_wait_for_a_new_node() {
    let mut world = World::halves();
    let done = quorlock_core::Owner::DONE;
    world.client.unlock(world.now, "foo", done).unwrap();
    world.sent("b");
    world.receive("b", &World::moved("c"));
    world.connect("c");
    world.to(1_900);
    assert!(!world.sent("c").contains("foo"));
}

/// A late release of a mark could delete the mark of the next run.
#[test]
fn a_release_that_is_redirected_in_a_circle_is_repeated_unless_it_deletes_a_mark() {
    for owner in [Owner::DONE, Owner::new(ClientId::from_random([7; 16]), 1)] {
        let mut world = World::halves();
        world.client.unlock(world.now, "foo", owner).unwrap();
        let mut circle = [("b", "a"), ("a", "b")].into_iter().cycle().take(20);
        let has_stopped = circle.any(|(host, to)| {
            let is_asked = world.sent(host).contains("foo");
            if is_asked {
                world.receive(host, &World::moved(to));
            }
            !is_asked
        });
        assert!(has_stopped);
        world.to(1_900);
        let sent = world.sent("a") + &world.sent("b");
        assert_eq!(sent.contains("foo"), owner != Owner::DONE);
    }
}

#[test]
fn a_release_is_repeated_after_a_redirect_without_an_address() {
    let mut world = releasing();
    world.receive("b", &format!("-ASK {FOO} :0\r\n"));
    world.to(1_900);
    assert!(world.sent("b").contains("foo"));
}

#[test]
fn a_refresh_of_zero_is_no_busy_loop() {
    let mut config = World::config(&["a"]);
    config.timing.refresh.first = millis(0);
    config.timing.refresh.longest = millis(0);
    let mut world = World::with(config, "");
    world.connect("a");
    world.to(0);
    assert_eq!(world.sent("a"), SLOTS);
    assert!(world.client.poll_timeout() > Some(world.now));
}

#[test]
fn an_invalid_slot_map_is_ignored() {
    for map in [
        "*0\r\n",
        "-ERR unknown command\r\n",
        "*1\r\n:1\r\n",
        "_\r\n",
    ] {
        let mut world = World::new(&["a"]);
        world.connect("a");
        world.client.handle_timeout(world.now);
        assert_eq!(world.sent("a"), SLOTS);
        world.receive("a", map);
        assert!(world.find("a").is_some());
        world.to(1_500);
        assert_eq!(world.sent("a"), SLOTS, "{map}: asked again, later");
        world.acquire("foo", Wait::Try);
        assert!(
            world.sent("a").contains("foo"),
            "the client asks any connected node"
        );
    }
}

/// A client stays subscribed for this many milliseconds after its last waiter.
const LISTEN_ON: u64 = 10_000;

const HELD: &str = "*3\r\n:0\r\n:9000\r\n:1\r\n";

/// A push message for the channel of `foo`.
fn push(kind: &str, rest: &str) -> String {
    let length = kind.len();
    format!(">3\r\n${length}\r\n{kind}\r\n$23\r\nfoo:quorlock-free:{{foo}}\r\n{rest}\r\n")
}

/// A client that waits for `foo` on node `b`.
fn waiting() -> World {
    waiter().0
}

/// As [`waiting`], with the lock that waits.
fn waiter() -> (World, LockId) {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Forever);
    world.sent("b");
    world.receive("b", HELD);
    let sent = world.sent("b");
    let (listen, again) = sent.split_once(script::ACQUIRE.sha).unwrap();
    assert!(listen.contains("\r\nSSUBSCRIBE\r\n") && again.contains("foo"));
    world.receive("b", &(push("ssubscribe", ":1") + HELD));
    assert_eq!(world.sent("b"), "");
    (world, lock)
}

#[test]
fn waiters_subscribe_to_the_channel_of_the_slot() {
    let mut world = waiting();
    world.receive("b", &push("smessage", "$4\r\nfree"));
    world.to(1_500);
    assert!(world.sent("b").contains(script::ACQUIRE.sha), "woken");
    world.receive("b", DONE);
    let events = world.events();
    let [Event::Acquired(acquired)] = &events[..] else {
        panic!("{events:?}");
    };
    world.client.release(world.now, acquired.lock).unwrap();
    let release = world.sent("b");
    assert!(
        release.contains("foo:quorlock-free:{foo}\r\n$7\r\nsharded\r\n"),
        "{release}"
    );
    // the last waiter is gone
    world.receive("b", ":1\r\n");
    world.events();
    world.to(1_500 + LISTEN_ON);
    let sent = world.sent("b");
    assert!(sent.starts_with("*2\r\n$12\r\nSUNSUBSCRIBE\r\n"), "{sent}");
}

/// After such a reply, the client can't tell which command the next reply belongs to.
#[test]
fn an_unexpected_answer_to_an_unsubscribe_ends_the_connection() {
    for answer in [DONE, "-ERR one\r\n-ERR two\r\n"] {
        let (mut world, waiter) = waiter();
        world.client.cancel(world.now, waiter);
        world.to(1_000 + LISTEN_ON);
        let sent = commands(world.sent("b").as_bytes());
        if sent[0][0] == "TIME" {
            world.receive("b", "*2\r\n$1\r\n1\r\n$1\r\n0\r\n");
        }
        world.wants();
        world.receive("b", answer);
        assert_eq!(
            world.wants(),
            [Wants::Disconnect(world.node("b"))],
            "{answer:?}"
        );
    }
}

/// If the slot leaves just before the server reads `SUNSUBSCRIBE`, the server sends its own push and then the answer. Redis 7 and
/// Valkey 9 answer with `MOVED`, and Redis 8 with a second push.
#[test]
fn no_answer_to_an_unsubscribe_reaches_another_command() {
    let (ended, moved) = (push("sunsubscribe", ":0"), World::moved("a"));
    for answer in [
        ended.clone(),
        moved.clone(),
        ended.repeat(2),
        ended + &moved,
    ] {
        let (mut world, waiter) = waiter();
        world.client.cancel(world.now, waiter);
        world.to(1_000 + LISTEN_ON);
        world.events();
        let [free, held] = ["{foo}free", "{foo}held"].map(|key| world.acquire(key, Wait::Try));
        let mut scripts = [DONE, HELD].into_iter();
        for command in commands(world.sent("b").as_bytes()) {
            let reply = match &*command[0] {
                "TIME" => "*2\r\n$1\r\n1\r\n$1\r\n0\r\n",
                "SUNSUBSCRIBE" => &answer,
                "HELLO" => HELLO,
                _ => scripts.next().unwrap(),
            };
            world.receive("b", reply);
        }
        let events = world.events();
        assert_matches!(
            &events[..],
            [Event::Acquired(won), Event::AcquireFailed(lost)] if [won.lock, lost.lock] == [free, held],
            "{answer:?}: {events:?}"
        );
    }
}

/// An unused subscription may end during the first round of a lock of several keys. That lock may then subscribe again before the
/// server has confirmed the end.
#[test]
fn a_subscription_right_behind_an_unsubscribe_is_ended_later() {
    let (mut world, waiter) = waiter();
    world.client.cancel(world.now, waiter);
    world.to(999 + LISTEN_ON);
    let keys = Keys::new(["foo", "{foo}2"]).unwrap();
    let request = AcquireRequest {
        wait: Wait::Forever,
        auto_extend: false,
        ..AcquireRequest::all(keys, Ttl::from_millis(10_000))
    };
    let lock = world.client.acquire(world.now, request).unwrap();
    let mut scripts = [HELD, DONE, ":1\r\n"].into_iter();
    let mut for_foo = Vec::new();
    for millis in [1_000 + LISTEN_ON, 1_001 + LISTEN_ON, 2_000 + 2 * LISTEN_ON] {
        world.to(millis);
        let mut unanswered = VecDeque::from(commands(world.sent("b").as_bytes()));
        while let Some(command) = unanswered.pop_front() {
            let reply = match &*command[0] {
                "TIME" => "*2\r\n$1\r\n1\r\n$1\r\n0\r\n".to_owned(),
                "HELLO" => HELLO.to_owned(),
                "EVALSHA" => scripts.next().unwrap().to_owned(),
                name if command[1].starts_with("foo:") => {
                    for_foo.push(name.to_owned());
                    push(&name.to_lowercase(), ":1")
                }
                name => push(&name.to_lowercase(), ":1").replace("foo:", "bar:"),
            };
            world.receive("b", &reply);
            if let [Event::Acquired(_)] = world.events()[..] {
                world.client.release(world.now, lock).unwrap();
            }
            unanswered.extend(commands(world.sent("b").as_bytes()));
        }
    }
    assert_eq!(for_foo, ["SUNSUBSCRIBE", "SSUBSCRIBE", "SUNSUBSCRIBE"]);
}

#[test]
fn a_waiter_subscribes_again_on_the_new_node_of_its_slot() {
    let mut world = waiting();
    world.receive("b", &push("sunsubscribe", ":0"));
    world.to(1_500);
    assert!(
        world.sent("b").contains(script::ACQUIRE.sha),
        "long before the lease ends"
    );
    world.receive("b", &World::moved("a"));
    assert!(world.sent("a").contains(script::ACQUIRE.sha));
    world.receive("a", HELD);
    assert!(world.sent("a").contains("\r\nSSUBSCRIBE\r\n"));
}

#[test]
fn a_redirected_handover_releases_before_it_acquires() {
    let mut world = World::halves();
    let first = world.acquire("foo", Wait::Forever);
    world.acquire("foo", Wait::Forever);
    let owner = World::owner(&world.sent("b"));
    world.receive("b", DONE);
    world.events();
    world.client.release(world.now, first).unwrap();
    assert!(world.sent("b").contains(script::HANDOVER.sha));
    world.receive("b", &World::ask("a"));
    let sent = world.sent("a");
    let (release, acquire) = sent.split_once(script::ACQUIRE.sha).unwrap();
    assert!(release.contains(script::RELEASE.sha) && release.contains(&owner));
    assert!(!acquire.contains(&owner), "the waiter has its own owner");
    assert_eq!(sent.matches("ASKING").count(), 2);
    world.receive("a", &format!("+OK\r\n:1\r\n+OK\r\n{DONE}"));
    let events = world.events();
    let verified =
        |event: &Event| matches!(event, Event::Released(it) if it.verdict == Verdict::Verified);
    assert!(events.iter().any(verified), "{events:?}");
    let acquired = |event: &Event| matches!(event, Event::Acquired(_));
    assert!(events.iter().any(acquired), "{events:?}");
}

/// Answers the request for the slot map at this time. `upper` gets the upper half of the slots, with `foo`.
fn tell(world: &mut World, millis: u64, upper: &str) {
    world.to(millis);
    let asked = world.asker().unwrap();
    world.tell_slots(asked, &[(0, 8_191, "a"), (8_192, 16_383, upper)]);
}

/// Moves a slot away from `a`, so that the client asks for the slot map.
fn want_map(world: &mut World) {
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", "-MOVED 5061 b:1\r\n");
}

#[test]
fn a_waiter_asks_the_new_primary_at_once() {
    let mut world = World::halves();
    world.break_off("b");
    world.acquire("foo", Wait::Forever);
    tell(&mut world, 1_200, "a");
    world.client.handle_timeout(world.now);
    assert!(world.sent("a").contains(script::ACQUIRE.sha));
}

#[test]
fn a_waiter_outlasts_a_failover_while_the_password_changes() {
    for is_frozen in [false, true] {
        let mut world = World::halves();
        if !is_frozen {
            world.break_off("b");
        }
        world.acquire("foo", Wait::Forever);
        if is_frozen {
            world.sent("b");
            world.to(2_100);
        }
        tell(&mut world, if is_frozen { 2_400 } else { 1_200 }, "c");
        let conn = world.conn("c");
        let (username, password) = (None, "old".into());
        let client = &mut world.client;
        client.set_credentials(world.now, conn.node(), Credentials { username, password });
        client.handle_connected(world.now, conn);
        world.sent("c");
        world.receive("c", "-WRONGPASS invalid username-password pair\r\n");
        world.to(2_700);
        let has_failed = |it: &Event| matches!(it, Event::AcquireFailed(_));
        assert!(!world.events().iter().any(has_failed), "{is_frozen}");
    }
}

/// The operator may have removed the password of the configuration long ago.
#[test]
fn a_new_primary_gets_the_latest_credentials() {
    let mut world = World::halves();
    let (username, password) = (None, "changed".into());
    let (node, client) = (world.conn("b").node(), &mut world.client);
    client.set_credentials(world.now, node, Credentials { username, password });
    world.break_off("b");
    tell(&mut world, 1_200, "c");
    let conn = world.conn("c");
    world.client.handle_connected(world.now, conn);
    assert!(world.sent("c").contains("changed"));
}

/// The primary is frozen, so its connection stays open. The renewal is due at 4.3 s.
#[test]
fn a_holder_leaves_a_frozen_primary_soon_after_its_renewal_is_overdue() {
    let mut world = World::halves();
    let request = AcquireRequest::new("foo", Ttl::from_millis(10_000));
    world.client.acquire(world.now, request).unwrap();
    world.sent("b");
    world.receive("b", DONE);
    for tick in 100..600 {
        world.to(tick * 10);
        if world.find("b").is_some() {
            world.sent("b");
        }
        let sent = world.sent("a");
        if sent.contains(script::EXTEND.sha) {
            return;
        }
        if sent.contains(SLOTS) {
            world.receive("a", &World::slots(&[(0, 16_383, "a")]));
        }
    }
    panic!("not renewed on the new primary");
}

#[test]
fn a_late_redirect_is_ignored() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    want_map(&mut world);
    tell(&mut world, 1_100, "a");
    assert!(world.sent("a").contains("foo"));
    world.receive("b", &World::moved("c"));
    world.receive("a", DONE);
    let events = world.events();
    assert_matches!(events[..], [Event::Acquired(_)], "{events:?}");
}

#[test]
fn a_lock_is_seldom_renewed_without_its_primary_and_soon_after_a_failover() {
    let mut world = World::halves();
    let ttl = Ttl::new(millis(10_000)).unwrap();
    let request = AcquireRequest::new("foo", ttl);
    world.client.acquire(world.now, request).unwrap();
    world.sent("b");
    world.receive("b", DONE);
    world.events();
    world.break_off("b");
    let mut failures = 0;
    for tick in 100..1_080 {
        world.to(tick * 10);
        let sent = world.sent("a");
        if sent.contains(script::EXTEND.sha) {
            // the first renewal was due after about 3 s
            assert!((5..=15).contains(&failures), "{failures} in 6 s");
            return;
        }
        if sent.contains(SLOTS) {
            let owner = if tick < 900 { "b" } else { "a" };
            world.receive(
                "a",
                &World::slots(&[(0, 8_191, "a"), (8_192, 16_383, owner)]),
            );
        }
        let events = world.events();
        let is_failure = |event: &&Event| matches!(event, Event::ExtendFailed(_));
        failures += events.iter().filter(is_failure).count();
    }
    panic!("not renewed, after {failures} failures");
}

/// A lock without automatic renewals has told its caller of the failure, and the caller decides.
#[test]
fn a_new_map_repeats_a_failed_renewal_at_once_if_it_is_automatic() {
    for auto_extend in [true, false] {
        let mut world = World::halves();
        let request = AcquireRequest {
            auto_extend,
            ..AcquireRequest::new("foo", Ttl::from_millis(10_000))
        };
        let lock = world.client.acquire(world.now, request).unwrap();
        world.sent("b");
        world.receive("b", DONE);
        world.break_off("b");
        world.to(1_200);
        renew(&mut world, lock);
        tell(&mut world, 1_200, "a");
        world.client.handle_timeout(world.now);
        assert_eq!(world.sent("a").contains(script::EXTEND.sha), auto_extend);
    }
}

/// Asks `b` for `foo`, and gets it from `a`, which a new map has named. `b` has not answered yet.
fn hold_after_move(world: &mut World) -> LockId {
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    want_map(world);
    tell(world, 1_100, "a");
    world.sent("a");
    world.receive("a", DONE);
    lock
}

/// `b` did not have the key, because the slot was on `a`.
#[test]
fn a_lock_is_held_although_its_slot_comes_back() {
    let mut world = World::halves();
    let lock = hold_after_move(&mut world);
    // `b` redirects `foo`, and grants `bar`
    world.receive("b", &(World::moved("a") + DONE));
    tell(&mut world, 1_200, "b");
    world.sent("b");
    world.events();
    renew(&mut world, lock);
    assert_eq!(world.events(), []);
    assert!(world.sent("b").contains(script::EXTEND.sha));
}

/// The answer of `b` to the acquire comes only during a renewal.
#[test]
fn a_late_redirect_of_the_acquire_does_not_end_the_lock() {
    let mut world = World::halves();
    let lock = hold_after_move(&mut world);
    renew(&mut world, lock);
    world.sent("a");
    world.receive("b", &(World::moved("a") + DONE));
    world.events();
    world.receive("a", &World::moved("b"));
    assert_eq!(world.events(), []);
    assert!(world.sent("b").contains(script::EXTEND.sha));
}

/// Takes `foo` on `b`.
fn hold(world: &mut World) -> LockId {
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", DONE);
    lock
}

fn renew(world: &mut World, lock: LockId) {
    let ttl = Ttl::from_millis(10_000);
    world.client.extend(world.now, lock, ttl).unwrap();
}

/// `b` keeps other slots, so the client does not drop it.
#[test]
fn a_renewal_or_release_leaves_a_frozen_node_that_has_lost_the_slot() {
    for script in [script::EXTEND, script::RELEASE] {
        let mut world = World::halves();
        let lock = hold(&mut world);
        if script == script::EXTEND {
            renew(&mut world, lock);
        } else {
            world.client.release(world.now, lock).unwrap();
        }
        assert!(world.sent("b").contains(script.sha));
        let map = World::slots(&[(0, FOO, "a"), (FOO + 1, 16_383, "b")]);
        let has_left = (1_000..3_500).step_by(100).any(|millis| {
            world.to(millis);
            let sent = world.sent("a");
            if sent.contains(SLOTS) {
                world.receive("a", &map);
            }
            sent.contains(script.sha)
        });
        assert!(has_left, "it still waits for the frozen node");
    }
}

/// The frozen node gets about 1,000 renewals, and the other leases wait for its answers.
#[test]
fn renewals_that_wait_for_a_frozen_node_follow_their_slot() {
    const LOCKS: usize = 1_100;
    let mut world = World::halves();
    hold_many(&mut world, LOCKS);
    world.to(5_000);
    world.sent("b");
    let map = World::slots(&[(0, FOO, "a"), (FOO + 1, 16_383, "b")]);
    assert_eq!(renewals_on_a(&mut world, 5_000..8_000, &map), LOCKS);
}

#[test]
fn a_renewal_waits_only_briefly_for_a_new_node_to_connect() {
    let mut config = World::config(&["a"]);
    config.timing.retry.longest = millis(60_000);
    let mut world = World::with(config, "").found();
    let lock = hold(&mut world);
    renew(&mut world, lock);
    world.sent("b");
    world.receive("b", &World::ask("c"));
    world.to(3_600);
    assert!(world.sent("b").contains(script::EXTEND.sha));
}

/// The nodes redirect in a circle for a while. The last redirect of the first try is an `ASK` of the primary.
#[test]
fn the_next_try_of_a_renewal_follows_redirects_again() {
    let mut world = World::halves();
    let request = AcquireRequest::new("foo", Ttl::from_millis(10_000));
    let lock = world.client.acquire(world.now, request).unwrap();
    world.sent("b");
    world.receive("b", DONE);
    renew(&mut world, lock);
    let mut last = "b";
    for to in ["c", "a", "b", "a", "b"] {
        world.sent(last);
        world.receive(last, &World::moved(to));
        if to == "c" {
            world.connect("c");
        }
        last = to;
    }
    world.sent("b");
    world.receive("b", &World::ask("a"));
    assert!(!world.sent("a").contains(script::EXTEND.sha));
    world.to(1_010);
    assert!(world.sent("b").contains(script::EXTEND.sha));
    world.receive("b", &World::ask("a"));
    assert!(world.sent("a").contains(script::EXTEND.sha));
}

/// After a forced failover, the old primary may go on answering, without its replicas.
#[test]
fn too_few_replicas_make_the_client_ask_for_the_map() {
    let mut world = World::halves_with(Replication::new(1), ":0\r\n");
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &format!("{DONE}:0\r\n"));
    world.sent("b");
    world.receive("b", ":1\r\n");
    world.to(2_000);
    assert!(world.asker().is_some());
}

/// A node checks the permissions first, so it never says that the slot has moved to a node where the user has them.
#[test]
fn a_missing_permission_makes_the_client_ask_for_the_map() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", "-NOPERM No permissions to access a key\r\n");
    world.to(2_000);
    assert!(world.asker().is_some());
}

/// Such a node gets no command of a lock, so it never says that an operator has moved its slots away.
#[test]
fn a_node_that_begins_to_evict_makes_the_client_ask_for_the_map() {
    for (policy, asks) in [("noeviction", false), ("allkeys-lru", true)] {
        let mut world = World::halves();
        world.to(60_000);
        let memory = format!("+maxmemory_policy:{policy}\r\n");
        for host in ["a", "b"] {
            assert!(world.sent(host).ends_with("memory\r\n"));
            world.receive(host, &memory);
        }
        world.to(62_000);
        assert_eq!(world.asker().is_some(), asks, "{policy}");
    }
}

#[test]
fn a_handover_is_repeated_when_its_slot_comes_back() {
    let mut world = World::halves();
    let first = world.acquire("foo", Wait::Forever);
    world.acquire("foo", Wait::Forever);
    world.sent("b");
    world.receive("b", DONE);
    world.client.release(world.now, first).unwrap();
    assert!(world.sent("b").contains(script::HANDOVER.sha));
    want_map(&mut world);
    world.to(1_100);
    world.tell_slots("a", &[(0, 8_191, "b"), (8_192, 16_383, "a")]);
    assert!(world.sent("a").contains(script::ACQUIRE.sha));
    world.sent("b");
    // `b` redirects `foo`, and grants `bar`
    world.receive("b", &(World::moved("a") + DONE));
    tell(&mut world, 1_200, "b");
    assert!(world.sent("b").contains(script::ACQUIRE.sha));
}

/// The second answer may be any refusal: the script of an adoption takes our own key for that of another owner.
#[test]
fn a_node_that_was_asked_twice_gets_a_release_whatever_it_answers() {
    for (last, code) in [("b", 0), ("b", -3), ("a", 0)] {
        let mut world = World::halves();
        world.acquire("foo", Wait::Try);
        world.sent("b");
        want_map(&mut world);
        tell(&mut world, 1_100, "a");
        world.sent("a");
        world.sent("b");
        // `b` grants `foo` while it is no voter, and then `bar`
        world.receive("b", &DONE.repeat(2));
        world.receive("a", &World::moved("b"));
        assert!(world.sent("b").contains(script::ACQUIRE.sha));
        if last == "a" {
            // the slot has moved, and our key with it
            world.receive("b", &World::moved("a"));
            world.sent("a");
        }
        world.receive(last, &format!("*3\r\n:{code}\r\n:500\r\n:0\r\n"));
        let sent = world.sent(last);
        assert!(sent.contains(script::RELEASE.sha), "{last} {code}");
    }
}

/// The key has moved to `c` with the counter of the first token. The fair script grants our own key without raising the counter.
#[test]
fn a_round_keeps_a_token_that_a_node_has_seen() {
    let mut config = World::config(&["a"]);
    config.fencing = Fencing::On;
    let mut world = World::with(config, "").found();
    world.acquire("foo", Wait::Try);
    let first = world.sent("b");
    want_map(&mut world);
    tell(&mut world, 1_100, "c");
    world.sent("b");
    // `b` grants `foo` while it is no voter, and then `bar`
    world.receive("b", &DONE.repeat(2));
    tell(&mut world, 1_200, "b");
    world.sent("b");
    world.receive("b", &World::moved("c"));
    world.connect("c");
    let sent = world.sent("c");
    assert!(sent.contains(&first), "{first:?} in {sent:?}");
}

/// The slot of `foo` has moved after the client has asked for the slot map.
#[test]
fn an_older_slot_map_drops_no_node_that_a_redirect_has_named() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    want_map(&mut world);
    world.to(1_100);
    assert_eq!(world.asker(), Some("a"));
    world.receive("b", &World::moved("c"));
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    assert_eq!(world.events(), []);
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
}

/// `c` has taken over from `b`, but `a` has not heard of that yet.
#[test]
fn a_stale_map_drops_no_node_that_a_redirect_has_named() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::moved("c"));
    tell(&mut world, 1_100, "b");
    assert_eq!(world.events(), []);
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
    world.receive("c", DONE);
    assert_matches!(world.events()[..], [.., Event::Acquired(_)]);
    // if no map ever names the node, the client drops it after all
    let map = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    world.wants();
    run_during(&mut world, 1_200..3_200, |_| Some(map.clone()));
    assert_eq!(world.find("c"), None);
}

#[test]
fn a_question_for_the_holder_follows_its_slot() {
    let mut world = World::halves();
    world
        .client
        .inspect(world.now, "foo", InspectFor::Holder, 7)
        .unwrap();
    assert!(world.sent("b").contains("EVAL"));
    world.receive("b", &World::ask("a"));
    assert!(world.sent("a").contains("ASKING"));
    world.receive("a", "+OK\r\n*2\r\n$5\r\nowner\r\n:1000\r\n");
    let [Event::Inspected(found)] = &world.events()[..] else {
        panic!("an answer")
    };
    let [(node, Ok(stored))] = &found.nodes[..] else {
        panic!("{found:?}")
    };
    assert_eq!(*node, world.node("a"));
    assert_eq!(stored.owner.as_deref(), Some(&b"owner"[..]));
}

#[test]
fn an_adoption_does_not_take_its_own_key_for_that_of_another_client() {
    let mut world = World::halves();
    let owner = Owner::new(ClientId::from_random([9; 16]), 1);
    let request = AcquireRequest {
        wait: Wait::Forever,
        adopts: Some(Detached { owner, token: None }),
        ..AcquireRequest::new("foo", Ttl::new(millis(10_000)).unwrap())
    };
    world.client.acquire(world.now, request).unwrap();
    // the node may have executed the adoption
    world.sent("b");
    world.receive("b", "-ERR the proxy has lost the reply\r\n");
    world.to(1_100);
    let scripts = |world: &mut World| world.sent("b").matches("EVALSHA").count();
    assert_eq!(scripts(&mut world), 2, "gives the key back, and adopts it");
    // the first command is refused, so the second one finds the key of the lost round
    world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
    world.receive("b", "*4\r\n:0\r\n:9900\r\n:1\r\n:-1\r\n");
    let events = world.events();
    let has_failed = |event: &Event| matches!(event, Event::AcquireFailed(_));
    assert!(!events.iter().any(has_failed), "{events:?}");
    world.to(1_400);
    assert_eq!(scripts(&mut world), 2, "both are repeated");
    // now the key has moved, so the round finds it on another node than the one that must give it back
    world.receive("b", &World::ask("a"));
    world.receive("b", "-CLUSTERDOWN The cluster is down\r\n");
    assert!(world.sent("a").contains(script::HANDOVER.sha));
    world.receive("a", "+OK\r\n*4\r\n:0\r\n:9500\r\n:1\r\n:-1\r\n");
    let events = world.events();
    assert!(!events.iter().any(has_failed), "{events:?}");
}

#[test]
fn a_slot_map_with_a_gap_is_requested_again() {
    let mut world = World::new(&["a"]);
    world.connect("a");
    world.tell_slots("a", &[(0, 16_382, "a")]);
    world.to(1_000);
    assert_eq!(world.sent("a"), SLOTS);
}

#[test]
fn the_slot_map_is_requested_until_its_nodes_are_connected() {
    let mut world = World::new(&["a"]);
    world.connect("a");
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    world.to(1_000);
    assert_eq!(world.sent("a"), SLOTS);
}

/// The client closes the connection after the reply.
#[test]
fn the_slot_map_is_requested_while_a_node_without_slots_owes_a_reply() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    assert!(world.sent("b").contains("foo"));
    world.acquire("bar", Wait::Try);
    world.sent("a");
    world.receive("a", "-MOVED 5061 b:1\r\n");
    world.to(1_100);
    assert_eq!(world.asker(), Some("a"));
    world.tell_slots("a", &[(0, 16_383, "a")]);
    assert!(world.find("b").is_some(), "two replies are missing");
    world.receive("b", &DONE.repeat(2));
    for _ in commands(world.sent("a").as_bytes()) {
        world.receive("a", DONE);
    }
    world.to(1_300);
    let asked = world.asker().unwrap();
    world.tell_slots(asked, &[(0, 16_383, "a")]);
    assert_eq!(world.find("b"), None);
}

#[test]
fn a_node_without_slots_stays_while_something_is_to_be_sent_to_it() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::ask("c"));
    world.connect("c");
    world.sent("c");
    world.receive("c", &("+OK\r\n".to_owned() + DONE));
    world.client.cancel(world.now, lock);
    assert!(world.sent("b").contains(script::RELEASE.sha));
    world.to(1_100);
    assert_eq!(world.sent("a"), SLOTS);
    // the release should go to c, but c has no slots according to the map
    let (a, b) = (world.conn("a"), world.conn("b"));
    let slots = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    let now = world.now;
    world
        .client
        .handle_input(now, b, World::ask("c").as_bytes());
    world.client.handle_input(now, a, slots.as_bytes());
    assert!(world.sent("c").contains(script::RELEASE.sha));
}

#[test]
fn a_redirect_before_the_slot_map_arrives_requests_it_again() {
    for (answer, news) in [(DONE.to_owned(), false), (World::moved("a"), true)] {
        let mut world = World::halves();
        world.acquire("foo", Wait::Try);
        world.acquire("{foo}2", Wait::Try);
        world.sent("b");
        world.receive("b", &World::moved("a"));
        world.to(1_100);
        let asked = world.asker().unwrap();
        world.receive("b", &answer);
        world.sent("a");
        if asked == "a" {
            // after the acquire that was redirected to this node
            world.receive("a", DONE);
        }
        world.tell_slots(asked, &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
        world.to(1_200);
        assert_eq!(world.asker().is_some(), news);
    }
}

#[test]
fn a_key_has_voters_once_its_slot_is_known() {
    let mut world = World::new(&["a"]);
    world.connect("a");
    assert_eq!(world.client.voters(b"foo"), None);
    assert!(!world.client.knows_all_slots());
    // the slot of `foo` belongs to the second primary
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_382, "b")]);
    let b = world.node("b");
    assert_eq!(world.client.voters(b"foo"), Some([b].into_iter().collect()));
    assert!(!world.client.knows_all_slots(), "one slot is missing");
    world.to(1_000);
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    assert!(world.client.knows_all_slots());
}

#[test]
fn without_a_cluster_all_nodes_vote_on_every_key() {
    let wire = Wire::new(config(3));
    assert_eq!(wire.client.voters(b"foo"), Some(nodes(&[0, 1, 2])));
    assert!(wire.client.knows_all_slots());
}

#[test]
fn a_release_publishes_on_the_channel_of_the_slot() {
    for (mut world, script, arguments) in [
        (World::halves(), script::RELEASE, 3),
        (World::fair_halves(), script::RELEASE_FAIR, 6),
    ] {
        let lock = world.acquire("foo", Wait::Try);
        world.sent("b");
        world.receive("b", DONE);
        world.client.release(world.now, lock).unwrap();
        let sent = commands(world.sent("b").as_bytes());
        let release = sent.last().unwrap();
        assert_eq!(release[1], script.sha);
        let keys: usize = release[2].parse().unwrap();
        assert_eq!(release[3 + keys..].len(), arguments, "{release:?}");
        let channel = ["foo:quorlock-free:{foo}", "sharded"];
        assert_eq!(release[release.len() - 2..], channel);
    }
}

#[test]
fn a_release_of_several_keys_publishes_on_the_channel_of_the_slot() {
    let mut world = World::halves();
    let keys = Keys::new(["{foo}1", "{foo}2"]).unwrap();
    let request = AcquireRequest::all(keys, Ttl::from_millis(10_000));
    let lock = world.client.acquire(world.now, request).unwrap();
    world.sent("b");
    world.receive("b", DONE);
    world.client.release(world.now, lock).unwrap();
    let sent = commands(world.sent("b").as_bytes());
    let [release] = &sent[..] else {
        panic!("{sent:?}");
    };
    assert_eq!(
        release[1..5],
        [script::RELEASE.sha, "2", "{foo}1", "{foo}2"]
    );
    let channels = ["{foo}1:quorlock-free", "{foo}2:quorlock-free", "sharded"];
    assert_eq!(release[7..], channels);
}

#[test]
fn a_renewal_reaches_a_node_that_imports_its_first_slot() {
    let mut world = renewing();
    assert!(world.sent("b").contains(script::EXTEND.sha));
    world.receive("b", &World::ask("c"));
    world.connect("c");
    world.sent("c");
    world.receive("c", "+OK\r\n-TRYAGAIN\r\n");
    world.to(4_401);
    let asked = world.asker().unwrap_or("c");
    world.tell_slots(asked, &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    world.to(4_450);
    assert!(world.sent("b").contains(script::EXTEND.sha));
    world.receive("b", &World::ask("c"));
    assert!(world.sent("c").contains(script::EXTEND.sha));
}

/// Answers each script with `error` for this many seconds. Returns how many scripts the client has sent in the last one.
fn scripts_refused_with(world: &mut World, error: &str, seconds: u64) -> usize {
    let mut scripts = 0;
    for millis in (1_000..(seconds + 1) * 1_000).step_by(10) {
        world.to(millis);
        for host in ["a", "b"] {
            for command in commands(world.sent(host).as_bytes()) {
                if command[0] == "CLUSTER" {
                    let slots = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
                    world.receive(host, &slots);
                    continue;
                }
                assert_eq!(command[0], "EVALSHA");
                scripts += usize::from(millis >= seconds * 1_000);
                world.receive(host, &format!("-{error}\r\n"));
            }
        }
    }
    scripts
}

/// A release would get the same error, and each one would be repeated for more than a minute.
#[test]
fn a_round_that_the_node_has_not_executed_needs_no_release() {
    for error in ["TRYAGAIN", "CLUSTERDOWN"] {
        let mut world = World::fair_halves();
        world.acquire("foo", Wait::Forever);
        let scripts = scripts_refused_with(&mut world, error, 10);
        // 100 to 200 ms between two rounds
        assert!((4..=10).contains(&scripts), "{error}: {scripts} scripts");
    }
}

#[test]
fn a_full_primary_has_a_warning_but_one_with_a_moving_slot_has_none() {
    for (error, warnings) in [("OOM", 1), ("TRYAGAIN", 0)] {
        let mut world = World::fair_halves();
        world.acquire("foo", Wait::Forever);
        world.sent("b");
        world.receive("b", &format!("-{error}\r\n"));
        let refuses = |node: &_| matches!(world.client.warning(*node), Some(Warning::Refuses(_)));
        assert_eq!(
            world.client.nodes().iter().filter(refuses).count(),
            warnings
        );
    }
}

/// `b` lacked our key, and too few replicas have the mark. The repeat follows the slot to `a`, where its answer gets lost.
#[test]
fn a_slot_that_moves_does_not_hide_the_loss_of_a_finished_lock() {
    let mut world = World::halves_with(Replication::new(1), ":0\r\n");
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &format!("{DONE}:1\r\n"));
    let minute = millis(60_000);
    world.client.finish(world.now, lock, minute).unwrap();
    world.sent("b");
    world.receive("b", "*4\r\n:1\r\n:0\r\n:1\r\n:0\r\n:0\r\n");
    world.to(1_100);
    world.sent("b");
    world.receive("b", &format!("{}:0\r\n", World::moved("a")));
    assert!(world.sent("a").contains(script::HANDOVER.sha));
    world.break_off("a");
    world.to(20_000);
    let is_loss =
        |it: &Event| matches!(it, Event::Released(it) if it.verdict == Verdict::ExpiredEarlier);
    assert!(world.events().iter().any(is_loss));
}

/// The place ends by itself after a second. A caller that asks again and again must not leave more and more releases behind.
#[test]
fn a_waiter_that_gave_up_tries_to_leave_the_queue_until_its_place_ends() {
    for (seconds, expected) in [(1, 4), (3, 0)] {
        let mut world = World::fair_halves();
        // the client learns the time of the server, which the name of a waiter needs
        world.acquire("{foo}1", Wait::Try);
        world.sent("b");
        world.receive("b", DONE);
        let lock = world.acquire("foo", Wait::Forever);
        world.sent("b");
        world.receive("b", "-TRYAGAIN\r\n");
        world.client.cancel(world.now, lock);
        let scripts = scripts_refused_with(&mut world, "TRYAGAIN", seconds);
        assert_eq!(scripts, expected, "in second {seconds}");
    }
}

/// `b` is dead, and `a` names it in redirects. But every other map gives its slots to `a`. Each redirect makes the client ask for
/// the map again.
#[test]
fn maps_that_disagree_do_not_make_a_release_run_in_circles() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.break_off("b");
    world.client.cancel(world.now, lock);
    let mut owners = ["a", "b"].into_iter().cycle();
    let mut releases = 0;
    for millis in (1_000..11_000).step_by(10) {
        world.to(millis);
        for command in commands(world.sent("a").as_bytes()) {
            let reply = if command[0] == "CLUSTER" {
                let owner = owners.next().unwrap();
                World::slots(&[(0, 8_191, "a"), (8_192, 16_383, owner)])
            } else {
                releases += usize::from(command[1] == script::RELEASE.sha);
                World::moved("b")
            };
            world.receive("a", &reply);
        }
    }
    assert!((2..=15).contains(&releases), "{releases} releases in 10 s");
}

/// `b` is cut off from the cluster, and `a` takes its slots over. The caller of `finish` has got its report by then.
#[test]
fn after_a_failover_the_mark_of_a_job_goes_to_the_new_primary_at_once() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", DONE);
    let span = millis(60_000);
    world.client.finish(world.now, lock, span).unwrap();
    for now in (1_000..20_000).step_by(10) {
        world.to(now);
        for host in ["b", "a"] {
            for command in commands(world.sent(host).as_bytes()) {
                if command[0] != "CLUSTER" {
                    world.receive(host, "-CLUSTERDOWN The cluster is down\r\n");
                } else if now < 15_000 || host == "b" {
                    world.receive(
                        host,
                        &World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]),
                    );
                } else {
                    world.receive(host, &World::slots(&[(0, 16_383, "a")]));
                    assert!(world.sent("a").contains(script::HANDOVER.sha));
                    return;
                }
            }
        }
    }
    panic!("no new map");
}

/// The key has moved with its slot, to a node that is not connected yet. The client has many pending releases.
#[test]
fn a_mark_is_verified_on_a_node_that_has_not_granted_the_lock() {
    let mut config = World::config(&["a"]);
    (config.limits.locks, config.limits.in_flight) = (4, 4);
    let mut world = World::with(config, "").found();
    let lock = hold(&mut world);
    want_map(&mut world);
    tell(&mut world, 1_100, "c");
    for _ in 0..4 {
        world.client.unlock(world.now, "bar", Owner::DONE).unwrap();
    }
    world
        .client
        .finish(world.now, lock, millis(60_000))
        .unwrap();
    world.connect("c");
    assert!(world.sent("c").contains(script::HANDOVER.sha));
    world.receive("c", "*4\r\n:1\r\n:0\r\n:1\r\n:1\r\n");
    let events = world.events();
    let is_verified =
        |it: &Event| matches!(it, Event::Released(it) if it.verdict == Verdict::Verified);
    assert!(events.iter().any(is_verified), "{events:?}");
}

/// Before the first map, a request waits for any of the seeds. Afterwards, only the primary of its slot matters.
#[test]
fn a_request_in_line_does_not_wait_for_a_silent_seed_with_other_slots() {
    let mut config = World::config(&["seed", "a"]);
    config.limits.in_flight = 4;
    let mut world = World::with(config, "");
    world.acquire("bar", Wait::Try);
    world.acquire("foo", Wait::Try);
    world.connect("seed");
    world.tell_slots("seed", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    world.connect("b");
    assert!(world.sent("b").contains("foo"));
}

/// A token that is drawn without a clock is 0, or follows an old counter. A node that has lost its counters would accept the latter.
#[test]
fn a_round_that_follows_its_slot_takes_its_token_from_the_clock() {
    const NOW_US: u64 = 1_700_000_000_000_000;
    let mut config = World::config(&["a"]);
    config.fencing = Fencing::On;
    let mut world = World::with(config, "");
    world.acquire("foo", Wait::Forever);
    let conn = world.conn("a");
    world.client.handle_connected(world.now, conn);
    for reply in [HELLO, &info(&format!("{RUN}\r\nserver_time_usec:{NOW_US}"))] {
        world.sent("a");
        world.receive("a", reply);
    }
    // `c` never connects
    for (time, primary) in [(0, "c"), (500, "a")] {
        world.to(time);
        assert_eq!(world.sent("a"), SLOTS);
        world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, primary)]);
    }
    let acquire = commands(world.sent("a").as_bytes()).remove(0);
    assert!(acquire[9].parse::<u64>().unwrap() >= NOW_US, "{acquire:?}");
}

/// `b` has granted the lock while it was no voter. It is asked again, and redirects to a node that is not connected yet.
#[test]
fn a_key_that_has_moved_to_a_node_that_was_never_asked_is_released() {
    let mut world = World::halves();
    let lock = world.acquire("foo", Wait::Try);
    world.sent("b");
    want_map(&mut world);
    tell(&mut world, 1_100, "c");
    world.sent("b");
    world.receive("b", &DONE.repeat(2));
    // this map is from a node that has not heard of the move
    tell(&mut world, 1_200, "b");
    assert!(world.sent("b").contains(script::ACQUIRE.sha));
    world.receive("b", &World::moved("c"));
    world.client.cancel(world.now, lock);
    world.connect("c");
    assert!(world.sent("c").contains(script::RELEASE.sha));
}

#[test]
fn an_inspection_ends_if_two_nodes_redirect_it_to_each_other() {
    let mut world = World::halves();
    world
        .client
        .inspect(world.now, "foo", InspectFor::Holder, 0)
        .unwrap();
    for (host, other) in [("b", "a"), ("a", "b")].repeat(3) {
        assert!(world.sent(host).contains("foo"));
        world.receive(host, &World::moved(other));
    }
    let events = world.events();
    let [Event::Inspected(found)] = &events[..] else {
        panic!("{events:?}")
    };
    let moving = CommandError::NotSent(Problem::Moving);
    assert_eq!(found.nodes, [(world.node("a"), Err(moving))]);
}

/// The map of a cluster with this many primaries. `last` has most slots, with that of `foo`.
fn map_of_many(count: u16, last: &str) -> String {
    let names: Vec<_> = (1..count).map(|index| format!("h{index}")).collect();
    let ranges = (0..).zip(&names).map(|(slot, name)| (slot, slot, &**name));
    World::slots(
        &ranges
            .chain([(count - 1, 16_383, last)])
            .collect::<Vec<_>>(),
    )
}

/// A client that is connected to all primaries of [`map_of_many`], at 2 s. `foo` is on `b`.
fn connected_to_many(count: u16) -> World {
    let mut world = World::new(&["b"]);
    let map = map_of_many(count, "b");
    run_during(&mut world, 0..2_000, |_| Some(map.clone()));
    assert_eq!(world.client.nodes().len(), usize::from(count));
    world.to(2_000);
    world.events();
    world
}

/// The node that the client asks for the map has not heard of the failover yet.
#[test]
fn a_release_is_repeated_if_the_client_has_no_room_for_the_node_of_its_redirect() {
    let mut world = connected_to_many(64);
    let lock = hold(&mut world);
    world.client.release(world.now, lock).unwrap();
    world.sent("b");
    world.receive("b", &World::moved("c"));
    world.to(2_200);
    assert!(world.sent("b").contains(script::RELEASE.sha));
}

/// After `CLUSTER FAILOVER`, `b` is a replica of `c`. It keeps its connections, and redirects.
#[test]
fn a_client_with_the_most_primaries_follows_a_planned_failover() {
    for count in [63, 64] {
        let mut world = connected_to_many(count);
        let map = map_of_many(count, "c");
        for second in 2..90 {
            let lock = world.acquire("foo", Wait::Try);
            if world.find("b").is_some() && world.sent("b").contains("foo") {
                world.receive("b", &World::moved("c"));
            }
            let during = second * 1_000..(second + 1) * 1_000;
            run_during(&mut world, during, |_| Some(map.clone()));
            world.client.cancel(world.now, lock);
            if world.find("c").is_some() {
                break;
            }
        }
        assert!(
            world.find("c").is_some(),
            "{count}: {:?}",
            world.events().last()
        );
    }
}

/// Each attempt to connect fails at once, until this time.
fn without_network(world: &mut World, until: u64) {
    while let Some(due) = world.client.poll_timeout().filter(|it| *it < at(until)) {
        world.now = world.now.max(due);
        world.client.handle_timeout(world.now);
        for node in world.client.nodes() {
            let host = world.client.endpoint(node).unwrap().host.to_string();
            world.break_off(&host);
        }
    }
}

/// The network of the client is down for 3 s, just when it releases. The lock is valid for 10 s.
#[test]
fn a_release_outlasts_an_outage_of_the_most_primaries() {
    for count in [63, 64] {
        let mut world = connected_to_many(count);
        let lock = hold(&mut world);
        world.events();
        let names = (1..count).map(|index| format!("h{index}"));
        for name in names.chain(["b".to_owned()]) {
            world.break_off(&name);
        }
        world.client.release(world.now, lock).unwrap();
        without_network(&mut world, 5_000);
        let verdict = world.events().into_iter().find_map(|event| match event {
            Event::Released(released) => Some(released.verdict),
            _ => None,
        });
        assert_matches!(verdict, Some(Verdict::Unverified { .. }), "{count}");
    }
}

/// The network of the client fails just when a job is finished. The lock is still valid when the network is back.
#[test]
fn the_mark_of_a_job_outlasts_an_outage_of_the_most_primaries() {
    for count in [63, 64] {
        let mut world = connected_to_many(count);
        let lock = hold(&mut world);
        world
            .client
            .finish(world.now, lock, millis(60_000))
            .unwrap();
        assert!(world.sent("b").contains(script::HANDOVER.sha));
        let names = (1..count).map(|index| format!("h{index}"));
        for name in names.chain(["b".to_owned()]) {
            world.break_off(&name);
        }
        without_network(&mut world, 2_500);
        world.to(4_600);
        let conn = world.conn("b");
        world.client.handle_connected(world.now, conn);
        for reply in [HELLO, &info(RUN), ":1\r\n"] {
            world.sent("b");
            world.receive("b", reply);
        }
        let mut sent = world.sent("b");
        if !sent.contains(script::HANDOVER.sha) {
            world.tell_slots("b", &[(0, 16_383, "b")]);
            sent = world.sent("b");
        }
        assert!(sent.contains(script::HANDOVER.sha), "{count}");
        world.events();
        // the node had executed the first one, and has the mark
        world.receive("b", "*4\r\n:1\r\n:0\r\n:1\r\n:-1\r\n");
        let events = world.events();
        assert_matches!(
            &events[..],
            [Event::Released(it)] if it.verdict == Verdict::Verified,
            "{count}: {events:?}"
        );
    }
}

/// Answers the next request for the map, on `a` or `b`. `upper` has the upper half of the slots.
fn tell_next(world: &mut World, during: Range<u64>, upper: &str) {
    for millis in during.step_by(10) {
        world.to(millis);
        if let Some(asked) = ["a", "b"]
            .into_iter()
            .find(|host| world.find(host).is_some() && world.sent(host).contains(SLOTS))
        {
            let map = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, upper)]);
            return world.receive(asked, &map);
        }
    }
    panic!("the client has not asked for the map");
}

/// `b` has just replaced `old`, whose host is gone. `a` has not heard of that at first.
#[test]
fn a_round_asks_a_node_that_was_dropped_and_is_back() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    // `b` stalls
    tell_next(&mut world, 2_000..2_500, "old");
    assert_eq!(world.find("b"), None);
    tell_next(&mut world, 2_500..3_000, "b");
    world.connect("b");
    assert!(world.sent("b").contains("foo"), "{:?}", world.events());
}

/// An outdated map makes the client drop `b`, which has not answered an acquire. The next map names `b` again.
fn drop_and_find_again(world: &mut World) {
    world.acquire("foo", Wait::Try);
    world.sent("b");
    let former = world.node("b");
    tell_next(world, 2_000..2_500, "old");
    tell_next(world, 2_500..3_000, "older");
    assert_eq!(world.node("older"), former, "another node has its id");
    tell_next(world, 3_000..4_500, "b");
}

/// Otherwise `b` could execute the old acquire after its release, and keep the key for a lease.
#[test]
fn a_node_that_is_back_must_end_its_old_connection() {
    let mut world = World::halves();
    drop_and_find_again(&mut world);
    world.handshake("b", &info(RUN));
    assert_eq!(
        commands(world.sent("b").as_bytes()),
        [["CLIENT", "KILL", "ID", "42"]]
    );
}

/// Keys have expired early on `b`, so other clients may still hold their locks.
#[test]
fn a_node_that_is_back_must_wait_after_its_clock_has_jumped() {
    let mut world = halves_with_clocks(0);
    assert_eq!(world.client.problem(world.now, world.node("b")), None);
    drop_and_find_again(&mut world);
    // the jump is so small that a comparison with the clock of `a` does not reveal it
    let cause = quarantine_of_b(&mut world, 2).cause;
    assert_matches!(cause, QuarantineCause::ClockJumped(_));
}

/// `b` may have been a replica meanwhile. Then the leases that its primary has granted end early on `b`.
#[test]
fn a_node_that_is_back_must_wait_again_if_its_clock_is_still_ahead() {
    let mut world = halves_with_clocks(5);
    world.break_off("b");
    tell_next(&mut world, 2_000..2_500, "old");
    tell_next(&mut world, 3_000..3_500, "b");
    let Quarantine { cause, left } = quarantine_of_b(&mut world, 5);
    assert_matches!(cause, QuarantineCause::ClockApart(_));
    assert!(left > Config::MAX_TTL.as_duration(), "{left:?}");
}

/// A restarted node may have an old copy of a key that has moved. So its answer to an early renewal would prove nothing.
#[test]
fn a_restart_of_a_primary_causes_no_early_renewal() {
    let mut world = World::halves();
    hold_many(&mut world, 1);
    world.break_off("b");
    world.to(1_100);
    world.handshake("b", &info(&RUN.replace('a', "b")));
    world.to(1_200);
    assert_eq!(world.client.problem(world.now, world.node("b")), None);
    assert!(!world.sent("b").contains(script::EXTEND.sha));
}

/// As [`World::halves`], with the restart check. The clock of `b` is this many seconds `ahead`.
fn halves_with_clocks(ahead: u64) -> World {
    let config = Config {
        restart_check: RestartCheck::Uptime,
        ..World::config(&["a"])
    };
    let mut world = World::with(config, "");
    world.handshake("a", &old_server(&world, 0));
    world.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    world.handshake("b", &old_server(&world, ahead));
    world.settle();
    world
}

/// Connects `b` again, with a clock that is this many seconds `ahead`.
fn quarantine_of_b(world: &mut World, ahead: u64) -> Quarantine {
    world.handshake("b", &old_server(world, ahead));
    if world.sent("b").contains("KILL") {
        world.receive("b", ":1\r\n");
    }
    match world.client.problem(world.now, world.node("b")) {
        Some(Problem::Quarantined(quarantine)) => quarantine,
        other => panic!("{other:?}"),
    }
}

/// Like [`info`], for a server that is past its restart check. Its clock is this many seconds `ahead`.
fn old_server(world: &World, ahead: u64) -> String {
    let seconds = 1_000 + world.now.duration_since(at(0)).as_secs() + ahead;
    let (text, time) = ("uptime_in_seconds:100", seconds.to_string());
    let time = format!("*2\r\n${}\r\n{time}\r\n$1\r\n0\r\n", time.len());
    info_with(RUN, text, &time)
}

/// `b` is frozen, and `c` takes over. `c` is moving the slot to `d`, which gets the id of `b`.
#[test]
fn a_round_asks_a_new_node_that_has_the_id_of_a_former_one() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    let id = world.node("b");
    tell_next(&mut world, 2_000..2_500, "c");
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
    world.receive("c", &World::moved("d"));
    assert_eq!(world.node("d"), id);
    world.connect("d");
    assert!(world.sent("d").contains("foo"), "{:?}", world.events());
}

/// The slot has moved to `c`, key by key. Then `c` freezes, and `a` takes its slots over at once.
#[test]
fn a_redirected_command_leaves_a_frozen_node_that_has_lost_its_slots() {
    let mut times = Vec::new();
    for (script, had_slots) in [
        (script::HANDOVER, false),
        (script::ACQUIRE, false),
        (script::HANDOVER, true),
    ] {
        let mut world = World::halves();
        if had_slots {
            world = World::new(&["a"]);
            let map = World::slots(&[(0, 0, "c"), (1, 8_191, "a"), (8_192, 16_383, "b")]);
            run_during(&mut world, 0..1_000, |_| Some(map.clone()));
            world.events();
        }
        let lock = world.acquire("foo", Wait::Try);
        world.sent("b");
        world.receive("b", &World::ask("c"));
        if !had_slots {
            world.connect("c");
        }
        world.sent("c");
        world.receive("c", &("+OK\r\n".to_owned() + DONE));
        if script == script::HANDOVER {
            let span = millis(60_000);
            world.client.finish(world.now, lock, span).unwrap();
        } else {
            world.acquire("{foo}2", Wait::Try);
        }
        world.sent("b");
        world.receive("b", &World::moved("c"));
        assert!(world.sent("c").contains(script.sha));
        let map = World::slots(&[(0, FOO, "a"), (FOO + 1, 16_383, "b")]);
        let failed = |it: &Event| matches!(it, Event::AcquireFailed(_));
        let left_at = (1_000..9_000).step_by(10).find(|millis| {
            world.to(*millis);
            let mut has_left = world.events().iter().any(failed);
            for host in ["a", "b"] {
                let sent = world.sent(host);
                if sent.contains(SLOTS) {
                    world.receive(host, &map);
                }
                has_left |= sent.contains(script.sha);
            }
            has_left
        });
        times.push(left_at);
    }
    // as without a redirect
    assert!(
        times.iter().all(|it| it.is_some_and(|it| it < 3_500)),
        "{times:?}"
    );
}

/// `c` is importing the slot, so no map names it. It answers the acquire only after 2 s.
#[test]
fn a_try_outlasts_a_pause_of_an_importing_node() {
    let mut world = World::halves();
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::ask("c"));
    world.connect("c");
    assert!(world.sent("c").contains("foo"));
    let map = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    for millis in (1_000..3_000).step_by(10) {
        world.to(millis);
        for host in ["a", "b"] {
            if world.sent(host).contains(SLOTS) {
                world.receive(host, &map);
            }
        }
    }
    world.receive("c", &("+OK\r\n".to_owned() + DONE));
    assert!(has_acquired(&mut world));
}

/// `c` is a primary when `ASK` names it. Then it gives its only slot away, and goes on importing that of `foo`.
#[test]
fn an_importing_node_that_loses_its_last_slot_is_kept() {
    let mut world = World::new(&["a"]);
    let before = World::slots(&[(0, 0, "c"), (1, 8_191, "a"), (8_192, 16_383, "b")]);
    run_during(&mut world, 0..1_000, |_| Some(before.clone()));
    world.acquire("foo", Wait::Try);
    world.sent("b");
    world.receive("b", &World::ask("c"));
    world.sent("c");
    world.receive("c", &("+OK\r\n".to_owned() + DONE));
    want_map(&mut world);
    let after = World::slots(&[(0, 8_191, "a"), (8_192, 16_383, "b")]);
    run_during(&mut world, 1_000..4_000, |_| Some(after.clone()));
    assert_eq!(world.client.primaries().len(), 2);
    assert!(world.find("c").is_some());
}

fn has_acquired(world: &mut World) -> bool {
    let events = world.events();
    events.iter().any(|it| matches!(it, Event::Acquired(_)))
}

/// Lets time pass until the client sends `text` to `host`. Returns that time.
fn until_sent(world: &mut World, during: Range<u64>, host: &str, text: &str) -> u64 {
    let is_sent = |millis: &u64| {
        world.to(*millis);
        world.sent(host).contains(text)
    };
    during.step_by(10).find(is_sent).unwrap()
}

/// `b` has granted `foo` to a waiter, because the key of the holder was deleted. Returns the time of that. The waiter then leaves
/// the holder 5,112 ms to notice.
fn waiting_for_former_holder() -> (World, u64) {
    let mut world = waiting();
    let found = until_sent(&mut world, 1_000..5_100, "b", script::ACQUIRE.sha);
    world.receive("b", DONE);
    assert!(!has_acquired(&mut world));
    (world, found)
}

/// The slot moves, and takes the key of the waiter along. The holder has not renewed its lease yet.
#[test]
fn a_slot_that_moves_does_not_end_the_wait_for_a_former_holder() {
    let (mut world, found) = waiting_for_former_holder();
    want_map(&mut world);
    tell(&mut world, found + 100, "a");
    for millis in (found + 100..found + 6_000).step_by(10) {
        world.to(millis);
        for command in commands(world.sent("a").as_bytes()) {
            let reply = match &*command[1] {
                "SLOTS" => World::slots(&[(0, 16_383, "a")]),
                sha if sha == script::RELEASE.sha => ":1\r\n".into(),
                sha if sha == script::HANDOVER.sha => "*4\r\n:1\r\n:0\r\n:1\r\n:1\r\n".into(),
                _ => DONE.into(),
            };
            world.receive("a", &reply);
        }
        if has_acquired(&mut world) {
            return assert!(millis > found + 5_000, "after {} ms", millis - found);
        }
    }
    panic!("not granted");
}

/// `a` takes over without the key of the waiter, and grants the lock to another client. The waiter reads that refusal just when its
/// wait for the former holder ends.
#[test]
fn the_grant_of_a_former_primary_does_not_outweigh_the_refusal_of_the_new_one() {
    let (mut world, found) = waiting_for_former_holder();
    let mut last = found;
    for _ in 0..2 {
        last = until_sent(&mut world, last..found + 5_100, "b", script::HANDOVER.sha);
        world.receive("b", "*4\r\n:1\r\n:0\r\n:1\r\n:1\r\n");
    }
    world.break_off("b");
    tell(&mut world, found + 5_110, "a");
    let sent = world.sent("a");
    assert!(sent.contains(script::ACQUIRE.sha));
    assert!(!has_acquired(&mut world));
    world.now = at(found + 5_113);
    if sent.contains(script::RELEASE.sha) {
        world.receive("a", ":0\r\n");
    }
    world.receive("a", HELD);
    assert!(!has_acquired(&mut world));
}

/// `b` refuses to delete the key, which then moves to `a` with its slot. Later, the cluster may get a new primary.
#[test]
fn a_refused_release_stays_unconfirmed_after_its_node_has_left() {
    for has_new_primary in [false, true] {
        let mut world = releasing();
        let b = world.node("b");
        world.receive("b", "-NOPERM no permissions to run 'del'\r\n");
        world.break_off("b");
        world.to(3_000);
        world.tell_slots("a", &[(0, 16_383, "a")]);
        assert_eq!(world.find("b"), None);
        if has_new_primary {
            world.acquire("bar", Wait::Try);
            world.sent("a");
            world.receive("a", "-MOVED 5061 c:1\r\n");
            assert!(world.find("c").is_some());
        }
        world.client.close(world.now, world.now);
        let closed = world.events().into_iter().find_map(|event| match event {
            Event::Closed(closed) => Some(closed),
            _ => None,
        });
        assert_eq!(closed.unwrap().unconfirmed, b.into());
        assert_eq!(world.client.name(b), Some("b:1"));
    }
}
