//! Catches panics of user code, so that a panic ends only the process that caused it.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt;

/// Returns the message of a panic as the error.
pub(crate) fn catch<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(panic_message)
}

/// Awaits `future`, and catches a panic like [`catch`].
pub(crate) async fn catch_future<F: Future>(future: F) -> Result<F::Output, String> {
    AssertUnwindSafe(future).catch_unwind().await.map_err(panic_message)
}

/// Drops `value`, and logs a panic of its destructor.
pub(crate) fn discard<T>(value: T) {
    if let Err(text) = catch(|| drop(value)) {
        tracing::warn!(text, "a destructor panicked");
    }
}

fn panic_message(payload: Box<dyn Any + Send>) -> String {
    let owned = payload.downcast_ref::<String>().map(String::as_str);
    let text = payload.downcast_ref::<&str>().copied().or(owned);
    let text = text.unwrap_or("its payload is not text").to_owned();
    if let Err(another) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        // Leak the payload of the second panic, because its destructor could panic again.
        std::mem::forget(another);
    }
    text
}

/// Wraps a user value, and drops it by [`discard`]. Without this wrapper, a destructor that panics
/// while another panic unwinds aborts the program.
#[derive(Debug)]
pub(crate) struct Contained<T>(Option<T>);

impl<T> Contained<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Some(value))
    }

    /// Unwraps the value. Panics of its destructor are no longer caught.
    pub(crate) fn into_inner(mut self) -> T {
        self.0.take().expect("the value is there until it is taken or dropped")
    }
}

impl<T> Deref for Contained<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("the value is there until it is taken or dropped")
    }
}

impl<T> DerefMut for Contained<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("the value is there until it is taken or dropped")
    }
}

impl<T> Drop for Contained<T> {
    fn drop(&mut self) {
        discard(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Panics when dropped, with another `PanicsOnDrop` as the payload.
    struct PanicsOnDrop;

    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            std::panic::panic_any(Self);
        }
    }

    #[test]
    fn panic_while_dropping_payload_is_caught() {
        let thrown = catch(|| std::panic::panic_any(PanicsOnDrop));
        assert_eq!(thrown, Err("its payload is not text".to_owned()));
        discard(PanicsOnDrop);
    }
}
