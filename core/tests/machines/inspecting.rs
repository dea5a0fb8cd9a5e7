//! Tests `inspect`, which reads who holds a lock.

use core::assert_matches;

use bytes::Bytes;
use quorlock_core::{
    CommandError, Event, InspectFor, Owner, Problem, Quorum, RequestError, StoredLock,
    commands::{Answer, CommandId, Operation},
    event::{Holder, Inspected},
};

use crate::support::{Said, World, at, config, failed, millis, node};

fn stored(owner: &'static str) -> StoredLock {
    StoredLock {
        owner: Some(Bytes::from(owner)),
        left: Some(millis(500)),
    }
}

/// Starts an inspection, and returns the id of its command.
fn inspect(world: &mut World, purpose: InspectFor) -> CommandId {
    world.set.inspect(world.now, "key", purpose, 0).unwrap();
    world.command(Operation::Inspect).id
}

fn inspected(world: &mut World) -> Inspected {
    match world.event() {
        Event::Inspected(inspected) => inspected,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_node_is_asked_and_the_answers_come_together() {
    let mut world = World::new(3);
    world.down(1);
    world
        .set
        .inspect(world.now, "key", InspectFor::Holder, 5)
        .unwrap();
    let command = world.command(Operation::Inspect);
    assert_eq!(command.to.len(), 2);
    let answer = Answer::Inspect(Ok(stored("a")));
    world
        .set
        .handle_answer(at(3), node(2), command.id, answer.clone());
    world.no_event();
    world
        .set
        .handle_answer(at(4), node(0), command.id, answer.clone());
    let found = inspected(&mut world);
    assert_eq!((found.user_data, found.needed), (5, 2));
    let answers: Vec<_> = found
        .nodes
        .iter()
        .map(|(node, it)| (node.index(), it))
        .collect();
    let down = Err(CommandError::NotSent(Problem::Disconnected("gone".into())));
    assert_eq!(
        answers,
        [(0, &Ok(stored("a"))), (1, &down), (2, &Ok(stored("a")))]
    );
    let (owner, left) = (Bytes::from("a"), Some(millis(500)));
    assert_eq!(found.holder(), Holder::Held { owner, left });
    // a second reply of a node is ignored
    world.set.handle_answer(at(5), node(0), command.id, answer);
    world.no_event();
}

#[test]
fn a_silent_node_is_not_waited_for_without_end() {
    let mut world = World::new(3);
    world
        .set
        .inspect(world.now, "key", InspectFor::Holder, 0)
        .unwrap();
    let command = world.command(Operation::Inspect);
    for index in [0, 1] {
        let answer = Answer::Inspect(Ok(StoredLock::default()));
        world
            .set
            .handle_answer(at(1), node(index), command.id, answer);
    }
    world.run_to(200);
    world.no_event();
    world.run_to(201);
    let found = inspected(&mut world);
    assert_eq!(found.holder(), Holder::Free);
    assert_eq!(
        found.nodes[2].1,
        Err(CommandError::NotSent(Problem::Silent))
    );
}

#[test]
fn a_late_error_does_not_prolong_the_wait_for_a_silent_node() {
    let mut world = World::new(5);
    let id = inspect(&mut world, InspectFor::Holder);
    for index in 0..3 {
        let answer = Answer::Inspect(Ok(stored("a")));
        world.set.handle_answer(at(1), node(index), id, answer);
    }
    let error = Answer::Inspect(Err(CommandError::ConnectionLost));
    world.set.handle_answer(at(190), node(3), id, error);
    assert_eq!(world.set.poll_timeout(), Some(at(201)));
}

/// If the first two nodes disagree, the third one decides.
#[test]
fn the_timer_gives_the_last_node_more_time_if_its_answer_matters() {
    for (second, timeout) in [("a", 201), ("b", 800)] {
        let mut world = World::new(3);
        let id = inspect(&mut world, InspectFor::Holder);
        for (index, owner) in [(0, "a"), (1, second)] {
            let answer = Answer::Inspect(Ok(stored(owner)));
            world.set.handle_answer(at(1), node(index), id, answer);
        }
        assert_eq!(world.set.poll_timeout(), Some(at(timeout)));
    }
}

#[test]
fn a_look_for_a_mark_ends_when_a_quorum_lacks_it() {
    let mark = StoredLock {
        owner: Some(Bytes::copy_from_slice(&Owner::DONE.text())),
        ..stored("")
    };
    for answers in [
        vec![stored("a"), stored("b")],
        vec![mark, stored("a"), StoredLock::default()],
    ] {
        let mut world = World::new(3);
        let id = inspect(&mut world, InspectFor::Mark);
        for (index, stored) in answers.into_iter().enumerate() {
            world.no_event();
            let answer = Answer::Inspect(Ok(stored));
            world.set.handle_answer(at(1), node(index), id, answer);
        }
        assert!(inspected(&mut world).lacks_mark());
    }
}

#[test]
fn a_client_that_closes_answers_what_is_pending() {
    let mut world = World::new(1);
    world
        .set
        .inspect(world.now, "key", InspectFor::Holder, 0)
        .unwrap();
    world.set.close(world.now, at(10));
    assert_eq!(inspected(&mut world).holder(), Holder::Unknown);
    assert_matches!(world.event(), Event::Closed(_));
    let late = world.set.inspect(world.now, "key", InspectFor::Holder, 0);
    assert_eq!(late, Err(RequestError::Closed));
}

#[test]
fn pending_questions_are_limited() {
    let mut config = config(1);
    config.limits.in_flight = 4;
    let mut world = World::with(&config);
    for _ in 0..4 {
        world
            .set
            .inspect(world.now, "key", InspectFor::Holder, 0)
            .unwrap();
    }
    let refused = world.set.inspect(world.now, "key", InspectFor::Holder, 0);
    assert_eq!(refused, Err(RequestError::TooManyInspections { limit: 4 }));
    // the node never answers, so the inspections time out and make room
    world
        .set
        .handle_timeout(world.now + config.timing.round_timeout);
    for _ in 0..4 {
        world.command(Operation::Inspect);
        assert_eq!(inspected(&mut world).holder(), Holder::Unknown);
    }
    inspect(&mut world, InspectFor::Holder);
}

#[test]
fn an_inspection_takes_no_longer_than_a_round() {
    let mut config = config(3);
    config.timing.round_timeout = millis(100);
    let mut world = World::with(&config);
    let id = inspect(&mut world, InspectFor::Holder);
    for (index, owner) in [(0, "a"), (1, "b")] {
        let answer = Answer::Inspect(Ok(stored(owner)));
        world.set.handle_answer(at(1), node(index), id, answer);
    }
    assert_eq!(world.set.poll_timeout(), Some(at(100)));
}

/// All marks look alike. A later release could delete the mark of the next run, and the job would run once more.
#[test]
fn the_mark_of_a_job_is_unlocked_now_or_never() {
    let mut world = World::new(3);
    world.down(2);
    world.set.unlock(world.now, "key", Owner::DONE).unwrap();
    let command = world.command(Operation::Release);
    world.answer(0, &command, failed("LOADING the dataset"));
    world.answer(1, &command, Said::ConnectionLost);
    world.down(1);
    world.ready(1);
    world.ready(2);
    world.no_event();
    world.run_to(2_000);
    assert_eq!(world.now, at(2_000));
    world.no_command();
}

#[test]
fn a_holder_needs_the_configured_quorum() {
    let mut config = config(5);
    config.quorum = Quorum::Votes(4);
    let mut world = World::with(&config);
    let id = inspect(&mut world, InspectFor::Holder);
    for index in 0..5 {
        let lock = if index < 3 {
            stored("a")
        } else {
            StoredLock::default()
        };
        world
            .set
            .handle_answer(at(1), node(index), id, Answer::Inspect(Ok(lock)));
    }
    assert_eq!(
        inspected(&mut world).holder(),
        Holder::Blocked(Some(millis(500)))
    );
}
