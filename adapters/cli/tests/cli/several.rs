//! Several keys, all of them or none, on one or several groups of nodes.

use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use serde_json::{Value, json};

use crate::support::{Outcome, assert_empty, outcome, quorlock, run_on};

/// Prints everything that the command finds in its environment.
const TELL: &str = r#"
    echo "${QUORLOCK_KEY-none}/${QUORLOCK_OWNER-none}/${QUORLOCK_TOKEN-none}"
    echo "${QUORLOCK_KEYS-none}"
    echo "${QUORLOCK_TOKENS-none}"
"#;

/// Two groups. The number at the end of a key selects the group.
fn over_shards(fleets: &[Fleet; 2], options: &[&str], script: &str) -> Outcome {
    let mut command = quorlock();
    command.args(["run", "--shard-by", "modulo"]);
    for (name, fleet) in ["even", "odd"].into_iter().zip(fleets) {
        command.args(["--shard", &format!("{name}={}", fleet.urls().join(","))]);
    }
    command.args(options).args(["--", "sh", "-c", script]);
    outcome(command)
}

fn events<'a>(objects: &'a [Value], name: &str) -> Vec<&'a Value> {
    let named = objects.iter().filter(|object| object["event"] == name);
    named.collect()
}

#[test]
fn keys_of_one_group_are_one_part() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let keys = ["--key", "b=1", "--key", "a", "--json"];
    let command = ["--", "sh", "-c", TELL];
    let mut command = run_on(&fleet.urls(), &[&keys[..], &command].concat());
    // as in a command of another `quorlock run`
    command
        .env("QUORLOCK_KEY", "outer")
        .env("QUORLOCK_TOKEN", "17");
    let ran = outcome(command);
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    let objects = ran.objects();
    let [acquired] = events(&objects, "acquired")[..] else {
        panic!("{}", ran.stderr)
    };
    assert_eq!(acquired["keys"], json!(["a", "b=1"]));
    assert_eq!(acquired.get("key"), None);
    let token = &acquired["token"];
    let told = format!("none/none/none\na\nb=1\na={token}\nb=1={token}\n");
    assert_eq!(ran.stdout, told);
    assert_eq!(ran.event("released")["keys"], json!(["a", "b=1"]));
    assert_empty(&fleet);
}

#[test]
fn keys_of_several_shards_have_a_line_each() {
    let _turn = turn::take();
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let keys = ["--key", "job-1", "--key", "job-2", "--key", "job-3"];
    let ran = over_shards(&fleets, &[&keys[..], &["--json"]].concat(), TELL);
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    let objects = ran.objects();
    let [odd, even] = events(&objects, "acquired")[..] else {
        panic!("{}", ran.stderr)
    };
    assert_eq!(odd["keys"], json!(["job-1", "job-3"]));
    assert_eq!(even["key"], "job-2");
    assert_eq!(odd["valid_until_ms"], even["valid_until_ms"]);
    let [odd, even] = [odd, even].map(|line| &line["token"]);
    let told =
        format!("none/none/none\njob-1\njob-3\njob-2\njob-1={odd}\njob-3={odd}\njob-2={even}\n");
    assert_eq!(ran.stdout, told);
    let releases = events(&objects, "released");
    assert_eq!(releases.len(), 2, "{}", ran.stderr);
    for released in releases {
        assert_eq!(released["verdict"], "verified", "{}", ran.stderr);
    }
    for fleet in &fleets {
        assert_empty(fleet);
    }

    let ran = over_shards(&fleets, &[&keys[..], &["--fencing", "off"]].concat(), TELL);
    assert_eq!(ran.stdout, "none/none/none\njob-1\njob-3\njob-2\nnone\n");
    let [odd, even] = ["acquired `job-1` + `job-3` in", "released `job-2` after"];
    assert!(
        ran.stderr.contains(odd) && ran.stderr.contains(even),
        "{}",
        ran.stderr
    );
}

#[test]
fn the_shard_that_is_down_is_named_and_the_others_are_free() {
    let _turn = turn::take();
    let fleets = [Fleet::start(1), Fleet::start(1)];
    fleets[1][0].pause();
    let keys = ["--key", "job-1", "--key", "job-2", "--wait", "500ms"];
    let refused = over_shards(&fleets, &keys, "echo ran");
    fleets[1][0].resume();
    assert_eq!((refused.code(), &*refused.stdout), (69, ""));
    let words = "lock `job-1` of shard \"odd\" not acquired";
    assert!(refused.stderr.contains(words), "{}", refused.stderr);
    assert_empty(&fleets[0]);
}

#[test]
fn when_one_part_is_lost_the_command_ends() {
    let _turn = turn::take();
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let server = fleets[1][0].pid();
    let keys = ["--key", "job-1", "--key", "job-2", "--ttl", "1s"];
    // the command itself stops the server
    let script = format!("kill -STOP {server}; sleep 60");
    let ran = over_shards(&fleets, &keys, &script);
    fleets[1][0].resume();
    assert_eq!(ran.code(), 74, "{}", ran.stderr);
    let words = "lost `job-1`: it could not be renewed in time; the command was dead";
    assert!(ran.stderr.contains(words), "{}", ran.stderr);
    assert!(!ran.stderr.contains("AFTER"), "{}", ran.stderr);
    // the key of the other part would have expired by now, even without a release
    let is_released = |line: &str| line.contains("`job-2`") && line.contains(", verified (");
    assert!(ran.stderr.lines().any(is_released), "{}", ran.stderr);
    assert_empty(&fleets[0]);
}

#[test]
fn keys_are_given_one_way_and_once() {
    for (keys, words) in [
        (&[][..], "KEY must come before"),
        (&["--key", ""], "must not be empty"),
        (&["--embedded", "1", "--key", "a", "--key", "a"], "twice"),
    ] {
        let mut command = quorlock();
        command.arg("run").args(keys).args(["--", "true"]);
        let told = outcome(command);
        assert_eq!(told.code(), 64, "{keys:?}: {}", told.stderr);
        assert!(told.stderr.contains(words), "{keys:?}: {}", told.stderr);
    }
}

#[test]
fn the_options_of_the_command_stay_with_the_command() {
    let _turn = turn::take();
    let run = |words: &[&str]| outcome(run_on(&[], &[&["--embedded", "1"], words].concat()));
    assert_eq!(
        run(&["--key", "a", "seq", "-w", "9", "10"]).stdout,
        "09\n10\n"
    );
    assert_eq!(run(&["--key", "a", "echo", "-n", "--key"]).stdout, "--key");
    assert_eq!(
        run(&["--key", "a", "echo", "--", "--help"]).stdout,
        "-- --help\n"
    );
    assert_eq!(run(&["a", "echo", "--key", "b"]).stdout, "--key b\n");
    for wrong in [
        ["--key", "a", "--typo", "true"],
        ["true", "--key", "b", "true"],
    ] {
        assert_eq!(run(&wrong).code(), 64, "{wrong:?}");
    }
}

/// Linux would refuse to start the command, because a variable has more than 128 KiB.
#[test]
fn the_keys_must_fit_into_one_variable() {
    let _turn = turn::take();
    for (length, code) in [(2_000, 0), (2_100, 64)] {
        let mut command = quorlock();
        command.args(["run", "--embedded=1"]);
        command.args((0..64).map(|key| format!("--key={key:0length$}")));
        command.arg("true");
        let ran = outcome(command);
        assert_eq!(ran.code(), code, "{length}: {:.200}", ran.stderr);
    }
}

/// A script would read the line `b=9` in `QUORLOCK_TOKENS`, for a key that is not locked.
#[test]
fn one_of_several_keys_must_not_have_a_line_break() {
    let mut command = quorlock();
    command.args(["run", "--embedded=1", "--key=a\nb=9\n", "--key=c", "true"]);
    let refused = outcome(command);
    assert_eq!(refused.code(), 64);
    assert!(refused.stderr.contains("line break"), "{}", refused.stderr);
}
