//! Checks the documentation and the source files of this repository: links, names of tests, examples, and rules for packages.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use futures_lite::future::block_on;
use quorlock_driver::Verdict;
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::repository::names_of_tests;
use quorlock_tests::servers::{Options, Server, calls};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The text of a file, by its path in the repository.
fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The shell script with `flock` on the page about fencing.
fn script() -> String {
    let page = page("core/docs/fencing.md");
    let blocks = page.split("```sh\n").skip(1);
    let mut blocks = blocks.filter_map(|block| block.split("```").next());
    blocks
        .find(|block| block.contains("flock"))
        .expect("a script with flock")
        .to_owned()
}

/// Writes `text` with this token. Returns the status of the script.
fn write(directory: &Path, script: &str, token: &str, text: &str) -> Option<i32> {
    fs::write(directory.join(format!("report.new.{token}")), text).unwrap();
    let command = r#"mv "report.new.$QUORLOCK_TOKEN" report"#;
    fenced(directory, script, token, command)
}

/// Passes a command to the function in the script. Returns its status.
fn fenced(directory: &Path, script: &str, token: &str, command: &str) -> Option<i32> {
    let status = Command::new("sh")
        .args(["-c", &format!("{script}fenced {command}")])
        .current_dir(directory)
        .env("QUORLOCK_TOKEN", token)
        .status()
        .unwrap();
    status.code()
}

#[test]
fn the_script_for_files_refuses_a_stale_write() {
    let directory = tempfile::tempdir().unwrap();
    let script = script();
    let write = |token, text| write(directory.path(), &script, token, text);
    assert_eq!(write("1795322920898288", "first"), Some(0));
    assert_eq!(write("1795322920898289", "second"), Some(0));
    assert_eq!(write("1795322920898289", "again"), Some(0));
    assert_eq!(write("1795322920898288", "stale"), Some(75));
    let read = fenced(directory.path(), &script, "1795322920898290", "cat report");
    assert_eq!(read, Some(0));
    assert_eq!(write("1795322920898289", "after the next read"), Some(75));
    // as on a full disk, the token can't be stored
    fs::create_dir(directory.path().join("report.fence.new")).unwrap();
    assert_ne!(write("1795322920898290", "without its token"), Some(0));
    let report = fs::read_to_string(directory.path().join("report")).unwrap();
    assert_eq!(report, "again");
}

/// 75 would tell the caller that a later holder has the lock.
#[test]
fn the_script_for_files_does_not_take_an_empty_file_for_a_later_holder() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("report.fence"), "").unwrap();
    let status = write(directory.path(), &script(), "1", "text");
    assert!(!matches!(status, Some(0 | 75)), "{status:?}");
}

#[test]
fn the_script_for_files_writes_nothing_if_the_highest_token_can_not_be_read() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("report.fence")).unwrap();
    assert_ne!(write(directory.path(), &script(), "1", "stale"), Some(0));
    assert!(!directory.path().join("report").exists());
}

/// All files in a directory, by their paths in the repository, in order. Subdirectories come last.
fn files_in(directory: &str) -> Vec<String> {
    let mut names: Vec<(bool, String)> = fs::read_dir(root().join(directory))
        .unwrap_or_else(|error| panic!("{directory}: {error}"))
        .map(|entry| {
            let entry = entry.unwrap();
            let name = format!("{directory}/{}", entry.file_name().to_str().unwrap());
            (entry.file_type().unwrap().is_dir(), name)
        })
        .collect();
    names.sort();
    let files = names.into_iter().flat_map(|(is_directory, name)| {
        if is_directory {
            files_in(&name)
        } else {
            vec![name]
        }
    });
    files.collect()
}

/// All pages of the repository.
fn pages() -> Vec<String> {
    let root = root();
    let mut pages = all_files(&root);
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    let name = |path: &PathBuf| path.strip_prefix(&root).unwrap().display().to_string();
    pages.iter().map(name).collect()
}

#[test]
fn links_between_files_lead_somewhere() {
    let mut links = 0;
    for name in &pages() {
        let text = page(name);
        let beside = Path::new(name).parent().unwrap_or(Path::new(""));
        for (_, rest) in text
            .match_indices("](")
            .map(|(at, open)| text.split_at(at + open.len()))
        {
            let target = rest.split(')').next().unwrap_or_default();
            if target.contains("://") {
                continue;
            }
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let (file, linked) = match file {
                "" => (name.to_owned(), text.clone()),
                file => {
                    let path = root().join(beside).join(file);
                    assert!(path.exists(), "{name} links to {target}");
                    if path.is_dir() {
                        continue;
                    }
                    (file.to_owned(), std::fs::read_to_string(path).unwrap())
                }
            };
            assert!(
                anchor.is_empty() || anchors(&linked).any(|there| there == anchor),
                "{name} links to {target}, which is no heading of {file}"
            );
            links += 1;
        }
    }
    assert!(links > 5, "only {links} links were found");
}

#[test]
fn the_first_page_names_the_least_version_of_rust() {
    let manifest = page("Cargo.toml");
    let (_, version) = manifest.split_once("rust-version = \"").unwrap();
    let version = version.split('"').next().unwrap();
    let words = format!("Rust, {version} or later");
    assert!(page("README.md").contains(&words), "{words}");
}

/// The anchors of all headings.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        let kept = words
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    })
}

/// The rows of the table of failures: the failure, and the cell with tests.
fn rows(page: &str) -> Vec<(&str, &str)> {
    let lines = page.lines().filter(|line| line.starts_with("| **"));
    lines
        .map(|line| {
            let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
            let [what, .., tests] = cells[..] else {
                panic!("a row of one cell: {line}")
            };
            assert_eq!(cells.len(), 6, "{line}");
            (what, tests)
        })
        .collect()
}

#[test]
fn every_test_that_the_page_names_exists() {
    let existing = names_of_tests();
    let page = page("core/docs/promises.md");
    let rows = rows(&page);
    assert!(rows.len() >= 10, "{} rows", rows.len());
    for (what, tests) in rows {
        let names: Vec<&str> = tests.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty(), "{what} names no test");
        for name in names {
            assert!(existing.contains(name), "{what} names {name}");
        }
    }
}

/// The packages in the map.
const PACKAGES: [&str; 14] = [
    "core",
    "resp",
    "adapters/driver",
    "adapters/tokio",
    "adapters/smol",
    "adapters/blocking",
    "adapters/groups",
    "adapters/redis",
    "adapters/resp-codec",
    "adapters/clock",
    "adapters/c",
    "adapters/cli",
    "adapters/embedded",
    "tests/simulation",
];

/// The first sentence of a source file.
fn first_sentence(file: &str) -> String {
    let text = page(file);
    let is_before = |line: &&str| line.starts_with("#![doc") || *line == "//!";
    let lines = text.lines().skip_while(is_before).map_while(|line| {
        let words = line.strip_prefix("//!").or_else(|| line.strip_prefix("--"));
        words.map(str::trim).filter(|words| !words.is_empty())
    });
    let words = lines.collect::<Vec<_>>().join(" ");
    let end = words.find(". ").map_or(words.len(), |at| at + 1);
    let sentence = words.get(..end).unwrap();
    // links to items become plain words
    let mut plain = String::new();
    for (number, part) in sentence.split("[`").enumerate() {
        let (words, behind) = part.split_once("`]").unwrap_or((part, ""));
        let target = behind.strip_prefix('(').and_then(|it| it.split_once(')'));
        let behind = target.map_or(behind, |(_, behind)| behind);
        let tick = if number > 0 { "`" } else { "" };
        plain.extend([tick, words, tick, behind]);
    }
    plain
}

/// The map has one line for each source file.
fn map() -> String {
    let mut map = String::new();
    for package in PACKAGES {
        map.extend(["\n## ", package, "\n\n| file | |\n|---|---|\n"]);
        let source = format!("{package}/src");
        for file in files_in(&source) {
            let name = file.strip_prefix(&format!("{source}/")).unwrap();
            let sentence = first_sentence(&file);
            if !name.ends_with("tests.rs") && !sentence.is_empty() {
                map.extend(["| `", name, "` | ", &sentence, " |\n"]);
            }
        }
    }
    map
}

/// `QUORLOCK_WRITE_MAP=1` writes the map again.
#[test]
fn the_map_names_every_source_file() {
    let name = "core/docs/map.md";
    let text = page(name);
    let head = text.split("\n## ").next().unwrap();
    let expected = format!("{}\n{}", head.trim_end(), map());
    if std::env::var_os("QUORLOCK_WRITE_MAP").is_some() {
        fs::write(root().join(name), expected).unwrap();
        return;
    }
    assert!(
        text == expected,
        "{name} is old: run QUORLOCK_WRITE_MAP=1 cargo test -p quorlock-tests --test docs"
    );
}

/// A client with the permissions from the page can wait for a lock, hold, renew and release it. It can't empty the server.
#[test]
fn the_permissions_on_the_page_are_enough() {
    let page = page("core/docs/servers.md");
    let mut lines = page.lines();
    let user = lines.find(|line| line.starts_with("user ")).unwrap();
    let user = user.replace("PASSWORD", "s3cret");
    let server = Server::start(&Options::new().with_line(user));
    let mut connection = Connection::to(&server);
    for command in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "CLIENT PAUSE 1"] {
        let mut words = vec!["ACL", "DRYRUN", "locks"];
        words.extend(command.split(' '));
        let answer = connection.call(&words);
        assert_ne!(answer.value().as_str(), Some("OK"), "{command}");
    }
    let url = format!("redis://locks:s3cret@{}", server.address());
    let [client, other] = [(); 2].map(|()| {
        let builder = deployed(quorlock_tokio::builder()).nodes([&url]).unwrap();
        builder.build().unwrap()
    });
    let soon = Duration::from_secs(5);
    block_on(async {
        let nodes = client.ready(soon).await.unwrap();
        assert_eq!(nodes.first().unwrap().warning, None);
        let lock = client
            .lock("nightly-report")
            .ttl(Duration::from_millis(600));
        let guard = lock.acquire_within(soon).await.unwrap();
        let next = other.lock("nightly-report").acquire_within(4 * soon);
        let next = thread::spawn(move || block_on(next));
        wait_until("the waiter subscribes", || calls(&server, "subscribe") > 0);
        thread::sleep(Duration::from_secs(1));
        assert!(guard.is_held() && guard.token().is_some());
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
        assert!(calls(&server, "publish") > 0, "the waiter is not told");
        next.join().unwrap().unwrap().finish(soon).await;
    });
}

/// The adapter of a runtime only connects sockets and timers. More code would have to be repeated for each runtime.
const MOST_ADAPTER_LINES: usize = 185;

/// Hosts that links may lead to. Builds and tests download nothing from fixed addresses: packages come through cargo and the
/// package manager of the system.
const KNOWN_HOSTS: [&str; 7] = [
    "docs.rs",
    "example.com",
    "github.com",
    "redis.io",
    "valkey.io",
    "www.apache.org",
    "www.w3.org",
];

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The directories of all packages of the workspace, including those in `tests`.
fn product_packages() -> Vec<PathBuf> {
    let manifest = read(&root().join("Cargo.toml"));
    let (_, members) = manifest
        .split_once("members = [")
        .expect("the workspace's members");
    let (members, _) = members.split_once(']').expect("the end of the members");
    let packages: Vec<_> = members
        .split(',')
        .map(|member| member.trim().trim_matches('"'))
        .filter(|member| !member.is_empty() && *member != "tests")
        .map(|member| root().join(member))
        .collect();
    assert!(packages.len() >= 7, "too few packages: {packages:?}");
    packages
}

/// All files below `directory`, except build products and git's files.
fn all_files(directory: &Path) -> Vec<PathBuf> {
    let skipped = ["target", ".git", "artifacts", "corpus", "coverage"];
    let mut found = Vec::new();
    for entry in
        fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
    {
        let path = entry.unwrap().path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        if path.is_dir() {
            if !skipped.contains(&name) {
                found.extend(all_files(&path));
            }
        } else {
            found.push(path);
        }
    }
    found
}

fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = all_files(directory);
    found.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    assert!(!found.is_empty(), "no Rust in {}", directory.display());
    found
}

/// All packages except `adapters/c`, which takes pointers from C.
#[test]
fn product_packages_forbid_unsafe_code() {
    let manifest = read(&root().join("Cargo.toml"));
    let (_, lints) = manifest
        .split_once("[workspace.lints.rust]")
        .expect("the workspace's lints");
    let lints = lints.split("\n[").next().unwrap();
    assert!(
        lints
            .lines()
            .any(|line| line.trim() == r#"unsafe_code = "forbid""#),
        "{lints}"
    );
    for package in product_packages() {
        if package.ends_with("adapters/c") {
            continue;
        }
        let manifest = read(&package.join("Cargo.toml"));
        assert!(
            manifest.contains("[lints]\nworkspace = true\n"),
            "{} inherits no lints",
            package.display()
        );
    }
}

/// The modules of a package by their paths, such as `crate::lock::round`, and their code without tests.
fn modules(package: &Path) -> BTreeMap<String, String> {
    let sources = package.join("src");
    let module = |file: PathBuf| {
        let path = file.strip_prefix(&sources).unwrap().with_extension("");
        let parts = path.iter().map(|part| part.to_str().unwrap());
        let parts = parts.filter(|part| !["mod", "lib", "main"].contains(part));
        let name = parts.fold("crate".to_owned(), |name, part| name + "::" + part);
        let code = read(&file).split("#[cfg(test)]").next()?.to_owned();
        Some((name, code))
    };
    rust_files(&sources)
        .into_iter()
        .filter_map(module)
        .collect()
}

/// The other modules of its package from which a module imports.
fn imports<'a>(module: &str, modules: &'a BTreeMap<String, String>) -> BTreeSet<&'a String> {
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    let source = |line: &str| {
        // code may also name an item by its whole path
        let is_code = !line.trim_start().starts_with("//");
        let named = line
            .find("crate::")
            .filter(|_| is_code)
            .and_then(|at| line.get(at..));
        let path = line.strip_prefix("use ").or(named)?.replace(';', "::");
        let path = match path.split_once("::")? {
            ("crate", _) => path,
            ("super", rest) => format!("{parent}::{rest}"),
            _ => format!("{module}::{path}"),
        };
        modules
            .keys()
            .rfind(|name| path.starts_with(&format!("{name}::")))
    };
    let sources = modules.get(module).unwrap().lines().filter_map(source);
    sources.filter(|source| *source != module).collect()
}

#[test]
fn files_do_not_import_each_other() {
    for package in [
        "core",
        "adapters/driver",
        "adapters/cli",
        "adapters/embedded",
    ] {
        let modules = modules(&root().join(package));
        let mut left: BTreeMap<_, _> = modules
            .keys()
            .map(|it| (it, imports(it, &modules)))
            .collect();
        // a module can only be on a circle if it imports another one and is imported by one
        for _ in &modules {
            let before = left.clone();
            left.retain(|module, sources| {
                sources.iter().any(|it| before.contains_key(it))
                    && before.values().any(|it| it.contains(module))
            });
        }
        assert!(left.is_empty(), "a circle in {package}: {:?}", left.keys());
    }
}

/// The set of locks once had 25 fields and 141 methods in 16 files.
#[test]
fn no_type_conducts_everything() {
    for package in ["core", "adapters/driver", "adapters/cli"] {
        let mut files: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (module, code) in modules(&root().join(package)) {
            for line in code.lines().filter(|line| line.starts_with("impl")) {
                let line = line.trim_end_matches(['{', '}', ' ']);
                let name = line.rsplit(' ').next().unwrap().split('<').next().unwrap();
                let of_type = files.entry(name.to_owned()).or_default();
                of_type.insert(module.clone());
            }
        }
        files.retain(|_, files| files.len() > 3);
        assert!(files.is_empty(), "{files:?}");
    }
    let core: String = modules(&root().join("core")).into_values().collect();
    let blocks = |start| {
        let after = core.split(start).skip(1);
        after.map(|it| it.split("\n}\n").next().unwrap())
    };
    let fields = blocks("\npub struct Locks {").flat_map(str::lines);
    assert!((1..=10).contains(&fields.filter(|it| it.ends_with(',')).count()));
    let functions = blocks("\nimpl Locks {").flat_map(|it| it.split(" fn ").skip(1));
    let methods = functions.filter(|it| it.split('{').next().unwrap().contains("self"));
    let methods = methods.count();
    assert!((1..=40).contains(&methods), "{methods} methods");
}

#[test]
fn each_type_has_a_name_of_its_own() {
    let mut types: BTreeMap<String, usize> = BTreeMap::new();
    let mut packages = product_packages();
    packages.retain(|package| !package.starts_with(root().join("tests")));
    let modules = packages.iter().flat_map(|package| modules(package));
    for (_, code) in modules {
        // this stands in for the type of the same name if the feature `tls` is off
        for line in code.lines().filter(|line| line.trim() != "pub enum Tls {}") {
            let words = line.split(|it: char| !it.is_alphanumeric() && it != ')');
            let mut words = words.skip_while(|word| ["pub", "crate)", "super)"].contains(word));
            if let (Some("enum" | "struct" | "trait" | "type"), Some(name)) =
                (words.next(), words.next())
            {
                *types.entry(name.to_owned()).or_default() += 1;
            }
        }
    }
    assert!(types.len() > 300, "only {} types were found", types.len());
    types.retain(|_, count| *count > 1);
    assert!(
        types.is_empty(),
        "several types are called {:?}",
        types.keys()
    );
}

#[test]
fn runtime_adapters_stay_small() {
    for adapter in ["adapters/tokio/src", "adapters/smol/src"] {
        let lines: usize = rust_files(&root().join(adapter))
            .iter()
            .map(|path| read(path).lines().count())
            .sum();
        assert!(lines <= MOST_ADAPTER_LINES, "{adapter} has {lines} lines");
    }
}

#[test]
fn links_lead_to_known_hosts() {
    let mut strangers = BTreeSet::new();
    let mut links = 0;
    for path in all_files(&root()) {
        // files that are not UTF-8 are inputs of fuzz targets
        let Ok(text) = fs::read_to_string(&path) else {
            continue;
        };
        for (start, scheme) in text
            .match_indices("http://")
            .chain(text.match_indices("https://"))
        {
            let rest = text.get(start + scheme.len()..).unwrap_or_default();
            let host: String = rest
                .chars()
                .take_while(|c| c.is_ascii_alphanumeric() || ".-".contains(*c))
                .collect();
            // a name without a dot, or an IP address, is not a host on the internet
            if !host.contains('.') || !host.contains(|c: char| c.is_ascii_alphabetic()) {
                continue;
            }
            links += 1;
            if !KNOWN_HOSTS.contains(&host.as_str()) {
                strangers.insert((path.clone(), host));
            }
        }
    }
    assert!(links > 0, "the licence alone has one");
    assert!(strangers.is_empty(), "links to other hosts: {strangers:#?}");
}
