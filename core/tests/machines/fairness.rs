//! Tests fair queues: the places of waiters on the nodes, which waiter a node names, and who asks when.

use core::assert_matches;
use core::mem;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::commands::{
    Answer, ClockSample, FairQueue, Instruction, Operation, ServerInfo, WaiterId,
};
use quorlock_core::event::AcquireFailure;
use quorlock_core::server::script;
use quorlock_core::{
    AcquireRequest, ClientId, CommandError, Config, Detached, Event, Fairness, Fencing, Instant,
    Keys, LockId, Owner, Problem, RequestError, ServerError, Ttl, Wait,
};

use crate::support::told::{CHANNEL, asks_by};
use crate::support::{
    Command, Said, TTL, World, acquired, both, config, failed, failure, held, millis, node, nodes,
    other_owner,
};

const PLACE: u64 = 1_000;
/// The servers' time at the start of a test.
const SERVER_US: u64 = 1_700_000_000_000_000;
/// The lease of the holder, in ms. Waiters with a subscription do not wait for its end.
const LEFT: u64 = 60_000;

fn fair(count: usize) -> Config {
    Config {
        fairness: Fairness::Queue {
            place_ttl: millis(PLACE),
        },
        ..config(count)
    }
}

fn facts(now: Instant) -> ServerInfo {
    ServerInfo {
        can_kill: true,
        clock: Some(ClockSample {
            asked: now,
            heard: now,
            server_us: SERVER_US,
        }),
        pushes: true,
        ..ServerInfo::default()
    }
}

fn world_of(config: &Config) -> World {
    let mut world = World::unconnected(config);
    for index in 0..config.nodes.len() {
        world.ready_with(index, facts(world.now));
    }
    while world.poll_event().is_some() {}
    world
}

fn turn(command: &Command) -> WaiterId {
    command.queue.unwrap().waiter.unwrap()
}

/// Lets every node refuse a round. Releases of the lost round find no key.
fn refuse(world: &mut World, command: &Command, answer: &Said) {
    let mut later = Vec::new();
    for node in command.to {
        world.answer(node.index(), command, answer.clone());
        while let Some(command) = world.poll_command() {
            later.push(command);
        }
    }
    let released = |command: &Command| command.operation() == Operation::Release;
    for release in later.iter().filter(|it| released(it)) {
        world.answer_all(release, &Said::Missing);
    }
    later.retain(|command| !released(command));
    world.put_back(later);
}

fn in_order(place_ttl: Duration) -> AcquireRequest {
    AcquireRequest {
        fairness: Some(Fairness::Queue { place_ttl }),
        ..World::request(Wait::Forever)
    }
}

/// A waiter for a lock that another client holds on all nodes. It was refused, has subscribed, and was refused again. Only its request has
/// chosen the queues, and not its client.
fn waiting(count: usize) -> (World, LockId, WaiterId) {
    let mut world = world_of(&config(count));
    let lock = world.set.acquire(world.now, in_order(millis(PLACE)));
    let lock = lock.unwrap();
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first, &held(LEFT));
    let listen = world.command(Operation::Subscribe);
    world.answer_all(&listen, &Said::Done);
    let second = world.command(Operation::Acquire);
    refuse(&mut world, &second, &held(LEFT));
    world.no_command();
    (world, lock, turn(&second))
}

fn tell(world: &mut World, index: usize, message: &[u8]) {
    let now = world.now;
    world.set.handle_message(now, node(index), CHANNEL, message);
}

#[test]
fn commands_name_the_queue_and_the_turn() {
    check_commands(fair(1), World::request(Wait::Forever));
}

/// Also where the node could take a free lock without a script.
#[test]
fn a_request_may_have_a_queue_where_its_client_has_none() {
    check_commands(config(1), in_order(millis(PLACE)));
}

fn check_commands(config: Config, request: AcquireRequest) {
    let mut world = World::unconnected(&Config {
        fencing: Fencing::On,
        ..config
    });
    let mut facts = facts(world.now);
    facts.can_raise_scores = true;
    world.ready_with(0, facts);
    let words = |world: &World, command: &Command| {
        let mut out = BytesMut::new();
        command.encode(&world.set.options(node(0), command), &mut out);
        let text = String::from_utf8(out.to_vec()).unwrap();
        let lines = text.split("\r\n").skip(2).step_by(2);
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let lock = world.set.acquire(world.now, request).unwrap();
    let acquire = world.command(Operation::Acquire);
    let turn = String::from_utf8(turn(&acquire).text().to_vec()).unwrap();
    assert!(turn.starts_with("1700000000000000-"), "{turn}");
    let found = words(&world, &acquire);
    let (queue, counters) = ("key:quorlock-queue:{key}", "quorlock:tokens");
    assert_eq!(
        found[1..6],
        [script::ACQUIRE_FAIR.sha, "3", "key", queue, counters]
    );
    assert_eq!(found[found.len() - 2..], [turn.as_str(), "1000"]);

    world.answer(0, &acquire, Said::Done);
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    let owner = release.owner.to_string();
    let channel = "key:quorlock-free:{key}";
    let expected = [
        "2",
        "key",
        queue,
        owner.as_str(),
        turn.as_str(),
        "",
        "0",
        channel,
    ];
    assert_eq!(words(&world, &release)[1], script::RELEASE_FAIR.sha);
    assert_eq!(words(&world, &release)[2..], expected);
}

#[test]
fn only_the_named_waiter_asks() {
    let (mut world, _, turn) = waiting(5);
    let another =
        WaiterId::new(SERVER_US + 1, Owner::new(ClientId::from_random([1; 16]), 1)).text();
    for index in 0..5 {
        tell(&mut world, index, &another);
    }
    assert!(!asks_by(&mut world, 200), "the nodes named another waiter");
    for index in [4, 0, 2] {
        tell(&mut world, index, &turn.text());
    }
    let now = world.now.as_nanos() / 1_000_000;
    assert!(
        asks_by(&mut world, now),
        "a quorum has named this waiter, so it asks at once"
    );
}

/// The release reaches two nodes after our acquire, and the fifth node is frozen.
#[test]
fn a_waiter_that_was_named_during_its_round_does_not_pause() {
    let (mut world, _, turn) = waiting(5);
    for index in 0..3 {
        tell(&mut world, index, &turn.text());
    }
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    for index in 0..2 {
        world.answer(index, &command, Said::Done);
    }
    for index in 2..4 {
        world.answer(index, &command, held(LEFT));
        tell(&mut world, index, &turn.text());
    }
    world.run_to(1);
    world.command(Operation::Release);
    world.command(Operation::Acquire);
}

#[test]
fn a_node_that_names_no_waiter_wakes_all() {
    let (mut world, _, turn) = waiting(3);
    tell(&mut world, 0, b"free");
    tell(&mut world, 1, &turn.text());
    assert!(asks_by(&mut world, 0), "at once");
}

#[test]
fn a_waiter_named_by_too_few_nodes_asks_a_little_later() {
    let (mut world, _, turn) = waiting(5);
    tell(&mut world, 3, &turn.text());
    assert!(!asks_by(&mut world, 4), "other waiters may be about to ask");
    assert!(asks_by(&mut world, 10), "other nodes may lack its place");
}

/// A waiter that five nodes have refused. It has subscribed, and asks again by this command.
fn in_second_round() -> (World, Command) {
    let mut world = world_of(&fair(5));
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first, &held(LEFT));
    let listen = world.command(Operation::Subscribe);
    world.answer_all(&listen, &Said::Done);
    let second = world.command(Operation::Acquire);
    (world, second)
}

/// One node has named this waiter. A late refusal of another node must not delay it.
#[test]
fn a_late_refusal_does_not_delay_the_named_waiter() {
    let (mut world, second) = in_second_round();
    world.answer(0, &second, held(LEFT));
    tell(&mut world, 0, &turn(&second).text());
    for index in 1..4 {
        world.answer(index, &second, held(LEFT));
    }
    while world.next_command().is_some() {}
    world.answer(4, &second, held(LEFT));
    assert!(asks_by(&mut world, 10), "named during its round");
    let third = world.last.clone().unwrap();
    for index in 0..3 {
        world.answer(index, &third, held(LEFT));
    }
    while world.next_command().is_some() {}
    tell(&mut world, 1, &turn(&second).text());
    world.answer(3, &third, held(LEFT));
    let now = world.now.as_nanos() / 1_000_000;
    assert!(asks_by(&mut world, now + 11), "named before the refusal");
}

/// The places on the fast nodes expire while the answers of the slow ones arrive.
#[test]
fn a_late_refusal_does_not_delay_the_renewal_of_a_place() {
    let (mut world, second) = in_second_round();
    for index in 0..3 {
        world.answer(index, &second, held(LEFT));
    }
    for (index, now) in [(3, 240), (4, 249)] {
        while world.next_command().is_some() {}
        world.run_to(now);
        world.answer(index, &second, held(LEFT));
    }
    assert!(asks_by(&mut world, PLACE / 2));
}

#[test]
fn places_are_renewed_under_the_same_turn() {
    let (mut world, _, turn_before) = waiting(3);
    for _ in 0..5 {
        let now = world.now.as_nanos() / 1_000_000;
        assert!(!asks_by(&mut world, now + PLACE / 4 - 10), "not yet");
        assert!(asks_by(&mut world, now + PLACE / 2 + 10), "before it ends");
        let again = world.last.clone().unwrap();
        assert_eq!(turn(&again), turn_before);
        refuse(&mut world, &again, &held(LEFT));
    }
}

/// Lets time pass until the waiter asks again. Returns that command, and the waiters that have left the queues before it.
fn next_round(world: &mut World) -> (Command, Vec<WaiterId>) {
    let mut gone = Vec::new();
    for _ in 0..20 {
        while let Some(command) = world.poll_command() {
            match command.operation() {
                Operation::Acquire => return (command, gone),
                Operation::Subscribe => world.answer_all(&command, &Said::Done),
                _ => {
                    gone.extend(command.queue.unwrap().waiter);
                    world.answer_all(&command, &Said::Missing);
                }
            }
        }
        world.now = world.set.poll_timeout().unwrap();
        world.set.handle_timeout(world.now);
    }
    panic!("the waiter does not ask again");
}

/// Lets the round of `command` time out. Then the nodes give this answer.
fn answer_late(world: &mut World, command: &Command, answer: &Said) {
    world.now += millis(TTL / 2);
    world.set.handle_timeout(world.now);
    world.answer_all(command, answer);
}

#[test]
fn a_slow_waiter_moves_back_until_it_gets_an_answer_in_time() {
    let (mut world, _, name) = waiting(3);
    for _ in 0..2 {
        let (round, gone) = next_round(&mut world);
        assert_eq!((turn(&round), gone), (name, vec![]));
        answer_late(&mut world, &round, &held(LEFT));
    }
    let rank = SERVER_US + (world.now + millis(16 * TTL / 2)).as_nanos() / 1_000;
    let (behind, gone) = next_round(&mut world);
    assert_eq!(gone, [name]);
    assert_eq!(turn(&behind).text()[..16], rank.to_string().into_bytes());
    assert_eq!(behind.queue.unwrap().place_ttl, millis(PLACE));
    world.answer_all(&behind, &held(LEFT));
    let (round, gone) = next_round(&mut world);
    assert_eq!(gone, [turn(&behind)]);
    assert_eq!(turn(&round).text()[..16], name.text()[..16]);
    assert_ne!(turn(&round), name, "a repeated release would remove it");
}

/// The first round times out and gets no answer. Later, the client is paused for a minute during each of two rounds.
#[test]
fn a_broken_round_moves_a_slow_waiter_back_by_a_limited_time() {
    let (mut world, _, _) = waiting(3);
    let (broken, _) = next_round(&mut world);
    answer_late(&mut world, &broken, &Said::ConnectionLost);
    for _ in 0..2 {
        let (round, _) = next_round(&mut world);
        world.now += millis(60_000);
        answer_late(&mut world, &round, &held(LEFT));
    }
    let limit = config(3).timing.round_timeout;
    let rank = SERVER_US + (world.now + limit * 16).as_nanos() / 1_000;
    let (behind, _) = next_round(&mut world);
    assert_eq!(turn(&behind).text()[..16], rank.to_string().into_bytes());
    // a pause between two rounds prolongs the place by a limited time, too
    world.answer_all(&behind, &held(LEFT));
    world.now += millis(60_000);
    world.set.handle_timeout(world.now);
    let (late, _) = next_round(&mut world);
    assert_eq!(late.queue.unwrap().place_ttl, millis(PLACE) + limit);
}

/// The waiter has needed the slow node only because the third one was down.
#[test]
fn a_slow_waiter_moves_forward_when_other_nodes_are_a_quorum_again() {
    let (mut world, _, name) = waiting(3);
    world.down(2);
    for _ in 0..2 {
        let (round, _) = next_round(&mut world);
        world.answer(0, &round, Said::Done);
        world.now += millis(TTL / 2);
        world.set.handle_timeout(world.now);
        world.answer(1, &round, Said::Done);
    }
    world.ready_with(2, facts(world.now));
    let (behind, _) = next_round(&mut world);
    assert_ne!(turn(&behind).text()[..16], name.text()[..16]);
    for node in [0, 2] {
        world.answer(node, &behind, Said::NotNext(millis(PLACE)));
    }
    let (round, _) = next_round(&mut world);
    assert_eq!(turn(&round).text()[..16], name.text()[..16]);
}

/// The nodes wait for their replicas for longer than a round. That also delays their next answers, and it hits all clients.
#[test]
fn a_waiter_keeps_its_rank_if_missing_replicas_make_answers_late() {
    let (mut world, _, name) = waiting(3);
    let too_few = Said::TooFewReplicas { got: 0, wanted: 1 };
    for answer in [&too_few, &held(LEFT), &held(LEFT), &too_few] {
        let (round, _) = next_round(&mut world);
        assert_eq!(turn(&round), name);
        answer_late(&mut world, &round, answer);
    }
}

#[test]
fn a_waiter_keeps_its_rank_over_frozen_nodes_and_broken_connections() {
    let (mut world, _, name) = waiting(3);
    for _ in 0..3 {
        // two rounds time out during one freeze
        let (first, _) = next_round(&mut world);
        let (second, _) = next_round(&mut world);
        world.now += millis(TTL / 2);
        world.set.handle_timeout(world.now);
        world.answer_all(&first, &held(LEFT));
        world.answer_all(&second, &held(LEFT));
        let (broken, _) = next_round(&mut world);
        answer_late(&mut world, &broken, &Said::ConnectionLost);
        let (timely, _) = next_round(&mut world);
        world.answer_all(&timely, &held(LEFT));
        assert_eq!(
            [first, second, broken, timely].each_ref().map(turn),
            [name; 4]
        );
    }
}

/// Other clients may have that permission. Other failures usually hit all clients alike, and must not change the order.
#[test]
fn a_waiter_without_a_permission_has_no_place_during_its_pauses() {
    for (answer, leaves) in [
        (failed("NOPERM no"), true),
        (failed("TRYAGAIN later"), false),
        (Said::TooFewReplicas { got: 0, wanted: 1 }, false),
        (Said::ConnectionLost, false),
    ] {
        let (mut world, _, name) = waiting(3);
        world.down(2);
        let (mut round, _) = next_round(&mut world);
        for _ in 0..3 {
            world.answer(0, &round, Said::Done);
            world.answer(1, &round, answer.clone());
            let (next, gone) = next_round(&mut world);
            assert_eq!(gone == [turn(&round)], leaves, "{answer:?}");
            assert_eq!(turn(&next).text()[..16], name.text()[..16]);
            round = next;
        }
    }
}

/// Lets node 0 grant a round, and node 1 give this answer. Returns whether the waiter has moved back after it.
fn moves_back(world: &mut World, round: &mut Command, answer: &Said) -> bool {
    let before = turn(round).text();
    world.answer(0, round, Said::Done);
    world.answer(1, round, answer.clone());
    (*round, _) = next_round(world);
    turn(round).text()[..16] > before[..16]
}

/// Other clients may reach the third node, or need no replicas.
#[test]
fn a_waiter_moves_back_if_errors_or_missing_replicas_last_for_a_round_timeout() {
    let limit = config(3).timing.round_timeout;
    for answer in [
        failed("OOM full"),
        Said::TooFewReplicas { got: 0, wanted: 1 },
    ] {
        let (mut world, _, _) = waiting(3);
        world.down(2);
        let (mut round, _) = next_round(&mut world);
        // the count begins anew, because the waiter has had no such failure for a while
        for _ in 0..2 {
            let began = world.now;
            while world.now < began + limit {
                assert!(!moves_back(&mut world, &mut round, &answer), "{answer:?}");
            }
            for _ in 0..3 {
                assert!(moves_back(&mut world, &mut round, &answer), "{answer:?}");
            }
            let began = world.now;
            while world.now < began + limit {
                assert!(!moves_back(&mut world, &mut round, &held(LEFT)));
            }
        }
    }
}

#[test]
fn a_new_waiter_inherits_the_failed_rounds_of_its_key_until_that_is_won() {
    // the key that the client wins in between, the key of the new waiter, and whether that moves back after its first failure
    for (won, wanted, expected) in [
        (None, "key", true),
        (None, "other", false),
        (Some("other"), "key", true),
        (Some("key"), "key", false),
    ] {
        let (mut world, lock, _) = waiting(3);
        world.down(2);
        let (mut round, _) = next_round(&mut world);
        let end = world.now + 2 * config(3).timing.round_timeout;
        while world.now < end {
            moves_back(&mut world, &mut round, &failed("OOM full"));
        }
        world.set.cancel(world.now, lock);
        let ask = |world: &mut World, key: &'static str| {
            let keys = Keys::new([key]).unwrap();
            let request = AcquireRequest {
                keys,
                ..in_order(millis(PLACE))
            };
            (
                world.set.acquire(world.now, request).unwrap(),
                next_round(world).0,
            )
        };
        if let Some(key) = won {
            let (lock, round) = ask(&mut world, key);
            world.answer_all(&round, &Said::Done);
            world.set.detach(world.now, lock).unwrap();
        }
        let (_, mut round) = ask(&mut world, wanted);
        world.now += millis(1);
        let has_moved = moves_back(&mut world, &mut round, &failed("OOM full"));
        assert_eq!(has_moved, expected, "{won:?}, then {wanted}");
    }
}

/// Lets this time pass. Node 1 fails each round that `is_failing`, and node 0 grants it. Other rounds find another owner. Returns the
/// last round for a single key.
fn run_with_failures(
    world: &mut World,
    span: Duration,
    mut is_failing: impl FnMut(&Command) -> bool,
) -> Command {
    let (end, mut last) = (world.now + span, None);
    while world.now < end {
        while let Some(command) = world.poll_command() {
            if command.operation() != Operation::Acquire {
                world.answer_all(&command, &Said::Done);
                continue;
            }
            if is_failing(&command) {
                world.answer(0, &command, Said::Done);
                world.answer(1, &command, failed("OOM full"));
            } else {
                world.answer_all(&command, &held(LEFT));
            }
            if !command.keys.are_several() {
                last = Some(command);
            }
        }
        world.now += millis(5);
        world.set.handle_timeout(world.now);
    }
    last.unwrap()
}

/// The other key may be the reason why that lock keeps failing.
#[test]
fn a_waiter_does_not_share_the_failed_rounds_of_a_lock_with_more_keys() {
    let (mut world, _, name) = waiting(3);
    world.down(2);
    world.acquire_all(&["key", "other"], Wait::Forever);
    run_with_failures(&mut world, millis(8_000), |it| it.keys.are_several());
    let mut fails_once = true;
    let is_failing = |it: &Command| it.keys.are_several() || mem::take(&mut fails_once);
    let last = run_with_failures(&mut world, millis(2_000), is_failing);
    assert_eq!(turn(&last), name);
}

#[test]
fn the_failed_rounds_of_a_cancelled_waiter_leave_room_for_the_next_one() {
    let mut config = fair(3);
    config.limits.locks = 1;
    let mut world = world_of(&config);
    world.down(2);
    let cancelled = world.acquire_key("old", Wait::Forever);
    run_with_failures(&mut world, millis(100), |_| true);
    world.set.cancel(world.now, cancelled);
    while let Some(release) = world.poll_command() {
        world.answer_all(&release, &Said::Done);
    }
    world.acquire(Wait::Forever);
    let first = run_with_failures(&mut world, millis(100), |_| true);
    let last = run_with_failures(&mut world, millis(8_000), |_| true);
    assert_ne!(turn(&last), turn(&first));
}

/// Starts to adopt the key of another client.
fn adopt(world: &mut World) -> LockId {
    let owner = other_owner();
    let request = AcquireRequest {
        adopts: Some(Detached { owner, token: None }),
        ttl: Ttl::from_millis(60_000),
        ..World::request(Wait::Forever)
    };
    world.set.acquire(world.now, request).unwrap()
}

/// The key of the detached owner blocks other clients anyway, so the adoption is not in their way.
#[test]
fn an_adoption_adds_nothing_to_the_failed_rounds_of_its_key() {
    let mut world = world_of(&fair(3));
    world.down(2);
    let adoption = adopt(&mut world);
    let end = world.now + 2 * config(3).timing.round_timeout;
    while world.now < end {
        world.now += millis(10);
        world.set.handle_timeout(world.now);
        while let Some(command) = world.poll_command() {
            if command.from == Some(other_owner()) {
                world.answer(1, &command, failed("OOM full"));
                world.answer(0, &command, both(Said::Done, Said::Done));
            } else {
                // a lost round gives the key back
                world.answer_all(&command, &both(Said::Done, Said::Done));
            }
        }
    }
    world.set.cancel(world.now, adoption);
    world.acquire(Wait::Forever);
    let (mut round, _) = next_round(&mut world);
    // otherwise the end of the queue would have the waiter's own rank
    world.now += millis(1);
    assert!(!moves_back(&mut world, &mut round, &failed("OOM full")));
}

/// Any other request would pause after the new connection. But an adoption has only one lease of time.
#[test]
fn an_adoption_does_not_pause_for_the_failed_rounds_of_another_waiter() {
    let (mut world, waiter, _) = waiting(3);
    world.down(2);
    let (mut round, _) = next_round(&mut world);
    while !moves_back(&mut world, &mut round, &failed("OOM full")) {}
    world.set.cancel(world.now, waiter);
    world.down(1);
    adopt(&mut world);
    while world.poll_command().is_some() {}
    world.ready_with(1, facts(world.now));
    world.set.handle_timeout(world.now);
    let mut commands = core::iter::from_fn(|| world.poll_command());
    assert!(commands.any(|it| it.operation() == Operation::HandOver));
}

/// The first answers decide a round, so the waiter does not know yet that the other nodes give the same one.
#[test]
fn a_waiter_keeps_its_rank_while_no_client_can_get_a_quorum() {
    for count in 1..=5 {
        for answer in [failed("OOM full"), Said::HeldByOther(None)] {
            let (mut world, _, name) = waiting(count);
            let end = world.now + 3 * config(count).timing.round_timeout;
            while world.now < end {
                let (round, _) = next_round(&mut world);
                assert_eq!(turn(&round), name, "{count} nodes: {answer:?}");
                world.answer_all(&round, &answer);
            }
        }
    }
}

#[test]
fn after_an_outage_of_all_nodes_a_waiter_asks_at_once_with_its_old_rank() {
    let (mut world, _, name) = waiting(1);
    world.down(0);
    for _ in 0..1_500 {
        world.now += millis(10);
        world.set.handle_timeout(world.now);
    }
    let back = world.now;
    world.ready_with(0, facts(back));
    let (round, _) = next_round(&mut world);
    assert_eq!((turn(&round), world.now), (name, back));
}

/// The waiter gets no messages, and its pauses are longer than a place lasts.
#[test]
fn a_waiter_without_messages_renews_its_places() {
    renews_its_places(&held(LEFT));
    renews_its_places(&Said::HeldByOther(None));
}

fn renews_its_places(answer: &Said) {
    let mut config = fair(1);
    config.fairness = Fairness::Queue {
        place_ttl: millis(40),
    };
    let mut world = World::unconnected(&config);
    let facts = facts(world.now);
    world.ready_with(
        0,
        ServerInfo {
            pushes: false,
            ..facts
        },
    );
    while world.poll_event().is_some() {}
    world.acquire(Wait::Forever);
    for _ in 0..20 {
        let again = world.command(Operation::Acquire);
        refuse(&mut world, &again, answer);
        world.no_command();
        let now = world.now.as_nanos() / 1_000_000;
        world.set.handle_timeout(world.now);
        world.run_to(now + 21);
    }
}

#[test]
fn a_turn_begins_with_the_request_though_nodes_come_later() {
    let mut world = World::unconnected(&fair(1));
    world.acquire(Wait::Forever);
    world.run_to(300);
    world.ready_with(0, facts(world.now));
    let acquire = world.command(Operation::Acquire);
    let text = turn(&acquire).text();
    assert_eq!(text[..16], (SERVER_US - 300_000).to_string().into_bytes());
}

/// Without the servers' time, the waiter has no place. It asks after all others, and learns the time from the reply.
#[test]
fn without_the_servers_time_a_waiter_has_no_place_yet() {
    let mut world = World::unconnected(&fair(1));
    world.ready_with(
        0,
        ServerInfo {
            clock: None,
            ..facts(world.now)
        },
    );
    world.acquire(Wait::Forever);
    let acquire = world.command(Operation::Acquire);
    assert_matches!(acquire.queue, Some(FairQueue { waiter: None, .. }));
    let sample = facts(world.now).clock.unwrap();
    world.set.handle_clock(world.now, node(0), sample);
    refuse(&mut world, &acquire, &held(LEFT));
    world.command(Operation::Subscribe);
    let again = world.command(Operation::Acquire);
    assert_eq!(
        turn(&again).text()[..16],
        SERVER_US.to_string().into_bytes()
    );
}

#[test]
fn a_waiter_that_gives_up_leaves_the_queues() {
    let (mut world, lock, turn) = waiting(3);
    world.set.cancel(world.now, lock);
    let leave = world.command(Operation::Release);
    assert_eq!(leave.to, nodes(&[0, 1, 2]));
    assert_eq!(leave.queue.unwrap().waiter, Some(turn));
    world.answer_all(&leave, &Said::Missing);
    world.no_command();
    world.no_event();
}

#[test]
fn a_closed_client_leaves_the_queues_first() {
    let (mut world, _, turn) = waiting(3);
    world
        .set
        .close(world.now, world.now + Duration::from_secs(1));
    let leave = world.command(Operation::Release);
    assert_eq!(leave.queue.unwrap().waiter, Some(turn));
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Closed);
    world.no_event();
    world.answer_all(&leave, &Said::Missing);
    assert_matches!(world.event(), Event::Closed(_));
}

/// The waiter has no key, so the caller must not be told that the nodes may keep one.
#[test]
fn nodes_that_keep_only_a_place_are_not_unconfirmed() {
    let (mut world, _, _) = waiting(3);
    world.set.close(world.now, Instant::NEVER);
    let leave = world.command(Operation::Release);
    failure(world.event());
    world.answer_all(&leave, &failed("NOPERM no permissions to run 'del'"));
    assert_matches!(world.event(), Event::Closed(it) if it.unconfirmed.is_empty());
}

/// Two nodes refused the round that won. The release also removes the waiter's places there.
#[test]
fn a_release_leaves_every_queue() {
    let (mut world, lock, turn) = waiting(5);
    for index in 0..3 {
        tell(&mut world, index, &turn.text());
    }
    assert!(asks_by(&mut world, 0));
    let won = world.last.clone().unwrap();
    for index in [3, 4] {
        world.answer(index, &won, held(LEFT));
    }
    for index in [0, 1, 2] {
        world.answer(index, &won, Said::Done);
    }
    assert_eq!(acquired(world.event()).granted, nodes(&[0, 1, 2]));
    world.set.release(world.now, lock).unwrap();
    let (leave, release) = (
        world.command(Operation::Release),
        world.command(Operation::Release),
    );
    assert_eq!((leave.to, release.to), (nodes(&[3, 4]), nodes(&[0, 1, 2])));
    for command in [leave, release] {
        assert_eq!(command.queue.unwrap().waiter, Some(turn));
    }
    world.no_command();
}

/// A lost round is released, but the waiter keeps its places.
#[test]
fn a_lost_round_keeps_its_places() {
    let mut world = world_of(&config(3));
    let lock = world.set.acquire(world.now, in_order(millis(PLACE)));
    assert!(lock.is_ok());
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, held(LEFT));
    world.answer(2, &acquire, Said::NotNext(millis(500)));
    let release = world.command(Operation::Release);
    assert_eq!(release.queue.unwrap().waiter, None);
}

/// The waiter that a release adds to the queue.
fn successor(release: &Command) -> Option<WaiterId> {
    let Instruction::Release { successor, .. } = release.instruction else {
        panic!("{release:?}")
    };
    successor?.waiter
}

/// A client that holds the lock, and its other waiters.
fn holder_and_waiters(count: usize) -> (World, Vec<LockId>) {
    let mut world = world_of(&fair(3));
    let locks: Vec<_> = (0..=count).map(|_| world.acquire(Wait::Forever)).collect();
    let acquire = world.command(Operation::Acquire);
    world.answer_all(&acquire, &Said::Done);
    assert_eq!(acquired(world.event()).lock, locks[0]);
    (world, locks)
}

/// There are more waiters than `max_handovers`.
#[test]
fn the_next_waiter_of_a_client_joins_the_queue_with_the_release_and_asks_at_once() {
    let (mut world, locks) = holder_and_waiters(40);
    for pair in locks.windows(2) {
        world.no_command();
        world.set.release(world.now, pair[0]).unwrap();
        let release = world.command(Operation::Release);
        let acquire = world.command(Operation::Acquire);
        assert_eq!(successor(&release), Some(turn(&acquire)));
        assert!(turn(&release).text() < turn(&acquire).text());
        world.answer_all(&acquire, &Said::Done);
        assert_eq!(acquired(world.event()).lock, pair[1]);
    }
}

/// Without a fair queue, the newest waiter would go next.
#[test]
fn the_order_stays_if_a_waiter_is_cancelled_in_its_first_round() {
    let (mut world, locks) = holder_and_waiters(3);
    world.run_to(50);
    world.set.release(world.now, locks[0]).unwrap();
    world.command(Operation::Release);
    world.command(Operation::Acquire);
    world.set.cancel(world.now, locks[1]);
    let (round, _) = next_round(&mut world);
    world.answer_all(&round, &Said::Done);
    assert_eq!(acquired(world.event()).lock, locks[2]);
}

#[test]
fn a_release_that_is_sent_again_adds_no_waiter() {
    let (mut world, locks) = holder_and_waiters(1);
    world.set.release(world.now, locks[0]).unwrap();
    let release = world.command(Operation::Release);
    world.command(Operation::Acquire);
    let error = CommandError::Refused(ServerError::new(b"NOSCRIPT"));
    world
        .set
        .handle_answer(world.now, node(0), release.id, Answer::Release(Err(error)));
    assert_eq!(successor(&world.command(Operation::Release)), None);
}

#[test]
fn a_single_try_does_not_queue() {
    let mut world = world_of(&fair(3));
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    assert_matches!(acquire.queue, Some(FairQueue { waiter: None, .. }));
    for index in 0..2 {
        world.answer(index, &acquire, Said::NotNext(millis(700)));
    }
    let failed = failure(world.event());
    assert_eq!(
        failed.reason,
        AcquireFailure::Contended {
            free_in: Some(millis(700))
        }
    );
    let behind = (node(0), Problem::NotNext(millis(700)));
    assert!(failed.problems.contains(&behind));
    let release = world.command(Operation::Release);
    assert_eq!(release.to, nodes(&[2]), "a try has no place to give up");
    world.no_command();
}

/// A waiter can't be first for all keys.
#[test]
fn a_request_for_several_keys_does_not_queue() {
    let mut world = world_of(&fair(3));
    let keys = Keys::new(["a", "b"]).unwrap();
    let request = AcquireRequest::all(keys, Ttl::from_millis(1_000));
    let error = world.set.acquire(world.now, request.clone()).unwrap_err();
    assert_eq!(error, RequestError::SeveralInQueues);
    // the error advises `Fairness::Off`, and the request's setting overrides the client's
    let fairness = Some(Fairness::Off);
    let request = AcquireRequest {
        fairness,
        ..request
    };
    world.set.acquire(world.now, request).unwrap();
}

#[test]
fn a_place_lasts_at_least_10_ms() {
    let mut world = world_of(&config(1));
    let place_ttl = millis(9);
    let error = world
        .set
        .acquire(world.now, in_order(place_ttl))
        .unwrap_err();
    assert_eq!(error, RequestError::PlaceTooShort { place_ttl });
}

#[test]
fn the_key_of_a_queue_can_not_be_locked() {
    let mut world = world_of(&fair(3));
    let request = AcquireRequest::new("key:quorlock-queue:{key}", Ttl::from_millis(1_000));
    let error = world.set.acquire(world.now, request).unwrap_err();
    assert_eq!(error, RequestError::ReservedKey);
}

/// Three clients try at once, and each gets one node. They have no places, so no queue can decide between them.
#[test]
fn of_single_tries_in_a_split_vote_the_one_with_the_first_node_goes_on() {
    for (ours, next) in [(0, Some(Operation::Acquire)), (1, None)] {
        let mut world = world_of(&fair(3));
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(ours, &command, Said::Done);
        world.answer(1 - ours, &command, held(LEFT));
        world.answer(2, &command, held(LEFT));
        world.run_to(10);
        assert_eq!(world.command(Operation::Release).to, nodes(&[ours]));
        assert_eq!(world.next_command().map(|it| it.operation()), next);
    }
}

/// A handover takes a free key without a look at the queue.
#[test]
fn a_single_try_that_keeps_its_votes_does_not_overtake_the_queue_of_a_silent_node() {
    let mut world = world_of(&fair(3));
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, held(LEFT));
    world.run_to(10);
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 2]));
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[0, 1, 2]));
}

/// A node keeps the place of the holder. Other waiters would be refused until it ends, although the key has expired.
#[test]
fn a_lost_lock_gives_up_its_place() {
    let mut world = world_of(&config(1));
    let request = AcquireRequest {
        auto_extend: false,
        ..in_order(millis(6_000))
    };
    world.set.acquire(world.now, request).unwrap();
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &Said::Done);
    acquired(world.poll_event().unwrap());
    world.run_to(TTL);
    assert_matches!(world.poll_event(), Some(Event::Lost(_)));
    assert_eq!(turn(&world.command(Operation::Release)), turn(&command));
}
