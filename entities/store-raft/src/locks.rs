//! Mutexes without poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores an earlier panic, so that the node can still report it and close its file.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
