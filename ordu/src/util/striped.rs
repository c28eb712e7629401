//! A value with one part for each thread, as in Java's `LongAdder`. Threads that write to one cache
//! line wait for each other, even without a lock.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Further threads share the parts.
const PARTS: usize = 32;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static PART: usize = THREADS.fetch_add(1, Ordering::Relaxed) % PARTS;
}

/// A simulation has one thread, so its results do not depend on the part that it gets.
#[derive(Debug, Default)]
pub(crate) struct Striped<T>(Box<[Stripe<T>; PARTS]>);

/// Processors fetch cache lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe<T>(T);

impl<T> Striped<T> {
    #[inline]
    pub(crate) fn local(&self) -> &T {
        &self.0[PART.with(|part| *part)].0
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|stripe| &stripe.0)
    }
}
