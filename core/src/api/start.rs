//! How processes are started, and the leases that they run under.

use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::spec::{FencingToken, Restart};
use crate::types::{Blob, ChildId, Generation, Scope, Stamp, Time};

/// A process to start.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Start {
    /// The id of the process on this node. Each start has a new id, unless `reason` is `Resumed`.
    pub number: u64,
    /// The supervisor.
    pub scope: Scope,
    /// The child that the process runs.
    pub child: ChildId,
    /// The generation of the child that the process runs.
    pub generation: Generation,
    /// When this node has claimed the child. After a move, the stamp is higher than before.
    pub claimed: Stamp,
    /// The parent of the child, if it has one.
    pub parent: Option<ChildId>,
    /// The name under which the process's code is registered.
    pub kind: String,
    /// The arguments of the start function.
    pub args: Blob,
    /// Why the process starts.
    pub reason: StartReason,
    /// The final state of the child's previous process, if `reason` is `Moved` or `Resumed`.
    pub state: Option<Blob>,
    /// How long the start function may take.
    pub timeout: Duration,
    /// The restart policy of the child. A child that is not permanent can finish.
    pub restart: Restart,
    /// The grace period of the child. In a planned move, a shell can use it to limit the cleanup
    /// that follows the last piece of work.
    pub grace: Duration,
    /// The lease on the child; `None` if the process needs none.
    pub lease: Option<Lease>,
}

/// The exclusive right of a process to run a child.
///
/// The lease expires when the monotonic clock of the node reaches `until`. Do not run (poll) the
/// process after that time. Each [`Output::Renew`](crate::Output::Renew) sets a later expiry time.
/// Read the clock before each poll, because the lease can expire while the machine sleeps.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Lease {
    /// The fencing token. It lets a database reject writes from earlier lease holders.
    pub token: FencingToken,
    /// The time at which the lease expires, unless it is renewed.
    pub until: Time,
}

/// Why a process starts.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StartReason {
    /// The child starts for the first time, as far as its node knows.
    Fresh,
    /// The child's previous process on this node ended, and the restart policy or a user requested
    /// a restart.
    Restarted,
    /// The node that ran the child went down, or its lease expired and no state is left. This is
    /// also the reason if the node went down during a move, before the child's state had arrived.
    FailedOver,
    /// The child's previous node stopped the child on purpose, for example to move the child here.
    /// Or it lost its quorum or its lease, and has kept the state.
    Moved,
    /// The process was stopped because it lost a conflict with another process for the same child
    /// or name. The conflict has since ended, for example because the winning process has stopped.
    /// The losing process now starts again from its final state. A process also resumes if it was
    /// stopped for a move, but its state is too large.
    Resumed,
}
