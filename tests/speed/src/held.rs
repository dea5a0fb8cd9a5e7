//! How much memory do locks take while they are held?

use core::time::Duration;
use std::fs;
use std::thread;

use quorlock_tests::servers::Fleet;

use crate::figures::table;
use crate::subject::{Held, Subject};

const LOCKS: usize = 10_000;

/// After this time, each lease of 10 s was renewed.
const RENEWED: Duration = Duration::from_secs(4);

const SUBJECTS: [Subject; 3] = [Subject::Tokio, Subject::Smol, Subject::Rslock];

/// A table of megabytes.
pub(crate) fn measure(fleet: &Fleet) -> String {
    let rows = [1, 5].map(|nodes| {
        let figures = SUBJECTS.map(|subject| {
            let command = subject.process("--hold", &fleet[..nodes]).output();
            let output = command.expect("this program again");
            assert!(output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        });
        [nodes.to_string()].into_iter().chain(figures).collect()
    });
    let heads = [&["nodes"][..], &SUBJECTS.map(Subject::name)].concat();
    format!(
        "Megabytes that {LOCKS} held locks take in the client, after quorlock has renewed them (rslock does not):\n\n{}",
        table(&heads, &rows)
    )
}

/// Runs in a child process: takes the locks, and prints how many megabytes the process has grown by.
pub(crate) fn hold(subject: Subject, urls: &[String]) {
    let (runtime, locks) = subject.start(urls);
    runtime.block_on(async {
        let before = resident();
        // a list for each library, because `Held` has room for the larger guard
        let (mut ours, mut others) = (Vec::with_capacity(LOCKS), Vec::with_capacity(LOCKS));
        for lock in 0..LOCKS {
            match locks.acquire(&format!("held:{lock}")).await {
                Held::Quorlock(guard) => ours.push(guard),
                Held::Rslock(guard) => others.push(guard),
            }
        }
        thread::sleep(RENEWED);
        println!("{:.2}", (resident() - before) / 1e6);
        let ours = ours.into_iter().map(Held::Quorlock);
        for lock in ours.chain(others.into_iter().map(Held::Rslock)) {
            lock.release().await;
        }
    });
}

/// Bytes of this process that are in memory. `VmRSS` would only be an estimate.
fn resident() -> f64 {
    let text = fs::read_to_string("/proc/self/smaps_rollup").expect("the memory of this process");
    let line = text.lines().find_map(|line| line.strip_prefix("Rss:"));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    kilobytes
        .and_then(|it| it.parse::<f64>().ok())
        .expect("a size")
        * 1024.0
}
