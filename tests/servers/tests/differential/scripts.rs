//! Random calls of the scripts, in the form that clients use, with arguments near the limits of every rule.

use fastrand::Rng;
use quorlock_core::server::script::{
    ACQUIRE, ACQUIRE_FAIR, ALL, ARM, EXTEND, HANDOVER, INSPECT, RELEASE, RELEASE_FAIR,
};

use crate::commands::{choose, command, key, owner};
use crate::pair::Command;
use crate::queues;
use crate::scene::Scene;

/// Members of the sorted set with the token counters.
pub(crate) const COUNTERS: [&str; 2] = ["31c3", "0"];

/// Run ids of a server. Most calls that arm a node use the first one.
const LIVES: [&str; 2] = ["f00d", "beef"];
/// The longest leases in ms. They are short, so that quarantines end during a run.
const LONGEST: [&str; 2] = ["40", "5"];
/// How far tokens may be ahead of the server's time, in µs.
const LEADS: [i64; 4] = [0, 1, 1_000, 250_000];

/// A call of a random script.
pub(crate) fn random(rng: &mut Rng, scene: &Scene) -> Command {
    let script = choose(rng, &ALL);
    let mut call = match rng.u8(..12) {
        0 => command("EVAL", [script.text.into()]),
        1 => command("EVALSHA", [script.sha.to_ascii_uppercase().into()]),
        _ => command("EVALSHA", [script.sha.into()]),
    };
    let (keys, arguments) = if script == ACQUIRE {
        let locks = locks(rng);
        claim(rng, scene, &locks)
    } else if script == HANDOVER {
        hand_over(rng, scene)
    } else if script == ACQUIRE_FAIR {
        let lock = [key(rng)];
        let claim = claim(rng, scene, &lock);
        queues::acquire(rng, claim)
    } else if script == RELEASE {
        release(rng)
    } else if script == RELEASE_FAIR {
        queues::release(rng)
    } else if script == ARM {
        (vec![guard_key(rng)], arm(rng))
    } else if script == EXTEND || script == INSPECT {
        // `INSPECT` ignores these arguments
        (locks(rng), vec![owner(rng), lease(rng)])
    } else {
        panic!("add the arguments of this script here:\n{}", script.text)
    };
    // the server refuses a wrong number of keys before the script runs
    call.push(match rng.u8(..60) {
        0 => choose(rng, &["", "x", "-1", "99", "1.5"]).into(),
        _ => keys.len().to_string().into(),
    });
    call.extend(keys);
    call.extend(arguments);
    call
}

/// One to three locks. Sometimes one of them appears twice.
fn locks(rng: &mut Rng) -> Vec<Vec<u8>> {
    let count = choose(rng, &[1, 1, 2, 3]);
    (0..count).map(|_| key(rng)).collect()
}

/// The keys and arguments of an acquisition, with any optional parts.
fn claim(rng: &mut Rng, scene: &Scene, locks: &[Vec<u8>]) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let mut keys = locks.to_vec();
    let mut arguments = vec![owner(rng), lease(rng), deadline(rng, scene)];
    arguments.push(if rng.bool() {
        keys.push(guard_key(rng));
        match rng.u8(..4) {
            0 => guard(rng),
            _ => ["A:", LIVES[0], ":", LONGEST[0]].concat().into(),
        }
    } else {
        Vec::new()
    });
    arguments.push(if rng.bool() {
        keys.push(usually(rng, "fence"));
        token(rng, scene)
    } else {
        Vec::new()
    });
    arguments.push(lead(rng));
    arguments.extend(locks.iter().map(|_| choose(rng, &COUNTERS).into()));
    (keys, arguments)
}

/// The keys and arguments of a handover: those of an acquisition, and the owner that releases the lock.
fn hand_over(rng: &mut Rng, scene: &Scene) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let locks = locks(rng);
    let (keys, mut arguments) = claim(rng, scene, &locks);
    let kind = choose(rng, &["0", "0", "1", "2"]);
    if kind == "2" && rng.bool() {
        // the deadline of a mark, near its shortest length
        arguments[2] = spell(scene.micros() + rng.i64(1_998_000..2_003_000));
    }
    arguments.extend([owner(rng), kind.into()]);
    arguments.extend(locks.iter().map(|_| b"channel".into()));
    if rng.bool() {
        arguments.push(b"sharded".into());
    }
    (keys, arguments)
}

/// The keys and arguments of a release. The locks may have several owners.
fn release(rng: &mut Rng) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let keys = locks(rng);
    let mut arguments: Vec<_> = keys.iter().map(|_| owner(rng)).collect();
    if keys.len() > 1 && rng.bool() {
        return (keys, arguments);
    }
    arguments.extend(keys.iter().map(|_| b"channel".to_vec()));
    if rng.bool() {
        arguments.push(b"sharded".into());
    }
    (keys, arguments)
}

/// A call of `acquire.lua` by `owner`, for locks whose counters are those of [`COUNTERS`].
fn acquire(locks: &[&Vec<u8>], lease: &str, (token, lead): (Option<i64>, i64)) -> Command {
    let mut keys: Vec<Vec<u8>> = locks.iter().copied().cloned().collect();
    keys.extend(token.map(|_| b"fence".into()));
    let mut acquire = command("EVAL", [ACQUIRE.text.into(), keys.len().to_string().into()]);
    acquire.extend(keys);
    acquire.extend(["owner", lease, "0", ""].map(Into::into));
    acquire.extend([token.map_or(Vec::new(), spell), spell(lead)]);
    acquire.extend(COUNTERS.iter().take(locks.len()).map(|&name| name.into()));
    acquire
}

/// Two tenures of a lock. The second one has a token near that of the first.
pub(crate) fn tenures(rng: &mut Rng, scene: &Scene) -> Vec<Command> {
    let (lock, lead) = (key(rng), choose(rng, &LEADS));
    let free = command("DEL", [lock.clone()]);
    let first = scene.micros() + lead;
    let second = first + rng.i64(-1..=1);
    let [first, second] =
        [first, second].map(|token| acquire(&[&lock], "1000", (Some(token), lead)));
    vec![free.clone(), first, free, second]
}

/// Two locks with different counters, and an owner that locks both with a token near the higher one.
pub(crate) fn two_counters(rng: &mut Rng, scene: &Scene) -> Vec<Command> {
    let (one, other) = (key(rng), key(rng));
    let now = scene.micros();
    let lead = 1_000;
    let counters = [now - rng.i64(0..3), now - rng.i64(0..3)];
    let highest = counters[0].max(counters[1]);
    let token = if rng.bool() {
        highest + rng.i64(-1..=1)
    } else {
        now + lead + rng.i64(-1..=1)
    };
    let acquire = acquire(&[&one, &other], "1000", (Some(token), lead));
    let mut commands = vec![command("DEL", [one, other, b"fence".into()])];
    for (counter, name) in counters.into_iter().zip(COUNTERS) {
        commands.push(command(
            "ZADD",
            [b"fence".into(), spell(counter), name.into()],
        ));
    }
    commands.push(acquire);
    commands
}

/// An owner acquires several locks, and some of them expire before it asks for all of them again. Another owner may come in
/// between.
pub(crate) fn repaired(rng: &mut Rng) -> Vec<Command> {
    let (one, other) = (key(rng), key(rng));
    let mut commands = vec![
        command("DEL", [one.clone(), other.clone()]),
        acquire(&[&one, &other], "1000", (None, 0)),
        command("DEL", [other.clone()]),
    ];
    if rng.bool() {
        commands.push(command("SET", [other.clone(), owner(rng)]));
    }
    let lease = choose(rng, &["999", "1000", "1001"]);
    commands.push(acquire(&[&one, &other], lease, (None, 0)));
    commands
}

fn arm(rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut arguments = vec![life(rng), longest(rng)];
    if rng.u8(..4) > 0 {
        arguments.push(choose(rng, &["1", "1", "0", ""]).into());
    }
    arguments
}

/// The value of the key of an armed node.
pub(crate) fn guard(rng: &mut Rng) -> Vec<u8> {
    [b"A:", life(rng).as_slice(), b":", &longest(rng)].concat()
}

fn life(rng: &mut Rng) -> Vec<u8> {
    LIVES[usize::from(rng.u8(..8) == 0)].into()
}

fn longest(rng: &mut Rng) -> Vec<u8> {
    LONGEST[usize::from(rng.u8(..10) == 0)].into()
}

/// A lease in milliseconds, short or long.
pub(crate) fn lease(rng: &mut Rng) -> Vec<u8> {
    let longest = choose(rng, &[10, 60_000]);
    rng.u32(1..longest).to_string().into()
}

fn guard_key(rng: &mut Rng) -> Vec<u8> {
    usually(rng, "guard")
}

pub(crate) fn usually(rng: &mut Rng, name: &str) -> Vec<u8> {
    if rng.u8(..8) == 0 {
        key(rng)
    } else {
        name.into()
    }
}

/// The time after which the server must refuse the command: none, or near the present time.
fn deadline(rng: &mut Rng, scene: &Scene) -> Vec<u8> {
    match rng.u8(..8) {
        0..4 => spell(scene.micros() + rng.i64(-1..=1)),
        _ => b"0".into(),
    }
}

/// A proposed token, near a counter or near the largest allowed one.
fn token(rng: &mut Rng, scene: &Scene) -> Vec<u8> {
    let base = match rng.u8(..14) {
        0..7 => scene.counter(rng),
        7..9 => scene.counter(rng) + choose(rng, &LEADS),
        _ => scene.micros() + choose(rng, &LEADS),
    };
    spell(base + rng.i64(-1..=1))
}

fn lead(rng: &mut Rng) -> Vec<u8> {
    spell(choose(rng, &LEADS))
}

pub(crate) fn spell(number: i64) -> Vec<u8> {
    number.to_string().into()
}
