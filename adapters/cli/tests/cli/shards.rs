//! Keys on several groups of servers.

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;

use crate::support::{Outcome, outcome, quorlock};

/// The shards `even` and `odd`, with two servers each. The number at the end of a key selects the shard.
fn shards() -> ([Fleet; 2], [String; 2]) {
    let fleets = [Fleet::start(2), Fleet::start(2)];
    let texts = [("even", 0), ("odd", 1)]
        .map(|(name, at): (&str, usize)| format!("{name}={}", fleets[at].urls().join(",")));
    (fleets, texts)
}

#[test]
fn a_key_is_locked_on_its_shard_and_the_error_names_it() {
    let _turn = turn::take();
    let (fleets, texts) = shards();
    let run = |key: &str, script: &str| {
        let mut command = quorlock();
        command.args(["run", "--shard-by", "modulo", "--wait", "300ms"]);
        for text in &texts {
            command.args(["--shard", text]);
        }
        command.args([key, "--", "sh", "-c", script]);
        outcome(command)
    };
    let ran = run("job-3", "true");
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    // only the shard of the key keeps the counter for its tokens
    let stored = |fleet: &Fleet| {
        let size = |server| format!("{:?}", Connection::to(server).call(&["DBSIZE"]).value());
        fleet.iter().map(size).collect::<Vec<_>>()
    };
    assert_eq!(stored(&fleets[0]), ["Integer(0)"; 2]);
    assert_eq!(stored(&fleets[1]), ["Integer(1)"; 2]);
    for server in fleets[1].iter() {
        server.pause();
    }
    let refused = run("job-3", "echo ran");
    let ran = run("job-4", "echo ran");
    for server in fleets[1].iter() {
        server.resume();
    }
    assert_eq!((ran.code(), &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
    assert_eq!((refused.code(), &*refused.stdout), (69, ""));
    let words = "lock `job-3` of shard \"odd\" not acquired";
    assert!(refused.stderr.contains(words), "{}", refused.stderr);
}

#[test]
fn the_environment_names_them_too() {
    let _turn = turn::take();
    let (fleets, texts) = shards();
    let with_shards = |arguments: &[&str]| {
        let mut command = quorlock();
        command.env("QUORLOCK_SHARDS", texts.join(" "));
        command.env("QUORLOCK_SHARD_BY", "modulo").args(arguments);
        command
    };
    let armed = outcome(with_shards(&["arm", "--bootstrap"]));
    assert_eq!(armed.code(), 0, "{}", armed.stderr);
    for server in fleets.iter().flat_map(|fleet| fleet.iter()) {
        let url = server.url();
        let name = url.trim_start_matches("redis://");
        assert!(armed.stdout.contains(name), "{name}: {}", armed.stdout);
    }
    let status = outcome(with_shards(&["status", "job-4"]));
    assert_eq!(status.code(), 0, "{}", status.stdout);
    assert!(status.stdout.contains("2 of 2"), "{}", status.stdout);
    for (wrong, words) in [
        (with_shards(&["status"]), "there are several shards"),
        (
            with_shards(&["status", "job"]),
            "needs a number at the end of the key",
        ),
    ] {
        let outcome = outcome(wrong);
        assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
        assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
    }
    // without quotes, a shell takes the second shard for another variable
    let mut one = quorlock();
    one.env("QUORLOCK_SHARDS", &texts[0]).arg("status");
    let one = outcome(one);
    assert_eq!(one.code(), 64);
    assert!(one.stderr.contains("put quotes around"), "{}", one.stderr);
    let mut both = with_shards(&["status", "job-4"]);
    both.env("QUORLOCK_NODES", fleets[0].urls().join(","));
    let both = outcome(both);
    assert_eq!(both.code(), 64);
    assert!(both.stderr.contains("are both set"), "{}", both.stderr);
}

/// Runs `quorlock` with these shards in its environment.
fn on_shards(shards: &str, arguments: &[&str]) -> Outcome {
    let mut command = quorlock();
    command.env("QUORLOCK_SHARDS", shards).args(arguments);
    outcome(command)
}

#[test]
fn list_shows_the_locks_of_all_shards_and_fails_if_one_shard_is_down() {
    let _turn = turn::take();
    let (fleets, texts) = shards();
    let ask = |arguments: &[&str]| on_shards(&texts.join(" "), arguments);
    for key in ["job-0", "job-1"] {
        let job = ["run", "--shard-by=modulo", "--every=1h", key, "true"];
        assert_eq!(ask(&job).code(), 0);
    }
    let list = || {
        let told = ask(&["list", "--json"]);
        let keys = told.answers().into_iter().map(|it| it["key"].clone());
        (told.code(), keys.collect::<Vec<_>>())
    };
    assert_eq!(list(), (0, vec!["job-0".into(), "job-1".into()]));
    fleets[0].iter().for_each(Server::kill);
    assert_eq!(list(), (69, vec!["job-1".into()]));
}

#[test]
fn list_shows_a_lock_once_if_two_shards_share_its_server() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shards = format!("a={0} b={0}", fleet[0].url());
    let ask = |arguments: &[&str]| on_shards(&shards, arguments);
    assert_eq!(ask(&["run", "--every", "1h", "job", "true"]).code(), 0);
    let list = ask(&["list"]);
    assert_eq!(list.stdout.lines().count(), 1, "{}", list.stdout);
}

/// For shard `b`, the key is on one of two nodes. A line that says `blocked` would invite an `unlock`.
#[test]
fn list_does_not_call_a_lock_blocked_if_shards_share_some_servers() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let shards = format!("a={0} b={0},{1}", fleet[0].url(), fleet[1].url());
    let ask = |arguments: &[&str]| on_shards(&shards, arguments);
    let job = ["run", "--shard-by=modulo", "--every=1h", "job-0", "true"];
    assert_eq!(ask(&job).code(), 0);
    for placement in ["modulo", "rendezvous", "slot"] {
        let list = ask(&["list", "--shard-by", placement]).stdout;
        assert!(list.lines().count() == 1 && list.contains("done"), "{list}");
    }
}

/// A user has forgotten `NAME=`. If the URL has a `=`, no part of its password may appear as a shard name or a host.
#[test]
fn what_is_no_shard_is_not_repeated() {
    for url in [
        "redis://:secret@a",
        "redis+sentinel://:secret@a/main?sentinel=b",
        "redis://:secret=a:b@c",
        "/run/redis?pass=secret",
    ] {
        let mut command = quorlock();
        command.args(["run", "-w", "1s", "--shard", url, "k", "--", "true"]);
        let told = outcome(command);
        assert!(!told.stderr.contains("secret"), "{}", told.stderr);
        assert_eq!(told.code(), 64);
        let words = "--shard: write a shard as NAME=URL[,URL]..";
        assert!(told.stderr.contains(words), "{}", told.stderr);
    }
}

/// With such a name, this host would lock some keys on another shard than the other hosts.
#[test]
fn a_stray_character_in_the_name_of_a_shard_is_refused() {
    for shards in [
        "\u{feff}eu=a us=b",
        "eu=a ,us=b",
        "eu=a us\"=b",
        "eu=a \\us=b",
        "eu=a us=b #ap=c",
        "eu\u{200b}=a us=b",
        "\u{301}eu=a us=b",
        "eu\u{fe0f}=a us=b",
    ] {
        let mut command = quorlock();
        command
            .env("QUORLOCK_SHARDS", shards)
            .args(["run", "-n", "k", "true"]);
        let told = outcome(command);
        assert_eq!(told.code(), 64, "{shards}: {}", told.stderr);
        assert!(told.stderr.contains("name of a shard"), "{}", told.stderr);
    }
    // combining marks are no stray characters
    let fleet = Fleet::start(1);
    let mut command = quorlock();
    let shard = format!("दिल्ली={}", fleet[0].url());
    command.args(["status", "--restart-check=off", "--shard", &shard]);
    assert_eq!(outcome(command).code(), 0);
}

/// `--shard $LIST` without quotes makes the second shard a separate argument. The second shard may have a password.
#[test]
fn a_second_shard_without_its_option_does_not_become_the_key() {
    let run = |line: &str| {
        let mut command = quorlock();
        command
            .args(["run", "-n", "--shard=a=127.0.0.1:1"])
            .args(line.split(' '));
        outcome(command)
    };
    for shard in ["b=127.0.0.1:2", "b=redis://x,y:2", "b=user:secret@x,y"] {
        let told = run(&format!("{shard} nightly true"));
        assert_eq!(told.code(), 64, "{shard}: {}", told.stderr);
        assert!(
            told.stderr.contains("--shard once for each"),
            "{}",
            told.stderr
        );
        assert!(!told.stderr.contains("secret"), "{}", told.stderr);
    }
    for line in ["job=nightly true", "--shard=b=127.0.0.1:2 tenant=eu:7 true"] {
        assert_eq!(run(line).code(), 69, "{line}");
    }
}

#[test]
fn a_quorum_that_does_not_fit_a_shard_names_it() {
    let shards =
        "--quorum 2 --shard-by modulo --shard one=127.0.0.1:1 --shard two=127.0.0.1:2,127.0.0.1:3";
    for (subcommand, rest) in [("list", ""), ("status", "job-0"), ("run", "job-0 true")] {
        let mut command = quorlock();
        command.args(format!("{subcommand} {shards} {rest}").split_whitespace());
        let told = outcome(command);
        assert_eq!(told.code(), 64, "{}", told.stderr);
        assert!(told.stderr.contains("shard one: 2 is"), "{}", told.stderr);
    }
}

/// The URLs of the shards may have passwords.
#[test]
fn the_command_does_not_get_the_shards() {
    let ran = on_shards(
        "a=redis://:secret@x b=y",
        &["run", "--embedded=1", "key", "env"],
    );
    assert!(ran.stdout.contains("QUORLOCK_KEY=key"), "{}", ran.stderr);
    assert!(!ran.stdout.contains("QUORLOCK_SHARDS"));
}

/// All versions must choose the same shard. The error about the quorum names it, so the test needs no servers.
#[test]
fn keys_stay_on_their_shards() {
    for (placement, places) in [
        ("modulo", [0, 1, 0, 1, 0, 1]),
        ("rendezvous", [1, 0, 0, 1, 1, 0]),
    ] {
        for (id, place) in places.into_iter().enumerate() {
            let words = [
                "status",
                "--quorum=2",
                "--shard-by",
                placement,
                &format!("job-{id}"),
            ];
            let told = on_shards("us=127.0.0.1:1 EU=127.0.0.1:2", &words).stderr;
            let shard = format!("shard {}: 2 is", ["us", "EU"][place]);
            assert!(told.contains(&shard), "{placement} {id}: {told}");
        }
    }
}
