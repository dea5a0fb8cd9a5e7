//! Runs all committed inputs through their targets, on stable Rust and without a fuzzer: seeds, the small corpus, and inputs that
//! once failed (`regressions/`).

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

/// The check of a target.
type Check = fn(&[u8]);

fn path(directory: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(directory)
        .join(name)
}

/// Runs one input. Prints its name first, in case the check panics.
fn replay(check: Check, name: &Path, input: &[u8]) {
    println!("{}", name.display());
    check(input);
}

/// Runs all files of `<directory>/<target>`. Returns their number.
fn replay_files(check: Check, directory: &str, target: &str) -> usize {
    let Ok(entries) = fs::read_dir(path(directory, target)) else {
        return 0;
    };
    let mut count = 0;
    for entry in entries {
        let file = entry.expect("a readable directory").path();
        replay(check, &file, &fs::read(&file).expect("a readable file"));
        count += 1;
    }
    count
}

/// Runs the small corpus of a target, which is an archive. Returns the number of inputs.
fn replay_archive(check: Check, target: &str) -> usize {
    let file = File::open(path("minimised", &format!("{target}.tar.gz"))).expect("an archive");
    let mut archive = tar::Archive::new(GzDecoder::new(file));
    let mut count = 0;
    for entry in archive.entries().expect("a list of files") {
        let mut entry = entry.expect("a file");
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let mut input = Vec::new();
        entry.read_to_end(&mut input).expect("a whole file");
        replay(check, &entry.path().expect("a name"), &input);
        count += 1;
    }
    count
}

/// Replays a target. There must be at least `floor` inputs, so that a moved directory does not pass unnoticed.
fn replay_all(target: &str, floor: usize, check: Check) {
    let regressions = replay_files(check, "regressions", target);
    let seeds = replay_files(check, "seeds", target);
    // the archive alone reaches the floor
    let has_regressions = matches!(target, "differential" | "machine" | "node");
    let has_seeds = !matches!(target, "clients" | "limits" | "machine" | "session");
    assert!(regressions > 0 || !has_regressions, "no regressions");
    assert!(seeds > 0 || !has_seeds, "no seeds");
    let inputs = regressions + seeds + replay_archive(check, target);
    assert!(inputs >= floor, "{inputs} inputs of {target}");
    println!("{inputs} inputs");
}

#[test]
fn chunks() {
    replay_all("chunks", 200, quorlock_fuzz::chunks::check);
}

#[test]
fn clients() {
    replay_all("clients", 300, quorlock_fuzz::clients::check);
}

#[test]
fn decode() {
    replay_all("decode", 200, quorlock_fuzz::decode::check);
}

#[test]
fn differential() {
    replay_all("differential", 500, quorlock_fuzz::differential::check);
}

#[test]
fn limits() {
    replay_all("limits", 50, quorlock_fuzz::limits::check);
}

#[test]
fn machine() {
    replay_all("machine", 100, quorlock_fuzz::machine::check);
}

#[test]
fn node() {
    replay_all("node", 100, quorlock_fuzz::node::check);
}

#[test]
fn roundtrip() {
    replay_all("roundtrip", 80, quorlock_fuzz::roundtrip::check);
}

#[test]
fn session() {
    replay_all("session", 300, quorlock_fuzz::session::check);
}
