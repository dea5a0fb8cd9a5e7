//! Waiters that get a message when a lock is free.

use crate::support::{Command, Said};
use quorlock_core::{
    Config, Wait,
    commands::{Operation, ServerInfo},
};

use super::{World, at, config, held, node};

pub(crate) const CHANNEL: &[u8] = b"key:quorlock-free:{key}";
/// The lease of the holder, in ms. Waiters with a subscription do not wait for its end.
pub(crate) const LEFT: u64 = 400;

pub(crate) fn connect(world: &mut World, index: usize) {
    let facts = ServerInfo {
        can_kill: true,
        pushes: true,
        ..ServerInfo::default()
    };
    world.ready_with(index, facts);
    while world.poll_event().is_some() {}
}

/// `count` nodes that can send messages.
pub(crate) fn world(count: usize) -> World {
    world_of(&config(count))
}

pub(crate) fn world_of(config: &Config) -> World {
    let mut world = World::unconnected(config);
    for index in 0..config.nodes.len() {
        connect(&mut world, index);
    }
    world
}

pub(crate) fn free(world: &mut World, index: usize) {
    let now = world.now;
    world.set.handle_message(now, node(index), CHANNEL, b"free");
}

/// A waiter for a lock that another client holds on all nodes. It was refused, has subscribed, and was refused again.
pub(crate) fn waiting(count: usize) -> World {
    waiting_in(world(count))
}

pub(crate) fn waiting_in(mut world: World) -> World {
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first);
    let listen = world.command(Operation::Subscribe);
    world.answer_all(&listen, &Said::Done);
    let second = world.command(Operation::Acquire);
    refuse(&mut world, &second);
    world.no_command();
    world
}

/// Checks that the waiter asks once before [`LEFT`] is over, in case the holder renews. The nodes refuse, and show no renewal.
pub(crate) fn await_next_poll(world: &mut World) {
    assert!(!asks_by(world, LEFT * 3 / 8 - 1));
    assert!(asks_by(world, LEFT * 3 / 4));
    let command = world.last.clone().unwrap();
    world.now = at(LEFT * 3 / 4);
    refuse_for(world, &command, LEFT / 4);
}

/// Lets every node refuse a round, and ignores the releases of the lost round.
pub(crate) fn refuse(world: &mut World, command: &Command) {
    refuse_for(world, command, LEFT);
}

fn refuse_for(world: &mut World, command: &Command, left: u64) {
    let mut later = Vec::new();
    for node in command.to {
        world.answer(node.index(), command, held(left));
        while let Some(command) = world.poll_command() {
            later.push(command);
        }
    }
    later.retain(|command| command.operation() != Operation::Release);
    world.put_back(later);
}

/// Whether the waiter asks again by `millis`. Skips the releases of lost rounds, and panics at any other command.
#[track_caller]
pub(crate) fn asks_by(world: &mut World, millis: u64) -> bool {
    loop {
        match world.next_command().map(|it| it.operation()) {
            Some(Operation::Acquire) => return true,
            Some(Operation::Release) => {}
            Some(other) => panic!("an unexpected command: {other:?}"),
            None if world.set.poll_timeout().is_some_and(|it| it <= at(millis)) => {
                let earlier = world.events.len();
                world.run_to(millis);
                // a waiter that has failed would not ask either
                assert_eq!(world.events.get(earlier), None);
            }
            None => {
                world.now = world.now.max(at(millis));
                return false;
            }
        }
    }
}
