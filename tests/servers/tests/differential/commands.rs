//! Random commands of a few owners on a few keys. Some have arguments that programs send by mistake.

use fastrand::Rng;
use quorlock_core::server::script::{ALL, Script};

use crate::pair::Command;
use crate::scene::Scene;
use crate::scripts;

/// The keys of all commands. There are few, so that commands affect each other.
pub(crate) const KEYS: [&[u8]; 9] = [
    b"lock",
    b"lock2",
    b"guard",
    b"fence",
    b"queue",
    b"",
    b"a*[b]",
    b"\xff\r\n",
    b"k",
];
const OWNERS: [&[u8]; 4] = [b"owner", b"rival", b"", b"owner\0x"];
/// Token counters near the limits of numbers in Lua.
const COUNTERS: [&str; 6] = [
    "0",
    "-1",
    "7",
    "9007199254740990",
    "9007199254740991",
    "9223372036854775807",
];
/// The databases of all commands. The test compares all of them.
pub(crate) const DATABASES: [&str; 2] = ["0", "1"];

/// The next command, or several that belong together.
pub(crate) fn random(rng: &mut Rng, scene: &Scene) -> Vec<Command> {
    let mut commands = match rng.u8(..100) {
        0..45 => vec![scripts::random(rng, scene)],
        45..58 => vec![string_command(rng, scene)],
        58..68 => vec![expiry_command(rng)],
        68..78 => vec![key_command(rng)],
        78..80 => vec![wrong_type_command(rng)],
        80..84 => vec![script_command(rng)],
        84..88 => vec![score_command(rng, scene)],
        88..94 => vec![connection_command(rng)],
        94..97 => scripts::tenures(rng, scene),
        97 if rng.bool() => scripts::two_counters(rng, scene),
        97 => scripts::repaired(rng),
        _ => counted(),
    };
    if rng.u8(..50) == 0 {
        spoil(rng, &mut commands);
    }
    commands
}

fn string_command(rng: &mut Rng, scene: &Scene) -> Command {
    if rng.u8(..3) == 0 {
        return command("GET", [key(rng)]);
    }
    let mut command = command("SET", [key(rng), value(rng)]);
    for _ in 0..rng.u8(..4) {
        match rng.u8(..12) {
            0..3 => command.push(b"NX".into()),
            3 => command.push(b"xx".into()),
            4 => command.push(b"GET".into()),
            5 => command.push(b"KEEPTTL".into()),
            6 => command.extend([b"EX".into(), lease(rng)]),
            7 => command.extend([b"PXAT".into(), ahead(rng, scene, 1_000)]),
            8 => command.extend([b"EXAT".into(), ahead(rng, scene, 1)]),
            9 if rng.bool() => command.push(odd_word(rng)),
            _ => command.extend([b"PX".into(), lease(rng)]),
        }
    }
    command
}

fn expiry_command(rng: &mut Rng) -> Command {
    match rng.u8(..6) {
        0 => command("PTTL", [key(rng)]),
        1 => command("TTL", [key(rng)]),
        2 => command("PERSIST", [key(rng)]),
        _ => {
            let mut command = command("PEXPIRE", [key(rng), lease(rng)]);
            for _ in 0..rng.u8(..3) {
                command.push(choose(rng, &["NX", "XX", "GT", "lt", "FOO"]).into());
            }
            command
        }
    }
}

fn key_command(rng: &mut Rng) -> Command {
    match rng.u8(..10) {
        0..4 => several("DEL", rng),
        4..6 => several("EXISTS", rng),
        6 => command("TYPE", [key(rng)]),
        7 => command("KEYS", [b"*".into()]),
        8 => command("KEYS", [odd_pattern(rng)]),
        _ if rng.u8(..4) > 0 => command("TIME", []),
        _ => {
            let mut command = command(choose(rng, &["FLUSHDB", "FLUSHALL"]), []);
            if rng.bool() {
                command.push(choose(rng, &["sync", "ASYNC", "foo"]).into());
            }
            command
        }
    }
}

/// `ZADD` on a random key. Most commands then find a wrong type there.
fn wrong_type_command(rng: &mut Rng) -> Command {
    let member = choose(rng, &scripts::COUNTERS).into();
    command("ZADD", [key(rng), b"1".into(), member])
}

fn score_command(rng: &mut Rng, scene: &Scene) -> Command {
    let (set, member) = (
        scripts::usually(rng, "fence"),
        choose(rng, &scripts::COUNTERS).into(),
    );
    if rng.bool() {
        return command("ZSCORE", [set, member]);
    }
    let mut command = command("ZADD", [set]);
    for option in ["XX", "gt", "CH"] {
        if rng.bool() {
            command.push(option.into());
        }
    }
    let score = |rng: &mut Rng| scripts::spell(scene.counter(rng) + rng.i64(-1..=1));
    command.extend([score(rng), member]);
    if rng.bool() {
        // the same member again, or another one
        command.extend([score(rng), choose(rng, &scripts::COUNTERS).into()]);
    }
    command
}

fn script_command(rng: &mut Rng) -> Command {
    let Script { sha, text } = choose(rng, &ALL);
    match rng.u8(..12) {
        0 if rng.u8(..4) > 0 => command("SCRIPT", [b"EXISTS".into(), sha.into()]),
        0 => command("SCRIPT", [b"FLUSH".into()]),
        1 if rng.bool() => command(
            "SCRIPT",
            [
                b"FLUSH".into(),
                choose(rng, &["SYNC", "async", "foo"]).into(),
            ],
        ),
        2..5 => command("SCRIPT", [b"EXISTS".into(), sha.into(), odd_word(rng)]),
        5 => command("SCRIPT", [odd_word(rng)]),
        6 => command("EVALSHA", [odd_word(rng), b"0".into()]),
        _ => command("SCRIPT", [b"LOAD".into(), text.into()]),
    }
}

fn connection_command(rng: &mut Rng) -> Command {
    match rng.u8(..17) {
        0..3 => command("SELECT", [choose(rng, &DATABASES).into()]),
        3 => command(
            "SELECT",
            [choose(rng, &["16", "-1", "x", "99999999999"]).into()],
        ),
        4 => command("HELLO", [b"2".into()]),
        5 => command("HELLO", [b"3".into()]),
        6 => command("HELLO", []),
        7 => command("HELLO", [odd_number(rng)]),
        8 => command(
            "CLIENT",
            [b"SETNAME".into(), choose(rng, &["me", "", "a b"]).into()],
        ),
        9 => command("CLIENT", [b"GETNAME".into()]),
        10 => command("PING", []),
        11 => command("PING", [odd_word(rng)]),
        12 => command("ECHO", [odd_word(rng)]),
        13 => command(
            "INFO",
            [choose(rng, &["server", "clients", "memory", "none"]).into()],
        ),
        14 => command(
            "WAIT",
            // a larger timeout would wait for a clock that stands still, and only later versions refuse one that overflows
            [
                choose(rng, &["0", "-1", "x"]).into(),
                choose(rng, &["0", "1", "60000", "-1", "", "x"]).into(),
            ],
        ),
        15 => command(choose(rng, &["FOO", "CLIENT", ""]), [odd_word(rng)]),
        _ => vec![b"foo".into(), odd_word(rng), odd_word(rng), odd_word(rng)],
    }
}

/// `DBSIZE` after a command on every key, because a real server counts expired keys that no command has touched.
fn counted() -> Vec<Command> {
    let touch = command("EXISTS", KEYS.map(Into::into));
    vec![touch, command("DBSIZE", [])]
}

/// Removes a word from the last command, adds one, or changes the case of its name.
fn spoil(rng: &mut Rng, commands: &mut [Command]) {
    let Some(command) = commands.last_mut() else {
        return;
    };
    // the Rust versions of the scripts accept only arguments that clients send
    let is_script = command[0].starts_with(b"EVAL");
    match rng.u8(..3) {
        0 | 1 if is_script => {}
        0 if command.len() > 1 => {
            command.pop();
        }
        1 => command.push(odd_word(rng)),
        _ => {
            for letter in &mut command[0] {
                if rng.bool() {
                    *letter ^= if letter.is_ascii_alphabetic() {
                        0x20
                    } else {
                        0
                    };
                }
            }
        }
    }
}

pub(crate) fn command<const N: usize>(name: &str, arguments: [Vec<u8>; N]) -> Command {
    [name.into()].into_iter().chain(arguments).collect()
}

fn several(name: &str, rng: &mut Rng) -> Command {
    let mut command = command(name, [key(rng)]);
    for _ in 0..rng.u8(..3) {
        command.push(key(rng));
    }
    command
}

pub(crate) fn key(rng: &mut Rng) -> Vec<u8> {
    choose(rng, &KEYS).into()
}

pub(crate) fn owner(rng: &mut Rng) -> Vec<u8> {
    choose(rng, &OWNERS).into()
}

/// Values that keys of a lock may have: an owner, a counter, or the state of an armed node.
fn value(rng: &mut Rng) -> Vec<u8> {
    match rng.u8(..10) {
        0 => choose(rng, &COUNTERS).into(),
        1 => scripts::guard(rng),
        2 => instant(rng),
        _ => owner(rng),
    }
}

/// A lease in milliseconds, and sometimes not a number.
pub(crate) fn lease(rng: &mut Rng) -> Vec<u8> {
    match rng.u8(..10) {
        0 => odd_number(rng),
        1..4 => rng.u32(1..10).to_string().into(),
        _ => rng.u32(1..60_000).to_string().into(),
    }
}

/// A time since 1970 near the time of the run, in µs.
fn instant(rng: &mut Rng) -> Vec<u8> {
    (1_700_000_000_000_000 + rng.u64(..600_000_000))
        .to_string()
        .into()
}

/// A time since 1970 within the next ten minutes, in units of which a second has `unit`. Past times are left out: Valkey deletes
/// such a key at once, and Redis keeps it if the clock steps back.
fn ahead(rng: &mut Rng, scene: &Scene, unit: u64) -> Vec<u8> {
    let second = scene.now.as_micros() / 1_000_000 + rng.u64(1..600);
    (second * unit + rng.u64(..unit)).to_string().into()
}

pub(crate) fn choose<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.usize(..from.len())]
}

// --- Odd arguments ---

/// Numbers at limits, and texts that some parser accepts as numbers.
const NUMBERS: [&str; 24] = [
    "",
    "0",
    "-0",
    "-1",
    "+5",
    "05",
    "x",
    "1x",
    " 10",
    "10 ",
    "1.5",
    "1e3",
    "1e9",
    "0x10",
    "0x1p20",
    "inf",
    "-inf",
    "nan",
    "nan(1)",
    "-5000",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775808",
    "92233720368547758070",
];

/// A number that is probably wrong.
pub(crate) fn odd_number(rng: &mut Rng) -> Vec<u8> {
    NUMBERS[rng.usize(..NUMBERS.len())].into()
}

/// Any bytes, but no NUL: a real server reads option names up to a NUL.
pub(crate) fn odd_word(rng: &mut Rng) -> Vec<u8> {
    let length = rng.usize(..150);
    (0..length)
        .map(|_| {
            if rng.u8(..4) == 0 {
                rng.u8(1..)
            } else {
                rng.u8(b'a'..b'e')
            }
        })
        .collect()
}

/// A pattern with many special characters.
pub(crate) fn odd_pattern(rng: &mut Rng) -> Vec<u8> {
    const BYTES: &[u8] = b"**?[]^-\\abklo";
    (0..rng.usize(..7))
        .map(|_| BYTES[rng.usize(..BYTES.len())])
        .collect()
}
