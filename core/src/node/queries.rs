//! The public methods that read a node's view of the cluster: members, children, names and groups.

use alloc::vec::Vec;

use crate::api::{
    BootstrapProgress, ChildError, ChildView, Explanation, Failing, Holder, LeaveError, LinkView,
    MemberStatus, MemberView, Quarantined, RequestError, StartDelay, Target,
};
use crate::node::Node;
use crate::node::cluster::cluster;
use crate::placement::{Cordon, CordonView, MovePlan};
use crate::quorum::{Mode, QuorumState, QuorumView, Tally};
use crate::spec::{ChildSpec, VoterSet};
use crate::types::{
    Blob, ChildId, Generation, Map, MemberId, Name, NodeId, ProcessId, Scope, Time,
};
use crate::wire::entry::{Entry as _, Key, SharedKey};
use crate::wire::message::ClaimKey;

/// This node and the other members.
impl Node {
    /// Returns the current incarnation of the node, or `None` if it has not joined yet.
    pub fn member_id(&self) -> Option<&MemberId> {
        self.me.as_ref()
    }

    /// Returns whether the node has joined and copied the state of the cluster. A node that is not
    /// ready starts no children, registers no names, and refuses most requests.
    ///
    /// Once a node has contacted a member, it waits indefinitely for the complete state of one
    /// ready member, even if all members appear to be down. It gives up only when all nodes that
    /// may have held the state have restarted or been removed, and then reports
    /// [`Event::StateMissing`](crate::Event::StateMissing).
    ///
    /// A node that bootstraps a cluster is ready immediately. A node can rejoin as a new
    /// incarnation, for example after the other members have forgotten it. The node is then not
    /// ready until it has copied their state again.
    pub fn is_ready(&self) -> bool {
        self.readiness.is_ready()
    }

    /// Returns how much of the cluster's state has arrived. Returns `None` unless the node has
    /// joined, and copies that state to become [ready](Self::is_ready). Takes O(m log m) time for m
    /// members.
    pub fn bootstrap_progress(&self) -> Option<BootstrapProgress> {
        self.readiness.progress(&cluster!(self))
    }

    /// Returns whether the node has bootstrapped its own cluster and is still alone. A node
    /// bootstraps such a cluster if no seed answers. The node is alone until it connects to a peer.
    /// The seeds may belong to a separate cluster, which may run the same children as this node.
    pub fn is_alone(&self) -> bool {
        self.membership.is_alone()
    }

    /// Returns the time by which the caller should release
    /// [`Input::HoldLeave`](crate::Input::HoldLeave), if that hold is all that still delays this
    /// node's departure.
    ///
    /// The deadline reserves half of the leave request's remaining time for announcing the
    /// departure to the other members.
    pub fn held_leave(&self) -> Option<Time> {
        self.departure.held_until(&cluster!(self), &self.leasing, &self.requests)
    }

    /// Returns the child states or leases lost so far because this node is leaving, as an error.
    /// This covers both a requested leave and an eviction.
    pub fn leave_loss(&self) -> Option<LeaveError> {
        self.departure.loss(&cluster!(self))
    }

    /// Returns when a [leave](crate::Command::Leave) times out, unless it makes further progress.
    /// Returns `None` if this node is not leaving.
    pub fn leave_deadline(&self) -> Option<Time> {
        let is_leaving = self.me.is_some() && self.announcement.is_leaving();
        is_leaving.then(|| self.supervisor.runs().leave_timer().deadline())
    }

    /// Iterates over the members, this node included, in the order of their ids. Omits members that
    /// have left, and members that this node has forgotten after a long silence.
    pub fn members(&self) -> impl Iterator<Item = (&NodeId, MemberView)> {
        self.membership.table().members()
    }

    /// Returns the state of the connections between the members that are up. The result is ordered
    /// by the reporting member, then by its peer.
    ///
    /// Each member reports its connections in its heartbeats. The result omits a member's
    /// connections if this node has received no heartbeat directly from that member.
    pub fn links(&self) -> Vec<LinkView> {
        self.membership.links()
    }

    /// Iterates over the incarnations that are up. Lookups ignore the processes of all other
    /// incarnations.
    pub fn visible(&self) -> impl Iterator<Item = &MemberId> {
        self.view.visible().iter()
    }

    /// Returns the cordoned nodes (those closed to new children), ordered by id.
    pub fn cordons(&self) -> Vec<CordonView> {
        let view = |(node, &cordon): (&NodeId, &Cordon)| {
            let children = self.children.count_on(node);
            let current = self.membership.table().current(node);
            let lost_states = current.map_or(0, |member| self.cluster().lost_states(member));
            CordonView { node: node.clone(), cordon, children, lost_states }
        };
        self.placement_view.candidates().restrictions.cordons.iter().map(view).collect()
    }

    /// Returns the voter set, or `None` if no voters are configured.
    pub fn voter_set(&self) -> Option<&VoterSet> {
        self.leasing.voter_set()
    }

    /// Returns the time from which this node grants leases again, if it is a restarted voter that
    /// still abstains. A rolling restart must not stop the next voter before then.
    ///
    /// Returns `None` in a node's first incarnation, so that a new cluster does not have to wait.
    pub fn votes_again_at(&self) -> Option<Time> {
        let remaining = self.leasing.voter()?.abstains_for(self.now);
        (self.membership.has_predecessor() && !remaining.is_zero()).then(|| self.now + remaining)
    }

    /// Returns the members that are down and that an operator should look after, ordered by id.
    ///
    /// Any member counts for its first 100 failure timeouts of silence. After that, it counts only
    /// if it is a voter, is on the list of members, or is needed for a [`Quorum::Uniform`]. So a
    /// killed machine whose replacement has another name stops being a problem by itself.
    ///
    /// All members that are down also count while this node sees no more than half of the members.
    /// It is then probably on the smaller side of a partition, and its children run twice.
    ///
    /// [`Quorum::Uniform`]: crate::quorum::Quorum::Uniform
    pub fn missing_members(&self) -> Vec<NodeId> {
        let table = self.membership.table();
        let uniform = Mode::Quorum(crate::quorum::Quorum::Uniform);
        let has_uniform_quorum = self.config.modes.values().any(|mode| *mode == uniform);
        let up = table.counting().filter(|member| table.is_visible(member)).count();
        let is_minority = up <= table.counting().count() / 2;
        let is_needed = |member: &MemberId| {
            is_minority && table.counts(member)
                || self.quorums.voters().is_some_and(|voters| voters.nodes.contains(member.node()))
                || match self.membership.listed() {
                    Some(listed) => table.counts(member) && listed.contains(member.node()),
                    None => table.counts(member) && has_uniform_quorum,
                }
        };
        let is_recent = |member: &MemberId| {
            let silence = table.silence(member, self.now);
            silence.is_some_and(|silence| silence < self.config.brief_absence())
        };
        let down = table.members().filter(|(_, view)| view.status == MemberStatus::Down);
        let down = down.filter_map(|(node, _)| table.current(node));
        let missing = down.filter(|member| is_recent(member) || is_needed(member));
        missing.map(|member| member.node().clone()).collect()
    }

    /// Iterates over the nodes that this node has forgotten and cannot reach, although its peers
    /// count them as members that are up. Children can run on both of the two nodes.
    pub fn nodes_apart(&self) -> impl Iterator<Item = &NodeId> {
        self.membership.apart()
    }

    /// Returns the quorum status of a supervisor. The status tells whether this node may run the
    /// supervisor's children.
    pub fn quorum_of(&self, scope: Scope) -> QuorumView {
        let tracked = self.quorums.state(scope).unwrap_or_else(|| {
            let (up, of) = self.cluster().quorum();
            let since = self.quorums.began();
            let tally = Tally { is_met: true, is_met_without_suspects: true, up, of };
            QuorumState { mode: Mode::default(), tally, since }
        });
        let QuorumState { mode, tally, since } = tracked;
        let leases = || self.leasing.holder().leases_of(scope);
        let leases_held = leases().flatten().count();
        QuorumView {
            mode,
            may_run: tally.is_met,
            up: tally.up,
            of: tally.of,
            decision_age: self.now.since(since),
            voter_set: self.voter_set().cloned(),
            abstains_for: self.leasing.voter().map(|voter| voter.abstains_for(self.now)),
            leases_held,
            leases_requested: leases().count() - leases_held,
            lease_expires_in: leases().flatten().min().map(|end| end.since(self.now)),
        }
    }
}

/// Children.
impl Node {
    /// Iterates over the children that have not ended, and returns a `ChildView` of each.
    pub fn children(&self) -> impl Iterator<Item = (Scope, ChildId, ChildView)> {
        self.children.views(&self.config.rule)
    }

    /// Returns the specification of a child that has not ended.
    pub fn spec(&self, scope: Scope, child: ChildId) -> Option<ChildSpec> {
        Some(self.children.child(&(scope, child))?.generations.current()?.spec())
    }

    /// Returns the generations of a child that have not ended, each with its specification. A named
    /// child has several if several nodes have created it at the same time.
    pub fn generations(&self, scope: Scope, child: ChildId) -> Vec<(Generation, ChildSpec)> {
        let child = self.children.child(&(scope, child));
        let generations = child.into_iter().map(|child| &child.generations);
        // `get` returns the latest revision.
        generations
            .flat_map(|all| all.active().filter_map(|creation| all.get(creation.generation())))
            .map(|creation| (creation.generation(), creation.spec()))
            .collect::<Map<_, _>>()
            .into_iter()
            .collect()
    }

    /// Returns whether a generation of a child is known to have ended.
    pub fn has_ended(&self, scope: Scope, child: ChildId, generation: Generation) -> bool {
        self.children
            .child(&(scope, child))
            .is_some_and(|child| child.generations.end_of(generation).is_some())
    }

    /// Returns the child that `target` refers to, if the child runs or can start again. The result
    /// tells the caller whether to retry an undelivered message to `target`. Returns `None` if
    /// `target` is a process id or a registered name.
    pub fn expected_child(&self, target: &Target) -> Option<ChildId> {
        let Target::Child(scope, id) = *target else { return None };
        let child = self.cluster().active_child((scope, id))?;
        (child.is_claimed() || child.owner(id, self.placement_view.candidates()).is_some())
            .then_some(id)
    }

    /// Returns the [stamp](crate::Start::claimed) of this node's claim on `child`, if it has one.
    /// The claim outlasts a restart, but no move.
    #[doc(hidden)]
    pub fn claimed(&self, scope: Scope, child: ChildId) -> Option<crate::types::Stamp> {
        let instances = self.supervisor.runs().instances();
        Some(instances[instances.process_of(&(scope, child))?].claim.rank_inputs.stamp)
    }

    /// Explains why a child runs on a particular node, or does not run.
    ///
    /// # Errors
    ///
    /// Fails if this node is still joining, or does not know the child.
    pub fn explain(&self, scope: Scope, child: ChildId) -> Result<Explanation, ChildError> {
        if !self.is_ready() {
            return Err(RequestError::NotReady.into());
        }
        let explanation = self.cluster().reports().explanation((scope, child));
        let mut explanation = explanation.ok_or(ChildError::Unknown { child })?;
        // Such a claim is only the record of a past run.
        explanation.claims.retain(|claim| !self.view.has_stopped(&claim.rank.process.member_id));
        Ok(explanation)
    }

    /// Returns the moves that would bring each child of the supervisor `scope` to its preferred
    /// node. Does not move any child. If `without` names a node, the plan assumes that the named
    /// node has left the cluster.
    pub fn moves(&self, scope: Scope, without: Option<&NodeId>) -> MovePlan {
        let moves = self.cluster().reports().plan(scope, without);
        MovePlan { paused: self.are_moves_paused(scope), moves }
    }

    /// Returns whether an operator has paused the moves of children between nodes, for the
    /// supervisor `scope`.
    pub fn are_moves_paused(&self, scope: Scope) -> bool {
        self.shared_entries.has_value(&SharedKey::MovesPaused(scope))
    }

    /// Returns the children of the supervisor `scope` that no member can run, sorted by id. Omits
    /// quarantined children, which the method `quarantined` lists.
    pub fn stranded(&self, scope: Scope) -> Vec<ChildId> {
        self.cluster().reports().stranded(scope)
    }

    /// Iterates over the children of the supervisor `scope` that a member could run, but may not
    /// start, each with the reason. Takes O(n) time for n children without a claim.
    pub fn delayed(&self, scope: Scope) -> impl Iterator<Item = (ChildId, StartDelay)> {
        self.cluster().reports().delayed(scope)
    }

    /// Iterates over the children of the supervisor `scope` that stay on this node, because their
    /// states exceed [`STATE_BYTES_MAX`](crate::limits::STATE_BYTES_MAX) in rebalancing, or
    /// [`HANDOVER_BYTES_MAX`](crate::limits::HANDOVER_BYTES_MAX). Each item includes the
    /// size that the state had when the child tried to move.
    ///
    /// A child is listed until it restarts or ends, or until a cordon or a rollout changes.
    pub fn oversized(&self, scope: Scope) -> impl Iterator<Item = (ChildId, usize)> {
        let of_scope =
            self.supervisor.runs().oversized().iter().filter(move |(key, _)| key.0 == scope);
        // The other children stay because their states cannot be encoded.
        of_scope.filter(|(_, bytes)| **bytes < usize::MAX).map(|(key, bytes)| (key.1, *bytes))
    }

    /// Returns when this node last heard the members without which it has no majority. Returns
    /// `None` while it has one. See [`ProcessNote::Served`](crate::ProcessNote::Served).
    pub fn apart_since(&self) -> Option<Time> {
        self.supervisor.runs().apart_since()
    }

    /// Returns the kinds of which children fail to start on this node, although they start on
    /// others. Each comes with the last error. A kind is listed until a start succeeds here.
    pub fn broken_kinds(&self) -> impl Iterator<Item = (&str, &str)> {
        self.supervisor.runs().start_failures().broken_kinds()
    }

    /// Returns the quarantined children of the supervisor `scope`, sorted by id. A child is in
    /// quarantine after it has failed repeatedly on too many nodes.
    pub fn quarantined(&self, scope: Scope) -> Vec<Quarantined> {
        self.cluster().reports().quarantined(scope)
    }

    /// Returns the children of the supervisor `scope` that keep failing on this node, sorted by
    /// kind. Such a child has failed at least three times in a row, and has not run for
    /// [`Config::max_backoff`](crate::Config::max_backoff) since. Takes O(n) time for n children
    /// that have failed on this node.
    pub fn failing(&self, scope: Scope) -> Vec<Failing> {
        self.cluster().reports().failing(self.supervisor.runs().instances(), scope, self.now)
    }

    /// Iterates over the members that are up and have stopped restarting `child` after repeated
    /// failures, ordered by id.
    pub fn given_up_by(&self, scope: Scope, child: ChildId) -> impl Iterator<Item = &NodeId> {
        let child = self.children.child(&(scope, child));
        child.into_iter().flat_map(|child| child.given_up().map(|by| &by.node))
    }
}

/// Names, groups and metadata.
impl Node {
    /// Iterates over the names and their holders. If several processes claim a name, the holder is
    /// the running process that the conflict rule ranks first. Takes O(n) time for n names.
    ///
    /// To follow changes, read the [`ViewChange`](crate::ViewChange)s in the outputs instead.
    pub fn names(&self) -> impl Iterator<Item = (Scope, &Name, Holder)> {
        self.claimed_names().filter_map(|(claim_key, scope, name)| {
            Some((scope, name, self.view.claims().visible_holder(claim_key)?))
        })
    }

    /// Iterates over the names that processes on this node claim.
    pub fn own_names(&self) -> impl Iterator<Item = (Scope, &Name, &ProcessId)> {
        self.claimed_names().flat_map(|(claim_key, scope, name)| {
            let processes = self.view.claims().processes(claim_key);
            let own = processes.filter(|process| self.me.as_ref() == Some(&process.member_id));
            own.map(move |process| (scope, name, process))
        })
    }

    fn claimed_names(&self) -> impl Iterator<Item = (&ClaimKey, Scope, &Name)> {
        self.view.claims().claim_keys().filter_map(|claim_key| match claim_key {
            ClaimKey::Name(scope, name) => Some((claim_key, *scope, name)),
            ClaimKey::Child(..) => None,
        })
    }

    /// Iterates over the names and children with conflicting claims. Each item lists the claiming
    /// processes, with the highest rank first.
    pub fn contested(&self) -> impl Iterator<Item = (&ClaimKey, Vec<&ProcessId>)> {
        let claims = self.view.claims();
        let contested = claims.contested().iter();
        contested.map(move |claim_key| (claim_key, claims.processes(claim_key).collect()))
    }

    /// Iterates over the processes in all groups, with their metadata. Includes only the processes
    /// on live members. Takes O(n) time for n journal entries of live members.
    pub fn groups(&self) -> impl Iterator<Item = ((Scope, Name, ProcessId), Blob)> {
        let mut members = Map::new();
        for member_id in self.view.visible() {
            for (key, value) in self.cluster().decoded(member_id) {
                if let Key::Group(scope, group, number) = key
                    && let Some(metadata) = Blob::decode(value)
                {
                    let process = ProcessId { member_id: member_id.clone(), number };
                    members.insert((scope, group, process), metadata);
                }
            }
        }
        members.into_iter()
    }

    /// Iterates over the metadata of all registries, with the current value of each key.
    pub fn metadata(&self) -> impl Iterator<Item = ((Scope, Name), Blob)> {
        self.shared_entries.values().filter_map(|(key, value)| {
            let SharedKey::Meta(scope, key) = key else { return None };
            Some(((*scope, key.clone()), value.clone()))
        })
    }

    /// Checks that this node's journal is below its size limit, so that a request may add entries.
    ///
    /// # Errors
    ///
    /// Fails with [`RequestError::JournalFull`] otherwise.
    pub fn check_own_capacity(&self) -> Result<(), RequestError> {
        self.cluster().check_own_capacity()
    }
}
