//! Mutexes without poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning, so that the node can still report the panic and close its files.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
