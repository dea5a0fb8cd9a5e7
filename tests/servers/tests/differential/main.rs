//! Compares the embedded node with every kind of real server: both get the same random commands, and all replies, keys and expiry
//! times must be the same.
//!
//! Both servers show the same clock (see `quorlock_tests::skew`). It stands still between commands, and often moves to the
//! millisecond before a key expires, to that millisecond, and to the next one. A failure prints the seed:
//!
//! ```text
//! QUORLOCK_SEED=42 cargo test -p quorlock-tests --test differential
//! QUORLOCK_DIFF_OPS=1000000 cargo test --release -p quorlock-tests --test differential
//! ```
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the test names the kinds of reply that it looks at"
)]

mod cluster;
mod commands;
mod connections;
mod coverage;
mod pair;
mod queues;
mod scene;
mod scripts;

use std::env;

use commands::command;
use connections::Sessions;
use coverage::Coverage;
use fastrand::Rng;
use pair::Pair;
use quorlock_core::server::script::ARM;
use quorlock_tests::servers::Options;
use quorlock_tests::{on_each_make, turn};
use scene::{Scene, compare_keys, next_time};

on_each_make!(
    newest protocol: commands_and_scripts_do_the_same_to_the_keys,
    odd_values_of_the_armed_key_are_read_the_same,
    queues_behave_the_same,
    a_queue_has_at_most_256_places,
    connections_begin_and_end_the_same,
    broken_requests_are_refused_the_same,
);

fn commands_and_scripts_do_the_same_to_the_keys(plain: &Options) {
    let _turn = turn::take();
    let mut rng = rng();
    let operations = operations();
    let pair = Pair::start(plain, None);
    let (mut client, mut observer) = (pair.connect(), pair.connect());
    let mut coverage = Coverage::default();
    let mut scene = Scene::new(pair.now());
    let mut done = 0;
    while done < operations {
        let batch: Vec<_> = (0..rng.u8(1..8))
            .flat_map(|_| commands::random(&mut rng, &scene))
            .collect();
        let replies = client.run(&batch, scene.now);
        for (command, reply) in batch.iter().zip(&replies) {
            coverage.count_in(&scene, command, reply);
            done += 1;
        }
        if rng.bool() {
            compare_keys(&mut observer, &mut scene, &mut coverage);
        }
        scene.now = next_time(&mut rng, &scene);
        pair.set_now(scene.now);
    }
    println!("{done} commands");
    coverage.check(done);
}

/// No script writes most of these values, but an administrator may.
fn odd_values_of_the_armed_key_are_read_the_same(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain, None);
    let (mut client, now) = (pair.connect(), pair.now());
    let recent = format!(":{}", now.as_micros() - 1_000);
    let future = ":99999999999999999999";
    let ends = [
        "", ":", ":0", ":007", ":-1", ":+1", ":x", ":1:", &recent, future,
    ];
    for state in ["A", "Q", "X", "q", "QQ", ""] {
        for run in ["f00d", "Z", "f-d", ""] {
            for lease in ["40", "5", "040", "0", "-5", "+5", "5x", ""] {
                for end in ends {
                    let value = format!("{state}:{run}:{lease}{end}");
                    let arm = [ARM.text, "1", "armed", "f00d", "40"];
                    let commands = [
                        command("SET", ["armed".into(), value.into()]),
                        command("EVAL", arm.map(Into::into)),
                        command("GET", ["armed".into()]),
                    ];
                    client.run(&commands, now);
                }
            }
        }
    }
}

fn queues_behave_the_same(plain: &Options) {
    let _turn = turn::take();
    let mut rng = rng();
    let pair = Pair::start(plain, None);
    queues::crowd(&pair, &mut rng, operations() / 5);
}

fn a_queue_has_at_most_256_places(plain: &Options) {
    let _turn = turn::take();
    let pair = Pair::start(plain, None);
    assert_eq!(queues::overfill(&pair, &mut rng(), 300), 256);
}

fn connections_begin_and_end_the_same(plain: &Options) {
    let _turn = turn::take();
    let mut rng = rng();
    let Some(mut sessions) = Sessions::start(plain) else {
        println!("skipped: the handshake is compared with Redis 7.0 only");
        return;
    };
    for _ in 0..operations() / 10 {
        sessions.step(&mut rng);
    }
}

fn broken_requests_are_refused_the_same(plain: &Options) {
    let _turn = turn::take();
    let mut rng = rng();
    let pair = Pair::start(plain, None);
    for _ in 0..operations() / 100 {
        connections::malformed(&pair, &mut rng);
    }
}

/// Random numbers from `QUORLOCK_SEED`, or from a new seed, which is printed.
fn rng() -> Rng {
    // nextest repeats a failed test: with another seed, the second try would hide a rare difference
    let run = env::var("NEXTEST_RUN_ID").unwrap_or_default();
    let of_run = run.get(..8).and_then(|it| u64::from_str_radix(it, 16).ok());
    let seed = number("QUORLOCK_SEED").or(of_run);
    let seed = seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
    println!("QUORLOCK_SEED={seed}");
    Rng::with_seed(seed)
}

/// The number of random commands: `QUORLOCK_DIFF_OPS`, or 50,000.
fn operations() -> u64 {
    number("QUORLOCK_DIFF_OPS").unwrap_or(50_000)
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text} is no number")),
    )
}
