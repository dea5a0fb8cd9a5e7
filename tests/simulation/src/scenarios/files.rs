//! The files about scenarios in the repository: the table of all scenarios, a dozen pictures, and digests of the others.

use core::fmt::Write as _;
use std::path::{Path, PathBuf};

use sha1::{Digest, Sha1};

use super::{Off, On, Scenario, Version, all};

/// The pictures in the repository: those that pages show, and one for each kind of disaster. `simulate --scenario NAME --svg FILE` draws
/// the others.
pub(super) const KEPT: [&str; 12] = [
    "clock-jump-off.svg",
    "failover-loses-write-off.svg",
    "gc-pause-past-expiry-off.svg",
    "gc-pause-past-expiry-on.svg",
    "late-acquire-arrives-on.svg",
    "multilock-cross-acquire-off.svg",
    "node-restarts-empty-off.svg",
    "node-restarts-empty-on.svg",
    "partition-minority-on.svg",
    "slot-moves-while-held-on.svg",
    "slow-node-on.svg",
    "split-vote-on.svg",
];

/// The file with a digest of each picture: a change of behaviour shows in it.
const DIGESTS: &str = "digests.txt";

/// Marks before and after the table in the README.
const MARKS: [&str; 2] = ["<!-- the scenarios: -->\n", "<!-- the scenarios. -->"];

/// Where the pictures are.
#[must_use]
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("pictures")
}

/// The README with the table.
#[must_use]
pub fn page() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md")
}

/// The name and the text of each picture.
pub fn pictures() -> impl Iterator<Item = (String, String)> {
    let versions = all().flat_map(|scenario| [(scenario, true), (scenario, false)]);
    versions.filter_map(|(scenario, on)| Some((scenario.picture_name(on), scenario.picture(on)?)))
}

/// The name and the text of each file in the directory of the pictures.
#[must_use]
pub fn files() -> Vec<(String, String)> {
    let mut digests = String::new();
    let mut files = Vec::new();
    for (name, svg) in pictures() {
        let digest = bytes::Bytes::from_owner(Sha1::digest(&svg));
        writeln!(digests, "{digest:x} {name}").expect("a String takes what it is given");
        if KEPT.contains(&name.as_str()) {
            files.push((name, svg));
        }
    }
    files.push((DIGESTS.to_owned(), digests));
    files
}

/// The text of the README with the current table.
///
/// Panics if the marks of the table are missing.
#[must_use]
pub fn with_table(page: &str) -> String {
    let [before, behind] = MARKS;
    let (head, rest) = page.split_once(before).expect("the mark before the table");
    let (_, tail) = rest.split_once(behind).expect("the mark behind the table");
    format!("{head}{before}{}{behind}{tail}", table())
}

/// The directory of the pictures, relative to the README.
const PICTURES: &str = "pictures";

/// The table, in Markdown.
pub(super) fn table() -> String {
    let mut table = String::from(
        "| scenario | what happens | protection | without the protection | tests on real servers |\n|---|---|---|---|---|\n",
    );
    for scenario in all() {
        let real: Vec<String> = scenario.real.iter().map(|it| format!("`{it}`")).collect();
        writeln!(
            table,
            "| **{}** | {} | {} | {} | {} |",
            scenario.name,
            scenario.story,
            with(scenario),
            without(scenario),
            if real.is_empty() {
                "-".into()
            } else {
                real.join(", ")
            },
        )
        .expect("a String takes what it is given");
    }
    table
}

fn with(scenario: &Scenario) -> String {
    match &scenario.on {
        On::Simulated(version) => simulated(scenario, version, true),
        On::Unit(test) => format!("shown by the unit test `{test}`"),
    }
}

fn without(scenario: &Scenario) -> String {
    match &scenario.off {
        Off::Harmless(why) => format!("harmless: {why}"),
        Off::Planted(fault) => format!("planted fault: {fault}"),
        Off::Shown(test) => format!("shown by `{test}`"),
        Off::Simulated(version) => simulated(scenario, version, false),
    }
}

/// The text of a version, with its picture if it is in the repository.
fn simulated(scenario: &Scenario, version: &Version, on: bool) -> String {
    let mut text = version.how.to_owned();
    if let Some(invariant) = version.violates {
        text = format!("{text}: violates **{invariant}**");
    }
    let name = scenario.picture_name(on);
    if KEPT.contains(&name.as_str()) {
        text = format!("{text} ([picture]({PICTURES}/{name}))");
    }
    text
}
