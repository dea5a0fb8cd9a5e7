//! Checks of safety that a second try of a test can't undo.
//!
//! A test on real servers gets up to three tries, because a busy machine can make it miss a time limit. But two holders are a fault
//! even if they appear only once. So a failed check leaves a file, and the later tries of that test fail when they find it.

use core::fmt::Display;
use core::hash::{BuildHasher, BuildHasherDefault};
use std::hash::DefaultHasher;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Like `assert!`, but a failure also fails all later tries of this test. Use it only if no delay can cause the failure.
#[track_caller]
pub fn assert_safe(is_safe: bool, violation: impl Display) {
    check(record().as_deref(), is_safe, violation);
}

/// The file for this test in this run of nextest. `None` if the test has only one try.
fn record() -> Option<PathBuf> {
    env::var_os("NEXTEST_TOTAL_ATTEMPTS").filter(|tries| tries != "1")?;
    let test = ["NEXTEST_RUN_ID", "NEXTEST_BINARY_ID", "NEXTEST_TEST_NAME"].map(env::var_os);
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(test);
    Some(env::temp_dir().join(format!("quorlock-violation-{hash:016x}")))
}

#[track_caller]
fn check(record: Option<&Path>, is_safe: bool, violation: impl Display) {
    if let Some(path) = record {
        if !is_safe {
            fs::write(path, violation.to_string()).expect("a file for the later tries");
        } else if let Ok(earlier) = fs::read_to_string(path) {
            panic!("an earlier check of this test has failed: {earlier}");
        }
    }
    assert!(is_safe, "{violation}");
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn a_violation_fails_the_later_tries_too() {
        let directory = tempfile::tempdir().unwrap();
        let record = directory.path().join("record");
        let passes =
            |is_safe| catch_unwind(|| check(Some(&record), is_safe, "two holders")).is_ok();
        assert_eq!(
            [true, true, false, true].map(passes),
            [true, true, false, false]
        );
    }
}
