//! The members, as placement and users see them.

use alloc::collections::VecDeque;
use core::mem;

use crate::api::{Config, MemberView, Output, ViewChange};
use crate::membership::Membership;
use crate::placement::Cordon;
use crate::placement::candidates::{CandidateChange, CandidateSet, ClusterHealth};
use crate::types::{Blob, Map, Name, NodeId, Set, Time};

/// What the node has last derived from its membership.
#[derive(Debug)]
pub(super) struct PlacementView {
    candidates: CandidateSet,
    /// The members as last reported to users through `Output::View`.
    shown: Map<NodeId, MemberView>,
    /// Whether the membership has changed since the last [`Self::update`].
    has_changed: bool,
    /// At startup, the node waits until this deadline for `Config::min_members` members. It starts
    /// no children during this wait. The field becomes `None` when enough members are up or the
    /// deadline has passed.
    min_members_until: Option<Time>,
}

impl PlacementView {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        let min_members_until = Some(now + config.min_members_wait);
        let candidates = CandidateSet::default();
        let shown = Map::new();
        Self { candidates, shown, has_changed: false, min_members_until }
    }

    pub(super) fn candidates(&self) -> &CandidateSet {
        &self.candidates
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(super) fn mark_changed(&mut self) {
        self.has_changed = true;
    }

    pub(super) fn set_cordon(
        &mut self,
        now: Time,
        config: &Config,
        node: NodeId,
        cordon: Option<Cordon>,
    ) {
        let restrictions = &mut self.candidates.restrictions;
        if restrictions.cordons.contains_key(&node) != cordon.is_some() {
            restrictions.unsettled.insert(node.clone(), now + config.heartbeat_interval);
        }
        restrictions.cordons.set(node, cordon);
    }

    pub(super) fn handle_heartbeat(&mut self, now: Time) {
        self.candidates.restrictions.unsettled.retain(|_, until| now < *until);
    }

    pub(super) fn set_rollout(&mut self, kind: &Name, percent: Option<u8>) {
        self.candidates.restrictions.rollouts.set(Blob::from(kind), percent);
    }

    /// Updates the candidates, which are the members that can run children. Returns `None` if
    /// neither the candidates nor the `ClusterHealth` have changed.
    pub(super) fn update(
        &mut self,
        now: Time,
        config: &Config,
        membership: &Membership,
        (has_majority, reaches_majority): (bool, bool),
    ) -> Option<CandidateChange> {
        self.has_changed = false;
        let is_enough = || config.min_members <= membership.live().count();
        self.min_members_until.take_if(|until| *until <= now || is_enough());
        let members = membership.live().collect();
        let is_informed = membership.is_informed(now);
        let cluster_health = ClusterHealth {
            is_informed: is_informed
                && membership.may_place(now)
                && self.min_members_until.is_none(),
            may_take_over: membership.may_take_over(now),
            is_complete: membership.table().is_complete(),
            has_majority,
            reaches_majority,
        };
        self.candidates.update(now, &members, cluster_health)
    }

    pub(super) fn show_members(&mut self, membership: &Membership, outputs: &mut VecDeque<Output>) {
        let members =
            membership.table().members().map(|(node, view)| (node.clone(), view)).collect();
        let before = mem::replace(&mut self.shown, members);
        let members = &self.shown;
        let nodes: Set<&NodeId> = before.keys().chain(members.keys()).collect();
        for node in nodes {
            let view = members.get(node);
            if view != before.get(node) {
                let change = ViewChange::Member { node: node.clone(), view: view.cloned() };
                outputs.push_back(Output::View(change));
            }
        }
    }

    /// Reports the status of the member `node` to users. In a small cluster, this method also scans
    /// all other members and reports their changes. In a large cluster, the node defers that scan
    /// until it has handled the current input. A single message can add a thousand members, and a
    /// scan for each of them would delay this node's heartbeats.
    pub(super) fn show_member(
        &mut self,
        membership: &Membership,
        node: &NodeId,
        outputs: &mut VecDeque<Output>,
    ) {
        const FEW_MEMBERS: usize = 32;
        if self.shown.len() <= FEW_MEMBERS {
            return self.show_members(membership, outputs);
        }
        let Some(view) = membership.table().member(node) else { return };
        if self.shown.insert(node.clone(), view.clone()).as_ref() != Some(&view) {
            let change = ViewChange::Member { node: node.clone(), view: Some(view) };
            outputs.push_back(Output::View(change));
        }
    }
}
