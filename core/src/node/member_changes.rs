//! Updates the view, the placement of children and the quorums when members come and go.

use alloc::vec::Vec;

use crate::api::{Event, Output};
use crate::node::Node;
use crate::node::cluster::cluster;
use crate::node::waits::Wait;
use crate::quorum::Tally;
use crate::types::MemberId;

impl Node {
    pub(super) fn set_visible(&mut self, member_id: &MemberId, is_visible: bool) {
        self.placement_view.mark_changed();
        self.view.set_visible(member_id, is_visible);
    }

    /// Releases the children and names that the stopped incarnation `member_id` has claimed. The
    /// cluster-wide entries in its journal, such as child specifications, stay until another member
    /// has copied them.
    pub(super) fn retire(&mut self, member_id: &MemberId) {
        self.set_visible(member_id, false);
        self.forwards_seen.forget(member_id);
        if self.view.has_stopped(member_id) {
            return;
        }
        let is_kept = !self.replication.has_no_capacity_for(member_id);
        if !is_kept {
            // This node already stores the maximum number of journals, and the journal of
            // `member_id` is not among them. Keep no record of `member_id`, so that a faulty member
            // cannot fill the memory with invented incarnations.
            self.replication.remove(member_id);
        } else {
            let keys = self.cluster().shared_keys(member_id);
            self.adoption.handle_inactive(self.now, member_id, keys);
        }
        self.view.handle_stopped(member_id, is_kept);
        self.leasing.handle_stopped(&cluster!(self), member_id);
        self.check_journal_requests(member_id);
    }

    /// Returns whether the placement view must be recomputed. Also polls the conditions that change
    /// without an event, such as `may_take_over`, which depends on elapsed time.
    pub(super) fn is_placement_view_outdated(&self) -> bool {
        let health = self.placement_view.candidates().cluster_health();
        self.placement_view.has_changed()
            || self.membership.may_take_over(self.now) != health.may_take_over
            || self.leasing.reaches_majority(&cluster!(self)) != health.reaches_majority
    }

    /// Handles a membership change. Updates the placement of children, the quorums, replication,
    /// and the list of members that users see.
    pub(super) fn handle_members(&mut self) {
        let (up, of) = self.leasing.voters_up(&cluster!(self));
        let has_majority = of < 2 * up;
        let reaches_majority = self.leasing.reaches_majority(&cluster!(self));
        let had_majority = self.placement_view.candidates().cluster_health().has_majority;
        let majority = (has_majority, reaches_majority);
        if let Some(change) =
            self.placement_view.update(self.now, &self.config, &self.membership, majority)
        {
            self.with_supervisor(|own, context| own.handle_candidates(context, change));
        }
        self.update_quorums();
        let others: Vec<MemberId> = self.cluster().others().cloned().collect();
        self.replication.set_members(&others);
        let live = self.view.visible().iter().map(|member_id| member_id.node().clone());
        self.replication.set_live(live.collect());
        self.placement_view.show_members(&self.membership, &mut self.outputs);
        self.check_requests(self.requests.ids(|wait| *wait == Wait::Majority));

        if has_majority != had_majority {
            let event = Event::Quorum { supervisor: None, met: has_majority, up, of };
            self.outputs.push_back(Output::Event(event));
        }
        if let Some(me) = self.me.clone() {
            self.check_journal_requests(&me);
        }
    }

    /// Updates all quorums after a membership change. If a supervisor has no quorum, this node
    /// stops the supervisor's children until the quorum returns.
    fn update_quorums(&mut self) {
        let seen = self.membership.table().seen(self.membership.listed());
        let voters = self.leasing.voters();
        for (scope, tally, is_new) in self.quorums.update(self.now, &seen, voters) {
            let Tally { is_met: met, up, of, .. } = tally;
            self.with_supervisor(|own, context| own.handle_quorum(context, scope, tally));
            if is_new {
                let event = Event::Quorum { supervisor: Some(scope), met, up, of };
                self.outputs.push_back(Output::Event(event));
            }
        }
    }
}
