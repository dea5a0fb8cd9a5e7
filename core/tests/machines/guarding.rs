//! Tests which nodes may vote. Nodes that were restarted, are not armed, or have a clock that jumps may not vote for a while.

use core::assert_matches;
use core::time::Duration;

use quorlock_core::commands::{ClockSample, NodeState, Operation, RunId, ServerInfo};
use quorlock_core::event::AcquireFailure;
use quorlock_core::{AcquireRequest, Event, Problem, QuarantineCause, RestartCheck, Ttl, Wait};

use crate::support::{
    Said, World, acquired, at, clock, config, encoded, failed, failure, guarded, millis, node,
    nodes, quarantine, run_to, up,
};

/// The renewal repairs the node, or tells the holder that its lock is lost.
#[test]
fn a_lease_is_renewed_at_once_if_a_node_may_have_lost_its_key() {
    let jump: fn(&mut World) = |world| {
        let jumped = clock(world, 60_000_000);
        world.set.handle_clock(world.now, node(0), jumped);
    };
    let jump_while_away = |world: &mut World| {
        world.down(0);
        world.ready_with(0, ahead(world, 60));
    };
    let flush = |world: &mut World| {
        world.acquire_key("other", Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.answer(0, &acquire, Said::NotArmed);
        world.command(Operation::Arm);
    };
    for (check, lose_key) in [
        (RestartCheck::Uptime, jump),
        (RestartCheck::Uptime, jump_while_away),
        (RestartCheck::Strict, flush),
    ] {
        let mut world = guarded(3, check);
        for index in 0..3 {
            world.ready_with(index, ahead(&world, 0));
            if check == RestartCheck::Strict {
                let arm = world.command(Operation::Arm);
                world.answer(index, &arm, Said::Done);
            }
        }
        let request = AcquireRequest::new("key", Ttl::from_millis(10_000));
        world.set.acquire(world.now, request).unwrap();
        let acquire = world.command(Operation::Acquire);
        world.answer_all(&acquire, &Said::Done);
        run_to(&mut world, 100);
        lose_key(&mut world);
        world.set.handle_timeout(world.now);
        world.command(Operation::Extend);
    }
}

#[test]
fn a_clock_that_was_set_back_is_not_called_a_restart() {
    let mut world = guarded(1, RestartCheck::Uptime);
    world.ready_with(
        0,
        ServerInfo {
            clock_was_set_back: true,
            ..up(0)
        },
    );
    assert_eq!(quarantine(&world, 0).cause, QuarantineCause::ClockSetBack);
}

#[test]
fn a_young_server_is_not_asked_until_it_is_old_enough() {
    let mut world = guarded(3, RestartCheck::Uptime);
    for (index, uptime) in [32, 1_000, 0].into_iter().enumerate() {
        world.ready_with(index, up(uptime));
    }
    assert_eq!(world.set.problem(node(0)), None);
    let young = quarantine(&world, 2);
    // 31 s, 10 ms for the resolution of the clock, 1 % and 2 ms
    assert_eq!(young.left, Duration::from_micros(31_322_100));
    let cause = QuarantineCause::Restarted(Duration::ZERO);
    assert_eq!(young.cause, cause);
    world.acquire(Wait::Until(at(60_000)));
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[0, 1]));
}

#[test]
fn a_quarantine_is_announced_and_ends_by_itself() {
    let mut world = guarded(1, RestartCheck::Uptime);
    world.ready_with(0, up(0));
    let Some(Event::Node(news)) = world.poll_event() else {
        panic!("news of the node")
    };
    let words = news.problem.unwrap().to_string();
    assert_eq!(
        words,
        "in quarantine for 31.3 s more: the server started 0 s ago"
    );
    world.acquire(Wait::Forever);
    world.no_command();
    run_to(&mut world, 31_322);
    world.no_command();
    run_to(&mut world, 31_323);
    assert_eq!(world.set.problem(node(0)), None);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    acquired(world.event());
}

#[test]
fn a_quarantine_that_ends_after_the_client_is_not_announced() {
    for check in [RestartCheck::Uptime, RestartCheck::Strict] {
        let mut world = guarded(1, check);
        world.ready_with(0, up(1));
        if check == RestartCheck::Strict {
            let arm = world.command(Operation::Arm);
            world.answer(0, &arm, Said::Quarantined(Duration::from_secs(5)));
        }
        world.set.close(world.now, at(1_000));
        while world.poll_event().is_some() {}
        assert!(world.set.is_closed());
        assert_eq!(world.set.poll_timeout(), None, "{check:?}");
    }
}

#[test]
fn a_refusal_names_the_nodes_in_quarantine() {
    let mut world = guarded(3, RestartCheck::Uptime);
    world.ready_with(0, up(100));
    world.ready_with(1, up(1));
    world.ready_with(2, up(1));
    world.acquire(Wait::Try);
    world.no_command();
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    assert_matches!(
        failed.problems[..],
        [(_, Problem::Quarantined(_)), (_, Problem::Quarantined(_))]
    );
}

#[test]
fn in_quarantine_a_lease_is_still_extended() {
    let mut world = guarded(3, RestartCheck::Uptime);
    for index in 0..3 {
        world.ready_with(index, up(100));
    }
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    for index in 0..3 {
        world.answer(index, &command, Said::Done);
    }
    acquired(world.event());
    world.down(2);
    world.ready_with(2, up(0));
    world.set.extend(world.now, lock, command.ttl).unwrap();
    assert_eq!(world.command(Operation::Extend).to, nodes(&[0, 1, 2]));
}

#[test]
fn a_first_start_needs_no_quarantine() {
    let mut embedded = guarded(1, RestartCheck::Uptime);
    embedded.ready_with(
        0,
        ServerInfo {
            first_incarnation: true,
            ..up(0)
        },
    );
    assert_eq!(embedded.set.problem(node(0)), None);
    let mut off = guarded(1, RestartCheck::Off);
    off.ready_with(0, up(0));
    assert_eq!(off.set.problem(node(0)), None);
}

#[test]
fn a_server_that_hides_its_age_is_refused_for_good() {
    for guard in [RestartCheck::Uptime, RestartCheck::Strict] {
        let mut world = guarded(1, guard);
        world.ready_with(0, ServerInfo::default());
        let problem = world.set.problem(node(0)).unwrap();
        assert!(problem.is_permanent(), "{problem}");
        let words = "the restart check needs INFO (its reply lacks";
        assert!(problem.to_string().starts_with(words), "{problem}");
        world.acquire(Wait::Forever);
        assert_eq!(failure(world.event()).reason, AcquireFailure::Rejected);
    }
}

#[test]
fn a_strict_node_votes_when_its_guard_names_this_life() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    assert!(encoded(&world, 0, &arm).ends_with(
        "$14\r\nquorlock:armed\r\n$40\r\naaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\n$5\r\n30000\r\n"
    ));
    world.acquire(Wait::Forever);
    world.no_command();
    world.answer(0, &arm, Said::Done);
    let acquire = world.command(Operation::Acquire);
    let guard = format!("$48\r\nA:{}:30000\r\n", "a".repeat(40));
    assert!(encoded(&world, 0, &acquire).contains(&guard));
    world.answer(0, &acquire, Said::Done);
    acquired(world.event());
}

#[test]
fn a_node_does_not_vote_if_the_command_to_arm_it_gets_no_reply() {
    for said in [Said::ConnectionLost, Said::Overloaded] {
        let mut world = guarded(1, RestartCheck::Strict);
        world.ready_with(0, up(9_999));
        let arm = world.command(Operation::Arm);
        world.answer(0, &arm, said.clone());
        assert!(world.set.problem(node(0)).is_some(), "{said:?}");
        if said == Said::ConnectionLost {
            world.down(0);
            world.ready_with(0, up(9_999));
        }
        run_to(&mut world, 500);
        let arm = world.command(Operation::Arm);
        world.answer(0, &arm, Said::Done);
        assert_eq!(world.set.problem(node(0)), None, "{said:?}");
    }
}

#[test]
fn an_unarmed_node_is_asked_again_when_its_quarantine_ends() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Quarantined(millis(1_000)));
    assert_eq!(quarantine(&world, 0).cause, QuarantineCause::NotArmed);
    run_to(&mut world, 1_011);
    world.no_command();
    run_to(&mut world, 1_012);
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
    assert_eq!(world.set.problem(node(0)), None);
}

#[test]
fn a_guard_that_vanishes_under_a_connection_costs_the_vote() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::NotArmed);
    let again = world.command(Operation::Arm);
    assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
    world.answer(0, &again, Said::Quarantined(millis(30_000)));
    assert_eq!(quarantine(&world, 0).left, millis(30_302));
    world.no_command();
}

#[test]
fn another_longest_lease_is_a_configuration_error() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::OtherMaxTtl(60_000));
    let problem = world.set.problem(node(0)).unwrap();
    assert!(problem.is_permanent());
    let words = problem.to_string();
    assert!(
        words.contains("60000 ms") && words.contains("30000 ms"),
        "{words}"
    );
}

#[test]
fn a_guard_that_cannot_be_read_is_asked_for_again() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, failed("NOSCRIPT No matching script."));
    let text = world.command(Operation::Arm);
    assert!(text.use_eval && !arm.use_eval);
    world.answer(0, &text, failed("LOADING Redis is loading"));
    assert_matches!(world.set.problem(node(0)), Some(Problem::Server(_)));
    run_to(&mut world, 500);
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
    assert_eq!(world.set.problem(node(0)), None);
}

#[test]
fn a_new_connection_has_to_show_its_guard_again() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
    world.down(0);
    let mut other = up(9_999);
    other.run_id = RunId::new(&[b'b'; 40]);
    world.ready_with(0, other);
    let arm = world.command(Operation::Arm);
    assert!(encoded(&world, 0, &arm).contains(&"b".repeat(40)));
    assert_eq!(world.set.problem(node(0)), Some(Problem::Connecting));
}

#[test]
fn a_longer_lease_than_the_longest_is_refused() {
    let mut world = guarded(1, RestartCheck::Off);
    let mut request = World::request(Wait::Try);
    request.ttl = Ttl::from_millis(30_001);
    let error = world.set.acquire(world.now, request).unwrap_err();
    assert_eq!(
        error.to_string(),
        "a TTL of 30001 ms is longer than max_ttl, 30000 ms: ask for a shorter one, or set a longer max_ttl in all clients"
    );
}

#[test]
fn a_guard_is_asked_by_its_text_where_the_script_is_missing_and_only_once() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, failed("NOSCRIPT No matching script."));
    let text = world.command(Operation::Arm);
    assert!(text.use_eval);
    world.answer(0, &text, failed("NOSCRIPT No matching script."));
    world.no_command();
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, failed("OOM command not allowed"));
    world.no_command();
    assert_matches!(world.set.problem(node(0)), Some(Problem::Server(_)));
}

fn facts_of(server: u8) -> ServerInfo {
    ServerInfo {
        run_id: RunId::new(&[server; 40]),
        ..up(9_999)
    }
}

/// Connects a node to this server. Returns why the node does not vote.
fn connect_to(world: &mut World, index: usize, server: u8) -> Option<Problem> {
    let state = NodeState::Ready(facts_of(server));
    world.set.handle_node(world.now, node(index), state);
    world.set.problem(node(index))
}

#[test]
fn a_server_with_several_names_has_one_vote() {
    for guard in [RestartCheck::Off, RestartCheck::Uptime] {
        let mut world = guarded(3, guard);
        let same = |name: &str| Some(Problem::SameServer(name.into()));
        assert_eq!(connect_to(&mut world, 0, b'a'), None);
        assert_eq!(connect_to(&mut world, 1, b'a'), same("n0"));
        assert_eq!(connect_to(&mut world, 2, b'c'), None);
        world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        assert_eq!(acquire.to, nodes(&[0, 2]));
        world.answer_all(&acquire, &Said::Done);
        acquired(world.event());
        run_to(&mut world, 400);
        assert_eq!(world.command(Operation::Extend).to, nodes(&[0, 2]));
        // its vote under the first name may still count
        world.down(0);
        let changed = Some(Problem::AddressChanged("n0".into()));
        assert_eq!(connect_to(&mut world, 1, b'a'), changed);
        assert_eq!(connect_to(&mut world, 1, b'b'), None, "another server");
        assert_eq!(
            connect_to(&mut world, 0, b'b'),
            same("n1"),
            "the address has moved"
        );
        assert_eq!(connect_to(&mut world, 0, b'a'), None, "and is back");
    }
}

#[test]
fn a_server_may_take_another_name_after_the_longest_lease() {
    let mut world = guarded(2, RestartCheck::Off);
    let state = NodeState::Ready(facts_of(b'a'));
    world.set.handle_node(world.now, node(0), state.clone());
    world.down(0);
    for (millis, refused) in [(29_999, true), (30_000, false)] {
        run_to(&mut world, millis);
        world.set.handle_node(world.now, node(1), state.clone());
        assert_eq!(world.set.problem(node(1)).is_some(), refused, "{millis}");
    }
}

/// Node 0 connects to this server, which is armed.
fn connect_armed(world: &mut World, server: u8) {
    let state = NodeState::Ready(facts_of(server));
    world.set.handle_node(world.now, node(0), state);
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
}

#[test]
fn a_server_that_was_armed_elsewhere_waits_for_the_leases_of_the_one_before() {
    let mut world = guarded(1, RestartCheck::Strict);
    connect_armed(&mut world, b'a');
    assert_eq!(world.set.problem(node(0)), None);
    run_to(&mut world, 50_000);
    world.down(0);
    run_to(&mut world, 60_000);
    connect_armed(&mut world, b'b');
    let waits = quarantine(&world, 0);
    assert_eq!(waits.cause, QuarantineCause::Replaced(millis(10_000)));
    // other clients may have reached the former server until now
    assert_eq!(waits.left, millis(30_302));
    run_to(&mut world, 60_000 + 30_302);
    let arm = world.command(Operation::Arm);
    world.answer(0, &arm, Said::Done);
    assert_eq!(world.set.problem(node(0)), None);

    // the age of the cause includes the time that the node takes to say that it is armed
    world.down(0);
    let state = NodeState::Ready(facts_of(b'c'));
    world.set.handle_node(world.now, node(0), state);
    let arm = world.command(Operation::Arm);
    run_to(&mut world, 60_000 + 30_302 + 500);
    world.answer(0, &arm, Said::Done);
    let cause = quarantine(&world, 0).cause;
    assert_eq!(cause, QuarantineCause::Replaced(millis(500)));
}

// --- Clocks ---

#[test]
fn a_clock_that_jumps_forward_costs_the_vote_for_the_longest_lease() {
    for (guard, trusted) in [(RestartCheck::Uptime, false), (RestartCheck::Off, true)] {
        let mut world = guarded(1, guard);
        let clock_us = clock(&world, 0);
        world.ready_with(
            0,
            ServerInfo {
                clock: Some(clock_us),
                ..up(9_999)
            },
        );
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.now = at(10);
        world
            .set
            .handle_clock(world.now, node(0), clock(&world, 3_000_000));
        world.answer(0, &command, Said::Done);
        if trusted {
            acquired(world.event());
            continue;
        }
        let news = quarantine(&world, 0);
        assert_matches!(news.cause, QuarantineCause::ClockJumped(by) if by > millis(2_900));
        assert_eq!(news.left, millis(30_302));
        assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
        assert_eq!(
            world.command(Operation::Release).to,
            nodes(&[0]),
            "it did grant"
        );
        run_to(&mut world, 30_313);
        assert_eq!(world.set.problem(node(0)), None);
    }
}

/// Our clock steps forward by `step` ms, and the clock of the first server does not. That clock was an hour ahead before.
fn step_our_clock(world: &mut World, step: u64) -> ClockSample {
    world.now += millis(step);
    world.set.handle_timeout(world.now);
    while world.poll_event().is_some() {}
    clock(world, HOUR_US - step * 1_000)
}

/// The server has just restarted, so another client may hold a lock that the server has forgotten.
#[test]
fn a_step_of_our_clock_does_not_end_a_quarantine() {
    for is_reading_under_way in [false, true] {
        let mut world = guarded(1, RestartCheck::Uptime);
        connect_ahead(&mut world, 0, HOUR_US, 0);
        let asked = world.now;
        let sample = step_our_clock(&mut world, 60_000);
        if is_reading_under_way {
            // this reading can't show the step
            let across = ClockSample { asked, ..sample };
            world.set.handle_clock(world.now, node(0), across);
        }
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.set.handle_clock(world.now, node(0), sample);
        world.answer(0, &command, Said::Done);
        let news = quarantine(&world, 0);
        assert_matches!(news.cause, QuarantineCause::ClockFellBehind(_));
        assert_eq!(news.left, millis(30_302));
        assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
        run_to(&mut world, 90_303);
        assert_eq!(world.set.problem(node(0)), None);
    }
}

/// The client can't tell this from a small step back of the server's clock, which is common after the start of a machine.
#[test]
fn a_small_step_of_our_clock_makes_a_quarantine_only_that_much_longer() {
    let mut world = guarded(1, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, HOUR_US, 20);
    let before = quarantine(&world, 0).left;
    let sample = step_our_clock(&mut world, 500);
    world.set.handle_clock(world.now, node(0), sample);
    // 1 % of the step is for drift
    assert_eq!(quarantine(&world, 0).left, before + millis(5));
}

#[test]
fn a_step_of_our_clock_does_not_end_the_quarantine_after_a_jump() {
    let mut world = guarded(1, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    let jumped = clock(&world, HOUR_US);
    world.set.handle_clock(world.now, node(0), jumped);
    world.down(0);
    let clock = Some(step_our_clock(&mut world, 60_000));
    world.ready_with(0, ServerInfo { clock, ..up(9_999) });
    assert_eq!(quarantine(&world, 0).left, millis(30_302));
}

/// The clock of node 1 is slow, so node 0 seems wrong until node 2 connects. A young server must wait anyway.
#[test]
fn a_step_does_not_bring_back_a_quarantine_that_other_clocks_have_ended() {
    for (uptime, votes) in [(9_999, true), (30, false)] {
        let mut world = guarded(3, RestartCheck::Uptime);
        connect_ahead(&mut world, 1, 0, 9_999);
        connect_ahead(&mut world, 0, HOUR_US, uptime);
        connect_ahead(&mut world, 2, HOUR_US, 9_999);
        let sample = step_our_clock(&mut world, 2_000);
        world.set.handle_clock(world.now, node(0), sample);
        assert_eq!(world.set.problem(node(0)).is_none(), votes, "{uptime}");
    }
}

#[test]
fn a_step_does_not_bring_back_a_quarantine_that_a_reading_has_seen_end() {
    let mut world = guarded(1, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, HOUR_US, 0);
    run_to(&mut world, 32_000);
    let in_step = clock(&world, HOUR_US);
    world.set.handle_clock(world.now, node(0), in_step);
    let sample = step_our_clock(&mut world, 60_000);
    world.set.handle_clock(world.now, node(0), sample);
    assert_eq!(world.set.problem(node(0)), None);
}

/// The state of an old server whose clock is ahead by `seconds`.
fn ahead(world: &World, seconds: u64) -> ServerInfo {
    ServerInfo {
        clock: Some(clock(world, seconds * 1_000_000)),
        ..up(9_999)
    }
}

#[test]
fn clocks_may_be_apart_by_a_quarter_of_the_longest_lease() {
    for (micros, apart) in [(7_500_000, false), (7_500_001, true)] {
        let mut world = guarded(3, RestartCheck::Uptime);
        for (index, ahead) in [0, 0, micros].into_iter().enumerate() {
            let facts = ServerInfo {
                clock: Some(clock(&world, ahead)),
                ..up(9_999)
            };
            world.ready_with(index, facts);
        }
        let problem = world.set.problem(node(2));
        assert_eq!(problem.is_some(), apart, "{micros} us, of 30 s");
    }
}

#[test]
fn a_quarantine_is_not_made_shorter_by_a_later_one() {
    let mut world = guarded(1, RestartCheck::Uptime);
    let young = ServerInfo {
        clock: Some(clock(&world, 0)),
        ..up(0)
    };
    world.ready_with(0, young);
    let young = Duration::from_micros(31_322_100);
    assert_eq!(quarantine(&world, 0).left, young);
    world.now = at(10);
    let jumped = clock(&world, 3_000_000);
    world.set.handle_clock(world.now, node(0), jumped);
    assert_eq!(quarantine(&world, 0).left, young.saturating_sub(millis(10)));
}

#[test]
fn a_jump_noticed_by_a_new_connection_costs_the_vote_for_the_longest_lease() {
    let mut world = guarded(1, RestartCheck::Uptime);
    let facts = ahead(&world, 0);
    world.ready_with(0, facts);
    world.down(0);
    let facts = ahead(&world, 3);
    world.ready_with(0, facts);
    assert_eq!(quarantine(&world, 0).left, millis(30_302));
    run_to(&mut world, 30_302);
    assert_eq!(world.set.problem(node(0)), None);
}

#[test]
fn neither_a_new_connection_nor_an_armed_key_ends_the_quarantine_after_a_jump() {
    for guard in [RestartCheck::Uptime, RestartCheck::Strict] {
        let mut world = guarded(1, guard);
        for seconds in [0, 3, 3] {
            let facts = ahead(&world, seconds);
            world.ready_with(0, facts);
            if guard == RestartCheck::Strict {
                let arm = world.command(Operation::Arm);
                world.answer(0, &arm, Said::Done);
            }
            if seconds > 0 {
                let cause = quarantine(&world, 0).cause;
                assert_matches!(cause, QuarantineCause::ClockJumped(_), "{guard:?}");
            }
            world.down(0);
            run_to(&mut world, 1_000);
        }
        let mut other = ahead(&world, 3);
        other.run_id = RunId::new(&[b'b'; 40]);
        world.ready_with(0, other);
        if guard == RestartCheck::Strict {
            let arm = world.command(Operation::Arm);
            world.answer(0, &arm, Said::Done);
        }
        // a failover: the replica is old, but the keys have expired early there too
        let cause = quarantine(&world, 0).cause;
        if guard == RestartCheck::Strict {
            assert_matches!(cause, QuarantineCause::Replaced(_));
        } else {
            assert_matches!(cause, QuarantineCause::ClockJumped(_));
        }
    }
}

#[test]
fn a_clock_far_from_the_others_costs_the_vote_once() {
    let mut world = guarded(3, RestartCheck::Uptime);
    for (index, ahead) in [HOUR_US, 0, 0].into_iter().enumerate() {
        connect_ahead(&mut world, index, ahead, 9_999);
    }
    let apart = quarantine(&world, 0);
    assert_matches!(apart.cause, QuarantineCause::ClockApart(_), "{apart:?}");
    assert_eq!(world.set.problem(node(1)), None);
    assert_eq!(world.set.problem(node(2)), None);
    run_to(&mut world, 30_302);
    assert_eq!(world.set.problem(node(0)), None, "wrong, but stable");
    world.down(0);
    connect_ahead(&mut world, 0, HOUR_US, 9_999);
    assert_eq!(world.set.problem(node(0)), None, "no restart");
}

/// The client compares the clock of a new server with the other nodes, and not with the former server.
#[test]
fn a_new_server_has_a_clock_of_its_own() {
    for (former, new, votes) in [(0, 2, true), (3_600, 3_600, false)] {
        let mut world = guarded(3, RestartCheck::Uptime);
        for (index, seconds) in [former, 0, 0].into_iter().enumerate() {
            world.ready_with(index, ahead(&world, seconds));
        }
        run_to(&mut world, 31_000);
        world.down(0);
        let info = ServerInfo {
            run_id: RunId::new(&[b'b'; 40]),
            ..ahead(&world, new)
        };
        world.ready_with(0, info);
        assert_eq!(world.set.problem(node(0)).is_none(), votes, "{new}");
    }
}

/// The first readings took a minute, so they can't show that the first clock is 10 s ahead.
#[test]
fn clocks_are_compared_again_after_better_readings() {
    let mut world = guarded(3, RestartCheck::Uptime);
    let (asked, aheads_us) = (world.now, [10_000_000, 0, 0]);
    world.now = asked + Duration::from_mins(1);
    for (index, ahead_us) in aheads_us.into_iter().enumerate() {
        let mut sample = clock(&world, ahead_us);
        sample.asked = asked;
        let facts = ServerInfo {
            clock: Some(sample),
            ..up(9_999)
        };
        world.ready_with(index, facts);
    }
    assert_eq!(world.set.problem(node(0)), None);
    for (index, ahead_us) in aheads_us.into_iter().enumerate() {
        let sample = clock(&world, ahead_us);
        world.set.handle_clock(world.now, node(index), sample);
    }
    let cause = quarantine(&world, 0).cause;
    assert_matches!(cause, QuarantineCause::ClockApart(_));
}

const HOUR_US: u64 = 3_600_000_000;

/// Connects a node whose clock is this far ahead.
fn connect_ahead(world: &mut World, index: usize, ahead_us: u64, uptime: u64) {
    let clock = Some(clock(world, ahead_us));
    world.ready_with(
        index,
        ServerInfo {
            clock,
            ..up(uptime)
        },
    );
}

/// Of the first two clocks, the client suspects the one that is ahead. The third clock shows that the other one is slow.
#[test]
fn one_slow_clock_does_not_cost_the_quorum() {
    // the second node may have another reason for its quarantine, which may have ended meanwhile
    for (uptime, jumps, third_at, votes) in [
        (9_999, false, 0, true),
        (9_999, true, 0, false),
        (5, false, 0, false),
        (5, false, 27_000, true),
    ] {
        let mut world = guarded(3, RestartCheck::Uptime);
        if jumps {
            connect_ahead(&mut world, 1, 0, uptime);
            world
                .set
                .handle_clock(world.now, node(1), clock(&world, HOUR_US));
        }
        connect_ahead(&mut world, 0, 0, 9_999);
        connect_ahead(&mut world, 1, HOUR_US, uptime);
        run_to(&mut world, third_at);
        assert!(world.set.problem(node(1)).is_some());
        connect_ahead(&mut world, 2, HOUR_US, 9_999);
        let voters = [0, 1, 2].map(|index| world.set.problem(node(index)).is_none());
        assert_eq!(voters, [false, votes, true], "{uptime} s, {jumps}");
    }
}

/// The third clock agrees with the second one at first, and then it is set back.
#[test]
fn a_cleared_clock_is_announced_and_can_be_suspected_again() {
    let mut world = guarded(3, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    connect_ahead(&mut world, 1, HOUR_US, 9_999);
    run_to(&mut world, 100);
    connect_ahead(&mut world, 2, HOUR_US, 9_999);
    let votes = |it| matches!(it, Event::Node(it) if it.node == node(1) && it.problem.is_none());
    assert!(core::iter::from_fn(|| world.poll_event()).any(votes));
    world.down(2);
    connect_ahead(&mut world, 2, 0, 9_999);
    let cause = quarantine(&world, 1).cause;
    assert_matches!(cause, QuarantineCause::ClockApart(_));
}

/// The node that disagrees is down. Its clock may still be the right one.
#[test]
fn half_of_the_clocks_do_not_clear_a_clock_that_is_ahead() {
    for count in [2, 4] {
        let mut world = guarded(count, RestartCheck::Uptime);
        connect_ahead(&mut world, 0, 0, 9_999);
        connect_ahead(&mut world, 1, HOUR_US, 9_999);
        world.down(0);
        world.down(count - 1);
        connect_ahead(&mut world, count - 1, HOUR_US, 9_999);
        let cause = quarantine(&world, 1).cause;
        assert_matches!(cause, QuarantineCause::ClockApart(_));
    }
}

/// Otherwise the node would vote after the quarantine, although the restart check can't work there.
#[test]
fn a_quarantine_does_not_replace_a_refusal() {
    let mut world = guarded(1, RestartCheck::Uptime);
    let without_uptime = ServerInfo {
        clock: Some(clock(&world, 0)),
        ..ServerInfo::default()
    };
    world.ready_with(0, without_uptime);
    let jump = clock(&world, HOUR_US);
    world.set.handle_clock(world.now, node(0), jump);
    run_to(&mut world, 100_000);
    let problem = world.set.problem(node(0));
    assert_matches!(problem, Some(Problem::NeedsInfo(_)));
}

#[test]
fn a_quarantine_that_is_over_does_not_keep_a_clock_from_being_cleared() {
    for jumper in [1, 2] {
        let mut world = guarded(3, RestartCheck::Uptime);
        connect_ahead(&mut world, jumper, 0, 9_999);
        world
            .set
            .handle_clock(world.now, node(jumper), clock(&world, HOUR_US));
        run_to(&mut world, 100_000);
        world.down(jumper);
        for (index, ahead) in [0, HOUR_US, HOUR_US].into_iter().enumerate() {
            connect_ahead(&mut world, index, ahead, 9_999);
        }
        assert_eq!(world.set.problem(node(1)), None, "{jumper}");
    }
}

/// The first clock is slow. The client suspects the second one until it knows the third.
#[test]
fn a_single_try_asks_a_node_whose_clock_is_cleared() {
    // if the first server is young, no node votes until the third one connects
    for first_uptime in [9_999, 1] {
        let mut world = guarded(3, RestartCheck::Uptime);
        world.acquire(Wait::Try);
        for (index, ahead) in [0, HOUR_US, HOUR_US].into_iter().enumerate() {
            world.no_command();
            let uptime = if index == 0 { first_uptime } else { 9_999 };
            connect_ahead(&mut world, index, ahead, uptime);
        }
        assert_eq!(world.command(Operation::Acquire).to, nodes(&[1, 2]));
        world.no_event();
    }
}

/// Only the last node could show that the suspect clock is right. The nodes that have not been asked show nothing.
#[test]
fn a_single_try_fails_as_soon_as_no_node_can_clear_a_clock() {
    let mut world = guarded(5, RestartCheck::Uptime);
    world.acquire(Wait::Try);
    for (index, ahead) in [0, 0, HOUR_US].into_iter().enumerate() {
        connect_ahead(&mut world, index, ahead, 9_999);
    }
    world.down(3);
    world.no_event();
    world.down(4);
    failure(world.event());
}

/// The clock of the first node has jumped, so the key of the holder has expired there. A new client connects to this node first.
#[test]
fn a_node_is_not_asked_before_its_clock_is_compared() {
    let gone = NodeState::Down(Problem::Disconnected("gone".into()));
    for state in [None, Some(NodeState::Stalled), Some(gone)] {
        let mut world = guarded(3, RestartCheck::Uptime);
        connect_ahead(&mut world, 0, HOUR_US, 9_999);
        world.acquire(Wait::Try);
        if let Some(state) = state {
            world.set.handle_node(world.now, node(0), state);
        }
        connect_ahead(&mut world, 1, 0, 9_999);
        world.no_command();
        connect_ahead(&mut world, 2, 0, 9_999);
        assert_eq!(world.command(Operation::Acquire).to, nodes(&[1, 2]));
    }
}

/// The first grants come from nodes that have left since. The client can't compare the clock of the last node with theirs.
#[test]
fn a_node_that_connects_alone_does_not_join_a_round() {
    let mut world = guarded(3, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    connect_ahead(&mut world, 1, 0, 9_999);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::ConnectionLost);
    world.down(0);
    world.down(1);
    connect_ahead(&mut world, 2, HOUR_US, 9_999);
    world.no_command();
    assert_eq!(failure(world.event()).problems.len(), 2);
}

/// The clocks of the first two nodes have jumped, so the key of the holder has expired there. They agree with each other.
#[test]
fn a_wrong_clock_gives_no_vote_by_leaving_before_the_right_ones_connect() {
    let mut world = guarded(5, RestartCheck::Uptime);
    world.acquire(Wait::Try);
    for (index, ahead) in [HOUR_US, HOUR_US, 0, 0].into_iter().enumerate() {
        if index == 2 {
            world.down(0);
        }
        connect_ahead(&mut world, index, ahead, 9_999);
        while let Some(command) = world.next_command() {
            world.answer_all(&command, &Said::Done);
        }
    }
    world.no_event();
}

/// The clock of node 0 has jumped back. Only the third clock shows that, and its node was down when the round began.
#[test]
fn a_round_that_loses_a_grant_still_asks_the_node_that_has_just_connected() {
    let mut world = guarded(3, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, HOUR_US, 9_999);
    connect_ahead(&mut world, 2, HOUR_US, 9_999);
    world.down(1);
    world.set.handle_clock(world.now, node(0), clock(&world, 0));
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    connect_ahead(&mut world, 1, HOUR_US, 9_999);
    let second = world.command(Operation::Acquire);
    world.answer(1, &second, Said::Done);
    world.answer(2, &first, Said::Done);
    assert_eq!(acquired(world.event()).granted, nodes(&[1, 2]));
}

#[test]
fn a_grant_outlasts_a_new_connection_to_its_armed_node() {
    let mut world = guarded(3, RestartCheck::Strict);
    let connect = |world: &mut World, index| {
        connect_ahead(world, index, 0, 9_999);
        let arm = world.command(Operation::Arm);
        world.answer(index, &arm, Said::Done);
    };
    connect(&mut world, 0);
    connect(&mut world, 1);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.down(0);
    connect(&mut world, 0);
    world.answer(1, &command, Said::Done);
    acquired(world.event());
}

#[test]
fn the_quarantine_for_a_jump_before_the_connection_ends_too() {
    let mut world = guarded(1, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    world.down(0);
    let jump = clock(&world, HOUR_US);
    world.set.handle_clock(world.now, node(0), jump);
    connect_ahead(&mut world, 0, HOUR_US, 9_999);
    quarantine(&world, 0);
    run_to(&mut world, 100_000);
    assert_eq!(world.set.problem(node(0)), None);
}

/// A program around `Locks` may keep the second connection to a server, and go on reporting its state.
#[test]
fn a_stall_does_not_let_a_server_vote_twice() {
    let ready = || NodeState::Ready(up(9_999));
    for first in [ready(), NodeState::Connecting] {
        let mut world = guarded(2, RestartCheck::Uptime);
        world.set.handle_node(world.now, node(0), ready());
        for state in [first, NodeState::Stalled, ready()] {
            world.set.handle_node(world.now, node(1), state);
        }
        let problem = world.set.problem(node(1));
        assert_matches!(problem, Some(Problem::SameServer(_)));
    }
}

/// Two addresses were swapped, and the connection of the first node outlived that. Its vote may be in an open renewal.
#[test]
fn a_server_has_no_second_vote_after_its_first_node_has_found_another_server() {
    let mut world = guarded(3, RestartCheck::Uptime);
    for server in *b"abc" {
        world.down(0);
        assert_eq!(connect_to(&mut world, 0, server), None);
    }
    let changed = Some(Problem::AddressChanged("n0".into()));
    assert_eq!(connect_to(&mut world, 1, b'a'), changed);
    run_to(&mut world, 31_000);
    assert_eq!(connect_to(&mut world, 1, b'a'), None);
}

/// The keys of the second node have expired early. They do not come back if a clock changes later.
#[test]
fn clocks_that_change_do_not_clear_a_clock_that_was_ahead() {
    let changes: [fn(&mut World); 2] = [
        // it is corrected
        |world| {
            world.down(1);
            connect_ahead(world, 1, 0, 9_999);
        },
        // the first clock jumps to its time
        |world| {
            world
                .set
                .handle_clock(world.now, node(0), clock(world, HOUR_US));
        },
    ];
    let causes = changes.map(|change| {
        let mut world = guarded(3, RestartCheck::Uptime);
        connect_ahead(&mut world, 0, 0, 9_999);
        connect_ahead(&mut world, 1, HOUR_US, 9_999);
        run_to(&mut world, 1_000);
        change(&mut world);
        connect_ahead(&mut world, 2, 0, 9_999);
        quarantine(&world, 1).cause
    });
    assert_matches!(causes[0], QuarantineCause::ClockFellBehind(_));
    assert_matches!(causes[1], QuarantineCause::ClockApart(_));
}

/// The allowance between two readings is less than a microsecond.
#[test]
fn drift_is_no_jump_for_a_client_that_reads_the_clock_often() {
    let mut world = guarded(1, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    for us in (0..1_000_000).step_by(90) {
        world.now = at(0) + core::time::Duration::from_micros(us);
        let half_a_percent_fast = clock(&world, us / 200);
        world
            .set
            .handle_clock(world.now, node(0), half_a_percent_fast);
    }
    assert_eq!(world.set.problem(node(0)), None);
}

#[test]
fn a_clock_far_from_the_others_is_reported_once() {
    let mut world = guarded(3, RestartCheck::Uptime);
    for (index, ahead) in [0, 0, HOUR_US].into_iter().enumerate() {
        while world.poll_event().is_some() {}
        connect_ahead(&mut world, index, ahead, 9_999);
    }
    assert_matches!(world.poll_event(), Some(Event::Node(_)));
    assert_eq!(world.poll_event(), None);
}

#[test]
fn a_missing_permission_outlasts_a_clock_jump() {
    let mut world = guarded(1, RestartCheck::Uptime);
    let info = |world: &World, ahead| ServerInfo {
        cannot_run_scripts: Some(quorlock_core::ServerError::new(b"NOPERM no")),
        clock: Some(clock(world, ahead)),
        ..up(1_000)
    };
    world.ready_with(0, info(&world, 0));
    world.down(0);
    world.ready_with(0, info(&world, 5_000_000));
    assert_matches!(world.set.problem(node(0)), Some(Problem::NeedsScripts(_)));
    run_to(&mut world, 40_000);
    let problem = world.set.problem(node(0));
    assert_matches!(problem, Some(Problem::NeedsScripts(_)), "after the timer");
}

/// The refusal and the repeated round have the same time, but that round has not asked the node.
#[test]
fn an_error_names_the_quarantine_that_began_with_a_refused_token() {
    let mut config = crate::support::config(1);
    (config.restart_check, config.fencing) = (RestartCheck::Uptime, quorlock_core::Fencing::On);
    config.max_ttl = Ttl::from_millis(30_000);
    let mut world = World::unconnected(&config);
    let facts = ahead(&world, 0);
    world.ready_with(0, facts);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.now = at(10);
    let jumped = clock(&world, 3_000_000);
    world.set.handle_clock(world.now, node(0), jumped);
    world.answer(0, &command, Said::TokenTooLow(command.token.unwrap().get()));
    let problems = failure(world.event()).problems;
    let is_named = matches!(problems[..], [(_, Problem::Quarantined(_))]);
    assert!(is_named, "{problems:?}");
}

#[test]
fn the_quarantine_after_a_jump_outlasts_a_connection_without_info() {
    let mut world = guarded(1, RestartCheck::Uptime);
    world.ready_with(0, ahead(&world, 0));
    let jumped = clock(&world, 60_000_000);
    world.set.handle_clock(world.now, node(0), jumped);
    quarantine(&world, 0);
    world.down(0);
    world.ready_with(0, ServerInfo::default());
    run_to(&mut world, 100);
    world.down(0);
    world.ready_with(0, ahead(&world, 60));
    quarantine(&world, 0);
}

#[test]
fn a_replaced_server_is_noticed_after_a_connection_without_info() {
    let mut world = guarded(1, RestartCheck::Strict);
    connect_armed(&mut world, b'a');
    world.down(0);
    world.ready_with(0, ServerInfo::default());
    run_to(&mut world, 100);
    world.down(0);
    connect_armed(&mut world, b'b');
    quarantine(&world, 0);
}

/// Node 0 is slow, so node 1 is suspected. It fails over, and then node 2 agrees with it.
#[test]
fn a_suspected_clock_is_still_cleared_after_a_failover() {
    let mut world = guarded(3, RestartCheck::Uptime);
    connect_ahead(&mut world, 0, 0, 9_999);
    for server in *b"ab" {
        world.down(1);
        let info = ServerInfo {
            clock: Some(clock(&world, HOUR_US)),
            run_id: RunId::new(&[server; 40]),
            ..up(9_999)
        };
        world.ready_with(1, info);
    }
    connect_ahead(&mut world, 2, HOUR_US, 9_999);
    let votes = [0, 1, 2].map(|it| world.set.problem(node(it)).is_none());
    assert_eq!(votes, [false, true, true]);
}

/// Node 2 went down during its quarantine. Long after that, it is back with a new server, whose clock agrees with node 1.
#[test]
fn a_quarantine_that_has_ended_does_not_keep_a_new_server_from_clearing_a_clock() {
    let mut world = guarded(3, RestartCheck::Uptime);
    connect_ahead(&mut world, 2, 0, 9_999);
    let jumped = clock(&world, HOUR_US);
    world.set.handle_clock(world.now, node(2), jumped);
    world.down(2);
    run_to(&mut world, 1_000_000);
    connect_ahead(&mut world, 0, 0, 9_999);
    connect_ahead(&mut world, 1, HOUR_US, 9_999);
    let info = ServerInfo {
        clock: Some(clock(&world, HOUR_US)),
        run_id: RunId::new(&[b'b'; 40]),
        ..up(25)
    };
    world.ready_with(2, info);
    assert_eq!(world.set.problem(node(1)), None);
}

/// The clock may have jumped before the client connected, and the armed key survives a jump.
#[test]
fn an_armed_node_does_not_vote_if_its_clock_is_far_from_the_others() {
    let mut world = guarded(3, RestartCheck::Strict);
    for (index, ahead_us) in [0, 0, HOUR_US].into_iter().enumerate() {
        connect_ahead(&mut world, index, ahead_us, 9_999);
        let arm = world.command(Operation::Arm);
        world.answer(index, &arm, Said::Done);
    }
    let cause = quarantine(&world, 2).cause;
    assert_matches!(cause, QuarantineCause::ClockApart(_));
}

/// A world whose only node is not connected yet. The longest lease is 30 s, and clocks may drift by `ppm`.
fn with_drift(ppm: u32) -> World {
    let mut config = config(1);
    config.restart_check = RestartCheck::Uptime;
    (config.max_ttl, config.drift.ppm) = (Ttl::from_millis(30_000), ppm);
    World::unconnected(&config)
}

/// Clocks may differ by 20 % and 2 ms. After a start, the uptime may also be a second too high.
#[test]
fn a_quarantine_allows_for_the_configured_drift() {
    for (uptime, jump_us, left_ms) in [(0, 0, 37_214), (9_999, 3_000_000, 36_002)] {
        let mut world = with_drift(200_000);
        connect_ahead(&mut world, 0, 0, uptime);
        let sample = clock(&world, jump_us);
        world.set.handle_clock(world.now, node(0), sample);
        assert_eq!(quarantine(&world, 0).left, millis(left_ms));
    }
}

/// The server's clock gains a second in ten.
#[test]
fn a_clock_that_gains_less_than_the_configured_drift_has_not_jumped() {
    for (ppm, has_jumped) in [(50_000, true), (200_000, false)] {
        let mut world = with_drift(ppm);
        connect_ahead(&mut world, 0, 0, 9_999);
        world.now = at(10_000);
        let sample = clock(&world, 1_000_000);
        world.set.handle_clock(world.now, node(0), sample);
        let problem = world.set.problem(node(0));
        assert_eq!(problem.is_some(), has_jumped, "{problem:?}");
    }
}
