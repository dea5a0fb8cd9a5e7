//! Locks a mutex, even if a thread has panicked under it.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The lints forbid everything that could panic under a mutex, except a failed allocation. Even then, the core can end all
/// locks by its timers.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
