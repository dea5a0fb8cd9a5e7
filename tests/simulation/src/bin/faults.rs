//! Plants each fault in a copy of the repository, and checks that the scenarios notice it.
//!
//! `cargo run -p quorlock-simulation --bin faults [NAME..]` tries the faults whose names contain a NAME, or all of them.
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a tool that can't go on fails with the words at hand"
)]

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use quorlock_simulation::faults::{ALL, Fault};
use quorlock_simulation::repository;

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    let is_chosen = |fault: &&Fault| {
        words.is_empty() || words.iter().any(|word| fault.name.contains(word.as_str()))
    };
    let faults: Vec<&Fault> = ALL.iter().filter(is_chosen).collect();
    if faults.is_empty() {
        eprintln!("no fault has this name");
        return ExitCode::from(64);
    }
    let copy = target().join("faults");
    copy_sources(&copy);
    let (passes, said) = play(&copy, &faults);
    if !passes {
        eprintln!("without a fault, scenarios fail:\n{said}");
        return ExitCode::FAILURE;
    }
    let missed = faults.iter().filter(|fault| !is_noticed(&copy, fault));
    if missed.count() == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// The directory of the repository's build products.
fn target() -> PathBuf {
    repository().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn is_noticed(copy: &Path, fault: &Fault) -> bool {
    let began = Instant::now();
    let file = copy.join(fault.file);
    let source = fs::read_to_string(&file).expect("a source");
    fs::write(&file, source.replacen(fault.old, fault.new, 1)).expect("a file of the copy");
    let (_, said) = play(copy, &[fault]);
    fs::write(&file, source).expect("a file of the copy");
    let missing = fault.noticed.iter().find(|(scenario, words)| {
        // the output of each failed test has such a heading
        let heading = format!("{}::on stdout ----", scenario.replace('-', "_"));
        let mut outputs = said.split("\n---- ");
        !outputs.any(|output| output.starts_with(&heading) && output.contains(words))
    });
    let seconds = began.elapsed().as_secs();
    match missing {
        None => println!("noticed in {seconds} s: {}", fault.name),
        Some((scenario, _)) => println!("NOT NOTICED by {scenario}: {}\n{said}", fault.name),
    }
    missing.is_none()
}

/// Runs the scenarios that must notice these faults. Returns whether all of them pass, and their output.
fn play(copy: &Path, faults: &[&Fault]) -> (bool, String) {
    let names = faults.iter().flat_map(|fault| fault.noticed);
    let names = names.map(|(scenario, _)| format!("{}::on", scenario.replace('-', "_")));
    // Cargo names its files by their settings, and not by the directory of their sources. With a setting of its own for the codec,
    // the copy never replaces the repository's build of a package that uses the codec.
    let setting = "profile.dev.package.quorlock-resp.codegen-units=1";
    let output = Command::new("cargo")
        .args(["test", "--profile=dev", "--workspace", "--test", "scenarios"])
        .args(["--config", setting, "--"])
        .args(names)
        .current_dir(copy)
        .env("CARGO_TARGET_DIR", copy.join("target"))
        // the packages that the copy depends on are built already
        .env("CARGO_BUILD_BUILD_DIR", target())
        // one source file changes at a time, so that cargo rebuilds only its crate and those that depend on it
        .env("CARGO_INCREMENTAL", "1")
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("cargo runs");
    let said = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&said).into_owned(),
    )
}

/// Deletes files that an earlier copy has and the repository has not, except the build products in `target`.
fn remove_others(copy: &Path, directory: &Path, files: &BTreeSet<PathBuf>) {
    let Ok(entries) = fs::read_dir(copy.join(directory)) else {
        return;
    };
    for entry in entries {
        let path = directory.join(entry.expect("an entry").file_name());
        if copy.join(&path).is_dir() && path != Path::new("target") {
            remove_others(copy, &path, files);
        } else if copy.join(&path).is_file() && !files.contains(&path) {
            fs::remove_file(copy.join(&path)).expect("a file of the copy");
        }
    }
}

/// Copies the sources, except those that git ignores. An unchanged file keeps its time, so that cargo does not rebuild it.
fn copy_sources(copy: &Path) {
    let list = Command::new("git")
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .args([
            "Cargo.toml",
            "Cargo.lock",
            "core",
            "resp",
            "adapters",
            "tests",
        ])
        .current_dir(repository())
        .output()
        .expect("git runs");
    let list = String::from_utf8(list.stdout).expect("names in UTF-8");
    let files = list.split_terminator('\0').map(PathBuf::from);
    // for each fault, cargo would link these programs again
    let files = files.filter(|file| !file.starts_with("tests/simulation/src/bin"));
    let files: BTreeSet<PathBuf> = files.collect();
    remove_others(copy, Path::new(""), &files);
    for file in files {
        let Ok(source) = fs::read(repository().join(&file)) else {
            // deleted, but not committed yet
            continue;
        };
        let to = copy.join(&file);
        if fs::read(&to).is_ok_and(|old| old == source) {
            continue;
        }
        fs::create_dir_all(to.parent().expect("a directory")).expect("a directory of the copy");
        fs::write(to, source).expect("a file of the copy");
    }
}
