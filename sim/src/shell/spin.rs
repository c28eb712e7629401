//! Notices a task that never waits.
//!
//! Code takes almost no virtual time, so such a task would keep the simulation at one moment for
//! hours. It first gets pauses, in which timers fire as they would on a real machine. If it still
//! goes on, the run fails.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use madsim::time::{Sleep, sleep};

use crate::base::panics;
use crate::shell::system::System;

/// After this many yields in a row, the task pauses for a millisecond after each `BATCH`.
const PAUSES_FROM: u64 = 1_000;
const BATCH: u64 = 16;
/// Tokio makes a task yield after 128 operations, so this allows more than a million of those.
pub(super) const YIELDS_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct SpinGuard {
    /// The waker that the task gets, and its other view.
    waker: Option<(Waker, Arc<Relay>)>,
    yields: u64,
    pause: Option<Sleep>,
}

struct Relay {
    to: Waker,
    was_woken: AtomicBool,
}

impl SpinGuard {
    /// Calls `poll`, and counts whether it asks for another poll at once.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if let Some(pause) = &mut self.pause {
            ready!(Pin::new(pause).poll(context));
            self.pause = None;
        }
        self.waker.take_if(|(_, relay)| !relay.to.will_wake(context.waker()));
        let (waker, relay) = self.waker.get_or_insert_with(|| {
            let to = context.waker().clone();
            let relay = Arc::new(Relay { to, was_woken: AtomicBool::new(false) });
            (Waker::from(Arc::clone(&relay)), relay)
        });
        let is_last_chance = self.yields + 1 == YIELDS_MAX;
        if is_last_chance {
            drop(System::current().take_culprit());
        }
        relay.was_woken.store(false, Ordering::Relaxed);
        let result = poll(&mut Context::from_waker(waker));
        let has_yielded = result.is_pending() && relay.was_woken.load(Ordering::Relaxed);
        self.yields = if has_yielded { self.yields + 1 } else { 0 };
        if has_yielded && is_last_chance {
            report(&System::current().take_culprit().unwrap_or_else(|| "a task".to_owned()));
        }
        if PAUSES_FROM <= self.yields && self.yields.is_multiple_of(BATCH) {
            self.pause = Some(sleep(Duration::from_millis(1)));
        }
        result
    }
}

pub(super) fn report(culprit: &str) {
    panics::refuse(format!(
        "{culprit} spins: it has yielded {YIELDS_MAX} times in a row without waiting for \
         anything.\nLook for a loop that ignores a closed channel or the end of a stream."
    ));
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.was_woken.store(true, Ordering::Relaxed);
        self.to.wake_by_ref();
    }
}
