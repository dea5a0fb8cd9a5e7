//! The runtime on its own thread, used from a task of another runtime.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::env;
use std::process::Command;

use quorlock_tokio::TokioRuntime;

/// The test runs itself again, in a process whose threads want more stack than any system has.
#[tokio::test]
async fn no_thread_left_is_an_error() {
    let (variable, too_much) = ("RUST_MIN_STACK", (usize::MAX / 2).to_string());
    if env::var(variable).is_ok_and(|size| size == too_much) {
        TokioRuntime::on_own_thread().unwrap_err();
        return;
    }
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["no_thread_left_is_an_error", "--test-threads=1"]);
    assert!(again.env(variable, too_much).status().unwrap().success());
}
