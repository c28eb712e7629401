//! Catches panics of user code, so that a panic ends only the process that caused it.

use std::any::Any;
use std::cmp::Ordering;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use ordu_core::placement::{Candidate, Choice, PlacementStrategy};
use ordu_core::{ConflictRule, Contender};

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

impl ConflictRule for Contained<Arc<dyn ConflictRule>> {
    fn name(&self) -> &str {
        (**self).name()
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        catch(|| (**self).compare(a, b)).unwrap_or_else(|text| {
            tracing::error!(text, ?a, ?b, "the conflict rule panicked; treating both as equal");
            Ordering::Equal
        })
    }
}

impl<S: PlacementStrategy> PlacementStrategy for Contained<S> {
    fn name(&self) -> &str {
        (**self).name()
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        catch(|| (**self).choose(choice)).unwrap_or_else(|text| {
            tracing::error!(text, child = %choice.child, "a placement strategy panicked");
            None
        })
    }

    fn keeps(&self, choice: &Choice<'_>, candidate: &Candidate<'_>) -> bool {
        catch(|| (**self).keeps(choice, candidate)).unwrap_or_else(|text| {
            tracing::error!(text, child = %choice.child, "a placement strategy panicked");
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::{ChildId, Origin, Stamp};

    use super::*;

    struct PanickingRule;

    impl ConflictRule for PanickingRule {
        fn name(&self) -> &'static str {
            "undecided/1"
        }

        fn compare(&self, _: &Contender<'_>, _: &Contender<'_>) -> Ordering {
            panic!("no idea")
        }
    }

    #[test]
    fn panicking_conflict_rule_compares_as_equal() {
        let rule: Arc<dyn ConflictRule> = Arc::new(PanickingRule);
        let origin = Origin { stamp: Stamp::default(), id: ChildId::from_bytes([1; 16]) };
        let [a, b] = [1, 2].map(|takeovers| Contender::new(origin, takeovers, b""));
        assert_eq!(Contained::new(rule).compare(&a, &b), Ordering::Equal);
    }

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
