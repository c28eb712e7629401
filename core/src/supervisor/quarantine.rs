//! Handles children that fail repeatedly. A node stops restarting a child that exceeds its restart
//! budget on that node. Once this has happened on enough nodes, the child is in quarantine, and no
//! node starts it.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{ChildView, Config, Quarantined};
use crate::placement::candidates::CandidateSet;
use crate::supervisor::Supervisor;
use crate::supervisor::runs::Instance;
use crate::types::{ChildKey, Scope, Time};
use crate::wire::entry::DeletionReason;

impl Instance {
    /// Records a failure at `now`. Returns whether the restart budget is exceeded.
    pub(super) fn record_failure(&mut self, now: Time) -> bool {
        let Some(budget) = self.spec.budget else { return false };
        while self.failed_at.front().is_some_and(|&at| budget.within < now.since(at)) {
            self.failed_at.pop_front();
        }
        self.failed_at.push_back(now);
        usize::from(budget.failures) < self.failed_at.len()
    }
}

impl Supervisor {
    pub(crate) fn give_up(&mut self, number: u64) {
        if let Some(instance) = self.instances.get(&number) {
            self.replacement_runs.insert(instance.key, None);
        }
        self.drop_instance(number, DeletionReason::GivenUp);
    }

    /// Called when the child `key` may return to a node where it had restarted too often. Placement
    /// may prefer that node, so this method schedules rebalancing if the child runs here.
    pub(crate) fn handle_release(&mut self, now: Time, key: &ChildKey) {
        if self.process_of(key).is_some() {
            self.misplaced_since.get_or_insert(now);
        }
    }

    pub(crate) fn quarantined(&self, scope: Scope, candidates: &CandidateSet) -> Vec<Quarantined> {
        let of_scope = self.children.given_up().filter(|(key, _)| key.0 == scope);
        let quarantined = of_scope.filter(|(key, child)| child.is_in_quarantine(key.1, candidates));
        let views = quarantined.filter_map(|(key, child)| {
            let ChildView { id, kind, name, .. } = child.view(key.1, None)?;
            Some(Quarantined { child: id, kind, name, given_up: child.given_up.clone() })
        });
        views.collect()
    }

    /// Counts the children that exceeded their restart budget here, but have recovered on another
    /// node. A child has recovered once its process has run for the whole time window of the
    /// restart budget. The node calls this method at every heartbeat.
    pub(crate) fn count_recovered_elsewhere(&mut self, now: Time, config: &Config) -> usize {
        let mut lasting = 0;
        self.replacement_runs.retain(|key, run| {
            let child = self.children.child(key).filter(|child| child.is_given_up_by(&config.id));
            let Some(child) = child.filter(|child| child.end.is_none()) else { return false };
            let process = child.process(&config.rule);
            let seen = run.take().filter(|(seen, _)| process.as_ref() == Some(seen));
            *run = seen.or_else(|| Some((process?, now)));
            let within =
                child.active_spec().and_then(|spec| spec.budget).map(|budget| budget.within);
            let has_lasted =
                |((_, since), within): (&(_, Time), Duration)| within <= now.since(*since);
            lasting += usize::from(run.as_ref().zip(within).is_some_and(has_lasted));
            true
        });
        lasting
    }
}
