//! Several callers that want the same keys: each gets them, in any order of messages, and none holds a key while it waits
//! without a limit (the [`World`] asserts that).
#![allow(
    clippy::disallowed_types,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    missing_docs,
    reason = "tests fail by panicking"
)]

mod world;

use core::time::Duration;
use std::collections::HashSet;

use self::world::World;

/// How long a caller waits for a key while it holds others.
const PATIENCE: Duration = Duration::from_secs(1);

/// In every state that two callers can reach within 44 events, both are done or a further step is possible. With an endless patience,
/// a caller never waits for a key while it holds another one.
#[test]
fn no_order_of_events_leads_to_a_deadlock() {
    let states = crossed_callers(Duration::MAX, 44);
    let ends: Vec<_> = states.iter().filter(|it| it.steps().is_empty()).collect();
    for world in &ends {
        assert_eq!(world.done(), 2, "deadlock: {world:?}");
    }
    let (states, ends) = (states.len(), ends.len());
    assert!(states > 5_000 && ends > 20, "{states} states, {ends} ends");
}

/// With a limited patience, each caller may hold one key and wait for the other one.
#[test]
fn callers_that_wait_for_each_other_both_get_their_keys() {
    let mut states = crossed_callers(PATIENCE, 16);
    states.retain(World::is_circular_wait);
    assert!(!states.is_empty(), "they never wait for each other");
    for mut world in states {
        let are_done = (0..10_000).any(|_| {
            world.tick(1);
            world.done() == 2
        });
        assert!(are_done, "deadlock: {world:?}");
    }
}

/// All states that at most `depth` events can lead to, if two callers want two keys in crossed order.
fn crossed_callers(patience: Duration, depth: usize) -> HashSet<World> {
    let first = World::new(2, &[vec![0, 1], vec![1, 0]], 1, patience, 0);
    let mut known = HashSet::from([first.clone()]);
    let mut reached = vec![first];
    for _ in 0..depth {
        let mut next = Vec::new();
        for world in reached {
            for step in world.steps() {
                let mut world = world.clone();
                world.take(step);
                if known.insert(world.clone()) {
                    next.push(world);
                }
            }
        }
        reached = next;
    }
    known
}

/// Twelve callers want two or three of five keys, ten times each. Events happen in a random order.
#[test]
fn each_caller_of_a_crowd_gets_its_keys() {
    for seed in 0..20 {
        let mut random = Random(seed);
        let wanted: Vec<Vec<usize>> = (0..12).map(|_| keys(&mut random)).collect();
        let mut world = World::new(5, &wanted, 10, Duration::MAX, seed);
        let mut steps = 0;
        while world.done() < wanted.len() {
            let possible = world.steps();
            assert!(!possible.is_empty(), "seed {seed}: deadlock: {world:?}");
            world.take(possible[random.below(possible.len())]);
            steps += 1;
            assert!(
                steps < 200_000,
                "seed {seed}: only {} are done",
                world.done()
            );
        }
    }
}

/// All messages take the same time, so two callers are refused at the same moment. Only their random pauses separate them.
#[test]
fn two_callers_do_not_refuse_each_other_without_end() {
    let mut longest = 0;
    for seed in 0..500 {
        let mut world = World::new(2, &[vec![0, 1], vec![1, 0]], 1, PATIENCE, seed);
        let mut ticks = 0;
        while world.done() < 2 {
            world.tick(1);
            ticks += 1;
            assert!(ticks < 1_000, "seed {seed}: they still refuse each other");
        }
        longest = longest.max(ticks);
    }
    assert!(longest > 20, "the callers never refused each other");
}

/// Others always wait for each of the two keys, so a single try is never granted.
#[test]
fn two_busy_keys_are_granted_together() {
    for seed in 0..100 {
        let alone = [0, 0, 0, 1, 1, 1].map(|key| vec![key]);
        let wanted = [&[vec![0, 1]], &alone[..]].concat();
        let mut world = World::new(2, &wanted, 1_000, PATIENCE, seed);
        let has_both = (0..1_000).any(|_| {
            world.tick(1);
            world.has_all(0)
        });
        assert!(has_both, "seed {seed}: not in a second");
    }
}

/// Two or three of five keys, in any order.
fn keys(random: &mut Random) -> Vec<usize> {
    let mut keys: Vec<usize> = (0..5).collect();
    for place in (1..keys.len()).rev() {
        keys.swap(place, random.below(place + 1));
    }
    keys.truncate(2 + random.below(2));
    keys
}

/// xorshift64*; source: Vigna, "An experimental exploration of Marsaglia's xorshift generators, scrambled", 2016.
struct Random(u64);

impl Random {
    fn below(&mut self, count: usize) -> usize {
        let mut x = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        x ^= x >> 12;
        x ^= x << 25;
        x ^= x >> 27;
        self.0 = x;
        (x.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % count
    }
}
