//! A signal that many tasks can wait for.

use tokio::sync::Semaphore;

/// A flag that is raised once and stays raised.
///
/// The flag is a semaphore without permits. Closing the semaphore raises the flag. A semaphore
/// wakes its waiters in order, so simulations stay deterministic.
#[derive(Debug)]
pub(crate) struct Signal(Semaphore);

impl Default for Signal {
    fn default() -> Self {
        Self(Semaphore::new(0))
    }
}

impl Signal {
    pub(crate) fn raise(&self) {
        self.0.close();
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) async fn raised(&self) {
        let permit = self.0.acquire().await;
        assert!(permit.is_err(), "the semaphore has no permits");
    }

    /// Returns the result of `work`, or `None` as soon as the flag is raised.
    pub(crate) async fn cancels<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.raised() => None,
            done = work => Some(done),
        }
    }
}
