//! Each bad input leads to a clear error that names the value and the node, and leaves nothing on the servers.

use core::time::Duration;
use std::ffi::OsStr;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Options};
use quorlock_tests::turn;

use super::support::{assert_empty, named, outcome, quorlock, quorlock_on, run_on};

/// Runs the command, checks its status and stderr, and returns stderr. A panic would show there.
fn refuses(urls: &[String], arguments: &[&str], code: i32, words: &[&str]) -> String {
    let outcome = outcome(run_on(urls, arguments));
    let said = outcome.stderr.clone();
    assert_eq!(outcome.code(), code, "{urls:?} {arguments:?}: {said}");
    assert_eq!(outcome.stdout, "", "{urls:?} {arguments:?}");
    for word in words {
        assert!(said.contains(word), "{word:?} is not in: {said}");
    }
    assert!(!said.contains("panicked"), "{said}");
    said
}

/// The user has set the variable, but the outer `quorlock` does not pass it on.
#[test]
fn an_inner_quorlock_asks_for_its_nodes() {
    let inner = env!("CARGO_BIN_EXE_quorlock");
    let arguments = ["--embedded", "1", "outer", inner, "run", "inner", "true"];
    refuses(&[], &arguments, 64, &["set QUORLOCK_NODES again"]);
}

/// After each of these mistakes, a host would use another lock than the other hosts, or have less protection.
#[test]
fn mistakes_that_would_go_unnoticed() {
    let run = |(name, value), arguments: &[&str]| {
        let mut command = quorlock();
        command.env(name, value).arg("run").args(arguments);
        outcome(command)
    };
    let plain = ["--embedded", "1", "key", "true"];
    for (name, option) in [
        ("QUORLOCK_AT_LEAST", "--at-least"),
        ("QUORLOCK_EVERY", "--every"),
        ("QUORLOCK_NODE", "--node"),
        ("QUORLOCK_PERMITS", "--permits"),
        ("QUORLOCK_SHARD", "--shard"),
        ("QUORLOCK_REPLICA", "--replicas"),
        ("QUORLOCK_RESTARTCHECK", "--restart-check"),
    ] {
        let ran = run((name, "1"), &plain);
        assert_eq!(ran.code(), 64, "{name}");
        assert!(ran.stderr.contains(name) && ran.stderr.contains(option));
        assert_eq!(run((name, ""), &plain).code(), 0, "{name}");
    }
    let outer = [
        "--every=1h",
        "--embedded=1",
        "job",
        env!("CARGO_BIN_EXE_quorlock"),
        "run",
    ];
    for name in ["QUORLOCK_EVERY", "QUORLOCK_KEY", "QUORLOCK_WAIT"] {
        let ran = run((name, "1h"), &[&outer[..], &plain].concat());
        assert_eq!(ran.code(), 0, "{name}: {}", ran.stderr);
    }
    for list in ["127.0.0.1:1,", ",127.0.0.1:1", "127.0.0.1:1, ,127.0.0.1:2"] {
        let ran = run(("QUORLOCK_NODES", list), &["-n", "key", "true"]);
        assert_eq!(ran.code(), 64, "{list}: {}", ran.stderr);
    }
    let ran = run(
        ("QUORLOCK_SHARDS", "east=127.0.0.1:1 west=127.0.0.1:2"),
        &["--cluster", "-n", "key", "true"],
    );
    assert!(
        ran.stderr.contains("a cluster has no shards"),
        "{}",
        ran.stderr
    );
    for key in [
        "key\r@day",
        "\u{feff}key",
        " key",
        "key\u{a0}",
        "k\u{200b}ey",
    ] {
        refuses(&[], &["--embedded", "1", key, "true"], 64, &["white space"]);
    }
    // a message shows only the first eight keys of a lock
    let keys = ["1", "2", "3", "4", "5", "6", "7", "8", "9 "].map(|key| ["--key", key]);
    let arguments = [&["--embedded", "1"], keys.as_flattened(), &["--", "true"]].concat();
    refuses(&[], &arguments, 64, &["`9 `", "white space"]);
    refuses(
        &[],
        &[&["--every", "1M"], &plain[..]].concat(),
        64,
        &["in lower case"],
    );
}

#[test]
fn a_duration_that_overflows() {
    for wait in ["18446744073709551615s 1000ms", "99999999999999999999999d"] {
        let arguments = ["--embedded", "1", "--wait", wait, "key", "true"];
        refuses(&[], &arguments, 64, &["use a larger unit"]);
    }
    // Go prints durations in this form
    let precise = ["--embedded=1", "--wait=1h23m45.678901234s", "key", "true"];
    assert_eq!(outcome(run_on(&[], &precise)).code(), 0);
}

/// If they ignored the variable, `unlock` would ask another shard and call the lock free,
/// and `arm` would store another longest lease.
#[test]
fn each_subcommand_refuses_a_misspelled_variable() {
    for (name, words) in [
        ("QUORLOCK_MAXTTL", &["arm"][..]),
        ("QUORLOCK_REPLICA", &["list"]),
        ("QUORLOCK_SHARDBY", &["status", "key"]),
        ("QUORLOCK_SHARDBY", &["unlock", "key"]),
    ] {
        let mut command = quorlock();
        command.env(name, "1").args(words);
        let ran = outcome(command);
        assert_eq!(ran.code(), 64, "{words:?}");
        assert!(ran.stderr.contains(name), "{words:?}: {}", ran.stderr);
    }
}

/// The worker would adopt the lock, fail to start the command, and release the lock. No other worker could use the ticket then.
#[test]
fn a_ticket_whose_key_fits_no_variable_is_refused() {
    let owner = format!("{}-{}", "1".repeat(32), "0".repeat(11));
    let ticket = format!("quorlock-ticket-1:a%00b:10000:{}:5:{owner}", u64::MAX);
    let arguments = ["--embedded=1", "-n", "--ticket", &ticket, "true"];
    refuses(&[], &arguments, 64, &["NUL byte"]);
}

/// Every client with the ticket can take the lock. As KEY, a ticket would also let the command run without that lock.
#[test]
fn a_damaged_or_misplaced_ticket_is_refused_and_not_shown() {
    let owner = format!("{}-{}", "1".repeat(32), "0".repeat(11));
    let ticket = |ttl: u32| format!("quorlock-ticket-1:Key:{ttl}:{}:5:{owner}", u64::MAX);
    let (whole, short) = (ticket(10_000), ticket(100));
    let quoted = format!("\"{whole}\"");
    let table: [(&[&str], &str); 8] = [
        (
            &["--ticket", &whole, "Key", "--", "true"],
            "--ticket replaces KEY",
        ),
        (
            &["--max-ttl=5s", "--ticket", &whole, "true"],
            "the lease of the ticket",
        ),
        (&["--ticket", &quoted, "true"], "--ticket: "),
        (&["--ticket", &short, "true"], "too short"),
        (&[&whole, "true"], "run --ticket TICKET"),
        (&[&quoted, "true"], "run --ticket TICKET"),
        (&["--ttl", &whole, "true"], "run --ticket TICKET"),
        (&["--ca-file", &whole, "key", "true"], "run --ticket TICKET"),
    ];
    for (arguments, error) in table {
        let arguments = [&["--embedded=1"], arguments].concat();
        let stderr = refuses(&[], &arguments, 64, &[error]);
        assert!(!stderr.contains(&owner), "{stderr}");
    }
    // after `--`, a program may have the name of the key; then only the nodes refuse this ticket
    let arguments = ["--embedded=1", "--ticket", &whole, "--", "Key", "--", "x"];
    let ran = outcome(run_on(&[], &arguments));
    assert_ne!(ran.code(), 64, "{}", ran.stderr);
}

#[test]
fn options_that_can_not_work() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let urls = fleet.urls();
    let long = "k".repeat(5_000);
    let table: [(&[&str], &[&str]); 20] = [
        (&["--ttl", "0", "key", "--", "echo"], &["'0'", "--ttl"]),
        (&["--ttl", "0s", "key", "--", "echo"], &["'0s'", "--ttl"]),
        (
            &["--ttl", "2ms", "key", "--", "echo"],
            &["2ms", "--ttl", "200ms"],
        ),
        (&["--ttl", "-5s", "key", "--", "echo"], &["-5"]),
        (
            &["--ttl", "9999d", "key", "--", "echo"],
            &["9999d", "too long"],
        ),
        (
            &["--ttl", "1m", "--max-ttl", "30s", "key", "--", "echo"],
            &["--ttl 60s", "--max-ttl 30s"],
        ),
        (
            &["--max-ttl", "100ms", "key", "--", "echo"],
            &["the shortest lease, 200ms,", "nodes: raise --max-ttl"],
        ),
        (
            &["--ttl", "1m", "--max-ttl", "100ms", "key", "--", "echo"],
            &["--ttl 60s", "nodes: raise --max-ttl"],
        ),
        (&["--ttl", "ten", "key", "--", "echo"], &["ten"]),
        (
            &["--wait", "never", "key", "--", "echo"],
            &["'never'", "--wait"],
        ),
        (
            &["--kill-after", "5", "key", "--", "echo"],
            &["'5'", "--kill-after", "unit"],
        ),
        (&["--quorum", "1", "key", "--", "echo"], &["1", "3 nodes"]),
        (&["--quorum", "4", "key", "--", "echo"], &["4", "3 nodes"]),
        (
            &["--quorum", "half", "key", "--", "echo"],
            &["'half'", "--quorum"],
        ),
        (
            &["--replicas", "0", "key", "--", "echo"],
            &["0 is not in 1..=255", "--replicas"],
        ),
        (
            &["--replicas=1", "--replica-timeout=5s", "key", "--", "echo"],
            &["the replica timeout of 5s must be"],
        ),
        (&["", "--", "echo"], &["KEY", "must not be empty"]),
        (&[&long, "--", "echo"], &["5000", "4096"]),
        (&["key"], &["CMD"]),
        (&["--frobnicate", "key", "--", "echo"], &["--frobnicate"]),
    ];
    for (arguments, words) in table {
        refuses(&urls, arguments, 64, words);
    }
    assert_empty(&fleet);
}

#[test]
fn short_options_after_the_key_work_as_before_it() {
    let _turn = turn::take();
    for option in ["-w5", "-E0", "-qw5", "-w=5"] {
        let ran = outcome(run_on(&[], &["--embedded=1", "key", option, "expr", "-1"]));
        assert_eq!((ran.code(), &*ran.stdout), (0, "-1\n"), "{}", ran.stderr);
    }
    for (options, word) in [
        (&["-qx"][..], "'-x'"),
        (&["-wsoon"], "'soon'"),
        (&["-w5", "--frobnicate"], "'--frobnicate'"),
        (&["--", "-w5"], "before `--`"),
    ] {
        refuses(&[], &[&["key"], options, &["true"]].concat(), 64, &[word]);
    }
}

/// If `$KEY` is empty, `run $KEY -- env CMD` would run CMD under the lock `env`.
#[test]
fn a_word_of_cmd_does_not_replace_a_missing_key() {
    let _turn = turn::take();
    for words in [
        &["--", "env", "echo"][..],
        &["--", "env", "echo", "--", "a"],
        &["--", "echo"],
    ] {
        refuses(
            &[],
            &[&["--embedded=1"], words].concat(),
            64,
            &["KEY must come before"],
        );
    }
    refuses(&[], &["--embedded=1", "key", "--"], 64, &["CMD is missing"]);
    for words in [
        &["--", "-key", "echo", "--"][..],
        &["key", "echo", "--"],
        &["--key=a", "--", "echo", "--"],
    ] {
        let ran = outcome(run_on(&[], &[&["--embedded=1"], words].concat()));
        assert_eq!((ran.code(), &*ran.stdout), (0, "--\n"), "{}", ran.stderr);
    }
}

#[test]
fn nodes_that_can_not_be() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let good = fleet.urls().remove(0);
    let table = [
        ("http://127.0.0.1:6379", "http"),
        ("redis://127.0.0.1:0", "from 1 to 65535"),
        ("redis://127.0.0.1:70000", "70000"),
        ("redis://127.0.0.1/x", "redis://127.0.0.1/x"),
        ("unix://", "unix://"),
        ("redis://", "redis://"),
        ("redis://127.0.0.1?timeout=5", "timeout"),
        (&good, good.trim_start_matches("redis://")),
        // the same node without a scheme
        (
            good.trim_start_matches("redis://"),
            good.trim_start_matches("redis://"),
        ),
    ];
    for (bad, word) in table {
        refuses(
            &[good.clone(), bad.to_owned()],
            &["key", "--", "echo"],
            64,
            &[word],
        );
    }
    assert_empty(&fleet);
}

#[test]
fn a_password_in_a_bad_url_is_not_shown() {
    let _turn = turn::take();
    for url in [
        "redis://user:hunter2@127.0.0.1:0",
        "rediss://:hunter2@h:0",
        "redis://u:hunter2@h:99999",
        "redsi://u:hunter2@h",
    ] {
        let outcome = outcome(run_on(&[url.to_owned()], &["key", "--", "echo"]));
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        assert!(!outcome.stderr.contains("hunter2"), "{}", outcome.stderr);
    }
}

#[test]
fn a_password_in_a_variable_that_is_not_utf_8_is_not_shown() {
    let _turn = turn::take();
    for name in ["QUORLOCK_NODES", "QUORLOCK_SHARDS"] {
        let mut command = quorlock();
        let value = OsStr::from_bytes(b"a=redis://:hunter2\xff@h");
        command.env(name, value).args(["run", "key", "--", "echo"]);
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        assert!(outcome.stderr.contains(name), "{}", outcome.stderr);
        assert!(!outcome.stderr.contains("hunter2"), "{}", outcome.stderr);
    }
}

/// If quorlock read the `-h` of CMD, it would print its help and end with 0.
#[test]
fn an_error_does_not_turn_the_options_of_cmd_into_those_of_quorlock() {
    refuses(
        &[],
        &["--key", "a", "--every", "1h", "df", "-h"],
        64,
        &["--every"],
    );
    refuses(&[], &["--ticket", "x", "df", "-h"], 64, &["--ticket"]);
    let mut command = run_on(&[], &["--key", "a", "df", "-h"]);
    command.env("QUORLOCK_MAX_TTL", "zz");
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 64, "{}", outcome.stdout);
    assert!(
        outcome.stderr.contains("QUORLOCK_MAX_TTL"),
        "{}",
        outcome.stderr
    );
    // with `--` before it, the option would be CMD
    assert!(!refuses(&[], &["key", "-c", "true"], 64, &["'-c'"]).contains("tip"));
}

#[test]
fn too_many_nodes_or_none() {
    let _turn = turn::take();
    let many: Vec<_> = (1..=65)
        .map(|port| format!("redis://127.0.0.1:{port}"))
        .collect();
    refuses(&many, &["key", "--", "echo"], 64, &["65 nodes", "64"]);
    refuses(
        &[],
        &["key", "--", "echo"],
        64,
        &["--node", "QUORLOCK_NODES", "--embedded"],
    );
    refuses(
        &[],
        &["--embedded", "0", "key", "--", "echo"],
        64,
        &["'0'", "--embedded"],
    );
    refuses(
        &[],
        &["--embedded", "65", "key", "--", "echo"],
        64,
        &["'65'", "--embedded"],
    );
    refuses(
        &many[..1],
        &["--embedded", "1", "key", "--", "echo"],
        64,
        &["--embedded", "--node"],
    );
    let outcome = outcome(quorlock());
    assert_eq!(outcome.code(), 64);
    assert!(outcome.stderr.contains("run"), "{}", outcome.stderr);
}

#[test]
fn a_key_that_holds_a_list() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    for server in fleet.iter() {
        Connection::to(server).call(&["RPUSH", "key", "element"]);
    }
    let arguments = ["key", "--", "echo"];
    let said = refuses(&fleet.urls(), &arguments, 69, &["WRONGTYPE", "key"]);
    assert!(named(&fleet, &said) >= 2, "{said}");
    for server in fleet.iter() {
        let kept = Connection::to(server).call(&["LLEN", "key"]);
        assert_eq!(kept.value(), quorlock_resp::Value::Integer(1));
    }
}

#[test]
fn a_list_on_a_minority_costs_a_vote_and_no_more() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    Connection::to(&fleet[2]).call(&["RPUSH", "key", "element"]);
    let outcome = outcome(run_on(&fleet.urls(), &["key", "--", "echo", "ran"]));
    assert_eq!(
        (outcome.code(), outcome.stdout.as_str()),
        (0, "ran\n"),
        "{}",
        outcome.stderr
    );
    assert_empty(&fleet[..2]);
    let kept = Connection::to(&fleet[2]).call(&["LLEN", "key"]);
    assert_eq!(kept.value(), quorlock_resp::Value::Integer(1));
}

#[test]
fn a_user_without_permission_for_the_key() {
    let _turn = turn::take();
    let line = "user worker on >secret ~other:* ~quorlock:* +@all";
    let fleet = Fleet::start_with(3, &Options::new().with_line(line));
    let urls: Vec<_> = fleet
        .urls()
        .iter()
        .map(|url| url.replace("//", "//worker:secret@"))
        .collect();
    let said = refuses(&urls, &["key", "--", "echo"], 69, &["permission"]);
    assert!(named(&fleet, &said) >= 2, "{said}");
    let outcome = outcome(run_on(&urls, &["other:key", "--", "echo", "ran"]));
    assert_eq!(
        (outcome.code(), outcome.stdout.as_str()),
        (0, "ran\n"),
        "{}",
        outcome.stderr
    );
    assert_empty(&fleet);
}

#[test]
fn an_empty_variable_is_not_set() {
    let _turn = turn::take();
    let mut command = quorlock();
    for name in [
        "QUORLOCK_FAIR",
        "QUORLOCK_RESTART_CHECK",
        "QUORLOCK_MAX_TTL",
        "QUORLOCK_NODES",
        "QUORLOCK_REPLICAS",
        "QUORLOCK_SHARDS",
        "QUORLOCK_SHARD_BY",
        "RUST_LOG",
    ] {
        command.env(name, "");
    }
    command.args(["run", "--embedded", "1", "key", "--", "echo", "ran"]);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(outcome.stdout, "ran\n");
}

#[test]
fn options_about_the_servers_have_variables() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    fleet[2].kill();
    let run = |variables: &[(&str, &str)]| {
        let script = "echo ${QUORLOCK_TOKEN:-none}";
        let mut command = run_on(&fleet.urls(), &["-n", "key", "sh", "-c", script]);
        command.envs(variables.iter().copied());
        outcome(command)
    };
    assert_eq!(run(&[("QUORLOCK_FENCING", "off")]).stdout, "none\n");
    assert_eq!(run(&[("QUORLOCK_QUORUM", "all")]).code(), 69);
    assert_eq!(run(&[("QUORLOCK_CLUSTER", "yes")]).code(), 69);
    let replicas = [("QUORLOCK_REPLICAS", "1"), ("QUORLOCK_REPLICA_FSYNC", "1")];
    assert!(run(&replicas).stderr.contains("WAITAOF"));
    assert_eq!(run(&[("QUORLOCK_REPLICA_TIMEOUT", "soon")]).code(), 64);
    let mut embedded = quorlock();
    embedded.env("QUORLOCK_CLUSTER", "1");
    embedded.args(["run", "--embedded", "1", "key", "true"]);
    assert!(
        outcome(embedded)
            .stderr
            .contains("variable QUORLOCK_CLUSTER")
    );
    // the flag would need --replicas
    assert_eq!(run(&[("QUORLOCK_REPLICA_FSYNC", "0")]).code(), 0);
    Connection::to(&fleet[0]).call(&["CONFIG", "SET", "maxmemory", "1gb"]);
    Connection::to(&fleet[0]).call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    for (value, code) in [("no", 69), ("flase", 64), ("1", 0)] {
        assert_eq!(run(&[("QUORLOCK_ACCEPT_EVICTION", value)]).code(), code);
    }
}

#[test]
fn a_wrong_variable_is_named() {
    let _turn = turn::take();
    for (name, value, words) in [
        (
            "QUORLOCK_RESTART_CHECK",
            "on",
            ["uptime, strict, off", "variable QUORLOCK_RESTART_CHECK"],
        ),
        (
            "QUORLOCK_REPLICAS",
            "0",
            ["1..=255", "variable QUORLOCK_REPLICAS"],
        ),
        (
            "QUORLOCK_REPLICA_TIMEOUT",
            "1s",
            ["--replicas", "variable QUORLOCK_REPLICA_TIMEOUT"],
        ),
        (
            "QUORLOCK_NODES",
            "redis+sentinel://a:26379,b:26379/orders",
            ["?sentinel=B", "commas"],
        ),
        // the list cuts a password in two, and the error must not show any part of it
        (
            "QUORLOCK_NODES",
            "redis://:hun,ter2@h",
            ["QUORLOCK_NODES", "%2C"],
        ),
        (
            "QUORLOCK_NODES",
            "unix:///nowhere?pass=hun,ter2",
            ["QUORLOCK_NODES", "%2C"],
        ),
    ] {
        let mut command = quorlock();
        command.env(name, value).args(["run", "key", "--", "true"]);
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        for word in words {
            assert!(outcome.stderr.contains(word), "{}", outcome.stderr);
        }
        for part in ["hun", "ter2"] {
            assert!(!outcome.stderr.contains(part), "{}", outcome.stderr);
        }
    }
    // the option takes precedence over the variable, so the error names the option
    let mut command = quorlock();
    command.args(["run", "--restart-check", "on", "key", "--", "true"]);
    let outcome = outcome(command);
    let words = "'on' for '--restart-check";
    assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
    assert!(!outcome.stderr.contains("variable"), "{}", outcome.stderr);
}

/// The usage line in an error lists all options that are set, even those from unrelated variables.
#[test]
fn a_conflict_or_a_missing_key_names_no_unrelated_variable() {
    for (line, expected) in [
        ("run -n --wait 1s key true", &[][..]),
        ("run --embedded 1 key true", &["QUORLOCK_CLUSTER"]),
        ("unlock", &[]),
    ] {
        let mut command = quorlock();
        command.env("QUORLOCK_CLUSTER", "1").args(line.split(' '));
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        assert_eq!(named_variables(&outcome.stderr), expected, "{line}");
    }
}

#[test]
fn a_missing_option_names_only_the_variable_that_needs_it() {
    let login = ["QUORLOCK_USER", "QUORLOCK_PASSWORD_FILE"];
    for (line, variables, expected) in [
        ("run key true", &login[..1], &login[..1]),
        ("run --replica-timeout 1s key true", &[], &[]),
        ("unlock", &login, &[]),
    ] {
        let mut command = quorlock();
        command.env("QUORLOCK_FAIR", "1").args(line.split(' '));
        command.envs(variables.iter().map(|name| (name, "a")));
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        assert_eq!(named_variables(&outcome.stderr), expected, "{line}");
    }
}

fn named_variables(stderr: &str) -> Vec<&str> {
    let tips = stderr
        .lines()
        .filter_map(|it| it.split_once("from the variable "));
    tips.map(|(_, variable)| variable).collect()
}

/// The node sends one byte at a time, so it is never silent for long.
#[test]
fn a_reply_that_never_ends_does_not_hang_the_command() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        // true if the client hangs up within 20 s
        (0..400).any(|_| {
            thread::sleep(Duration::from_millis(50));
            stream.write_all(b"+").is_err()
        })
    });
    let outcome = outcome(quorlock_on("arm", &[url], &["--wait", "300ms"]));
    assert_eq!(outcome.code(), 69, "{}", outcome.stderr);
    assert!(server.join().unwrap(), "{}", outcome.stdout);
}
