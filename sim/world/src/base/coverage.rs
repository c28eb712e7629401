//! Counts how often each check has applied.
//!
//! A check that never applies passes every run, and says nothing. For example, the check of merges
//! needs a conflict, and some checks need a cluster without faults. So each check counts its
//! [`Precondition`] at the place where no exemption remains, and a soak fails if a count is zero.
//!
//! To add a check, add its precondition here, and count it with `NodeContext::count` or
//! `Timeline::count`.

use std::cell::Cell;

use crate::base::catalog::catalog;

catalog! {
    /// What must happen in a run before a check says anything. The name is the id of the promise.
    pub enum Precondition {
        /// a node's copy of another node's journal is compared
        JournalCopy = "L1",
        /// all machines converge after a node has stopped
        WholeAfterStop = "L2",
        /// a confirmed registration is still in force
        Registration = "L3",
        /// a name is visible
        VisibleName = "L4",
        /// the views of two nodes are compared
        TwoViews = "L5",
        /// an accepted child must run
        DueChild = "L6",
        /// children exist, and follow the ring
        Rebalanced = "L6",
        /// the converged nodes lack a majority of the voters
        NoMajority = "L7",
        /// a child is visible with a process
        VisibleChild = "L8",
        /// the converged nodes know a machine that is not among them
        Outsider = "L9",
        /// a node has been in a minority for minutes
        LastingPartition = "L9",
        /// the tables of a node without failing children are compared
        Tables = "L10",
        /// a converged node is asked whether the cluster has converged
        AskedToConverge = "L10",
        /// a request is answered
        Reply = "L11",
        /// a cluster is idle
        Idle = "L12",
        /// a node without a fault is audited
        FaultlessMembers = "L13",
        /// a single node has been dead for longer than the failure timeout
        SingleDeath = "L13",
        /// a leave times out for a member that has not acknowledged it
        UnacknowledgedLeave = "L16",
        /// a converged node leaves
        FinalLeave = "L16",
        /// a write is answered without a fault
        FaultlessWrite = "L17",
        /// the quorum of the voters is compared with the true one
        KnownQuorum = "L18",
        /// a converged node has no quorum
        NoQuorum = "L18",
        /// the memory of a node is searched for ended children
        Memory = "L19",
        /// a node's copy of a journal is seen again
        KnownHead = "S1",
        /// a version of a journal is sent again
        RepeatedVersion = "S2",
        /// a node joins again
        NextIncarnation = "S3",
        /// a copy of a journal has changed since the last audit
        ChangedCopy = "S4",
        /// a delta is compared with its journal
        Delta = "S5",
        /// no node has a backlog, so the indices and the sizes of all tables are audited
        Audit = "S6",
        /// a frame is decoded
        Frame = "S7",
        /// a registration succeeds
        ReadName = "S8",
        /// a start succeeds
        ReadChild = "S8",
        /// a view with children is compared with the state of its node
        ViewOfChildren = "S9",
        /// the processes of a node claim two names
        OwnNames = "S10",
        /// two nodes have equal journals
        EqualJournals = "S11",
        /// a process loses a conflict
        Loser = "S12",
        /// a node's wall clock is behind its latest stamp
        StampAhead = "S13",
        /// a message of a stopped incarnation arrives
        StoppedSender = "S14",
        /// a node's own status changes
        OwnStatus = "S15",
        /// a forwarded operation arrives after it has taken effect
        RepeatedOperation = "S16",
        /// a child starts on a machine that has run it before
        StartAgain = "S17",
        /// a process starts under a lease
        Lease = "S18",
        /// a process starts under a lease while another machine still has a process of its child
        RivalLease = "S19",
        /// a child gets a further token, and the voters remember the last one
        NextToken = "S20",
        /// a lease is renewed
        Renewal = "S21",
        /// a node handles an input after a lease of its process has expired
        ExpiredLease = "S22",
        /// a node that holds leases releases a child
        Release = "S23",
        /// a request is answered with an error
        Refusal = "S26",
        /// one input causes more than ten outputs
        ManyOutputs = "S28",
        /// a node gets a Byzantine message
        HostileInput = "S29",
        /// a plan runs twice
        Repetition = "S31",
        /// a node's messages are counted after an interval without faults
        QuietInterval = "S32",
        /// a child starts without a fault
        FaultlessStart = "S32",
        /// a node has several timeouts at one moment
        RepeatedTimeout = "S32",
        /// a child starts where the ring must have placed it
        Placement = "S33",
        /// a start is reported as replicated
        ReplicatedStart = "S34",
        /// a node confirms its own record of an end while another member is up
        ConfirmedEnd = "S34",
        /// the process of a transient or temporary child ends by itself
        FinalExit = "S35",
        /// a loser with a state is released
        ReleasedLoser = "S36",
        /// a node leaves while it reaches another member
        CompletedLeave = "S37",
        /// a node forgets a member that has been silent
        Forgotten = "S38",
        /// a child with a budget restarts after a recent failure
        Budget = "S39",
        /// a start fills a node
        FullNode = "S40",
        /// a second node uses a changed voter set
        SharedVoterSet = "S44",
        /// a message from another node reaches a process
        RemoteMessage = "S45",
        /// a call fails
        FailedCall = "S46",
        /// a monitor reports an end on a node that it sees up
        MonitoredEnd = "S47",
        /// a child starts from a state
        StartFromState = "S48",
        /// a state of several chunks has moved
        LargeState = "S48",
        /// a node reports the loss of a state, whose cause is checked
        CauseOfLoss = "S48",
        /// a node that has moved a state leaves without an error
        CleanLeave = "S48",
        /// a state is merged, and no node has considered a running member down
        MergeWithoutSplit = "S50",
        /// a later generation of a child starts from a state
        LaterGeneration = "S51",
        /// a named child that needs a reason to end is terminated
        EndedGeneration = "S51",
        /// a call or a message fails as safe to retry
        SafeToRetry = "S53",
        /// a process ends in a planned move
        PlannedStop = "S54",
        /// a task finishes while it is told to move
        FinishedInMove = "S54",
        /// a node gets a delta after it has dropped the record of an end
        ForgottenEnd = "S55",
        /// a node shows metadata after it has replaced a value of that key
        ReplacedMetadata = "S55",
        /// a node blames a peer
        Blame = "S56",
        /// a node reports that a peer's clock differs
        ClockReport = "S56",
        /// a node reports the loss of a child's state
        ReportedLoss = "S57",
        /// a node starts a child that it has seen run
        LaterStart = "S59",
        /// a node requests a chunk of a state without a fault
        FaultlessChunk = "S60",
        /// a node stops a process that has confirmed changes
        OwedState = "S61",
        /// a winner must get a name of its loser
        InheritedName = "S62",
        /// a name passes to the next process without a fault
        MovedName = "S62",
        /// the winner of a conflict loses another one
        BeatenWinner = "S63",
        /// a node takes a new incarnation, for which a child has given up its state
        CarriedState = "S63",
        /// a replacement that has served on the side of the majority wins a conflict
        ReplacementInUse = "S64",
    }
}

/// How often each precondition has held in one world. Checks only read the world, so the counts
/// are cells.
pub(crate) struct Counts([Cell<u64>; Precondition::ALL.len()]);

impl Counts {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| Cell::new(0)))
    }

    pub(crate) fn add(&self, precondition: Precondition) {
        self.0[precondition as usize].update(|count| count + 1);
    }

    pub(crate) fn of(&self, precondition: Precondition) -> u64 {
        self.0[precondition as usize].get()
    }
}
