//! Tests `unlock` at random times, while clients compete for the lock and nodes fail.

use core::time::Duration;

use quorlock_driver::{Client, FencingToken, LockStatus, LostCause, Owner};
use quorlock_simulation::hosts::Hosts;

use crate::{SECOND, always, within};

const END: Duration = Duration::from_mins(2);

/// The default lease.
const LEASE: Duration = Duration::from_secs(10);

/// One time that a client has held the lock.
#[derive(Debug)]
struct Hold {
    owner: Owner,
    token: Option<FencingToken>,
    requested: Duration,
    granted: Duration,
    /// When the client has released the lock, or was told of its loss.
    ended: Duration,
    was_deleted: bool,
}

/// One call of `unlock`.
#[derive(Debug)]
struct Unlock {
    found: LockStatus,
    result: LockStatus,
    ended: Duration,
}

impl Unlock {
    /// Whether `unlock` had to take this owner for the holder. That includes an owner whose other nodes have not answered.
    fn has_found(&self, owner: Owner) -> bool {
        let mut stored = self.found.nodes.iter().flat_map(|(_, it)| it);
        stored.any(|it| it.owner.as_deref() == Some(&owner.text())) && may_hold(&self.found, owner)
    }

    /// Whether `unlock` has reported that it took the lock away from this owner.
    fn has_removed(&self, owner: Owner) -> bool {
        self.has_found(owner) && !may_hold(&self.result, owner)
    }
}

fn may_hold(status: &LockStatus, owner: Owner) -> bool {
    status.may_be_held_by(&owner.text(), status.nodes.len() / 2 + 1)
}

async fn compete(world: Hosts, client: Client) -> Vec<Hold> {
    let mut holds = Vec::new();
    while world.time() < END {
        world.sleep(world.random(SECOND)).await;
        let requested = world.time();
        let Ok(guard) = client.lock("key").acquire_within(LEASE).await else {
            continue;
        };
        let granted = world.time();
        let lost = within(&world, world.random(LEASE * 2), guard.lost()).await;
        let cause = lost.map(|it| it.cause);
        holds.push(Hold {
            owner: guard.owner(),
            token: guard.token(),
            requested,
            granted,
            ended: world.time(),
            was_deleted: matches!(cause, Some(LostCause::KeyMissing | LostCause::Overtaken)),
        });
    }
    holds
}

/// With `by_hand`, the operator deletes the key without comparing its owner.
async fn unlock_often(world: Hosts, nodes: usize, by_hand: bool) -> Vec<Unlock> {
    let operator = world.builder().build().unwrap();
    let mut unlocks = Vec::new();
    while world.time() < END {
        world.sleep(world.random(LEASE)).await;
        let found = operator.inspect("key").await.unwrap();
        if by_hand {
            (0..nodes).for_each(|node| world.delete(node, "key"));
        }
        let result = operator.unlock_owners("key", &found).await.unwrap();
        let ended = world.time();
        unlocks.push(Unlock {
            found,
            result,
            ended,
        });
    }
    unlocks
}

async fn disturb(world: Hosts, nodes: usize) {
    loop {
        for node in 0..nodes {
            world.sleep(world.random(LEASE)).await;
            let span = world.random(SECOND * 3);
            match world.random(SECOND).as_micros() % 3 {
                0 => world.freeze(node, span),
                1 => world.clog(node, span),
                _ => world.cut(node),
            }
        }
    }
}

/// Runs four clients and an operator.
fn history(seed: u64, by_hand: bool) -> (Vec<Hold>, Vec<Unlock>) {
    let round_trips: &[u64] = match seed % 6 {
        0 => &[0],
        1 => &[0, 0, 0],
        2 => &[0, 40, 150],
        3 => &[0, 0, 0, 0],
        4 => &[0, 0, 80, 80],
        _ => &[0, 5, 20, 60, 150],
    };
    let nodes = round_trips.len();
    let world = Hosts::new(nodes, seed).distant(round_trips).rough();
    let world = if seed % 12 < 6 { world.uneven() } else { world };
    let client = |_| world.spawn(compete(world.clone(), world.builder().build().unwrap()));
    let clients: Vec<_> = (0..4).map(client).collect();
    let _trouble = world.spawn(disturb(world.clone(), nodes));
    let unlocks = world.run(unlock_often(world.clone(), nodes, by_hand));
    let holds: Vec<_> = clients.into_iter().flat_map(|it| world.run(it)).collect();
    assert!(holds.iter().any(|it| it.was_deleted), "seed {seed}");
    (holds, unlocks)
}

/// Returns a hold that was harmed, although `unlock` has not found its owner: it has lost its key, or overlaps with another such hold.
fn bystander<'a>(holds: &'a [Hold], unlocks: &[Unlock]) -> Option<&'a Hold> {
    let is_bystander = |hold: &&Hold| !unlocks.iter().any(|it| it.has_found(hold.owner));
    let bystanders: Vec<_> = holds.iter().filter(is_bystander).collect();
    let overlaps = |hold: &Hold| {
        let mut others = bystanders.iter().filter(|it| it.owner != hold.owner);
        others.any(|it| (hold.granted..hold.ended).contains(&it.granted))
    };
    bystanders
        .iter()
        .copied()
        .find(|it| it.was_deleted || overlaps(it))
}

#[test]
fn unlock_ends_only_the_hold_that_it_has_found_and_tokens_still_rise() {
    assert!(always(|seed| {
        let (holds, unlocks) = history(seed, false);
        for hold in &holds {
            let mut later = holds.iter().filter(|it| hold.granted < it.requested);
            assert!(
                later.all(|it| hold.token < it.token),
                "seed {seed}: {hold:?}"
            );
            for unlock in unlocks.iter().filter(|it| it.has_removed(hold.owner)) {
                let has_ended = hold.ended <= unlock.ended + LEASE;
                assert!(has_ended, "seed {seed}: {hold:?} has survived {unlock:?}");
            }
        }
        let harmed = bystander(&holds, &unlocks);
        println!("seed {seed}: {harmed:?}");
        harmed.is_none()
    }));
}

#[test]
fn deleting_the_key_by_hand_harms_other_holders() {
    assert!(!always(|seed| {
        let (holds, unlocks) = history(seed, true);
        bystander(&holds, &unlocks).is_none()
    }));
}
