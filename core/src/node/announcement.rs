//! The entry in which this node describes itself to the other members.

use alloc::string::String;
use alloc::vec::Vec;

use crate::api::Config;
use crate::spec::Fitness;
use crate::wire::entry::{MemberEntry, MemberPhase};

/// The fields of this node's [`MemberEntry`] that can change, as last written.
#[derive(Debug, Default)]
pub(super) struct Announcement {
    presence: MemberPhase,
    /// Whether the node has reached its maximum number of children.
    is_full: bool,
    can_lease: bool,
    fitness: Vec<(String, Fitness)>,
}

impl Announcement {
    pub(super) fn presence(&self) -> MemberPhase {
        self.presence
    }

    pub(super) fn is_leaving(&self) -> bool {
        matches!(self.presence, MemberPhase::Leaving | MemberPhase::Left)
    }

    pub(super) fn set_presence(&mut self, presence: MemberPhase) {
        self.presence = presence;
    }

    pub(super) fn set_fitness(&mut self, fitness: Vec<(String, Fitness)>) {
        self.fitness = fitness;
    }

    pub(super) fn can_lease(&self) -> bool {
        self.can_lease
    }

    /// Records whether the node has free capacity and can get leases. Returns whether the node must
    /// write its entry again.
    ///
    /// When a full node has free capacity again, it announces this only at the next heartbeat.
    /// Otherwise a nearly full node would often switch between full and free, and children would
    /// move back and forth. A leaving node skips the update, because it waits for peers to
    /// acknowledge its latest member entry. Each update would restart this wait.
    pub(super) fn update(&mut self, is_full: bool, can_lease: bool) -> bool {
        let is_new = (is_full, can_lease) != (self.is_full, self.can_lease);
        let is_due = self.presence == MemberPhase::Active && is_new;
        if is_due {
            self.is_full = is_full;
            self.can_lease = can_lease;
        }
        is_due
    }

    /// Returns whether this node has room for children again, or can get leases again, but its
    /// `MemberEntry` does not say so yet. The next heartbeat updates the entry, and children may
    /// then move here.
    pub(super) fn is_due(&self, is_full: bool, reaches_majority: bool) -> bool {
        let has_new_capacity = self.is_full && !is_full;
        let has_new_majority = !self.can_lease && reaches_majority;
        self.presence == MemberPhase::Active && (has_new_capacity || has_new_majority)
    }

    pub(super) fn entry(&self, config: &Config) -> MemberEntry {
        let runs_children = config.role.runs_children();
        // Announce only the kinds configured on this node, which bounds the size of the entry.
        let fitness = config.kinds.iter().filter_map(|kind| {
            let fitness = Fitness::find(&self.fitness, kind);
            (fitness != Fitness::Fit).then(|| (kind.clone(), fitness))
        });
        MemberEntry {
            address: config.address.clone(),
            kinds: if runs_children { config.kinds.clone() } else { Vec::new() },
            versions: if runs_children { config.versions.clone() } else { Vec::new() },
            methods: if runs_children { config.method_hashes().collect() } else { Vec::new() },
            presence: self.presence,
            role: config.role,
            labels: config.labels.clone(),
            is_full: self.is_full,
            max_children: config.max_children.map(|max| max as u64),
            strategies: config.strategies.names().map(String::from).collect(),
            weight: config.weight,
            can_lease: self.can_lease,
            fitness: fitness.collect(),
            settings: config.shared_settings(),
            namespaces: config.namespaces.iter().cloned().collect(),
        }
    }
}
