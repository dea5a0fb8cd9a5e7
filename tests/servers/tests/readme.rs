//! Runs every command and program of README.md.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::time::Duration;
use std::env;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use quorlock_tests::repository::{outside_of_cargo, root, target};
use quorlock_tests::servers::{Options, Server};

/// The code blocks of a page with their languages, and cargo commands within its text.
fn code(page: &str) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    for (number, part) in page.split("```").enumerate() {
        if number % 2 == 1 {
            let (language, code) = part.split_once('\n').unwrap();
            let lines: Vec<_> = code.lines().map(str::trim_start).collect();
            found.push((language, lines.join("\n")));
        } else {
            let commands = part.split('`').skip(1).step_by(2);
            let commands = commands.filter(|it| it.starts_with("cargo run "));
            found.extend(commands.map(|command| ("sh", command.to_owned())));
        }
    }
    found
}

/// Replaces parts that are different for this test: servers, a program to run, and the path of a file.
fn at_home(code: &str, servers: &[Server], directory: &Path) -> String {
    let mut code = code.replace("127.0.0.1:6379", &servers[0].address().to_string());
    for (number, server) in servers.iter().enumerate() {
        code = code.replace(&format!("redis://10.0.0.{}", number + 1), &server.url());
    }
    assert!(!code.contains("10.0.0."), "{code}");
    let report = directory.join("report.sh").display().to_string();
    let counter = directory.join("counter.txt").display().to_string();
    code.replace("./report.sh", &report)
        // a user would wait longer, for a release build
        .replace("cargo install", "cargo install --debug")
        .replace("./render.sh", &report)
        .replace("counter.txt", &counter)
        // the command watches until it is interrupted, and then `timeout` ends with 124
        .replace(
            "quorlock watch",
            r#"sh -c 'timeout -s INT 1 "$@"; test $? = 124' sh quorlock watch"#,
        )
}

/// Runs the first program of a new user, whose servers have just been started.
fn says_what_it_waits_for(program: &Path) {
    let began = Instant::now();
    let mut child = Command::new(program)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = String::new();
    let mut told = BufReader::new(child.stdout.take().unwrap());
    told.read_line(&mut first).unwrap();
    let took = began.elapsed();
    println!("after {took:?}: {first}");
    assert!(first.contains("in quarantine for") && took < Duration::from_secs(1));
    let rest: Vec<String> = told.lines().map(Result::unwrap).collect();
    assert!(child.wait().unwrap().success(), "{rest:?}");
    println!("after {:?}: {rest:?}", began.elapsed());
}

#[test]
#[ignore = "this test installs the command, which takes minutes: run `sh tests/run readme`"]
fn everything_on_the_first_page_works() {
    let start = |_| Server::start_aged(&Options::new(), Duration::from_hours(1));
    let servers: Vec<Server> = (0..3).map(start).collect();
    let directory = tempfile::tempdir().unwrap();
    let report = directory.path().join("report.sh");
    fs::write(&report, "#!/bin/sh\necho \"token $QUORLOCK_TOKEN\"\n").unwrap();
    fs::set_permissions(&report, fs::Permissions::from_mode(0o755)).unwrap();
    let installed = directory.path().join("installed");
    let mut path = vec![installed.join("bin")];
    path.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    let path = env::join_paths(path).unwrap();
    let debug = env::var("CARGO_PROFILE_DEV_DEBUG").unwrap_or("line-tables-only".into());
    let run = |place: &Path, command: &str| {
        println!("{command}");
        let status = outside_of_cargo("sh")
            .args(["-e", "-c", command])
            .current_dir(place)
            .env("PATH", &path)
            .env("CARGO_INSTALL_ROOT", &installed)
            .env("CARGO_TARGET_DIR", target())
            // as in the workspace, so that the reader's program needs no other build of its dependencies
            .env("CARGO_PROFILE_DEV_DEBUG", &debug)
            .status();
        assert!(status.unwrap().success(), "{command}");
    };
    // a program of the reader, beside a clone of quorlock
    let program = directory.path().join("program");
    run(directory.path(), "cargo new -q program");
    symlink(root(), directory.path().join("quorlock")).unwrap();
    fs::copy(root().join("Cargo.lock"), program.join("Cargo.lock")).unwrap();

    let page = fs::read_to_string(root().join("README.md")).unwrap();
    let (mut commands, mut programs) = (0, 0);
    for (language, original) in code(&page) {
        let code = at_home(&original, &servers, directory.path());
        match language {
            // this command would run this test again
            "sh" if code == "sh tests/run" => {}
            "sh" => {
                let is_for_program = code.starts_with("cargo add");
                let place = if is_for_program { &program } else { &root() };
                run(place, &code);
                commands += 1;
            }
            "rust" => {
                fs::write(program.join("src/main.rs"), code).unwrap();
                run(&program, "cargo run -q");
                let young: Vec<Server> = (0..3)
                    .map(|_| Server::start_young(&Options::new()))
                    .collect();
                let code = at_home(&original, &young, directory.path());
                fs::write(program.join("src/main.rs"), code).unwrap();
                run(&program, "cargo build -q");
                says_what_it_waits_for(&target().join("debug/program"));
                programs += 1;
            }
            "text" => {}
            other => panic!("a block of {other}"),
        }
    }
    assert!(commands >= 5 && programs >= 1, "{commands}, {programs}");
    let counted = fs::read_to_string(directory.path().join("counter.txt"));
    assert_eq!(counted.unwrap(), "100\n");
}
