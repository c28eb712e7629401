//! The application that a shell runs during the tests.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu_core::wire::{decode, encode};
use ordu_core::{Blob, Event, NodeId, VoterRecord};

use crate::history::{EXCLUSIVE, Fact, History, KIND, Message, Run, State};

/// The name of a child that fails to start.
pub(crate) const BROKEN: &str = "broken";

/// The application of one node: its processes, its disk and its log. The shell must use it in the
/// place of its real application. Clones are the same application.
#[derive(Clone, Debug)]
pub struct TestApp {
    node: NodeId,
    history: History,
    block: fn(Duration),
    is_disk_full: Arc<AtomicBool>,
}

/// Creates the application of `node`. Its processes call `block` to block their thread.
pub fn test_app(node: NodeId, history: History, block: fn(Duration)) -> TestApp {
    TestApp { node, history, block, is_disk_full: Arc::default() }
}

impl TestApp {
    /// The kind of all processes. The configurations of the suite list it.
    pub const KIND: &str = KIND;

    /// The supervisors of all children. The second one is exclusive.
    pub const SUPERVISORS: [&str; 2] = ["default", EXCLUSIVE];

    /// Starts a process from the [`args`](ordu_core::Start::args) and the
    /// [`state`](ordu_core::Start::state) of a `Start`.
    ///
    /// # Errors
    ///
    /// Some starts fail on purpose. The shell must report `StartFailed` with this text.
    pub fn start(&self, args: &[u8], state: Option<&[u8]>) -> Result<TestProcess, String> {
        let child = String::from_utf8_lossy(args).into_owned();
        if child == BROKEN {
            return Err("this start fails on purpose".into());
        }
        let state = state.map(decode_state).unwrap_or_default();
        let mut facts = self.history.facts();
        let run = Run { id: facts.len() as u64, node: self.node.clone(), child };
        facts.push(Fact::Started(run.clone(), state.clone()));
        Ok(TestProcess { app: self.clone(), run, state })
    }

    /// Stores the record of a `Persist`, and returns whether that has succeeded.
    #[must_use = "the node must learn whether the record is stored"]
    pub fn persist(&self, record: &VoterRecord) -> bool {
        let has_capacity = !self.is_disk_full.load(Ordering::Relaxed);
        if has_capacity {
            self.record(Fact::Persisted(self.node.clone(), record.clone()));
        }
        has_capacity
    }

    /// Takes an event of the node.
    pub fn report(&self, event: Event) {
        self.record(Fact::Event(self.node.clone(), Box::new(event)));
    }

    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    fn record(&self, fact: Fact) {
        self.history.facts().push(fact);
    }
}

/// A process of a [`TestApp`]. It runs until the shell stops or drops it.
#[derive(Debug)]
pub struct TestProcess {
    app: TestApp,
    run: Run,
    state: State,
}

impl TestProcess {
    /// Handles a message, and returns the reply. One message of the suite blocks for a second.
    ///
    /// `lease_left` is the time until the lease of this process ends, as the shell has just checked
    /// it. It is `None` for a process without a lease.
    ///
    /// # Errors
    ///
    /// The process has failed. The shell must drop it, and report `Exited` with this text.
    pub fn handle(&mut self, payload: &[u8], lease_left: Option<Duration>) -> Result<Blob, String> {
        let message: Message = decode(payload).map_err(|error| error.to_string())?;
        self.app.record(Fact::Handled(self.run.clone(), message.clone(), lease_left));
        match message {
            Message::Add(number) => self.state.extend([number]),
            Message::Echo(_) => (),
            Message::Block(duration) => (self.app.block)(duration),
            Message::Fail => return Err("this process fails on purpose".into()),
        }
        Ok(payload.into())
    }

    /// Tells the process that it may have missed publications.
    pub fn gap(&mut self) {
        self.app.record(Fact::Gap(self.run.clone()));
    }

    /// Merges the state of another process.
    pub fn merge(&mut self, state: &[u8]) {
        let state = decode_state(state);
        self.state.extend(&state);
        self.app.record(Fact::Merged(self.run.clone(), state));
    }

    /// Stops the process, and returns its final state.
    pub fn stop(mut self) -> Blob {
        let bytes = encode(&self.state);
        self.app.record(Fact::Stopped(self.run.clone(), mem::take(&mut self.state)));
        bytes.into()
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        self.app.record(Fact::Ended(self.run.clone()));
    }
}

/// A damaged state counts as empty. The checks then miss its numbers.
fn decode_state(bytes: &[u8]) -> State {
    decode(bytes).unwrap_or_default()
}
