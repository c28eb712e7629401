//! The work that a node can drop.

/// What a node has dropped. It determines the log line and the metric.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Dropped {
    /// A message whose sender gets no error.
    Message,
    /// A task that should have run to its end.
    Task,
    /// A task that ends with its process by design. Its line has the level `DEBUG`.
    BoundTask,
    /// A period of a timer. Its line has the level `DEBUG`.
    Tick,
    /// A method or hook that was cut off before it ended or committed. It may already have done
    /// external I/O.
    Turn,
}

/// How logs and metrics name a process.
#[derive(Clone, Debug)]
pub(crate) struct ProcessLabel {
    /// The number of the process on its node.
    pub(crate) number: u64,
    /// The name of its kind.
    pub(crate) kind: String,
    /// The name of its child, or else the id of the child or of the process.
    pub(crate) key: String,
}

impl ProcessLabel {
    /// Returns the label of a process that the node does not remember.
    pub(crate) fn unknown(number: u64) -> Self {
        Self { number, kind: "(unknown)".into(), key: number.to_string() }
    }
}
