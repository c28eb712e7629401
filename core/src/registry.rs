//! The processes of this node, with their names and groups.
//!
//! A process registers its names in the journal of its own node. `ClaimIndex` contains the names
//! from all nodes, whereas this module tracks only local names. Registration is atomic on this
//! node: the node handles no other `Input` between checking `ClaimIndex` and writing the entry.

mod given;
mod moves;

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::claims::{ClaimIndex, Claimant};
use crate::effect::Effect;
use crate::registry::moves::PassedNames;
use crate::resolution::Standing;
use crate::types::limits::VALUE_BYTES_MAX;
use crate::types::{Blob, ChildKey, Map, MemberId, Name, ProcessId, Scope, Set};
use crate::wire::entry::{DeletionReason, KeptNameEntry, Key, NameEntry, RankInputs};
use crate::wire::message::{ClaimKey, Mutation, Refusal};

pub(crate) use crate::registry::given::Given;

/// The names and groups of this node's processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registry {
    /// The processes are boxed, so that the map moves few bytes when it removes a process.
    processes: Map<u64, Box<LocalProcess>>,
    /// The ended process of each moving child whose names and groups this node keeps.
    kept: Map<ChildKey, (u64, KeptNameEntry)>,
    /// The names and groups that members keep for each moving child, by member and journal key.
    offers: Map<ChildKey, Map<(MemberId, Blob), KeptNameEntry>>,
    /// The ended processes whose entries stay until all peers have those of their heirs, by the
    /// member of the heir. The versions in each queue only grow.
    passed: Map<MemberId, VecDeque<PassedNames>>,
    /// The unsupervised processes of earlier incarnations that have not reported their end.
    abandoned: Set<u64>,
}

#[derive(Clone, Debug)]
struct LocalProcess {
    /// The values that decide whether the process wins a conflict over a name. `rank_inputs.origin`
    /// is set only for a supervised process.
    rank_inputs: RankInputs,
    /// Whether the process has started. `false` while its start function runs.
    has_started: bool,
    /// Whether the process was told to stop, because it lost a conflict.
    is_frozen: bool,
    /// Whether the process has ended, and only holds its names and groups for its successor.
    is_kept: bool,
    /// Whether the process has stopped, and offers its names and groups to a successor or a winner.
    is_sealed: bool,
    /// Whether its entries wait until all peers have those of its heir.
    is_passed: bool,
    /// The names that the process has inherited and has not registered again itself. `None` if it
    /// has inherited neither a name nor a group.
    inherited: Option<Set<(Scope, Name)>>,
    names: Set<(Scope, Name)>,
    groups: Set<(Scope, Name)>,
    /// Those of the names and groups that belong to the child, by their [`Key::listing`].
    given: Map<Blob, Given>,
}

impl LocalProcess {
    /// Iterates over the journal keys of the names and groups of the process.
    fn keys(&self) -> impl Iterator<Item = Key> {
        let number = self.rank_inputs.number;
        let names = self.names.iter().map(|(scope, name)| Key::Name(*scope, name.clone()));
        let groups = self.groups.iter();
        names.chain(groups.map(move |(scope, group)| Key::Group(*scope, group.clone(), number)))
    }

    /// Removes a name or a group. Returns whether the process had it.
    fn remove(&mut self, key: &Key) -> bool {
        if !self.given.is_empty() {
            self.given.remove(&key.listing());
        }
        if let Key::Group(scope, group, _) = key {
            return self.groups.remove(&(*scope, group.clone()));
        }
        matches!(key, Key::Name(scope, name) if self.names.remove(&(*scope, name.clone())))
    }

    /// Registers a free name for the process. Because the start hook runs again after a move, the
    /// process may also re-register each inherited name once.
    fn add_name(&mut self, claims: &ClaimIndex, name: (Scope, Name)) -> Result<(), Refusal> {
        let is_inherited = self.inherited.as_mut().is_some_and(|names| names.remove(&name));
        if self.may_register_given(&name) || is_inherited && self.names.contains(&name) {
            return Ok(());
        }
        // The previous process holds an inherited name until this one runs.
        let is_previous =
            |claimant: &Claimant| Some(claimant.rank.origin) == self.rank_inputs.origin;
        let takes_over = is_inherited
            && claims.claimants(&ClaimKey::Name(name.0, name.1.clone())).iter().all(is_previous);
        if !takes_over && let Some(holder) = claims.occupant(name.0, &name.1) {
            return Err(Refusal::NameTaken { holder });
        }
        let is_new = self.names.insert(name);
        assert!(is_new, "a free name has no holder");
        Ok(())
    }

    fn put_name(&self, scope: Scope, name: Name, value: Blob) -> Effect {
        let key = Key::Name(scope, name);
        let is_inherited = self.given(&key).is_some_and(|given| given.is_inherited);
        let rank_inputs = self.rank_inputs.clone();
        Effect::put(&key, &NameEntry { rank_inputs, value, is_kept: false, is_inherited })
    }
}

impl Registry {
    /// Applies an operation to a process on this node, the incarnation `me`.
    pub(crate) fn apply(
        &mut self,
        me: &MemberId,
        claims: &ClaimIndex,
        mutation: Mutation,
        effects: &mut VecDeque<Effect>,
    ) -> Result<(), Refusal> {
        let effect = match mutation {
            Mutation::Nothing => return Ok(()),
            Mutation::RestartChild { .. } => return Err(Refusal::NoProcess),
            Mutation::Register { value: bytes, .. }
            | Mutation::Update { value: bytes, .. }
            | Mutation::JoinGroup { metadata: bytes, .. }
                if VALUE_BYTES_MAX < bytes.len() =>
            {
                return Err(Refusal::NoProcess);
            }
            // The next process may already have copied the entry, and would undo the change.
            Mutation::Unregister { number, .. }
            | Mutation::Update { number, .. }
            | Mutation::LeaveGroup { number, .. }
                if self.processes.get(&number).is_some_and(|it| it.is_kept || it.is_sealed) =>
            {
                return Err(Refusal::NoProcess);
            }
            Mutation::Register { scope, name, number, value, .. } => {
                let local = self.reachable(number).ok_or(Refusal::NoProcess)?;
                local.add_name(claims, (scope, name.clone()))?;
                local.put_name(scope, name, value)
            }
            Mutation::Unregister { scope, name, number } => {
                let key = Key::Name(scope, name);
                self.take_away(number, &key, DeletionReason::Unregistered)
                    .ok_or(Refusal::NotHolder)?
            }
            Mutation::Update { scope, name, number, expected, value } => {
                // A lookup of `name` must return this process, with the value `expected`.
                let process = ProcessId { member_id: me.clone(), number };
                let holder = claims.visible_holder(&ClaimKey::Name(scope, name.clone()));
                let holder = holder.filter(|holder| holder.process == process);
                let (holder, local) =
                    holder.zip(self.reachable(number)).ok_or(Refusal::NotHolder)?;
                if holder.value != expected {
                    return Err(Refusal::Changed { value: holder.value });
                }
                let is_held = local.names.contains(&(scope, name.clone()));
                assert!(is_held, "the visible holder holds the name");
                local.put_name(scope, name, value)
            }
            Mutation::JoinGroup { scope, group, number, metadata, .. } => {
                let local = self.reachable(number).ok_or(Refusal::NoProcess)?;
                local.groups.insert((scope, group.clone()));
                Effect::put(&Key::Group(scope, group, number), &metadata)
            }
            Mutation::LeaveGroup { scope, group, number } => {
                let key = Key::Group(scope, group, number);
                self.take_away(number, &key, DeletionReason::Unregistered)
                    .ok_or(Refusal::NotHolder)?
            }
        };
        effects.push_back(effect);
        Ok(())
    }

    /// Returns the process `number`, unless it has ended or was told to stop. Only such a process
    /// can register names and join groups.
    fn reachable(&mut self, number: u64) -> Option<&mut LocalProcess> {
        let local = self.processes.get_mut(&number).map(Box::as_mut);
        local.filter(|local| !local.is_frozen && !local.is_kept)
    }

    fn is_kept(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|local| local.is_kept)
    }

    /// Adds the process of a child that is starting. The process can already register names and
    /// join groups. Messages to the process wait until its start has completed.
    pub(crate) fn handle_starting(&mut self, number: u64, rank_inputs: RankInputs) {
        match self.processes.get_mut(&number) {
            // A resumed process still has its names, and its start hook may register them again.
            Some(local) if !local.names.is_empty() => local.inherited = Some(local.names.clone()),
            Some(_) => (),
            None => self.insert(number, rank_inputs),
        }
    }

    pub(crate) fn handle_running(&mut self, number: u64) {
        if let Some(local) = self.processes.get_mut(&number) {
            local.has_started = true;
        }
    }

    pub(crate) fn handle_ended(&mut self, number: u64, effects: &mut VecDeque<Effect>) {
        if self.is_kept(number) {
            return;
        }
        let Some(local) = self.processes.remove(&number) else { return };
        let reason =
            if local.is_frozen { DeletionReason::LostConflict } else { DeletionReason::Ended };
        for (scope, name) in local.names {
            effects.push_back(Effect::delete(&Key::Name(scope, name), reason));
        }
        for (scope, group) in local.groups {
            effects.push_back(Effect::delete(&Key::Group(scope, group, number), reason));
        }
    }

    /// Records that the process has lost a conflict and was told to stop, or that it resumes.
    pub(crate) fn handle_frozen(&mut self, number: u64, is_frozen: bool) {
        if let Some(local) = self.processes.get_mut(&number) {
            local.is_frozen = is_frozen;
            local.is_sealed &= is_frozen;
        }
    }

    /// Refuses changes to the names and groups of the stopped loser `number`, until it resumes.
    pub(crate) fn seal(&mut self, number: u64) {
        if let Some(local) = self.processes.get_mut(&number) {
            local.is_sealed = local.is_frozen;
        }
    }

    /// Records that the unsupervised process `number` has lost its incarnation, and must stop.
    pub(crate) fn abandon(&mut self, number: u64) {
        self.abandoned.insert(number);
    }

    /// Returns whether the process `number`, which has ended, was abandoned.
    pub(crate) fn take_abandoned(&mut self, number: u64) -> bool {
        self.abandoned.remove(&number)
    }

    /// Takes a name or a group from the process `number`, and returns the deletion of its entry.
    pub(crate) fn take_away(
        &mut self,
        number: u64,
        key: &Key,
        reason: DeletionReason,
    ) -> Option<Effect> {
        self.processes.get_mut(&number)?.remove(key).then(|| Effect::delete(key, reason))
    }

    /// Changes the standing of the process `number`. Returns `false` if it no longer runs.
    pub(crate) fn set_standing(&mut self, number: u64, standing: Standing) -> bool {
        self.reachable(number).map(|local| local.rank_inputs.standing = standing).is_some()
    }

    pub(crate) fn claim_keys(&self, number: u64) -> impl Iterator<Item = ClaimKey> {
        let local = self.processes.get(&number);
        local.into_iter().flat_map(|local| {
            local.names.iter().map(|(scope, name)| ClaimKey::Name(*scope, name.clone()))
        })
    }

    pub(crate) fn is_unsupervised(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|local| local.rank_inputs.origin.is_none())
    }

    pub(crate) fn is_running(&self, number: u64) -> bool {
        self.processes
            .get(&number)
            .is_some_and(|local| local.has_started && !local.is_frozen && !local.is_kept)
    }

    pub(crate) fn unsupervised(&self) -> impl Iterator<Item = u64> {
        self.processes.keys().copied().filter(|number| self.is_unsupervised(*number))
    }

    /// Iterates over the journal keys of the names and groups of the process `number`.
    pub(crate) fn keys_of(&self, number: u64) -> impl Iterator<Item = Key> {
        self.processes.get(&number).into_iter().flat_map(|local| local.keys())
    }

    /// Iterates over the journal keys of all names and group memberships, each with its process.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (Key, u64)> {
        self.processes
            .iter()
            .flat_map(|(&number, local)| local.keys().map(move |key| (key, number)))
    }

    /// Adds a process. If `rank_inputs.origin` is `None`, the process is unsupervised, and is
    /// marked as started immediately.
    pub(crate) fn insert(&mut self, number: u64, rank_inputs: RankInputs) {
        let local = LocalProcess {
            has_started: rank_inputs.origin.is_none(),
            rank_inputs,
            is_frozen: false,
            is_kept: false,
            is_sealed: false,
            is_passed: false,
            inherited: None,
            names: Set::new(),
            groups: Set::new(),
            given: Map::new(),
        };
        let twin = self.processes.insert(number, Box::new(local));
        assert!(twin.is_none(), "local process ids are unique");
    }
}
