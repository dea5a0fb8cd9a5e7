//! Tests fencing tokens: a client proposes a token above all known ones, and tries again if a node has a higher one.

use core::assert_matches;

use quorlock_core::commands::{ClockSample, NodeState, Operation, ServerInfo};
use quorlock_core::event::{AcquireFailure, Closed, Verdict};
use quorlock_core::{
    AcquireRequest, Config, Detached, Event, Fairness, Fencing, FencingToken, Instant, LockId,
    NodeId, Owner, Problem, Quorum, Replication, RestartCheck, Ttl, Wait,
};

use crate::support::told::{asks_by, free};
use crate::support::{
    CLIENT_ID, Command, Said, TTL, World, acquired, at, both, clock, config, encoded, failed,
    failure, held, node, nodes, run_to, up,
};

const EPOCH: u64 = 1_700_000_000_000_000;
/// The difference between a proposed token and the servers' time.
const MARGIN: u64 = 2_000;

fn fenced(count: usize) -> Config {
    Config {
        fencing: Fencing::On,
        ..config(count)
    }
}

/// Connected nodes. Their clocks are ahead of the first one by these numbers of µs.
fn world(ahead: &[u64]) -> World {
    world_of(ahead, false)
}

/// `can_raise_scores`: the nodes grant a free lock without a script.
fn world_of(ahead: &[u64], can_raise_scores: bool) -> World {
    let mut world = World::unconnected(&fenced(ahead.len()));
    for (index, ahead) in ahead.iter().enumerate() {
        let clock = ClockSample {
            asked: world.now,
            heard: world.now,
            server_us: EPOCH + ahead,
        };
        let facts = ServerInfo {
            can_kill: true,
            clock: Some(clock),
            can_raise_scores,
            ..ServerInfo::default()
        };
        world.ready_with(index, facts);
    }
    world
}

#[test]
fn a_tenure_has_the_token_that_its_round_proposed() {
    let mut world = world(&[0, 0, 0]);
    world.now = at(5);
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    let proposed = FencingToken::new(EPOCH + 5_000 + MARGIN);
    assert_eq!(command.token, Some(proposed));
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::Done);
    assert_eq!(acquired(world.event()).token, Some(proposed));
    world.set.extend(world.now, lock, command.ttl).unwrap();
    let renewal = world.command(Operation::Extend);
    let uses_counter = |it| encoded(&world, 0, it).contains("quorlock:tokens");
    assert!(uses_counter(&command));
    assert!(!uses_counter(&renewal), "a renewal needs no new token");
}

#[test]
fn a_round_with_a_low_token_is_not_repeated_at_the_deadline() {
    let mut world = world(&[0]);
    world.acquire(Wait::Until(at(100)));
    let command = world.command(Operation::Acquire);
    world.now = at(100);
    let counter = command.token.unwrap().get();
    world.answer(0, &command, Said::TokenTooLow(counter));
    failure(world.event());
    world.no_command();
}

/// A single try may take half of the lease.
#[test]
fn a_round_with_a_low_token_is_repeated_only_if_there_is_time_for_the_answer() {
    for (wait, took, is_repeated) in [
        (Wait::Until(at(100)), 49, true),
        (Wait::Until(at(100)), 50, false),
        (Wait::Until(at(100)), 100, false),
        (Wait::Try, TTL / 4 - 1, true),
        (Wait::Try, TTL / 4, false),
    ] {
        let mut world = world(&[0, 0]);
        world.acquire(wait);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, Said::Done);
        world.now = at(took);
        let counter = command.token.unwrap().get();
        world.answer(1, &command, Said::TokenTooLow(counter));
        world.command(Operation::Release);
        assert_eq!(world.next_command().is_some(), is_repeated, "{took} ms");
    }
}

/// The round waits for a node that seems to wait for its replicas. That time says nothing about the distance of the other nodes.
#[test]
fn the_wait_for_a_frozen_node_does_not_rule_out_a_retry() {
    let mut world = World::with(&Config {
        replication: Some(Replication::new(1)),
        ..fenced(3)
    });
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, Said::TokenTooLow(EPOCH));
    world.now = at(TTL * 3 / 10);
    world.set.handle_timeout(world.now);
    world.command(Operation::Release);
    world.command(Operation::Acquire);
}

#[test]
fn without_fencing_there_is_no_token() {
    let mut world = World::new(1);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    assert_eq!(command.token, None);
    world.answer(0, &command, Said::Done);
    assert_eq!(acquired(world.event()).token, None);
}

#[test]
fn one_clock_that_runs_ahead_does_not_set_the_time() {
    let hour = 3_600_000_000;
    for (ahead, expected) in [
        (vec![0, 0, hour], 0),
        (vec![0, hour], 0),
        (vec![hour], hour),
    ] {
        let mut world = world(&ahead);
        world.acquire(Wait::Try);
        let token = world.command(Operation::Acquire).token;
        assert_eq!(
            token,
            Some(FencingToken::new(EPOCH + expected + MARGIN)),
            "{ahead:?}"
        );
    }
}

/// The client was paused for 20 s before it read the time of two nodes. The third node has lost its counters meanwhile, so it
/// would accept a token from before the pause.
#[test]
fn a_clock_that_was_read_late_does_not_lower_the_token() {
    let mut world = World::unconnected(&Config {
        max_ttl: Ttl::from_millis(10_000),
        ..fenced(3)
    });
    world.now = at(20_000);
    for (index, asked_ms) in [0, 0, 20_000].into_iter().enumerate() {
        let clock = ClockSample {
            asked: at(asked_ms),
            heard: world.now,
            server_us: EPOCH + asked_ms * 1_000,
        };
        let facts = ServerInfo {
            can_kill: true,
            clock: Some(clock),
            ..ServerInfo::default()
        };
        world.ready_with(index, facts);
    }
    world.acquire(Wait::Try);
    let token = world.command(Operation::Acquire).token.unwrap().get();
    let behind_ms = (EPOCH + 20_000_000 - token) / 1_000;
    assert!(behind_ms <= 1_250, "{behind_ms}");
}

/// The client was paused before it wrote its command. Meanwhile, the node may have lost its counters and ended its quarantine.
#[test]
fn a_token_that_is_older_than_half_of_the_longest_lease_wins_no_lock() {
    let max_ttl = Ttl::from_millis(10_000);
    for (fencing, restart_check, pause_ms, is_granted) in [
        (Fencing::On, RestartCheck::Uptime, 4_999, true),
        (Fencing::On, RestartCheck::Uptime, 5_000, false),
        (Fencing::On, RestartCheck::Strict, 5_000, false),
        // without a quarantine, tokens may fall anyway
        (Fencing::On, RestartCheck::Off, 5_000, true),
        (Fencing::Off, RestartCheck::Uptime, 5_000, true),
    ] {
        let mut world = World::unconnected(&Config {
            fencing,
            max_ttl,
            restart_check,
            ..fenced(1)
        });
        let facts = ServerInfo {
            clock: Some(clock(&world, 0)),
            ..up(9_999)
        };
        world.ready_with(0, facts);
        if restart_check == RestartCheck::Strict {
            let arm = world.command(Operation::Arm);
            world.answer(0, &arm, Said::Done);
        }
        let request = AcquireRequest::new("job", max_ttl);
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::Acquire);
        world.now = at(pause_ms);
        world.answer(0, &command, Said::Done);
        let event = world.event();
        assert_eq!(matches!(event, Event::Acquired(_)), is_granted, "{event:?}");
        if !is_granted {
            assert_eq!(failure(event).problems, [(node(0), Problem::GrantTooLate)]);
        }
    }
}

#[test]
fn a_round_with_a_low_token_is_repeated_at_once_above_the_counters() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    let counter = EPOCH + 9_000_000;
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, Said::TokenTooLow(counter));
    world.answer(2, &first, Said::TokenTooLow(counter + 7));
    let undo = world.command(Operation::Release);
    assert_eq!((undo.to, undo.owner), (nodes(&[0]), first.owner));
    let second = world.command(Operation::Acquire);
    assert_eq!(second.token, Some(FencingToken::new(counter + 8)));
    assert_ne!(second.owner, first.owner);
    for index in 0..3 {
        world.answer(index, &second, Said::Done);
    }
    let acquired = acquired(world.event());
    assert_eq!((acquired.token, acquired.rounds), (second.token, 2));
}

/// The node is 20 ms away. A client next to it takes the lock for a moment, 5 ms before each of our commands arrives.
#[test]
fn a_distant_client_gets_a_free_lock_that_a_near_client_takes_often() {
    let mut world = world(&[0]);
    world.acquire(Wait::Try);
    let mut sent_ms = 0;
    while let Some(command) = world.poll_command() {
        // the client knows the time of the node 20 ms late, and the command takes another 20 ms
        let counter = EPOCH + (sent_ms + 40 - 5) * 1_000 + MARGIN;
        sent_ms += 40;
        world.now = at(sent_ms);
        if command.token.unwrap().get() > counter {
            world.answer(0, &command, Said::Done);
        } else {
            world.answer(0, &command, Said::TokenTooLow(counter));
        }
    }
    assert_eq!(acquired(world.event()).rounds, 2);
}

/// A node refuses a token that is ahead by a quarter of the longest lease.
#[test]
fn a_slow_answer_does_not_push_the_next_token_far_ahead() {
    for (max_ttl_ms, lead_ms) in [(10_000, 400), (2_000, 250)] {
        let max_ttl = Ttl::from_millis(max_ttl_ms);
        let mut world = World::unconnected(&Config {
            max_ttl,
            ..fenced(1)
        });
        let facts = ServerInfo {
            can_kill: true,
            clock: Some(clock(&world, 0)),
            ..ServerInfo::default()
        };
        world.ready_with(0, facts);
        let request = AcquireRequest::new("job", max_ttl);
        world.set.acquire(world.now, request).unwrap();
        let first = world.command(Operation::Acquire);
        let counter = first.token.unwrap().get();
        world.now = at(900);
        world.answer(0, &first, Said::TokenTooLow(counter));
        let second = world.command(Operation::Acquire).token.unwrap().get();
        assert_eq!(second - counter, (900 + lead_ms) * 1_000);
    }
}

/// Two rounds lose by their tokens. Then the node is stalled for a minute.
#[test]
fn an_outage_does_not_count_for_the_lead_of_a_token() {
    let max_ttl = Ttl::from_millis(3_600_000);
    let mut world = World::unconnected(&Config {
        max_ttl,
        ..fenced(1)
    });
    let facts = |world: &World| ServerInfo {
        can_kill: true,
        clock: Some(clock(world, 0)),
        ..ServerInfo::default()
    };
    world.ready_with(0, facts(&world));
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    let counter = first.token.unwrap().get();
    world.answer(0, &first, Said::TokenTooLow(counter));
    let second = world.command(Operation::Acquire);
    world
        .set
        .handle_node(world.now, node(0), NodeState::Stalled);
    world.answer(0, &second, Said::TokenTooLow(counter + 1));
    run_to(&mut world, 60_000);
    world.ready_with(0, facts(&world));
    world.set.handle_timeout(world.now);
    let mut commands = core::iter::from_fn(|| world.poll_command());
    let third = commands.find_map(|it| it.token).unwrap().get();
    assert_eq!(third - counter, 60_000_000);
}

#[test]
fn a_minority_with_higher_counters_changes_nothing() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::TokenTooLow(u64::MAX));
    world.answer(1, &command, Said::Done);
    world.answer(2, &command, Said::Done);
    assert_eq!(acquired(world.event()).token, command.token);
    world.no_command();
}

#[test]
fn a_held_lock_is_contended_whatever_the_counters() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(1, &command, held(500));
    world.answer(0, &command, Said::TokenTooLow(7));
    // the third node might have granted: the client asks once more, and another client holds the lock on two nodes
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
    let second = world.command(Operation::Acquire);
    world.answer(1, &second, held(500));
    world.answer(2, &second, held(500));
    assert_matches!(
        failure(world.event()).reason,
        AcquireFailure::Contended { .. }
    );
}

/// Answers that the token is too low, until the client stops asking. Returns the number of rounds.
fn refuse_all_tokens(world: &mut World) -> u32 {
    let mut rounds = 0;
    while let Some(command) = world.poll_command() {
        rounds += 1;
        assert!(rounds < 100, "no end");
        let above = command.token.unwrap().get() + 1;
        world.answer(0, &command, Said::TokenTooLow(above));
    }
    rounds
}

#[test]
fn rounds_end_even_if_every_token_is_too_low() {
    let mut world = world(&[0]);
    world.acquire(Wait::Try);
    let rounds = refuse_all_tokens(&mut world);
    assert_eq!(rounds, 9, "the first, and eight more");
    let failed = failure(world.event());
    assert_eq!(failed.problems, [(node(0), Problem::TokenTooLow)]);
}

/// The repeated round starts at the time of the refusal that has caused it. That refusal is not its answer.
#[test]
fn an_error_names_the_silent_node_that_refused_the_token_of_an_earlier_round() {
    let mut world = world(&[0]);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::TokenTooLow(first.token.unwrap().get()));
    world.command(Operation::Acquire);
    world.now = world.set.poll_timeout().unwrap();
    world.set.handle_timeout(world.now);
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    assert_eq!(failed.problems, [(node(0), Problem::Silent)]);
}

/// The repeated round has only just begun, so the error tells why the first one was lost.
#[test]
fn an_error_names_the_node_that_was_down_before_a_repeated_round() {
    let mut world = world(&[0, 0, 0]);
    world.down(2);
    world.acquire(Wait::Until(at(10)));
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, Said::TokenTooLow(first.token.unwrap().get()));
    world.ready(2);
    world.set.handle_timeout(at(10));
    let down = Problem::Disconnected("gone".into());
    let expected = [(node(1), Problem::TokenTooLow), (node(2), down)];
    assert_eq!(failure(world.event()).problems, expected);
}

/// A lead would make the first rounds of other locks fail, until the clocks have passed the counter.
#[test]
fn a_round_that_is_repeated_for_lack_of_room_has_no_lead() {
    let mut world = world(&[0]);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.now = at(300);
    world.answer(0, &first, Said::Overloaded);
    let token = world.command(Operation::Acquire).token;
    assert_eq!(token, Some(FencingToken::new(EPOCH + 300_000 + MARGIN)));
}

/// A client that is far from the nodes needs these rounds to get ahead of a near one.
#[test]
fn after_a_pause_a_waiter_may_repeat_a_round_at_once_again() {
    let mut world = world(&[0]);
    world.acquire(Wait::Forever);
    for _ in 0..2 {
        let rounds = refuse_all_tokens(&mut world);
        assert_eq!(rounds, 9);
        world.now = world.set.poll_timeout().unwrap();
        world.set.handle_timeout(world.now);
    }
}

/// A program with its own Redis client, whose nodes report no time at the start.
#[test]
fn without_a_clock_the_first_proposal_only_asks() {
    let mut world = World::with(&fenced(1));
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    assert_eq!(first.token, Some(FencingToken::new(0)));
    let sample = ClockSample {
        asked: world.now,
        heard: world.now,
        server_us: EPOCH,
    };
    world.set.handle_clock(world.now, node(0), sample);
    world.answer(0, &first, Said::TokenTooLow(0));
    let second = world.command(Operation::Acquire).token;
    assert_eq!(second, Some(FencingToken::new(EPOCH + MARGIN)));
}

#[test]
fn a_token_too_far_ahead_costs_the_vote_and_leaves_no_key() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::TokenTooHigh);
    world.answer(1, &command, Said::TokenTooHigh);
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    assert!(failed.problems.contains(&(node(0), Problem::TokenTooHigh)));
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
}

/// 100 days in µs: much more than a node accepts, although the longest lease is 50 days here.
const FAR: u64 = 8_640_000_000_000;

/// Answers the next round with these votes, after the releases of the last one. Returns its token.
fn vote(world: &mut World, votes: &[Said]) -> u64 {
    let mut commands = core::iter::from_fn(|| world.next_command());
    let round = commands.find(|it| it.operation() == Operation::Acquire);
    let round = round.expect("another round");
    for (index, vote) in votes.iter().enumerate() {
        world.answer(index, &round, vote.clone());
    }
    round.token.expect("a token").get()
}

/// The clock of the first node was far ahead once. The third node is the slowest.
#[test]
fn one_counter_far_ahead_does_not_block_the_key() {
    let ahead = || Said::TokenTooLow(EPOCH + FAR);
    for third in [Said::Done, Said::ConnectionLost] {
        let mut world = world(&[0, 0, 0]);
        world.acquire(Wait::Try);
        vote(&mut world, &[ahead(), Said::Done]);
        world.run_to(5);
        let refused = [Said::Done, Said::TokenTooHigh, Said::TokenTooHigh];
        assert_eq!(vote(&mut world, &refused), EPOCH + FAR + 1);
        assert!(vote(&mut world, &[ahead(), Said::Done]) < EPOCH + FAR);
        let round = world.last.clone().unwrap();
        world.run_to(100);
        world.no_event();
        world.answer(2, &round, third.clone());
        if third == Said::Done {
            acquired(world.event());
        } else {
            let (_, problem) = &failure(world.event()).problems[0];
            assert!(problem.to_string().contains("counter"), "{problem}");
        }
    }
}

/// The first node has the counter, and the second one an old key. The three others are a quorum, but one of them is slow.
#[test]
fn a_counter_far_ahead_and_an_old_key_do_not_block_the_other_nodes() {
    let mut world = world(&[0; 5]);
    world.acquire(Wait::Forever);
    let (mut counter, mut late) = (EPOCH + FAR, Vec::new());
    for now in 0..200 {
        world.run_to(now);
        for (_, command, said) in late.extract_if(.., |(due, _, _)| *due == now) {
            world.answer(4, &command, said);
        }
        while let Some(command) = world.next_command() {
            let token = command.token.map(FencingToken::get);
            for index in command.to.iter().map(NodeId::index) {
                let mut said = match (index, token) {
                    (0, Some(token)) if token <= counter => Said::TokenTooLow(counter),
                    (0, Some(token)) => {
                        counter = token;
                        Said::Done
                    }
                    (1, Some(_)) => held(100),
                    (_, Some(token)) if token > EPOCH + FAR => Said::TokenTooHigh,
                    _ => Said::Done,
                };
                if command.operation() == Operation::HandOver {
                    said = both(Said::Done, said);
                }
                if index == 4 {
                    late.push((now + 10, command.clone(), said));
                } else {
                    world.answer(index, &command, said);
                }
            }
        }
    }
    assert!(acquired(world.event()).token < Some(FencingToken::new(EPOCH + FAR)));
}

/// Tries once to lock a key with these counters. The nodes compare tokens as the script does, and answer one after the other.
fn try_with(counters: &mut [u64], quorum: Quorum) -> Option<u64> {
    let mut world = World::unconnected(&Config {
        quorum,
        max_ttl: Ttl::from_millis(10_000),
        ..fenced(counters.len())
    });
    for index in 0..counters.len() {
        let info = ServerInfo {
            can_kill: true,
            clock: Some(clock(&world, 0)),
            ..ServerInfo::default()
        };
        world.ready_with(index, info);
    }
    world.acquire(Wait::Try);
    while let Some(command) = world.next_command() {
        let Some(token) = command.token.map(FencingToken::get) else {
            world.answer_all(&command, &Said::Done);
            continue;
        };
        let has_no_limit = encoded(&world, 0, &command).contains(&FencingToken::MAX.to_string());
        for (index, counter) in counters.iter_mut().enumerate() {
            let said = if token <= *counter {
                Said::TokenTooLow(*counter)
            } else if token > EPOCH.max(*counter) + 2_500_000 && !has_no_limit {
                Said::TokenTooHigh
            } else {
                *counter = token;
                Said::Done
            };
            world.answer(index, &command, said);
        }
    }
    match world.event() {
        Event::Acquired(acquired) => acquired.token.map(FencingToken::get),
        _ => None,
    }
}

/// The clocks were ahead once, and each node has missed other rounds then. This tries each mix of five counters.
#[test]
fn counters_that_are_far_ahead_neither_block_the_key_nor_follow_a_single_node() {
    let levels = [0, 3_000_000, 3_000_005, FAR, 2 * FAR].map(|it| EPOCH + it);
    for (count, quorum) in [
        (3, Quorum::Majority),
        (4, Quorum::Majority),
        (5, Quorum::Majority),
        (5, Quorum::Votes(4)),
    ] {
        for mix in 0..levels.len().pow(count) {
            let level = |node| levels[mix / levels.len().pow(node) % levels.len()];
            let mut counters: Vec<u64> = (0..count).map(level).collect();
            let token = try_with(&mut counters.clone(), quorum);
            counters.sort_unstable();
            let second_highest = counters[counters.len() - 2];
            let is_low_enough = |token| token < second_highest + 5_000_000;
            assert!(token.is_some_and(is_low_enough), "{token:?}: {counters:?}");
        }
    }
    // a single node can't raise the other counters, even if each quorum needs it
    assert_eq!(try_with(&mut [EPOCH + FAR, EPOCH], Quorum::Majority), None);
}

/// Our own grant has raised the counter of the first node, so that node would refuse the same token, and we would lose its vote.
#[test]
fn a_round_that_keeps_its_votes_has_a_new_token_while_counters_are_far_ahead() {
    for first in [EPOCH + FAR, EPOCH + 2 * FAR] {
        let mut world = world(&[0, 0, 0]);
        world.acquire(Wait::Try);
        vote(&mut world, &[]);
        let round = world.last.clone().unwrap();
        world.answer(2, &round, Said::TokenTooLow(first));
        world.answer(1, &round, Said::TokenTooLow(EPOCH + FAR));
        let rival = || held(round.ttl.as_millis().into());
        let token = vote(&mut world, &[Said::Done, rival(), rival()]);
        assert_eq!(token, EPOCH + FAR + 1);
        world.run_to(20);
        let next = world.command(Operation::HandOver).token;
        assert_eq!(next, Some(FencingToken::new(token + 1)));
    }
}

/// A rival raises the counters just when the clocks have come close to them.
#[test]
fn a_counter_that_is_no_longer_far_ahead_still_raises_the_token() {
    let counter = EPOCH + u64::from(fenced(3).max_ttl.as_millis()) * 250 + 500;
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    vote(&mut world, &[counter; 2].map(Said::TokenTooLow));
    world.now = at(1);
    vote(&mut world, &[counter + 1; 2].map(Said::TokenTooLow));
    assert_eq!(vote(&mut world, &[]), counter + 2);
}

/// A token from that clock would raise the counter of its node. If the clock gains slowly, the other nodes would follow.
#[test]
fn a_fast_clock_that_connects_first_does_not_set_the_token() {
    let mut world = World::unconnected(&fenced(3));
    world.acquire(Wait::Try);
    for (index, ahead) in [FAR, 0].into_iter().enumerate() {
        world.no_command();
        let info = ServerInfo {
            clock: Some(clock(&world, ahead)),
            ..ServerInfo::default()
        };
        world.ready_with(index, info);
    }
    assert_eq!(vote(&mut world, &[Said::Done, Said::Done]), EPOCH + MARGIN);
    acquired(world.event());
}

/// A client has crashed, and has left its key on the first node only.
#[test]
fn a_single_try_waits_for_a_slow_node_if_an_old_key_blocks_another() {
    for answers in [true, false] {
        let mut world = world(&[0, 0, 0]);
        world.acquire(Wait::Try);
        vote(&mut world, &[held(100), Said::Done]);
        let round = world.last.clone().unwrap();
        world.run_to(399);
        world.no_event();
        if answers {
            world.answer(2, &round, Said::Done);
            acquired(world.event());
        } else {
            world.run_to(420);
            failure(world.event());
        }
    }
}

/// The key may belong to another try that waits for the same frozen node. A series of such tries would block the lock without end.
#[test]
fn a_single_try_does_not_wait_for_a_slow_node_behind_a_young_key() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    vote(&mut world, &[held(600), Said::Done]);
    world.run_to(20);
    failure(world.event());
}

/// The clock of the third node is behind. The high token would be granted if the first node were free.
#[test]
fn a_token_is_lowered_only_once_in_a_row() {
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Try);
    for _ in 0..2 {
        let too_low = Said::TokenTooLow(EPOCH + 1_000_000);
        vote(&mut world, &[held(100), too_low, Said::Done]);
        vote(&mut world, &[held(100), Said::Done, Said::TokenTooHigh]);
    }
    let reason = failure(world.event()).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

/// During a pause of the waiter, an operator resets the counters that were far ahead.
#[test]
fn after_a_pause_a_waiter_lowers_its_token_again() {
    let all = |said: Said| [said.clone(), said.clone(), said];
    let ahead = || Said::TokenTooLow(EPOCH + FAR);
    let mut world = world(&[0, 0, 0]);
    world.acquire(Wait::Forever);
    // the waiter lowers its token once before the pause
    vote(&mut world, &[ahead(), Said::Done, held(100)]);
    vote(&mut world, &all(Said::TokenTooHigh));
    assert!(vote(&mut world, &all(ahead())) < EPOCH + FAR);
    assert!(vote(&mut world, &all(held(100))) > EPOCH + FAR);
    run_to(&mut world, 200);
    vote(&mut world, &all(Said::TokenTooHigh));
    assert!(vote(&mut world, &all(Said::Done)) < EPOCH + FAR);
    acquired(world.event());
}

#[test]
fn keys_of_quorlock_itself_can_not_be_locked() {
    let mut world = World::new(1);
    for key in [
        "quorlock:armed",
        "quorlock:tokens",
        "key:quorlock-queue:{key}",
    ] {
        let mut request = World::request(Wait::Try);
        request.keys = bytes::Bytes::from(key).into();
        let error = world.set.acquire(world.now, request).unwrap_err();
        assert_eq!(error, quorlock_core::RequestError::ReservedKey);
        let inspected = world
            .set
            .inspect(world.now, key, quorlock_core::InspectFor::Holder, 0);
        assert_eq!(inspected.unwrap_err(), error);
        let unlocked = world.set.unlock(world.now, key, quorlock_core::Owner::DONE);
        assert_eq!(unlocked.unwrap_err(), error);
    }
    world.no_command();
}

#[test]
fn a_round_that_waits_for_its_first_node_proposes_by_its_clock() {
    let mut world = World::unconnected(&fenced(1));
    world.acquire(Wait::Forever);
    world.no_command();
    let clock = ClockSample {
        asked: world.now,
        heard: world.now,
        server_us: EPOCH,
    };
    let facts = ServerInfo {
        can_kill: true,
        clock: Some(clock),
        ..ServerInfo::default()
    };
    world.ready_with(0, facts);
    let token = world.command(Operation::Acquire).token;
    assert_eq!(token, Some(FencingToken::new(EPOCH + MARGIN)));
}

// --- Without a script ---

/// The commands of the first round: the time, the lock and the counter.
fn plain_round(world: &mut World) -> [Command; 3] {
    world.acquire(Wait::Try);
    plain_commands(world)
}

/// Like [`plain_round`], for a lease of 10 s. Also returns the lock.
fn plain_round_of_long_lease(world: &mut World) -> (LockId, [Command; 3]) {
    let request = AcquireRequest::new("key", Ttl::from_millis(10_000));
    let lock = world.set.acquire(world.now, request).unwrap();
    (lock, plain_commands(world))
}

fn plain_commands(world: &mut World) -> [Command; 3] {
    [Operation::Clock, Operation::Set, Operation::RaiseCounter].map(|it| world.command(it))
}

/// The client's clock may have stepped forward meanwhile. Only a script refuses a token that is far ahead of the server's clock.
#[test]
fn a_token_from_an_old_reading_of_the_clock_needs_a_script() {
    let longest_lead = u64::from(fenced(1).max_ttl.as_millis()) / 4;
    for (age, operation) in [
        (longest_lead, Operation::Clock),
        (longest_lead + 1, Operation::Acquire),
    ] {
        let mut world = world_of(&[0], true);
        world.now = at(age);
        world.acquire(Wait::Try);
        world.command(operation);
    }
}

/// The token follows the two clocks that are far ahead. `ZADD` would push the counter of the first node there too.
#[test]
fn a_token_far_ahead_of_a_node_needs_a_script_there() {
    let ahead = u64::from(fenced(3).max_ttl.as_millis()) * 1_000;
    let mut world = world_of(&[0, ahead, ahead], true);
    let [_, set, raise] = plain_round(&mut world);
    assert_eq!([set.to, raise.to], [nodes(&[1, 2]); 2]);
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[0]));
}

/// The client's clock steps forward while a reply is on its way. That reply fits the old reading, so it can't show the step.
#[test]
fn a_token_from_a_slow_reading_of_the_clock_needs_a_script() {
    let mut world = world_of(&[0], true);
    world.now = at(u64::from(fenced(1).max_ttl.as_millis()));
    let sample = ClockSample {
        asked: at(1),
        heard: world.now,
        server_us: EPOCH + 1_000,
    };
    world.set.handle_clock(world.now, node(0), sample);
    world.acquire(Wait::Try);
    world.command(Operation::Acquire);
}

/// Nodes that send messages, and grant a free lock without a script.
fn publishing(count: usize) -> World {
    let mut world = World::unconnected(&fenced(count));
    for index in 0..count {
        let facts = ServerInfo {
            can_kill: true,
            can_raise_scores: true,
            clock: Some(clock(&world, 0)),
            pushes: true,
            ..ServerInfo::default()
        };
        world.ready_with(index, facts);
    }
    world
}

/// A refused `SET` is no vote, but it shows how long the node takes to answer.
#[test]
fn a_late_refusal_of_set_shows_that_a_node_is_too_slow() {
    let mut world = publishing(1);
    world.acquire(Wait::Until(at(TTL)));
    let set = claims(&mut world).remove(0);
    run_to(&mut world, TTL / 2);
    world.answer(0, &set, held(0));
    world.set.handle_timeout(at(TTL));
    let problems = failure(world.event()).problems;
    assert_eq!(problems, [(node(0), Problem::TooSlow)]);
}

/// Answers all commands as if another client held the lock on all nodes.
fn refuse_all(world: &mut World) {
    while let Some(command) = world.poll_command() {
        match command.operation() {
            Operation::Acquire => world.answer_all(&command, &held(TTL * 8 / 10)),
            Operation::Release => world.answer_all(&command, &Said::Missing),
            Operation::Set => world.answer_all(&command, &held(0)),
            _ => world.answer_all(&command, &Said::Done),
        }
    }
}

/// The commands that are due, without clock readings.
fn claims(world: &mut World) -> Vec<Command> {
    world.set.handle_timeout(world.now);
    let commands = core::iter::from_fn(|| world.next_command());
    commands
        .filter(|it| it.operation() != Operation::Clock)
        .collect()
}

/// Two waiters with plain commands could outbid each other without end.
#[test]
fn a_woken_waiter_needs_no_script_until_it_has_lost_to_a_rival() {
    let mut world = publishing(1);
    world.acquire(Wait::Forever);
    refuse_all(&mut world);
    for expected in [Operation::Set, Operation::Acquire] {
        free(&mut world, 0);
        let commands = claims(&mut world);
        assert_eq!(commands[0].operation(), expected);
        world.put_back(commands);
        refuse_all(&mut world);
    }
}

/// Their keys may share a counter. With equal tokens, their common `ZADD` would then fail.
#[test]
fn waiters_that_wake_together_propose_different_tokens() {
    let mut world = publishing(1);
    for key in ["a", "b"] {
        world.acquire_key(key, Wait::Forever);
        refuse_all(&mut world);
    }
    for channel in [b"a:quorlock-free:{a}", b"b:quorlock-free:{b}"] {
        world
            .set
            .handle_message(world.now, node(0), channel, b"free");
    }
    let [first, _, second, _] = &claims(&mut world)[..] else {
        panic!("two plain rounds");
    };
    assert_ne!(first.token, second.token);
}

/// A rival wins two nodes. The third one is slow, and still has the key of the holder before.
#[test]
fn a_late_counter_after_a_refused_set_is_no_deleted_key() {
    for is_set_late in [true, false] {
        let mut world = publishing(3);
        world.acquire(Wait::Forever);
        refuse_all(&mut world);
        free(&mut world, 0);
        free(&mut world, 1);
        let plain = claims(&mut world);
        if !is_set_late {
            world.answer(2, &plain[0], held(0));
            world.command(Operation::Acquire);
        }
        for index in [0, 1, 2] {
            if index < 2 || is_set_late {
                world.answer(index, &plain[0], held(0));
            }
            world.answer(index, &plain[1], Said::Done);
            refuse_all(&mut world);
        }
        free(&mut world, 0);
        free(&mut world, 2);
        assert!(asks_by(&mut world, 200));
        let command = world.last.clone().unwrap();
        world.answer(0, &command, Said::Done);
        world.answer(2, &command, Said::Done);
        acquired(world.event());
    }
}

#[test]
fn a_woken_waiter_that_gives_up_does_not_make_the_next_lock_a_woken_one() {
    let mut world = publishing(1);
    let lock = world.acquire(Wait::Forever);
    refuse_all(&mut world);
    free(&mut world, 0);
    world.set.cancel(world.now, lock);
    claims(&mut world);
    world.acquire(Wait::Try);
    world.command(Operation::Acquire);
}

/// A frozen node soon gets no more acquires. If it still got a release for each lock, these would fill the client.
#[test]
fn a_node_that_was_not_sent_the_lock_gets_no_release() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer(2, &set, Said::Overloaded);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1]));
}

/// `SET` would not check that the node is armed, would not count its replicas, and would overtake a fair queue.
#[test]
fn some_settings_need_a_script_even_for_a_free_lock() {
    type Change = fn(&mut Config, &mut ServerInfo);
    let changes: [Change; 5] = [
        |_, _| {},
        |_, server| server.in_cluster = true,
        |config, _| config.restart_check = RestartCheck::Strict,
        |config, _| config.replication = Some(Replication::new(1)),
        |config, _| config.fairness = Fairness::QUEUE,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut config = fenced(1);
        let mut server = ServerInfo {
            can_raise_scores: true,
            clock: Some(clock(&World::new(1), 0)),
            ..up(9_999)
        };
        change(&mut config, &mut server);
        let mut world = World::unconnected(&config);
        world.ready_with(0, server);
        if let Some(arm) = world.next_command() {
            world.answer(0, &arm, Said::Done);
        }
        world.acquire(Wait::Try);
        let first = world.next_command().unwrap().operation();
        assert_eq!(first == Operation::Acquire, number > 0, "{number}");
    }
}

#[test]
fn a_node_that_has_our_key_but_a_higher_counter_is_released() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer_all(&set, &Said::Done);
    world.answer(2, &count, Said::Missing);
    let script = world.command(Operation::Acquire);
    assert_eq!(script.to, nodes(&[2]));
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.answer(2, &script, Said::TokenTooLow(u64::MAX));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

/// A rival had the key, and has raised the counter. It releases the key before our script arrives.
#[test]
fn a_node_that_refuses_our_token_after_the_grant_is_repaired_early() {
    let mut world = world_of(&[0, 0, 0], true);
    let (_, [_, set, count]) = plain_round_of_long_lease(&mut world);
    world.answer(2, &set, held(10_000));
    let script = world.command(Operation::Acquire);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    acquired(world.event());
    world.answer(2, &script, Said::TokenTooLow(EPOCH + 2 * MARGIN));
    world.run_to(10_000);
    assert_eq!(world.now, at(20));
    let renewal = world.command(Operation::Extend);
    world.answer(0, &renewal, Said::Done);
    world.answer(1, &renewal, Said::Done);
    world.answer(2, &renewal, Said::Missing);
    assert_eq!(world.command(Operation::Repair).to, nodes(&[2]));
}

/// `SET` would take only the first of several keys, and would grant a free lock to a worker whose ticket is void.
#[test]
fn several_keys_and_adoptions_always_use_a_script() {
    let mut world = world_of(&[0, 0, 0], true);
    world.acquire_all(&["a", "b"], Wait::Try);
    world.command(Operation::Acquire);
    let (owner, token) = (Owner::new(CLIENT_ID, 99), None);
    let request = AcquireRequest {
        adopts: Some(Detached { owner, token }),
        ..World::request(Wait::Forever)
    };
    world.set.acquire(world.now, request).unwrap();
    world.command(Operation::HandOver);
    world.no_command();
}

#[test]
fn a_node_with_another_owner_is_not_released() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer(2, &set, held(500));
    let script = world.command(Operation::Acquire);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.answer(2, &script, held(500));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1]));
}

/// The slowest node answers after the grant. Its `ZADD` succeeds whether or not its `SET` has.
#[test]
fn a_late_answer_to_set_decides_whether_a_node_has_our_key() {
    for (answer, has_key) in [(Said::Done, true), (held(500), false)] {
        let mut world = world_of(&[0, 0, 0], true);
        let (lock, [_, set, count]) = plain_round_of_long_lease(&mut world);
        world.answer(0, &count, Said::Done);
        world.answer(1, &count, Said::Done);
        acquired(world.event());
        world.now = at(500);
        world.answer(2, &set, answer);
        world.answer(2, &count, Said::Done);
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        assert_eq!(release.to.contains(node(2)), has_key);
        world.run_to(5_000);
        let Event::Released(released) = world.event() else {
            panic!("no verdict")
        };
        let Verdict::Unverified { until } = released.verdict else {
            panic!("{released:?}")
        };
        // the node may have set the key only just before its answer
        assert_eq!(until >= at(10_500), has_key, "{until:?}");
    }
}

#[test]
fn a_node_that_refuses_set_after_the_grant_is_repaired_early() {
    let mut world = world_of(&[0, 0, 0], true);
    let (_, [_, set, count]) = plain_round_of_long_lease(&mut world);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    acquired(world.event());
    world.answer(2, &set, failed("OOM command not allowed"));
    world.answer(2, &count, failed("NOSCRIPT"));
    world.no_event();
    world.run_to(10_000);
    assert_eq!(world.now, at(20));
    assert_eq!(world.command(Operation::Extend).to, nodes(&[0, 1, 2]));
}

/// The user of the slowest node may raise the counters, but has no permission for this key.
#[test]
fn closing_does_not_name_a_node_that_has_refused_set_late() {
    let refusal = || failed("NOPERM No permissions to access a key");
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.answer(2, &set, refusal());
    world.answer(2, &count, Said::Done);
    world.set.cancel(world.now, lock);
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    world.answer(1, &release, Said::Done);
    world.answer(2, &release, refusal());
    world.set.close(world.now, Instant::NEVER);
    let unconfirmed = nodes(&[]);
    assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
}

/// Unlike a script that follows `SET`, a script alone has taken nothing if it refuses our token.
#[test]
fn a_node_whose_script_refuses_our_token_late_is_not_released() {
    let mut world = world(&[0, 0, 0]);
    let lock = world.acquire(Wait::Try);
    let script = world.command(Operation::Acquire);
    world.answer(0, &script, Said::Done);
    world.answer(1, &script, Said::Done);
    acquired(world.event());
    world.answer(2, &script, Said::TokenTooLow(EPOCH + 2 * MARGIN));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1]));
}

/// The rival releases its key between our `SET` and our script.
#[test]
fn a_node_is_released_if_its_script_grants_after_a_late_refusal_of_set() {
    let mut world = world_of(&[0, 0, 0], true);
    let [clock, set, count] = plain_round(&mut world);
    world.answer(2, &clock, failed("BUSY Redis is busy running a script"));
    let script = world.command(Operation::Acquire);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.answer(2, &set, held(500));
    world.answer(2, &script, Said::Done);
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

#[test]
fn a_node_is_released_if_only_the_command_for_its_counter_was_not_sent() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer_all(&set, &Said::Done);
    world.answer(0, &count, Said::Done);
    world.answer(1, &count, Said::Done);
    let lock = acquired(world.event()).lock;
    world.answer(2, &count, Said::Overloaded);
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

/// The answer to a script could not count any more, and would hide why the node has failed.
#[test]
fn a_node_that_was_too_full_for_the_key_gets_no_script() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer(2, &set, Said::Overloaded);
    world.answer(2, &count, Said::Missing);
    world.no_command();
}

/// The second node has not refused anything, so it may grant the next round.
#[test]
fn a_round_that_lacked_room_is_repeated_if_a_lost_node_is_back() {
    let mut world = world_of(&[0, 0, 0], true);
    let [_, set, count] = plain_round(&mut world);
    world.answer(2, &count, Said::Done);
    world.down(1);
    world.answer(1, &set, Said::ConnectionLost);
    world.ready(1);
    world.answer(0, &count, Said::Missing);
    let script = world.command(Operation::Acquire);
    world.answer(0, &script, Said::Overloaded);
    world.command(Operation::Release);
    let second = world.command(Operation::Acquire);
    world.answer(1, &second, Said::Done);
    world.answer(2, &second, Said::Done);
    assert_eq!(acquired(world.event()).rounds, 2);
}

/// The scripts that renew a lease ask for the time as well.
#[test]
fn a_user_who_may_not_ask_for_the_time_gets_no_lock() {
    let mut world = world_of(&[0], true);
    let [clock, set, count] = plain_round(&mut world);
    let refusal = failed("NOPERM this user has no permissions to run the 'time' command");
    world.answer(0, &clock, refusal.clone());
    let script = world.command(Operation::Acquire);
    world.answer(0, &set, Said::Done);
    world.answer(0, &count, Said::Done);
    world.no_event();
    world.answer(0, &script, refusal);
    assert_eq!(failure(world.event()).reason, AcquireFailure::Rejected);
    assert_eq!(world.command(Operation::Release).to, nodes(&[0]));
    // from now on the client asks by script
    world.acquire(Wait::Try);
    world.command(Operation::Acquire);
}

/// One `TIME` serves all locks that start together. A lock that got through could not be renewed.
#[test]
fn a_refused_time_also_stops_the_other_locks_of_a_burst() {
    let mut world = world_of(&[0], true);
    let [clock, ..] = plain_round(&mut world);
    world.acquire_key("other", Wait::Try);
    let second = [Operation::Set, Operation::RaiseCounter].map(|it| world.command(it));
    world.answer(0, &clock, failed("NOPERM no right to run 'time'"));
    world.command(Operation::Acquire);
    for command in &second {
        world.answer(0, command, Said::Done);
    }
    world.no_event();
    assert_eq!(world.command(Operation::Acquire).keys, second[0].keys);
}

/// An operator forbids scripts while the client is connected. The next script shows that, and grants nothing.
#[test]
fn a_node_that_has_refused_a_release_is_asked_by_script() {
    let mut world = world_of(&[0], true);
    for command in plain_round(&mut world) {
        world.answer(0, &command, Said::Done);
    }
    let lock = acquired(world.event()).lock;
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, failed("NOPERM may not run 'evalsha'"));
    world.acquire_key("other", Wait::Try);
    world.command(Operation::Acquire);
}

/// Without its lead, a distant client that is busy would be outbid in each round.
#[test]
fn a_repeated_round_keeps_its_lead_and_goes_first_if_it_has_to_wait_for_room() {
    let mut config = fenced(1);
    config.limits.in_flight = 4;
    let mut world = World::unconnected(&config);
    let facts = ServerInfo {
        can_kill: true,
        clock: Some(clock(&world, 0)),
        ..ServerInfo::default()
    };
    world.ready_with(0, facts);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    let counter = first.token.unwrap().get();
    world.now = at(39);
    // one command is not polled yet, and one lock stands in line
    world.acquire_key("unsent", Wait::Try);
    world.acquire_key("later", Wait::Try);
    world.now = at(40);
    world.answer(0, &first, Said::TokenTooLow(counter));
    let commands: Vec<_> = core::iter::from_fn(|| world.poll_command()).collect();
    let place = commands.iter().position(|it| it.keys == first.keys);
    let second = commands[place.unwrap()].token.unwrap().get();
    assert_eq!((second - counter, place), (80_000, Some(1)));
}

/// One node is down, one refuses only the token, and a rival has the key on the third. The lower of these two breaks the tie.
#[test]
fn a_try_asks_again_if_a_higher_token_would_win_the_tie_break() {
    for (free, taken) in [(1, 2), (2, 1)] {
        let mut world = World::with(&fenced(3));
        world.down(0);
        world.acquire(Wait::Try);
        let first = world.command(Operation::Acquire);
        world.answer(taken, &first, held(TTL));
        world.answer(free, &first, Said::TokenTooLow(5));
        if free < taken {
            let second = world.command(Operation::Acquire);
            world.answer_all(&second, &Said::Done);
            acquired(world.event());
        } else {
            failure(world.event());
        }
    }
}

/// The nodes may have lost their counters, and the ticket's token may be ahead of their clocks.
#[test]
fn an_adoption_proposes_a_token_above_that_of_its_ticket() {
    let mut world = world(&[0, 0, 0]);
    let owner = Owner::new(CLIENT_ID, 99);
    let token = Some(FencingToken::new(EPOCH + 5_000_000));
    let request = AcquireRequest {
        adopts: Some(Detached { owner, token }),
        ..World::request(Wait::Try)
    };
    world.set.acquire(world.now, request).unwrap();
    assert!(world.command(Operation::HandOver).token > token);
}
