//! Counts the replies of a run, because a run without interesting replies would always pass.

use std::collections::BTreeMap;

use quorlock_core::server::script::{
    ACQUIRE, ACQUIRE_FAIR, ALL, ARM, EXTEND, HANDOVER, INSPECT, RELEASE, RELEASE_FAIR, Script,
};
use quorlock_resp::{Frame, Value};

use crate::scene::{OFFSETS, Scene};

/// How often each command got each kind of reply.
#[derive(Debug, Default)]
pub(crate) struct Coverage(BTreeMap<String, u64>);

/// What a run of the usual length must contain: every result of every script, the limits of their rules, all errors that a lock
/// can meet, and keys in the last millisecond of their lives.
const REQUIRED: [&str; 76] = [
    "acquire -1",
    "acquire -3",
    "acquire -4",
    "acquire -5",
    "acquire 0",
    "acquire 1",
    "acquire -NOSCRIPT",
    "acquire -WRONGTYPE",
    "acquire -3 at +1",
    "acquire -4 at -1",
    "acquire -4 at +0",
    "acquire -5 at +1",
    "acquire 1 at -1",
    "acquire 1 at +0",
    "acquire fair -1",
    "acquire fair -3",
    "acquire fair -4",
    "acquire fair -5",
    "acquire fair -6",
    "acquire fair 0",
    "acquire fair 1",
    "acquire fair -NOSCRIPT",
    "acquire fair -WRONGTYPE",
    "arm -1",
    "arm -2",
    "arm 1",
    "arm -NOSCRIPT",
    "arm -WRONGTYPE",
    "arm -1 at an end-1000",
    "arm -1 at an end-1",
    "arm 1 at an end+0",
    "arm 1 at an end+1",
    "arm 1 at an end+1000",
    "extend -1",
    "extend 0",
    "extend 1",
    "extend -NOSCRIPT",
    "extend -WRONGTYPE",
    "hand over -1",
    "hand over -3",
    "hand over -4",
    "hand over -5",
    "hand over 0",
    "hand over 1",
    "hand over -NOSCRIPT",
    "hand over -WRONGTYPE",
    "release -1",
    "release 0",
    "release 1",
    "release -NOSCRIPT",
    "release fair -1",
    "release fair 0",
    "release fair 1",
    "release fair -NOSCRIPT",
    "release fair -WRONGTYPE",
    "GET bulk",
    "GET null",
    "GET -WRONGTYPE",
    "HELLO array",
    "HELLO map",
    "HELLO -NOPROTO",
    "PEXPIRE 0",
    "PEXPIRE 1",
    "PTTL 0",
    "PTTL -1",
    "PTTL -2",
    "SET null",
    "SET simple",
    "SET -ERR",
    "ZADD 0",
    "ZADD 1",
    "ZADD -WRONGTYPE",
    "ZSCORE bulk",
    "ZSCORE null",
    "inspect array",
    "inspect -WRONGTYPE",
];

/// The names of the scripts in [`REQUIRED`]. Add the replies of a new script there.
const SCRIPT_NAMES: [(Script, &str); ALL.len()] = [
    (ACQUIRE, "acquire"),
    (ACQUIRE_FAIR, "acquire fair"),
    (ARM, "arm"),
    (EXTEND, "extend"),
    (HANDOVER, "hand over"),
    (INSPECT, "inspect"),
    (RELEASE, "release"),
    (RELEASE_FAIR, "release fair"),
];

/// Shorter runs may lack some of these.
const USUAL_LENGTH: u64 = 50_000;

impl Coverage {
    pub(crate) fn count(&mut self, command: &[Vec<u8>], reply: &Frame) {
        self.add(format!("{} {}", name(command), kind(reply.value())));
    }

    /// Counts a reply, and also the limit of a rule if the script's arguments are near one.
    pub(crate) fn count_in(&mut self, scene: &Scene, command: &[Vec<u8>], reply: &Frame) {
        self.count(command, reply);
        if let Some(edge) = edge(command, reply, scene) {
            self.add(edge);
        }
    }

    fn add(&mut self, what: String) {
        *self.0.entry(what).or_default() += 1;
    }

    /// Prints the counts. Panics if a required one is zero.
    pub(crate) fn check(&self, operations: u64) {
        for required in REQUIRED {
            let seen = self.0.get(required).copied().unwrap_or_default();
            println!("{seen:>8} {required}");
            assert!(
                seen > 0 || operations < USUAL_LENGTH,
                "the run has never seen {required}; it has seen {:#?}",
                self.0
            );
        }
    }
}

/// The name of the command, or of its script.
fn name(command: &[Vec<u8>]) -> String {
    let name = String::from_utf8_lossy(&command[0]).to_ascii_uppercase();
    let runs = |script: &Script| {
        command.get(1).is_some_and(|word| {
            word == script.text.as_bytes() || word.eq_ignore_ascii_case(script.sha.as_bytes())
        })
    };
    match SCRIPT_NAMES.iter().find(|(script, _)| runs(script)) {
        Some((_, script)) if matches!(&*name, "EVAL" | "EVALSHA") => (*script).to_owned(),
        _ => name,
    }
}

fn kind(value: Value<'_>) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Error(text) => {
            let word = text.split(|&byte| byte == b' ').next().unwrap_or_default();
            format!("-{}", String::from_utf8_lossy(word))
        }
        Value::Array(mut items) => match items.next() {
            Some(Value::Integer(code)) => code.to_string(),
            _ => "array".to_owned(),
        },
        Value::Bulk(_) => "bulk".to_owned(),
        Value::Map(_) => "map".to_owned(),
        Value::Null => "null".to_owned(),
        Value::Simple(_) => "simple".to_owned(),
        _ => "other".to_owned(),
    }
}

/// The limit that the arguments of `acquire`, `acquire_fair` or `arm` are near to: a name with the case and the result.
pub(crate) fn edge(command: &[Vec<u8>], reply: &Frame, scene: &Scene) -> Option<String> {
    let [_, script, keys, rest @ ..] = command else {
        return None;
    };
    let is = |known: &Script| script == known.sha.as_bytes() || script == known.text.as_bytes();
    let reply = numbers(reply)?;
    let keys: usize = String::from_utf8_lossy(keys).parse().ok()?;
    let argument = |index: usize| -> Option<i128> {
        let text = rest.get((keys + index).checked_sub(1)?)?;
        let number: i64 = String::from_utf8_lossy(text).parse().ok()?;
        Some(number.into())
    };
    let [code, value, us] = reply[..] else {
        return None;
    };
    if is(&ARM) || is(&ACQUIRE_FAIR) {
        let name = if is(&ARM) { "arm" } else { "acquire fair" };
        let offsets = scene.ends.iter().map(|end| us - i128::from(*end));
        let offset = offsets
            .filter(|offset| OFFSETS.map(i128::from).contains(offset))
            .min()?;
        return Some(format!("{name} {code} at an end{offset:+}"));
    }
    if !is(&ACQUIRE) {
        return None;
    }
    let (token, lead) = (argument(5), argument(6));
    let place = match code {
        -3 => us - argument(3)?,
        -4 => token? - value,
        -5 => token? - us.max(value) - lead?,
        1 if token.is_none() => us - argument(3)?,
        1 => token? - us - lead?,
        _ => return None,
    };
    near(code, place)
}

/// A name for arguments at this distance from a limit, if they are near enough.
fn near(code: i128, place: i128) -> Option<String> {
    let close = (-1..=1).contains(&place);
    close.then(|| format!("acquire {code} at {place:+}"))
}

/// The numbers in the reply of a script, in a type that is wide enough for differences.
fn numbers(reply: &Frame) -> Option<Vec<i128>> {
    let Value::Array(items) = reply.value() else {
        return None;
    };
    let number = |item| match item {
        Value::Integer(number) => Some(number.into()),
        _ => None,
    };
    items.map(number).collect()
}
