//! Runs tests that measure time one after the other, each with its own restart check.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use quorlock_driver::RestartCheck;

static TURN: Mutex<()> = Mutex::new(());

/// The restart check of the test that has its turn.
static RESTART_CHECK: Mutex<RestartCheck> = Mutex::new(RestartCheck::Off);

/// Waits until no other test of this process measures time. No other test gets a turn while the guard exists.
///
/// `cargo test` runs the tests of one file in threads of one process, so that this lock works. nextest runs each test in its own
/// process, and `.config/nextest.toml` says which tests run alone.
#[must_use = "the turn ends when the guard is dropped"]
pub fn take() -> MutexGuard<'static, ()> {
    take_with(RestartCheck::Off)
}

/// As [`take`], with a restart check for the servers and clients of the test (see [`deployment`](crate::deployment)).
#[must_use = "the turn ends when the guard is dropped"]
pub fn take_with(restart_check: RestartCheck) -> MutexGuard<'static, ()> {
    // a failed test leaves nothing broken behind these locks
    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    *RESTART_CHECK.lock().unwrap_or_else(PoisonError::into_inner) = restart_check;
    turn
}

/// Runs each case in a thread of its own, and waits for all of them.
///
/// # Panics
/// If a case panics, after all cases have ended.
pub fn at_once<T: Send>(cases: impl IntoIterator<Item = T>, run: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| run(case));
        }
    });
}

/// The restart check of the test that has its turn.
pub(crate) fn restart_check() -> RestartCheck {
    *RESTART_CHECK.lock().unwrap_or_else(PoisonError::into_inner)
}
