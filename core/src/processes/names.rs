//! The processes of this node, with their names and groups.
//!
//! A process registers its names in the journal of its own node. `ClaimIndex` contains the names
//! from all nodes, whereas this module tracks only local names. Registration is atomic on this
//! node: the node handles no other `Input` between checking `ClaimIndex` and writing the entry.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::Output;
use crate::effect::Effect;
use crate::leases::id_of_name;
use crate::spec::Origin;
use crate::types::{Blob, Map, Name, NameHolder, Scope, Set, Stamp};
use crate::wire::entry::{DeletionReason, Entry, Key, NameEntry, RankInputs};
use crate::wire::message::{ClaimKey, Refusal};

/// The names and groups of this node's processes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// The processes are boxed, so that the map moves few bytes when it removes a process.
    processes: Map<u64, Box<LocalProcess>>,
    /// Effects that the node has not carried out yet, in order.
    pub(crate) effects: VecDeque<Effect>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct LocalProcess {
    /// The values that decide whether the process wins a conflict over a name. `rank_inputs.origin`
    /// is set only for a supervised process.
    rank_inputs: RankInputs,
    /// Whether the process has started. `false` while its start function runs.
    has_started: bool,
    /// `Some` if the process was told to stop because it lost a conflict or lost its name. The
    /// value is the reason that the node records when it deletes the process's journal entries.
    stops_for: Option<DeletionReason>,
    /// The names that the process holds or requests, with their leases.
    names: Map<(Scope, Name), Option<NameLease>>,
    groups: Set<(Scope, Name)>,
}

/// A requested or granted lease on a name.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
struct NameLease {
    ballot: u64,
    is_granted: bool,
}

impl LocalProcess {
    fn name_entry(&self, name: &Name, lease: Option<NameLease>, value: Blob) -> NameEntry {
        let mut rank_inputs = self.rank_inputs.clone();
        if let Some(lease) = lease {
            // The claim with the highest ballot must win the name, but ballots are compared only
            // between claims with the same `origin`. Derive `origin` from the name, so that all
            // claims on the name have the same `origin`.
            rank_inputs.origin = Some(Origin { stamp: Stamp::default(), id: id_of_name(name) });
            rank_inputs.ballot = Some(lease.ballot);
        }
        NameEntry { rank_inputs, granted: lease.map(|lease| lease.is_granted), value }
    }
}

impl Registry {
    /// Adds the process of a child that is starting. The process can already register names and
    /// join groups. Messages to the process wait until its start has completed.
    pub(crate) fn handle_starting(&mut self, number: u64, rank_inputs: RankInputs) {
        if !self.processes.contains_key(&number) {
            self.insert(number, rank_inputs);
        }
    }

    pub(crate) fn handle_running(&mut self, number: u64) {
        if let Some(local) = self.processes.get_mut(&number) {
            local.has_started = true;
        }
    }

    pub(crate) fn handle_ended(&mut self, number: u64) {
        let Some(local) = self.processes.remove(&number) else { return };
        let reason = local.stops_for.unwrap_or(DeletionReason::Ended);
        for (scope, name) in local.names.into_keys() {
            self.effects.push_back(Effect::delete(&Key::Name(scope, name), reason));
        }
        for (scope, group) in local.groups {
            self.effects.push_back(Effect::delete(&Key::Group(scope, group, number), reason));
        }
    }

    /// If `is_frozen` is `true`, records that the process `number` has lost a conflict and was told
    /// to stop. If `is_frozen` is `false`, records that the process resumes.
    pub(crate) fn handle_frozen(&mut self, number: u64, is_frozen: bool) {
        if let Some(local) = self.processes.get_mut(&number) {
            let reason = local.stops_for.unwrap_or(DeletionReason::LostConflict);
            local.stops_for = is_frozen.then_some(reason);
        }
    }

    /// Registers a name for the process `number`. If `ballot` is given, the name needs a lease, and
    /// this method only writes the lease request into the journal.
    ///
    /// `holder` is the process or child that already holds the name, if any. The method takes
    /// O(log n) time for n names.
    ///
    /// # Errors
    ///
    /// Refuses the name if `holder` is set. Also refuses the name if the process `number` has ended
    /// or was told to stop.
    pub(crate) fn register(
        &mut self,
        holder: Option<NameHolder>,
        (scope, name): (Scope, Name),
        number: u64,
        value: Blob,
        ballot: Option<u64>,
    ) -> Result<(), Refusal> {
        let local = self.processes.get_mut(&number).filter(|local| local.stops_for.is_none());
        let local = local.ok_or(Refusal::NoProcess)?;
        if let Some(holder) = holder {
            return Err(Refusal::NameTaken { holder });
        }
        let lease = ballot.map(|ballot| NameLease { ballot, is_granted: false });
        let entry = local.name_entry(&name, lease, value);
        self.effects.push_back(Effect::put(&Key::Name(scope, name.clone()), &entry));
        let twin = local.names.insert((scope, name), lease);
        assert_eq!(twin, None, "a free name has no holder");
        Ok(())
    }

    /// Records that the lease on the name `claim_key` was granted to the process `number`. `value`
    /// is the value to register under the name.
    ///
    /// Returns the ballot of the lease and the journal entry that the node must write, as
    /// `(ballot, key, value)`. Returns `None` if the process has withdrawn the request or was told
    /// to stop.
    pub(crate) fn handle_granted(
        &mut self,
        claim_key: &(Scope, Name),
        number: u64,
        value: Blob,
    ) -> Option<(u64, Blob, Blob)> {
        let local = self.processes.get_mut(&number).filter(|local| local.stops_for.is_none())?;
        let lease = local.names.get_mut(claim_key)?.as_mut()?;
        lease.is_granted = true;
        let (ballot, lease) = (lease.ballot, Some(*lease));
        let key = Key::Name(claim_key.0, claim_key.1.clone()).encode();
        Some((ballot, key, local.name_entry(&claim_key.1, lease, value).encode()))
    }

    /// Releases the lease that the process `number` holds on the name `claim_key`, or withdraws the
    /// pending lease request. Returns `false` if the process neither has nor requests the lease.
    pub(crate) fn withdraw(
        &mut self,
        claim_key: &(Scope, Name),
        number: u64,
        reason: DeletionReason,
    ) -> bool {
        let lease = self.processes.get(&number).and_then(|local| *local.names.get(claim_key)?);
        lease.is_some() && self.delete_name(claim_key, number, reason)
    }

    /// Deletes all leased names of the process `number`, which has lost a name conflict and
    /// stopped.
    ///
    /// Without this call, the names would stay taken until the winner has merged this process's
    /// state. That merge can take a long time.
    pub(crate) fn handle_stopped(&mut self, number: u64) {
        let names = self.processes.get(&number).into_iter().flat_map(|local| &local.names);
        let leased = names.filter(|(_, lease)| lease.is_some());
        for claim_key in leased.map(|(claim_key, _)| claim_key.clone()).collect::<Vec<_>>() {
            self.delete_name(&claim_key, number, DeletionReason::LostConflict);
        }
    }

    /// Deletes all names in the registry `scope` that processes on this node hold, because this
    /// node has no quorum. Returns the processes that held the names.
    pub(crate) fn release_names(&mut self, scope: Scope) -> Vec<u64> {
        let held: Vec<_> = self.names().filter(|(registry, ..)| *registry == scope).collect();
        let mut holders: Vec<u64> = held.iter().map(|(.., number)| *number).collect();
        holders.dedup();
        for (scope, name, number) in held {
            self.delete_name(&(scope, name), number, DeletionReason::NoQuorum);
        }
        holders
    }

    fn delete_name(&mut self, name: &(Scope, Name), number: u64, reason: DeletionReason) -> bool {
        let local = self.processes.get_mut(&number);
        let had = local.is_some_and(|local| local.names.remove(name).is_some());
        if had {
            let key = Key::Name(name.0, name.1.clone());
            self.effects.push_back(Effect::delete(&key, reason));
        }
        had
    }

    /// Records that the process `number` must stop, because it no longer holds its name. Returns
    /// `false` if the process was already told to stop.
    pub(crate) fn handle_name_lost(&mut self, number: u64) -> bool {
        let local = self.processes.get_mut(&number).filter(|local| local.stops_for.is_none());
        let Some(local) = local else { return false };
        local.stops_for = Some(DeletionReason::Ended);
        true
    }

    pub(crate) fn unregister(&mut self, scope: Scope, name: &Name, number: u64) -> bool {
        let claim_key = (scope, name.clone());
        let local = self.processes.get(&number);
        let Some(lease) = local.and_then(|local| local.names.get(&claim_key)) else { return false };
        if let Some(lease) = lease {
            if !lease.is_granted {
                return false;
            }
            let (name, lease) = (name.clone(), None);
            self.effects.push_back(Effect::Emit(Output::Hold { number, scope, name, lease }));
        }
        self.delete_name(&claim_key, number, DeletionReason::Unregistered)
    }

    pub(crate) fn update(&mut self, name: (Scope, Name), number: u64, value: Blob) -> bool {
        let Some(local) = self.processes.get(&number) else { return false };
        let Some(lease) = local.names.get(&name) else { return false };
        let entry = local.name_entry(&name.1, *lease, value);
        self.effects.push_back(Effect::put(&Key::Name(name.0, name.1), &entry));
        true
    }

    /// Adds the process `number` to `group`, or replaces its metadata if it is already in the
    /// group. Returns `false` if the process is not on this node or was told to stop.
    pub(crate) fn join_group(&mut self, group: (Scope, Name), number: u64, metadata: Blob) -> bool {
        let local = self.processes.get_mut(&number).filter(|local| local.stops_for.is_none());
        let Some(local) = local else { return false };
        local.groups.insert(group.clone());
        let key = Key::Group(group.0, group.1, number);
        self.effects.push_back(Effect::put(&key, &metadata));
        true
    }

    pub(crate) fn leave_group(&mut self, group: &(Scope, Name), number: u64) -> bool {
        let Some(local) = self.processes.get_mut(&number) else { return false };
        let was_member = local.groups.remove(group);
        if was_member {
            let key = Key::Group(group.0, group.1.clone(), number);
            self.effects.push_back(Effect::delete(&key, DeletionReason::Unregistered));
        }
        was_member
    }

    /// Iterates over the claim keys of the names that the process `number` holds or requests.
    pub(crate) fn claim_keys(&self, number: u64) -> impl Iterator<Item = ClaimKey> {
        let local = self.processes.get(&number);
        local.into_iter().flat_map(|local| {
            local.names.keys().map(|(scope, name)| ClaimKey::Name(*scope, name.clone()))
        })
    }

    pub(crate) fn is_unsupervised(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|local| local.rank_inputs.origin.is_none())
    }

    /// Returns whether the process `number` is starting or running on this node, and was not told
    /// to stop. Only such a process can receive messages and register names.
    pub(crate) fn is_reachable(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|local| local.stops_for.is_none())
    }

    pub(crate) fn is_running(&self, number: u64) -> bool {
        self.is_reachable(number) && self.processes[&number].has_started
    }

    pub(crate) fn unsupervised(&self) -> impl Iterator<Item = u64> {
        self.processes.keys().copied().filter(|number| self.is_unsupervised(*number))
    }

    /// Iterates over all names that processes on this node hold or request, each with its process.
    pub(crate) fn names(&self) -> impl Iterator<Item = (Scope, Name, u64)> {
        self.processes.iter().flat_map(|(number, local)| {
            local.names.keys().map(|(scope, name)| (*scope, name.clone(), *number))
        })
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = ((Scope, Name), u64)> {
        self.processes
            .iter()
            .flat_map(|(number, local)| local.groups.iter().map(|group| (group.clone(), *number)))
    }

    /// Adds a process. If `rank_inputs.origin` is `None`, the process is unsupervised, and is
    /// marked as started immediately.
    pub(crate) fn insert(&mut self, number: u64, rank_inputs: RankInputs) {
        let local = LocalProcess {
            has_started: rank_inputs.origin.is_none(),
            rank_inputs,
            stops_for: None,
            names: Map::new(),
            groups: Set::new(),
        };
        let twin = self.processes.insert(number, Box::new(local));
        assert!(twin.is_none(), "local process ids are unique");
    }
}
