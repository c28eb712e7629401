//! What can be wrong with a node.

use std::fmt;

use ordu_core::{Address, BootstrapProgress, ChildId, ExitReason, NodeId, StartDelay};
use serde::Serialize;

use crate::telemetry::entity_reports::StuckCall;
use crate::telemetry::queues::QueueView;

/// Something that needs the attention of an operator, from [`Node::health`](crate::Node::health).
///
/// The text says what is wrong and what to do. The serialized form contains the fields, and the
/// [code](Self::code) in the field `code`.
///
/// For a rejected connection, `peer` is the address that this node has dialled, the IP address from
/// which the peer has dialled, the name of the peer, or `(unknown)`. `reason` is the transport's
/// error message, or says what differs.
///
/// A problem that affects children gives their `count`, and up to 16 of them in `children`. The
/// other fields describe the first of these. `supervisor` is a name as in
/// [`Admin::supervisors`](crate::admin::Admin::supervisors).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Problem {
    /// The node has stopped.
    #[error("the node has stopped: {}; fix the cause and restart it", exit_text(.reason))]
    Stopped {
        /// Why the node has stopped; `None` if it was aborted or has panicked.
        reason: Option<ExitReason>,
    },
    /// The state machine did not answer within the timeout, so the report is incomplete.
    #[error("the node is not responding; look for blocking code in conflict rules and strategies")]
    Unresponsive,
    /// No task has run on the runtime of a node for the failure timeout. The node is not ready, and
    /// gives up its shards, but keeps its children. If it has entities, its peers report this too.
    #[error(
        "no task runs on the runtime of node {node}; look for a deadlock, or move blocking code \
         into `spawn_blocking`"
    )]
    RuntimeBlocked {
        /// The blocked node, which can be this one.
        node: NodeId,
    },
    /// The node has not joined a cluster yet.
    #[error("the node is still joining{}; if this lasts, check its seeds", seeds_text(.seeds))]
    Joining {
        /// The seeds, unless the node has a session with a peer.
        seeds: Vec<Seed>,
    },
    /// The node has joined, but does not have the state of the cluster yet.
    #[error("the node is not ready: {progress}")]
    Bootstrapping {
        /// How far the copy of the state has come.
        progress: BootstrapProgress,
    },
    /// The node has started its own cluster, although it has seeds or a discovery.
    #[error(
        "the node reached no seed and runs alone{}; correct the seeds, or start their nodes",
        seeds_text(.seeds)
    )]
    Alone {
        /// The seeds, including those that a discovery has found.
        seeds: Vec<Seed>,
    },
    /// The last call of a [`Discovery`](crate::config::Discovery) has failed.
    #[error("discovery is failing: {error}; check its settings")]
    DiscoveryFails {
        /// The text of the last error.
        error: String,
    },
    /// The [credential files](crate::config::CredentialFiles) have become unreadable or invalid, or
    /// their certificate has expired. The node still has the credentials that it applied last.
    #[error("the node cannot use its credential files: {error}")]
    InvalidCredentials {
        /// The text of the last error.
        error: String,
    },
    /// The certificate that the node uses has expired, or is in the last tenth of its validity and
    /// has at most 30 days left. Peers refuse new sessions with an expired certificate.
    #[error("the certificate of this node {}; renew it", expiry_text(*.hours_left))]
    CertificateExpires {
        /// The time until the expiry, rounded up to hours; 0 after the expiry.
        hours_left: u64,
    },
    /// A peer has a different secret, or only one of the two nodes has a secret. With secrets, the
    /// dialled node also reports this problem if only the names of the clusters differ.
    #[error("no session with {peer}: {reason}")]
    WrongSecret {
        /// The name or the address of the other node.
        peer: String,
        /// Why the session was refused, as text for people.
        reason: String,
    },
    /// This node has refused the certificate of a peer, or the peer has refused that of this node,
    /// or only one of the two nodes has a certificate.
    #[error("no session with {peer}: {reason}")]
    WrongCertificate {
        /// The name or the address of the other node.
        peer: String,
        /// Why the session was refused, as text for people.
        reason: String,
    },
    /// A peer belongs to a cluster with another name.
    #[error("no session with {peer}: {reason}; correct the name of the cluster, or the seeds")]
    OtherCluster {
        /// The name or the address of the other node.
        peer: String,
        /// Why the session was refused, as text for people.
        reason: String,
    },
    /// Two programs have run under one node name at the same time.
    #[error("two nodes are named {node}; give every node a name of its own")]
    DuplicateName {
        /// The name that both programs use.
        node: NodeId,
    },
    /// A peer has another protocol version, conflict rule, voter set or mode. A node that a member
    /// list refuses can report this too. Sometimes only one of the two nodes reports it.
    #[error("no session with {peer}: {reason}; use compatible versions and the same settings")]
    Incompatible {
        /// The name or the address of the other node.
        peer: String,
        /// Why the session was refused, as text for people.
        reason: String,
    },
    /// The handshake with a dialled address has failed for another reason.
    #[error("no session with {peer}: {reason}")]
    HandshakeFailed {
        /// The name or the address of the other node.
        peer: String,
        /// Why the session was refused, as text for people.
        reason: String,
    },
    /// A member is up, but the direct link to it does not work. The nodes keep dialling. If they
    /// have forgotten each other meanwhile, nobody relays, and children can run on both.
    #[error(
        "the link to node {peer} is broken, and {}; check the network and the firewall between \
         the two nodes",
        detour(.via.as_ref())
    )]
    BrokenLink {
        /// The node at the other end.
        peer: NodeId,
        /// The member that carries the session meanwhile. Without one, calls to `peer` fail.
        via: Option<NodeId>,
    },
    /// The connection for messages to a peer does not open, or has stalled within the last 30 s.
    /// Messages still arrive, but share the connection and the thread of the heartbeats.
    #[error(
        "no message connection to node {peer} ({reason}), so messages share the heartbeat \
         connection; check the firewall, the open file limit and the credentials"
    )]
    SharedConnection {
        /// The node at the other end.
        peer: NodeId,
        /// Why the last attempt has failed.
        reason: String,
    },
    /// This node sees too few members or voters for a supervisor.
    #[error(
        "supervisor {supervisor:?} has no quorum, with {up} of {of} nodes up; start the missing \
         nodes, or repair the network"
    )]
    NoQuorum {
        /// The name of the supervisor.
        supervisor: String,
        /// See [`QuorumView::up`](crate::inspect::QuorumView::up).
        up: usize,
        /// See [`QuorumView::of`](crate::inspect::QuorumView::of).
        of: usize,
    },
    /// No member can run some children.
    #[error(
        "no member can run {count} of the children of supervisor {supervisor:?}, such as {} of \
         kind {kind:?}; `explain` shows what each member lacks",
        first_text(.name, .children)
    )]
    Stranded {
        /// The name of the supervisor.
        supervisor: String,
        /// The number of children with this problem.
        count: usize,
        /// The first of these children. The list can be shorter than `count`.
        children: Vec<ChildId>,
        /// The name of the first child, if it has one.
        name: Option<String>,
        /// The kind of the first child.
        kind: String,
    },
    /// Some children do not start, although a member can run them.
    #[error(
        "{count} of the children of supervisor {supervisor:?} are not starting, such as {}: {}",
        first_text(.name, .children), delay_text(*.delay)
    )]
    Delayed {
        /// The name of the supervisor.
        supervisor: String,
        /// The number of children with this problem.
        count: usize,
        /// The first of these children. The list can be shorter than `count`.
        children: Vec<ChildId>,
        /// The name of the first child, if it has one.
        name: Option<String>,
        /// What the first child waits for.
        delay: StartDelay,
    },
    /// Some children of one kind have failed on this node at least three times in a row, with or
    /// without a [budget](crate::config::Budget). A child has recovered once it has run for
    /// [`Config::max_backoff`](crate::config::Config::max_backoff). The child that failed last
    /// comes first.
    #[error(
        "{count} of the children of kind {kind:?} of supervisor {supervisor:?} keep failing on \
         this node, most recently {} ({reason}); fix the cause",
        first_text(.name, .children)
    )]
    Failing {
        /// The name of the supervisor.
        supervisor: String,
        /// The kind of these children.
        kind: String,
        /// The number of children with this problem.
        count: usize,
        /// The first of these children. The list can be shorter than `count`.
        children: Vec<ChildId>,
        /// The name of the first child, if it has one.
        name: Option<String>,
        /// The last failure of the first child.
        reason: String,
    },
    /// An `ensure` on this node found an existing child with different arguments or settings. The
    /// warning names the latest such child, and is cleared when that child is changed or ends.
    #[error(
        "child {name} of supervisor {supervisor:?} has different arguments or settings from those \
         passed to `ensure` on this node; add `replace_args()` if it should get the new ones"
    )]
    OtherArguments {
        /// The name of the supervisor.
        supervisor: String,
        /// The name of the child.
        name: String,
    },
    /// Some children have failed so often that no node starts them.
    #[error(
        "supervisor {supervisor:?} has {count} of its children in quarantine, such as {} \
         ({reason}); fix the cause, then release them",
        first_text(.name, .children)
    )]
    Quarantined {
        /// The name of the supervisor.
        supervisor: String,
        /// The number of children with this problem.
        count: usize,
        /// The first of these children. The list can be shorter than `count`.
        children: Vec<ChildId>,
        /// The name of the first child, if it has one.
        name: Option<String>,
        /// The last failure of the first child.
        reason: String,
    },
    /// Some children should move off this node, but stay because their states exceed 1 GiB. A
    /// drain of the node does not complete, and a leave loses these states. Each child tries to
    /// move again when a cordon or a rollout changes. `bytes` is the size at its last attempt.
    #[error(
        "supervisor {supervisor:?} cannot move {count} of its children off this node, such as {} \
         with a state of {bytes} bytes; shrink the states to 1 GiB before the node leaves",
        first_text(.name, .children)
    )]
    StateTooLarge {
        /// The name of the supervisor.
        supervisor: String,
        /// The number of children with this problem.
        count: usize,
        /// The first of these children. The list can be shorter than `count`.
        children: Vec<ChildId>,
        /// The name of the first child, if it has one.
        name: Option<String>,
        /// The size of the first child's encoded state.
        bytes: usize,
    },
    /// This node is being drained, but no other member can take some of its children.
    #[error(
        "the drain cannot finish, because no other member can run {count} of the node's children, \
         such as {}; add a member that can, or terminate them",
        .names.join(", ")
    )]
    DrainStuck {
        /// The number of children with this problem.
        count: usize,
        /// The names or else the ids of the first few.
        names: Vec<String>,
    },
    /// Children of one kind fail to start on this node, although they start on others. The node
    /// passes them on. The problem ends when one starts here, or none has failed for five minutes.
    #[error(
        "children of kind {kind:?} fail to start on node {node} ({reason}), but start on other \
         nodes; repair or drain that node"
    )]
    StartsFail {
        /// This node.
        node: NodeId,
        /// The kind of the children.
        kind: String,
        /// The last failure.
        reason: String,
    },
    /// A state, arguments, a message or a reply did not fit its type within the last minute.
    #[error(
        "cannot decode {reason} ({count} in all); give new fields a default, or run the release \
         that wrote the value"
    )]
    Undecodable {
        /// The number of such values since the problem began.
        count: u64,
        /// The kind, the child, the type and the field of the last value.
        reason: String,
    },
    /// Within the last minute, code has changed stored data that it does not read in full. An
    /// entity rolls such a turn back. A child cannot, so it has lost what it did not read.
    #[error("{reason} ({count} in all); run the release that wrote the data")]
    MisreadData {
        /// The number of such changes of a state since the problem began.
        count: u64,
        /// The kind, the child and the field of the last change, and what became of the field.
        reason: String,
    },
    /// A conflict rule or a placement strategy has panicked on this node within the last minute.
    /// The default order then decides the conflict, or the child neither starts nor moves.
    #[error("the {callback} panicked: {reason} ({count} in all); fix its code")]
    Panicked {
        /// The role and the name of the code, such as `placement strategy "idlest/1"`.
        callback: String,
        /// The number of panics since the problem began.
        count: u64,
        /// The message of the last panic.
        reason: String,
    },
    /// An operation of the store fails or hangs. The node repeats it, and shows the last error.
    #[error("the store is unavailable: {reason}")]
    StoreUnavailable {
        /// The text of the last error.
        reason: String,
    },
    /// Nodes that this one cannot reach are using the same store. They are on the other side of a
    /// network partition, or belong to another cluster. The larger side keeps the shards, and in a
    /// tie the older one.
    #[error(
        "nodes that this one cannot reach are using the same store: {}; {}; repair the network \
         or the seeds, or give each cluster its own store",
        .nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", "),
        if *.keeps_shards { "this side keeps the shards" } else { "this node runs no shard" }
    )]
    StoreShared {
        /// The other nodes, sorted by name.
        nodes: Vec<NodeId>,
        /// Whether the side of this node keeps the shards. If not, the node is not ready.
        keeps_shards: bool,
    },
    /// The preflight check at the node's start could not decode eight of the sampled entities, or
    /// most of a small sample. The node is not ready, and other members keep running that kind.
    #[error(
        "this release cannot decode {failed} of {sampled} sampled entities of kind {kind:?}, such \
         as {key}: {reason}; roll it back, and give a new field `#[serde(default)]`; or delete \
         these entities"
    )]
    KindUnreadable {
        /// The kind of the entities.
        kind: String,
        /// How many entities of the sample do not decode.
        failed: usize,
        /// The size of the sample, up to 32.
        sampled: usize,
        /// The key of the first entity that does not decode.
        key: String,
        /// Why it does not decode.
        reason: String,
    },
    /// This node is a restarted voter, and waits until the leases that it granted have expired.
    #[error("this voter has restarted, and grants no leases yet; wait a few seconds")]
    Abstaining,
    /// The store needs attention, although calls may still succeed. For example, an embedded
    /// store is missing a replica or has a failing disk, or one of a
    /// partitioned store's servers is unreachable.
    #[error("the store is degraded: {reason}")]
    StoreDegraded {
        /// What is missing, and what to do.
        reason: String,
    },
    /// The store has lost writes that it had acknowledged, for example in a failover to a lagging
    /// standby. The affected shards reject all calls until you restore the writes or call
    /// [`Admin::accept_lost_writes`](crate::admin::Admin::accept_lost_writes).
    #[error(
        "the store has lost acknowledged writes, so shards have halted ({} in all): {}; restore \
         the writes, or accept the loss with `ordu accept-lost-writes`",
        .shards.len(), .shards[..shards.len().min(8)].join(", ")
    )]
    WritesLost {
        /// The names of the halted shards on this node. The text has the first 8. On a store with
        /// several servers, the list also has the pairs of partitions whose messages have halted.
        shards: Vec<String>,
    },
    /// Timers, messages or jobs on this node keep failing, are paused because they kill their
    /// process, or are more than 10 s late, as in a backlog that keeps growing.
    #[error(
        "stored calls are stuck ({count} in all{}): {first}; fix the cause, or repair {}",
        backlog_text(*.backlog), repair_subject(.first)
    )]
    CallsStuck {
        /// The length of [`Admin::stuck_calls`](crate::admin::Admin::stuck_calls).
        count: usize,
        /// The sum of their [backlogs](StuckCall::backlog).
        backlog: usize,
        /// The first of these.
        first: Box<StuckCall>,
    },
    /// An operator has paused timers, messages and jobs in the shards of this node.
    #[error(
        "stored calls are paused for {first} ({count} in all); continue with `ordu resume-calls`"
    )]
    CallsPaused {
        /// The number of paused kinds and single entities.
        count: usize,
        /// The first of these.
        first: String,
    },
    /// The plain state of an entity on this node has more than three quarters of its limit. At the
    /// limit, each turn that adds to it is rolled back.
    #[error(
        "entity {key} of kind {kind:?} has {bytes} of at most {limit} bytes; move growing data \
         into a `Map` or a `Log`"
    )]
    EntityNearLimit {
        /// The kind of the largest such entity.
        kind: String,
        /// Its key.
        key: String,
        /// The size of its encoded state and its timers.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// Messages have waited for at least 1 s for processes or entities on this node.
    #[error(
        "messages are queuing up: {}; look for a slow method, or spread the load over more keys",
        .queues.iter().map(QueueView::to_string).collect::<Vec<_>>().join("; ")
    )]
    SlowQueues {
        /// Up to 8 of these queues, the longest first.
        queues: Vec<QueueView>,
    },
    /// A wall clock is off by more than
    /// [`Config::clock_tolerance`](crate::config::Config::clock_tolerance). Skew can change which
    /// process wins a conflict, and when timers fire. The report can be wrong if the first message
    /// of a connection has arrived about a minute late.
    #[error(
        "the clock of node {node} differs by {ahead_ms:+} ms from {}; synchronise the clocks, for \
         example with NTP",
        if *.is_outvoted { "the majority, so entities ignore it" } else { "this node's clock" }
    )]
    ClockSkew {
        /// The node whose clock differs, which can be this one.
        node: NodeId,
        /// A lower bound on how far that clock is ahead. Negative if it is behind.
        ahead_ms: i64,
        /// Whether a majority of clocks disagrees with that one, which only nodes that use entities
        /// check. If not, either that clock or this node's may be the wrong one.
        is_outvoted: bool,
    },
    /// The journal of this node is full, so the node refuses new children, names and metadata.
    #[error("the journal of this node is full, with {max} bytes; raise max_journal_bytes")]
    JournalFull {
        /// The limit in bytes.
        max: usize,
    },
    /// Some members have gone silent without a leave. If they still run, the cluster is split.
    /// The problem lasts while this node sees no more than half of the members. Otherwise it ends
    /// after five minutes, unless a member is a voter, is on the list of members, or counts towards
    /// a quorum.
    #[error(
        "members are down: {}; start them, repair the network, or evict them",
        .nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
    )]
    MembersDown {
        /// The members, sorted by name.
        nodes: Vec<NodeId>,
    },
}

/// The command line finds a timer or a job by its name. Other calls have only their ids.
fn repair_subject(call: &StuckCall) -> String {
    match call.role.as_str() {
        "timer" | "job" => format!("the {}", call.role),
        _ => format!("the call {}", call.id),
    }
}

fn backlog_text(messages: usize) -> String {
    if messages == 0 { String::new() } else { format!(", and {messages} waiting behind them") }
}

fn detour(via: Option<&NodeId>) -> String {
    match via {
        Some(carrier) => format!("its messages are relayed through node {carrier}"),
        None => "no other member can relay its messages".into(),
    }
}

impl Problem {
    /// Returns the name of the variant in kebab case, such as `wrong-secret`. Codes do not change
    /// between versions.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Stopped { .. } => "stopped",
            Self::Unresponsive => "unresponsive",
            Self::RuntimeBlocked { .. } => "runtime-blocked",
            Self::Joining { .. } => "joining",
            Self::Bootstrapping { .. } => "bootstrapping",
            Self::Alone { .. } => "alone",
            Self::DiscoveryFails { .. } => "discovery-fails",
            Self::InvalidCredentials { .. } => "invalid-credentials",
            Self::CertificateExpires { .. } => "certificate-expires",
            Self::WrongSecret { .. } => "wrong-secret",
            Self::WrongCertificate { .. } => "wrong-certificate",
            Self::OtherCluster { .. } => "other-cluster",
            Self::DuplicateName { .. } => "duplicate-name",
            Self::Incompatible { .. } => "incompatible",
            Self::HandshakeFailed { .. } => "handshake-failed",
            Self::BrokenLink { .. } => "broken-link",
            Self::SharedConnection { .. } => "shared-connection",
            Self::NoQuorum { .. } => "no-quorum",
            Self::Stranded { .. } => "stranded",
            Self::Delayed { .. } => "delayed",
            Self::Failing { .. } => "failing",
            Self::OtherArguments { .. } => "other-arguments",
            Self::Quarantined { .. } => "quarantined",
            Self::StateTooLarge { .. } => "state-too-large",
            Self::DrainStuck { .. } => "drain-stuck",
            Self::StartsFail { .. } => "starts-fail",
            Self::Undecodable { .. } => "undecodable",
            Self::MisreadData { .. } => "misread-data",
            Self::Panicked { .. } => "panicked",
            Self::StoreUnavailable { .. } => "store-unavailable",
            Self::StoreShared { .. } => "store-shared",
            Self::KindUnreadable { .. } => "kind-unreadable",
            Self::Abstaining => "abstaining",
            Self::StoreDegraded { .. } => "store-degraded",
            Self::WritesLost { .. } => "writes-lost",
            Self::CallsStuck { .. } => "calls-stuck",
            Self::CallsPaused { .. } => "calls-paused",
            Self::EntityNearLimit { .. } => "entity-near-limit",
            Self::SlowQueues { .. } => "slow-queues",
            Self::ClockSkew { .. } => "clock-skew",
            Self::JournalFull { .. } => "journal-full",
            Self::MembersDown { .. } => "members-down",
        }
    }
}

/// A seed through which the node has not joined.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Seed {
    /// The address of the seed.
    pub address: Address,
    /// The last result of dialling the address.
    pub failure: SeedFailure,
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.failure)
    }
}

/// Why a node has not joined through a seed.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SeedFailure {
    /// The transport has reported nothing.
    #[default]
    #[error("no response; the host may be misspelt, down or behind a firewall")]
    NoResponse,
    /// The host has refused the connection. Start the seed node, or correct the port.
    #[error("nothing listens on this port")]
    NotListening,
    /// A name server has answered that the host does not exist.
    #[error("no such host")]
    UnknownHost,
    /// The seed is this node. That is harmless as long as there are other seeds.
    #[error("this is the node's own address")]
    OwnAddress,
    /// The handshake has failed. Compare the credentials and the name of the cluster.
    #[error("{reason}")]
    Rejected {
        /// The words of the transport.
        reason: String,
    },
}

pub(crate) fn exit_text(reason: &Option<ExitReason>) -> String {
    reason.as_ref().map_or_else(|| "it was aborted or has panicked".to_owned(), ToString::to_string)
}

/// The delays that can last, and that no other problem reports, with their texts.
pub(crate) const LASTING_DELAYS: [(StartDelay, &str); 3] = [
    (StartDelay::StrategyFailed, "their placement strategy fails; `explain` shows its name"),
    (StartDelay::TooFewMembers, "too few members are up; start more nodes"),
    (
        StartDelay::MaybePartitioned,
        "they may still run on members that are down; evict these members",
    ),
];

fn delay_text(delay: StartDelay) -> &'static str {
    LASTING_DELAYS
        .iter()
        .find(|(lasting, _)| *lasting == delay)
        .map_or("see `explain`", |(_, text)| text)
}

fn expiry_text(hours_left: u64) -> String {
    match hours_left {
        0 => "has expired, so peers refuse each new session".to_owned(),
        1.. => format!("expires within {hours_left} h"),
    }
}

fn seeds_text(seeds: &[Seed]) -> String {
    const SHOWN_MAX: usize = 4;
    let mut texts: Vec<String> = seeds.iter().take(SHOWN_MAX).map(Seed::to_string).collect();
    if SHOWN_MAX < seeds.len() {
        texts.push(format!("{} more", seeds.len() - SHOWN_MAX));
    }
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join("; ")) }
}

/// Returns the name of the first of `children`, or else its id.
fn first_text(name: &Option<String>, children: &[ChildId]) -> String {
    name.clone().or_else(|| children.first().map(ChildId::to_string)).unwrap_or_default()
}
