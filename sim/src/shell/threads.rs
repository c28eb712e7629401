//! Runs the threads of tokio's blocking pools, each only while its simulation waits for it.
//!
//! A pool has one thread, which ends when it has no more work. So blocking work runs in a fixed
//! order, and takes no virtual time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use madsim::Config;
use madsim::runtime::Runtime;
use madsim::time::TimeHandle;
use tracing::dispatcher::{self, Dispatch};

use crate::base::locks::locked;
use crate::base::panics::{self, Panic};

pub(super) struct Threads {
    seed: u64,
    /// Whether the next thread belongs to a blocking pool.
    is_expected: AtomicBool,
    waiting: Mutex<Vec<Arc<Gate>>>,
    /// Gives these threads a clock and random numbers. Madsim cannot enter the simulation's own
    /// runtime from another thread, but one with the same seed starts at the same date.
    twin: Arc<Mutex<Option<Runtime>>>,
}

#[derive(Default)]
struct Gate {
    turn: Mutex<Turn>,
    changed: Condvar,
}

#[derive(Default)]
enum Turn {
    #[default]
    Waits,
    /// The thread may run, at this time.
    Runs(Duration),
    Ended(Vec<Panic>),
}

/// A thread that has not run yet.
pub(super) struct Ticket {
    gate: Arc<Gate>,
    twin: Arc<Mutex<Option<Runtime>>>,
    log: Dispatch,
    panics: Vec<Panic>,
}

impl Threads {
    pub(super) fn new(seed: u64) -> Self {
        let is_expected = AtomicBool::new(false);
        Self { seed, is_expected, waiting: Mutex::default(), twin: Arc::default() }
    }

    /// Permits the next thread.
    pub(super) fn expect_one(&self) {
        self.is_expected.store(true, Ordering::Relaxed);
    }

    pub(super) fn admit(&self) -> Option<Ticket> {
        self.is_expected.swap(false, Ordering::Relaxed).then_some(())?;
        let gate = Arc::<Gate>::default();
        locked(&self.waiting).push(Arc::clone(&gate));
        let log = dispatcher::get_default(Dispatch::clone);
        Some(Ticket { gate, twin: Arc::clone(&self.twin), log, panics: Vec::new() })
    }

    /// Runs each waiting thread to its end. Returns whether there was one.
    pub(super) fn run(&self) -> bool {
        let waiting = std::mem::take(&mut *locked(&self.waiting));
        for gate in &waiting {
            locked(&self.twin)
                .get_or_insert_with(|| Runtime::with_seed_and_config(self.seed, Config::default()));
            let mut turn = locked(&gate.turn);
            if matches!(*turn, Turn::Waits) {
                *turn = Turn::Runs(TimeHandle::current().elapsed());
            }
            gate.changed.notify_all();
            let ended = gate.changed.wait_while(turn, |turn| !matches!(turn, Turn::Ended(_)));
            if let Turn::Ended(found) = &mut *ended.expect("nothing panics with this lock") {
                found.drain(..).for_each(panics::record);
            }
        }
        !waiting.is_empty()
    }
}

impl Ticket {
    /// Waits for the thread's turn, and calls its `code`.
    ///
    /// The standard library sets the thread up within `code`, and aborts if something has called
    /// `thread::current` before. A channel or a subscriber of the user could do that.
    pub(super) fn run(mut self, code: &mut dyn FnMut()) {
        let turn = locked(&self.gate.turn);
        let turn = self.gate.changed.wait_while(turn, |turn| matches!(turn, Turn::Waits));
        let Ok(&Turn::Runs(now)) = turn.as_deref() else { return };
        drop(turn);
        let _muted = dispatcher::set_default(&Dispatch::none());
        if let Some(twin) = &*locked(&self.twin) {
            twin.block_on(async {
                madsim::time::advance(now.saturating_sub(TimeHandle::current().elapsed()));
                let caught = panics::catch(|| dispatcher::with_default(&self.log, code));
                // Tokio catches the panics of the work, so only a refusal can be the error.
                caught.unwrap_or_else(panics::refuse);
            });
        }
        self.panics = panics::take();
    }
}

impl Drop for Ticket {
    /// Also runs if the thread could not be created.
    fn drop(&mut self) {
        *locked(&self.gate.turn) = Turn::Ended(std::mem::take(&mut self.panics));
        self.gate.changed.notify_all();
    }
}
