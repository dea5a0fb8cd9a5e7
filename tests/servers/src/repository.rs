//! Where the repository and its build products are, and the names of all tests.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The top of the repository.
#[must_use]
pub fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package
        .ancestors()
        .nth(2)
        .expect("two directories above")
        .to_owned()
}

/// The directory of build products, as `tests/run` uses it.
#[must_use]
pub fn target() -> PathBuf {
    root().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Prepares a program that calls cargo. A test inherits variables of cargo that describe its package, and the build script of
/// ring runs again when one of them changes. Then cargo would compile everything above ring again, now and in the next build.
#[must_use]
pub fn outside_of_cargo(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Builds an example, and returns its path. With `--workspace`, cargo finds that the build of all tests has done that. With `-p`,
/// it would build the dependencies again, with fewer features.
///
/// # Panics
/// If it does not compile.
#[must_use]
pub fn example(name: &str) -> PathBuf {
    let built = outside_of_cargo(env!("CARGO"))
        .args([
            "build",
            "--profile=test",
            "-q",
            "--workspace",
            "--example",
            name,
        ])
        .status();
    assert!(built.expect("cargo").success(), "{name}");
    target().join("debug/examples").join(name)
}

/// Calls `build` with a path to write to, unless `product` is newer than all its `sources`. Nextest runs each test in a process of its
/// own, so a variable could not remember the product. Other processes may use it meanwhile, so it is replaced in one step.
///
/// # Panics
/// If a source is missing, or `build` writes no file.
pub fn build_if_old(product: &Path, sources: &[&Path], build: impl FnOnce(&Path)) {
    let changed = |path: &Path| fs::metadata(path).and_then(|it| it.modified());
    let sources = sources.iter().map(|it| changed(it).expect("a source"));
    if changed(product).ok() > sources.max() {
        return;
    }
    let directory = product.parent().expect("a directory");
    fs::create_dir_all(directory).expect("a directory for the product");
    let scratch = tempfile::tempdir_in(directory).expect("a temporary directory");
    let unfinished = scratch.path().join("product");
    build(&unfinished);
    fs::rename(unfinished, product).expect("a product");
}

/// The directories with tests.
const PLACES: [&str; 4] = ["adapters", "core", "resp", "tests"];

/// Macros that write tests for the functions in their lists.
const MAKERS: [&str; 2] = ["on_both_adapters!(", "on_each_make!("];

/// The names of the functions with `#[test]`, and of those in the lists of `MAKERS`. Async tests and conformance cases are missing.
#[must_use]
pub fn names_of_tests() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for place in PLACES {
        tests_below(&root().join(place), &mut found);
    }
    found
}

fn tests_below(directory: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).expect("a directory of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|name| name != "target") {
                tests_below(&path, found);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source");
            let functions = text.split("#[test]").skip(1);
            let functions = functions.filter_map(|rest| rest.split("fn ").nth(1));
            found.extend(functions.map(|rest| leading_name(rest).to_owned()));
            for maker in MAKERS {
                let lists = text.split(maker).skip(1);
                let lists = lists.filter_map(|rest| rest.split(')').next());
                let names = lists.flat_map(|list| list.split(','));
                found.extend(names.map(|name| name.trim().to_owned()));
            }
        }
    }
}

fn leading_name(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len())).0
}
