//! State that belongs to the node itself, not to one of its state machines.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::{Config, ExitReason, MemberView, Output};
use crate::claims::ClaimIndex;
use crate::crdt::Version;
use crate::leases::voter_set::{Acceptor, Proposer};
use crate::leases::{LeaseHolder, Voter};
use crate::membership::bootstrap::Bootstrap;
use crate::node::adoption::Adoption;
use crate::node::backlog::Backlog;
use crate::node::convergence::ConvergenceCheck;
use crate::node::requests::{Pending, RecentRequests, Requests};
use crate::node::upkeep::Watermark;
use crate::placement::candidates::CandidateSet;
use crate::replication::retention::RetentionMark;
use crate::replication::shared_entries::SharedEntries;
use crate::spec::Voters;
use crate::types::{
    Life, Map, MemberId, NodeId, ProcessId, Random, Set, TableSecret, Time, hash64,
};
use crate::wire::entry::Presence;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OwnStatus {
    /// The last process number that this node has assigned.
    pub(super) last_process: u64,
    /// Counts the children created on this node, to give each a unique id.
    pub(super) last_start: u64,
    /// At startup, the node waits until this deadline for `Config::min_members` members. It starts
    /// no children during this wait. The field becomes `None` when enough members are up or the
    /// deadline has passed.
    pub(super) min_members_until: Option<Time>,
    pub(super) presence: Presence,
    /// The progress of copying the cluster's state after joining; `None` if no copying is in
    /// progress.
    pub(super) bootstrap: Option<Bootstrap>,
    /// Whether the node has reported [`Event::Ready`](crate::Event::Ready).
    pub(super) reported_ready: bool,
    /// Whether the node can get leases, as last announced to its peers.
    pub(super) can_lease: bool,
    /// Whether the node has reached its maximum number of children.
    pub(super) is_full: bool,
    /// Why the node decided to leave the cluster; `None` if a user requested the leave.
    pub(super) exit_reason: Option<ExitReason>,
    /// The value of the last [`Input::HoldLeave`](crate::Input::HoldLeave).
    pub(super) is_leave_held: bool,
    /// Whether the node has left although the leases of other members needed its vote.
    pub(super) has_ended_leases: bool,
    pub(super) has_stopped: bool,
    /// How many steps the node has made in the current input, at most `STEPS_MAX`.
    pub(super) steps: usize,
}

/// The state of the cluster, derived from the journals of all members.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClusterView {
    /// The incarnations that are up. Once `outdated` is empty, `claims` contains no claims of other
    /// incarnations.
    pub(super) visible: Set<MemberId>,
    /// The incarnations that this view does not fully reflect yet, because they just came up, went
    /// down or stopped. The node adds their journal entries to the view, or removes them from it,
    /// in batches. Each map value is the version of the last entry processed.
    pub(super) outdated: Map<MemberId, Version>,
    pub(super) backlog: Backlog,
    pub(super) candidates: CandidateSet,
    pub(super) claims: ClaimIndex,
    pub(super) shared_entries: SharedEntries,
    /// The members as last reported to users through `Output::View`.
    pub(super) shown_members: Map<NodeId, MemberView>,
    /// Whether the membership has changed since `Node::handle_members` last ran.
    pub(super) members_changed: bool,
}

impl ClusterView {
    pub(super) fn new(secret: TableSecret) -> Self {
        Self {
            visible: Set::new(),
            outdated: Map::new(),
            backlog: Backlog::default(),
            candidates: CandidateSet::default(),
            claims: ClaimIndex::new(secret),
            shared_entries: SharedEntries::default(),
            shown_members: Map::new(),
            members_changed: false,
        }
    }

    /// Returns whether the view reflects all entries that this node has received.
    pub(super) fn is_current(&self) -> bool {
        self.backlog.is_empty() && self.outdated.is_empty()
    }
}

/// The state of this node as a voter and as a holder of leases.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Leasing {
    /// The leases that this node has granted as a voter; `None` if the node is not a voter.
    pub(super) voter: Option<Voter>,
    /// Stores the voter set, and the proposals for a new voter set that this node has accepted. The
    /// field is `None` if no voters are configured.
    pub(super) acceptor: Option<Acceptor>,
    /// Carries out the changes to the voter set that users requested on this node.
    pub(super) proposer: Proposer,
    pub(super) holder: LeaseHolder,
    /// The last time at which this node had sessions with a majority of the voters.
    pub(super) majority_reached_at: Time,
}

impl Leasing {
    pub(super) fn new(config: &Config, acceptor: Option<Acceptor>, seed: u64, now: Time) -> Self {
        let voters = config.voters.as_ref();
        let own = voters.filter(|voters| voters.nodes.contains(&config.id));
        Self {
            voter: own.map(|voters| Voter::new(voters, now)),
            acceptor,
            proposer: Proposer::new(Random::new(hash64(&seed.to_le_bytes()))),
            holder: LeaseHolder::new(voters.cloned().unwrap_or_else(|| Voters::new([])), now),
            majority_reached_at: now,
        }
    }
}

/// Determines which journal entries are no longer needed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Retention {
    pub(super) adoption: Adoption,
    pub(super) mark: RetentionMark,
    /// Tracks the highest version of this node's journal that all members hold.
    pub(super) watermark: Watermark,
    /// The last time at which this node lacked a journal that another member had.
    pub(super) unshared_until: Time,
}

impl Retention {
    pub(super) fn new(now: Time) -> Self {
        Self {
            adoption: Adoption::default(),
            mark: RetentionMark::default(),
            watermark: Watermark::new(now),
            unshared_until: now,
        }
    }
}

/// Pending requests of users, and recent requests of peers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OpenRequests {
    pub(super) open: Requests,
    pub(super) convergence: ConvergenceCheck,
    /// Detects duplicate operations that peers have forwarded.
    pub(super) forwards_seen: RecentRequests,
    /// Replies to users. The node outputs them only after it has fully handled the current input. A
    /// request's changes are therefore readable when its reply arrives.
    pub(super) replies: VecDeque<Output>,
    /// The requests in `replies` that report a running process, with that process and its life. It
    /// is empty between two inputs.
    #[serde(skip)]
    pub(super) revisable: Vec<(u64, Pending, (ProcessId, Life))>,
}
