//! The state machines that a world drives.

use ordu_core::{Config, Input, Node, Output, Time, TimerKind};

/// A state machine with the interface of [`Node`].
///
/// A world usually drives nodes. Tests of the simulator replace them with a node that has a known
/// bug, or with a minimal state machine. By default, `poll_timeout` delegates to [`Machine::node`].
pub trait Machine: Send {
    /// Handles one input at the time `now`.
    fn handle(&mut self, now: Time, input: Input);

    /// Returns the next output, in order, or `None` if there is none.
    fn poll_output(&mut self) -> Option<Output>;

    /// Returns the latest time for the next call of [`Machine::handle`], and its reason.
    fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        self.node()?.poll_timeout()
    }

    /// Returns the node to check against the invariants, if there is one.
    ///
    /// A wrapper of a node must pass every input to it unchanged, because the invariants compare
    /// the state of the node with its inputs.
    fn node(&self) -> Option<&Node> {
        None
    }
}

impl Machine for Node {
    fn handle(&mut self, now: Time, input: Input) {
        Self::handle(self, now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        Self::poll_output(self)
    }

    fn node(&self) -> Option<&Node> {
        Some(self)
    }
}

/// Creates the state machine for one incarnation of a node, from its configuration, seed and start
/// time.
pub type MachineMaker = Box<dyn Fn(Config, u64, Time) -> Box<dyn Machine> + Send>;
