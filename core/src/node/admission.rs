//! Validates user requests, and turns each into a [`RequestAction`] for the node.
//!
//! Only the node that hosts a process can restart the process, or change its names and groups.
//! Other nodes forward these operations to the hosting node.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::api::{
    ChangeVotersError, ChildError, Command, EvictError, JoinError, Replicas, Reply, RequestError,
    StartChildError, WriteError,
};
use crate::codec;
use crate::crdt::CausalToken;
use crate::node::cluster::Cluster;
use crate::node::modes::mode_of_new_child;
use crate::node::waits::Wait;
use crate::placement::Cordon;
use crate::quorum::Mode;
use crate::resolution::Precedence;
use crate::spec::{ChildSpec, VoterChange};
use crate::supervisor::Creation;
use crate::types::limits::{MEMBERS_MAX, METADATA_ENTRIES_MAX, SPEC_BYTES_MAX, VALUE_BYTES_MAX};
use crate::types::{Address, Blob, ChildKey, Map, MemberId, Name, NodeId, ProcessId, Scope};
use crate::wire::entry::{Entry as _, EvictionEntry, Key, MemberPhase, SharedKey};
use crate::wire::message::{ClaimKey, Mutation, Refusal};

/// What the node must do for a request.
pub(super) enum RequestAction {
    Reply(Reply),
    Wait(Wait),
    Start(Scope, ChildSpec),
    Terminate(ChildKey, Mode),
    /// Write the next revision of this specification, with these arguments and settings.
    Revise(ChildKey, Creation, ChildSpec),
    /// Write the next revision of this specification, with this preferred node.
    Move(ChildKey, Creation, Option<NodeId>),
    CatchUpWithPeers,
    /// Restart a child on the member that runs it.
    Restart(ChildKey, MemberId),
    Spawn(Precedence),
    /// Apply `operation` on the node of `process`. `name` is the affected name or group.
    Operate {
        mutation: Mutation,
        name: Name,
        process: ProcessId,
        replicas: Replicas,
    },
    /// Write a shared entry, unless that changes nothing, and wait for the replicas.
    Write(Option<(SharedKey, Option<Blob>)>, Replicas),
    /// Write shared entries, and reply at once with their token.
    Decide(Vec<(SharedKey, Option<Blob>)>, fn(CausalToken) -> Reply),
    Evict(MemberId, EvictionEntry),
    ChangeVoters(VoterChange),
    /// Join these other nodes.
    Join(Map<NodeId, Address>),
    Converge,
    Leave,
}

type WriteOrder = Result<RequestAction, WriteError>;

/// Returns the action in `order`, or an action that replies with its error. If the node cannot
/// serve the request in its current phase (`is_possible` is `false`), the reply is `NotReady`.
fn admit<T, E: From<RequestError>>(
    is_possible: bool,
    order: Result<RequestAction, E>,
    reply: fn(Result<T, E>) -> Reply,
) -> RequestAction {
    let order = if is_possible { order } else { Err(RequestError::NotReady.into()) };
    order.unwrap_or_else(|error| RequestAction::Reply(reply(Err(error))))
}

/// Converts a refusal from the node that hosts `process` into an error for the user. `name` is the
/// affected name or group.
pub(super) fn write_error(refusal: Refusal, name: Name, process: ProcessId) -> WriteError {
    match refusal {
        Refusal::NoProcess => WriteError::NoProcess { process },
        Refusal::NameTaken { holder } => WriteError::NameTaken { name, holder },
        Refusal::NotHolder => WriteError::NotHolder { name, process },
        Refusal::Changed { value } => WriteError::Changed { value },
    }
}

pub(super) struct RequestValidator<'a>(pub(super) &'a Cluster<'a>);

impl RequestValidator<'_> {
    /// `is_serving` is the result of [`Departure::is_serving`](super::departure::Departure).
    pub(super) fn order(&self, command: Command, is_serving: bool) -> RequestAction {
        let ready = self.0.is_ready;
        let serving = ready && is_serving;
        // A change of the members can take longer than a leaving node stays.
        let active = ready && self.0.presence == MemberPhase::Active;
        // A spawned process runs until its node exits, and its own entries need no other node.
        let present = ready && self.0.presence != MemberPhase::Left;
        let may_claim = |process: &ProcessId| serving || present && self.0.is_own(process);
        let may_change = |process: &ProcessId| serving || ready && self.0.is_own(process);
        let write = |is_possible, order| admit(is_possible, order, Reply::Write);
        let is_given = matches!(command, Command::GiveName { .. } | Command::GiveGroup { .. });
        match command {
            Command::Start { scope, spec } => admit(serving, start(scope, spec), Reply::Start),
            Command::Restart { scope, child } => {
                admit(serving, self.restart((scope, child)), Reply::Restart)
            }
            Command::ReplaceArgs { scope, child, kind, args } => {
                write(serving, self.revise((scope, child), &kind, |own| ChildSpec { args, ..own }))
            }
            Command::ReplaceSpec { scope, child, spec } => {
                let kind = spec.kind.clone();
                write(serving, self.revise((scope, child), &kind, |own| own.revised_by(spec)))
            }
            Command::MoveChild { scope, child, to } => {
                admit(serving, self.move_child((scope, child), to), Reply::Move)
            }
            Command::Replicate { replicas } => {
                write(ready, Ok(RequestAction::Write(None, replicas)))
            }
            Command::Release { scope, child } => {
                admit(serving, self.release((scope, child)), Reply::Release)
            }
            Command::Terminate { scope, child } => {
                admit(serving, self.terminate((scope, child)), Reply::Terminate)
            }
            Command::ChangeVoters { change } => {
                admit(active, self.change_voters(change), Reply::ChangeVoters)
            }
            Command::PauseMoves { scope, is_paused } => {
                let key = SharedKey::MovesPaused(scope);
                let is_new = self.0.shared_entries.has_value(&key) != is_paused;
                let writes = Vec::from_iter(is_new.then(|| (key, is_paused.then(Blob::default))));
                let order = RequestAction::Decide(writes, |token| Reply::PauseMoves(Ok(token)));
                admit(serving, Ok(order), Reply::PauseMoves)
            }
            Command::Spawn { precedence } => {
                admit(ready, Ok(RequestAction::Spawn(precedence)), Reply::Spawn)
            }
            Command::Register { scope, name, process, value, replicas }
            | Command::GiveName { scope, name, process, value, replicas } => write(
                may_claim(&process),
                self.register((scope, name), (process, is_given), value, replicas),
            ),
            Command::Unregister { scope, name, process } => {
                write(may_change(&process), self.unregister((scope, name), process))
            }
            Command::Update { scope, name, process, expected, value } => {
                write(may_change(&process), self.update((scope, name), process, expected, value))
            }
            Command::JoinGroup { scope, group, process, metadata, replicas }
            | Command::GiveGroup { scope, group, process, metadata, replicas } => write(
                may_claim(&process),
                self.join_group((scope, group), (process, is_given), metadata, replicas),
            ),
            Command::LeaveGroup { scope, group, process } => {
                write(may_change(&process), self.leave_group((scope, group), process))
            }
            Command::WriteMeta { scope, key, value, replicas } => {
                write(serving, self.write_meta((scope, key), value, replicas))
            }
            Command::CatchUp { token } => admit(ready, Ok(self.catch_up(token)), Reply::CatchUp),
            Command::CatchUpWithPeers => {
                admit(ready, Ok(RequestAction::CatchUpWithPeers), Reply::CatchUp)
            }
            Command::SetMembers { members, in_advance, replicas } => {
                write(active, self.set_members(members, in_advance, replicas))
            }
            Command::Evict { node, at_once } => {
                admit(active, self.evict(node, at_once), Reply::Evict)
            }
            Command::SetCordon { node, cordon } => write(serving, self.set_cordon(node, cordon)),
            Command::SetRollout { kind, percent } => {
                write(serving, self.set_rollout(kind, percent))
            }
            Command::Join { nodes } => admit(active, self.join(nodes), Reply::Join),
            Command::Leave => RequestAction::Leave,
            Command::AwaitMajority => RequestAction::Wait(Wait::Majority),
            Command::Converged => admit(ready, Ok(RequestAction::Converge), Reply::Converged),
        }
    }

    fn catch_up(&self, token: CausalToken) -> RequestAction {
        match self.0.missing_version(&token) {
            Some(behind) => RequestAction::Wait(Wait::CatchUp { token, behind }),
            None => RequestAction::Reply(Reply::CatchUp(Ok(()))),
        }
    }

    fn terminate(&self, key: ChildKey) -> Result<RequestAction, ChildError> {
        let child = self.0.children.child(&key).ok_or(ChildError::Unknown { child: key.1 })?;
        let current = child.generations.current();
        let mode = current.map_or_else(|| mode_of_new_child(self.0, key.0), Creation::mode);
        // The retry of a request that has timed out finds the child ended on this node. It must not
        // say so before a majority knows that too.
        let is_over = child.settings().is_none() && !child.is_stopping();
        // A member that is down may run a duplicate, which would outlive a child that has finished.
        let may_have_duplicate = !self.0.is_all_up()
            && child.generations.latest_ends().any(|end| !end.entry().outcome.is_final());
        if is_over && !may_have_duplicate && self.0.unconfirmed_ends(key, mode).next().is_none() {
            return Err(ChildError::Unknown { child: key.1 });
        }
        Ok(RequestAction::Terminate(key, mode))
    }

    fn restart(&self, key: ChildKey) -> Result<RequestAction, ChildError> {
        let child = key.1;
        let known = self.0.active_child(key).ok_or(ChildError::Unknown { child })?;
        let Some(member_id) = known.runner(&self.0.config.rule).cloned() else {
            if known.is_in_quarantine(child, self.0.candidates) {
                return Err(ChildError::Quarantined { child });
            }
            return Ok(RequestAction::Wait(Wait::Restarted { key, at: None, after: None }));
        };
        if self.0.me != Some(&member_id) && !self.0.membership.is_open(member_id.node()) {
            return Err(ChildError::Unreachable { child });
        }
        Ok(RequestAction::Restart(key, member_id))
    }

    fn revise(
        &self,
        key: ChildKey,
        kind: &str,
        change: impl FnOnce(ChildSpec) -> ChildSpec,
    ) -> WriteOrder {
        let current = self.0.active_child(key).and_then(|child| child.generations.current());
        let current = current.filter(|current| current.settings().kind == kind);
        let current = current.ok_or(WriteError::NotFound)?;
        let spec = change(current.spec());
        if spec != current.spec() {
            RequestError::check_size("specification", codec::encode(&spec).len(), SPEC_BYTES_MAX)?;
            self.0.check_own_capacity()?;
        }
        Ok(RequestAction::Revise(key, current.clone(), spec))
    }

    fn move_child(&self, key: ChildKey, to: Option<NodeId>) -> Result<RequestAction, ChildError> {
        let unknown = ChildError::Unknown { child: key.1 };
        let child = self.0.active_child(key).ok_or(unknown.clone())?;
        if let Some(node) = to.clone() {
            if self.0.candidates.nodes().all(|candidate| *candidate != node) {
                return Err(ChildError::UnknownNode { node });
            }
            if let Some(exclusion) = child.obstacle_on(&node, self.0.candidates) {
                return Err(ChildError::Ineligible { child: key.1, node, exclusion });
            }
        }
        self.0.check_own_capacity()?;
        Ok(RequestAction::Move(key, child.generations.current().ok_or(unknown)?.clone(), to))
    }

    fn release(&self, key: ChildKey) -> Result<RequestAction, ChildError> {
        self.0.active_child(key).ok_or(ChildError::Unknown { child: key.1 })?;
        let deletions = self.0.given_up_records(key).into_iter().map(|record| (record, None));
        Ok(RequestAction::Decide(deletions.collect(), |token| Reply::Release(Ok(token))))
    }

    fn change_voters(&self, change: VoterChange) -> Result<RequestAction, ChangeVotersError> {
        if self.0.config.voters.is_none() {
            return Err(ChangeVotersError::NoVoters);
        }
        if let VoterChange::Add(node) = &change
            && *node != self.0.config.id
            && !self.0.view.visible().iter().any(|member_id| member_id.node() == node)
        {
            return Err(ChangeVotersError::Unknown { node: node.clone() });
        }
        Ok(RequestAction::ChangeVoters(change))
    }

    fn register(
        &self,
        (scope, name): (Scope, Name),
        (process, is_given): (ProcessId, bool),
        value: Blob,
        replicas: Replicas,
    ) -> WriteOrder {
        RequestError::check_size("value", value.len(), VALUE_BYTES_MAX)?;
        self.0.check_capacity(&process.member_id)?;
        let number = process.number;
        if !self.0.is_own(&process) {
            if let Some(holder) = self.0.view.claims().occupant(scope, &name) {
                return Err(WriteError::NameTaken { name, holder });
            }
            if !self.0.view.visible().contains(&process.member_id) {
                return Err(WriteError::NoProcess { process });
            }
        }
        let mutation = Mutation::Register { scope, name: name.clone(), number, value, is_given };
        Ok(RequestAction::Operate { mutation, name, process, replicas })
    }

    fn unregister(&self, (scope, name): (Scope, Name), process: ProcessId) -> WriteOrder {
        let claim = self.0.view.claims().claim(&ClaimKey::Name(scope, name.clone()), &process);
        if claim.is_none() {
            return Err(WriteError::NotHolder { name, process });
        }
        let mutation = Mutation::Unregister { scope, name: name.clone(), number: process.number };
        Ok(RequestAction::Operate { mutation, name, process, replicas: Replicas::One })
    }

    /// Replaces the value that is stored with a registered name. `process` must hold the name, and
    /// the node of `process` writes the new value.
    fn update(
        &self,
        (scope, name): (Scope, Name),
        process: ProcessId,
        expected: Blob,
        value: Blob,
    ) -> WriteOrder {
        RequestError::check_size("value", value.len(), VALUE_BYTES_MAX)?;
        let holder = self.0.view.claims().visible_holder(&ClaimKey::Name(scope, name.clone()));
        if holder.is_none_or(|holder| holder.process != process) {
            return Err(WriteError::NotHolder { name, process });
        }
        if expected.len() < value.len() {
            self.0.check_capacity(&process.member_id)?;
        }
        let number = process.number;
        let of = name.clone();
        let mutation = Mutation::Update { scope, name: of, number, expected, value };
        Ok(RequestAction::Operate { mutation, name, process, replicas: Replicas::One })
    }

    fn join_group(
        &self,
        (scope, name): (Scope, Name),
        (process, is_given): (ProcessId, bool),
        metadata: Blob,
        replicas: Replicas,
    ) -> WriteOrder {
        RequestError::check_size("metadata", metadata.len(), VALUE_BYTES_MAX)?;
        self.0.check_capacity(&process.member_id)?;
        if !self.0.view.visible().contains(&process.member_id) {
            return Err(WriteError::NoProcess { process });
        }
        let number = process.number;
        let mutation =
            Mutation::JoinGroup { scope, group: name.clone(), number, metadata, is_given };
        Ok(RequestAction::Operate { mutation, name, process, replicas })
    }

    fn leave_group(&self, (scope, name): (Scope, Name), process: ProcessId) -> WriteOrder {
        let number = process.number;
        let entry = self.0.version_of(&process.member_id, &Key::Group(scope, name.clone(), number));
        if entry.is_none() || !self.0.view.visible().contains(&process.member_id) {
            return Err(WriteError::NotHolder { name, process });
        }
        let mutation = Mutation::LeaveGroup { scope, group: name.clone(), number };
        Ok(RequestAction::Operate { mutation, name, process, replicas: Replicas::One })
    }

    fn write_meta(
        &self,
        (scope, key): (Scope, Name),
        value: Option<Blob>,
        replicas: Replicas,
    ) -> WriteOrder {
        let bytes = value.as_ref().map_or(0, |value| value.len());
        RequestError::check_size("value", bytes, VALUE_BYTES_MAX)?;
        if value.is_some() {
            self.0.check_own_capacity()?;
        }
        let shared_key = SharedKey::Meta(scope, key);
        let is_known = self.0.shared_entries.is_known(&shared_key);
        let is_full = METADATA_ENTRIES_MAX <= self.0.shared_entries.count(scope);
        if value.is_some() && !is_known && is_full {
            return Err(WriteError::TooMuchMetadata { max: METADATA_ENTRIES_MAX });
        }
        Ok(self.write(shared_key, value, replicas))
    }

    fn join(&self, nodes: Vec<(NodeId, Address)>) -> Result<RequestAction, JoinError> {
        let mut others = Map::new();
        for (node, address) in nodes {
            if others.insert(node.clone(), address.clone()).is_some_and(|other| other != address) {
                return Err(JoinError::TwoAddresses { node });
            }
        }
        others.remove(&self.0.config.id);
        let added = others.keys().filter(|node| !self.0.is_member(node)).count();
        let count = self.0.membership.table().members().count().saturating_add(added);
        if MEMBERS_MAX < count {
            return Err(JoinError::TooManyMembers { count, max: MEMBERS_MAX });
        }
        Ok(if others.is_empty() {
            RequestAction::Reply(Reply::Join(Ok(())))
        } else {
            RequestAction::Join(others)
        })
    }

    fn set_members(
        &self,
        listed: Option<BTreeSet<NodeId>>,
        in_advance: bool,
        replicas: Replicas,
    ) -> WriteOrder {
        let Some(listed) = listed else {
            return Ok(self.write(SharedKey::Members, None, replicas));
        };
        if MEMBERS_MAX < listed.len() {
            return Err(WriteError::TooManyMembers { count: listed.len(), max: MEMBERS_MAX });
        }
        let unknown = Vec::from_iter(listed.iter().filter(|node| !self.0.is_member(node)).cloned());
        if !in_advance && !unknown.is_empty() {
            let members = self.0.membership.table().members().map(|(node, _)| node.clone());
            return Err(WriteError::UnknownMembers { unknown, members: members.collect() });
        }
        if !self.live().any(|node| listed.contains(node)) {
            return Err(WriteError::NoMembers { live: self.live().cloned().collect() });
        }
        Ok(self.write(SharedKey::Members, Some(listed.encode()), replicas))
    }

    /// Iterates over the live members that no earlier request has removed.
    fn live(&self) -> impl Iterator<Item = &NodeId> {
        let live = self.0.membership.live().map(|(node, _)| node);
        live.filter(|node| !self.0.membership.is_excluded(node))
    }

    fn evict(&self, node: NodeId, at_once: bool) -> Result<RequestAction, EvictError> {
        let table = self.0.membership.table();
        let present = table.member(&node).and(table.current(&node));
        let Some(member_id) = present.cloned() else { return Err(EvictError::Unknown { node }) };
        if self.live().eq([&node]) {
            return Err(EvictError::Last { node });
        }
        // Ignore `at_once` (immediate removal) if this node evicts itself. This node would
        // otherwise stop before any peer has received the eviction.
        let at_once = at_once && self.0.me != Some(&member_id);
        let entry = EvictionEntry { incarnation: member_id.incarnation(), at_once };
        Ok(RequestAction::Evict(member_id, entry))
    }

    fn set_cordon(&self, node: NodeId, cordon: Option<Cordon>) -> WriteOrder {
        // Allow a cordon to be removed even if the node is no longer a member: cordons outlive
        // their members, and the removal may be a retry.
        let is_removal =
            cordon.is_none() && self.0.shared_entries.is_known(&SharedKey::Cordon(node.clone()));
        if !is_removal && !self.0.is_member(&node) {
            return Err(WriteError::UnknownNode { node });
        }
        Ok(self.write(SharedKey::Cordon(node), cordon.map(|cordon| cordon.encode()), Replicas::One))
    }

    fn set_rollout(&self, kind: Name, percent: Option<u8>) -> WriteOrder {
        let has_new_version = |kind| Some(1) < self.0.candidates.newest_version(kind);
        match percent {
            Some(percent @ 101..) => Err(WriteError::BadPercentage { percent }),
            Some(1..) if !str::from_utf8(kind.as_bytes()).is_ok_and(has_new_version) => {
                Err(WriteError::NoNewVersion { kind })
            }
            Some(_) | None => {
                let value = percent.map(|percent| percent.encode());
                Ok(self.write(SharedKey::Rollout(kind), value, Replicas::One))
            }
        }
    }

    fn write(&self, key: SharedKey, value: Option<Blob>, replicas: Replicas) -> RequestAction {
        // A delete has no effect on a key that was never written.
        let is_needed = value.is_some() || self.0.shared_entries.is_known(&key);
        RequestAction::Write(is_needed.then_some((key, value)), replicas)
    }
}

fn start(scope: Scope, spec: ChildSpec) -> Result<RequestAction, StartChildError> {
    RequestError::check_size("specification", codec::encode(&spec).len(), SPEC_BYTES_MAX)?;
    Ok(RequestAction::Start(scope, spec))
}
