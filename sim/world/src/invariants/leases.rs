//! Checks process leases against true time.
//!
//! A lease guard polls a process only until its machine's clock shows the end of the lease. The
//! process may therefore run from its start until it stops or its lease expires. For two processes
//! of one child these periods must not overlap in true time.

use std::collections::BTreeMap;

use ordu_core::crdt::Version;
use ordu_core::internal::NodeInternals;
use ordu_core::{ChildId, FencingToken, Lease, MemberId, Node, Scope, Start, Time};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::state::WorldState;

/// The leases of all running processes. The methods panic if they find a broken promise.
#[derive(Debug, Default)]
pub(crate) struct ProcessLeases {
    held: BTreeMap<(Host, u64), HeldLease>,
    /// The last token of each child, and when it was issued.
    tokens: BTreeMap<(Scope, ChildId), (FencingToken, Time)>,
    /// The journal and head of each node at the last check of its released children.
    checked_journals: BTreeMap<Host, (MemberId, Version)>,
    /// The number of processes started under leases.
    started: u64,
    /// The number of processes dropped after their lease expired.
    expired: u64,
}

#[derive(Clone, Copy, Debug)]
struct HeldLease {
    child: (Scope, ChildId),
    token: FencingToken,
    /// When the lease ends, on its machine's clock.
    until: Time,
    /// Whether the lease guard has closed. It never opens again.
    has_expired: bool,
}

impl ProcessLeases {
    /// Checks and records the lease of a process that starts on `host`. Its fencing token must
    /// increase, unless `may_forget` returns that voters may have forgotten the previous one.
    pub(crate) fn begin(
        &mut self,
        world: &WorldState,
        host: Host,
        start: &Start,
        may_forget: impl Fn(Time) -> bool,
    ) {
        let child = (start.scope, start.child);
        let number = start.number;
        let Some(Lease { token, until }) = start.lease else {
            world.violate("S18", format!("{host} starts child {} without a lease", child.1));
        };
        world.timeline.count(Precondition::Lease);
        if until <= local_time(world, host) {
            world.violate("S18", format!("{host} starts child {} under an expired lease", child.1));
        }
        let has_rival = self.held.values().any(|held| held.child == child);
        world.timeline.count_if(has_rival, Precondition::RivalLease);
        self.check_exclusive(world, host, child);
        let last = self.tokens.insert(child, (token, world.now()));
        if let Some((before, _)) = last.filter(|(_, at)| !may_forget(*at)) {
            world.timeline.count(Precondition::NextToken);
            if token <= before {
                world.violate("S20", format!("child {} has token {token} after {before}", child.1));
            }
        }
        self.started += 1;
        self.held.insert((host, number), HeldLease { child, token, until, has_expired: false });
    }

    /// Checks and records that the node on `host` renews its leases until `until`, except for the
    /// processes in `except`.
    pub(crate) fn renew(&mut self, world: &WorldState, host: Host, until: Time, except: &[u64]) {
        let local = local_time(world, host);
        let mut renewed = Vec::new();
        for (&(_, number), held) in self.held.range_mut((host, 0)..=(host, u64::MAX)) {
            if except.contains(&number) {
                continue;
            }
            world.timeline.count(Precondition::Renewal);
            if held.has_expired || held.until <= local {
                let child = held.child.1;
                let token = held.token;
                world.violate("S21", format!("{host} renews the expired lease {token} of {child}"));
            }
            held.until = held.until.max(until);
            renewed.push(held.child);
        }
        renewed.into_iter().for_each(|child| self.check_exclusive(world, host, child));
    }

    /// Checks that `child` may run only on `host`.
    fn check_exclusive(&self, world: &WorldState, host: Host, child: (Scope, ChildId)) {
        for (&(other, _), held) in self.held.iter().filter(|(_, held)| held.child == child) {
            let local = local_time(world, other);
            if other != host && !held.has_expired && local < held.until {
                let child = child.1;
                let token = held.token;
                let left = held.until.since(local);
                let other = format!("{other}, which has {left:?} left under token {token}");
                world.violate("S19", format!("child {child} runs on {host} and on {other}"));
            }
        }
    }

    /// Checks that `node` has released no child with a running process since the last check.
    pub(crate) fn check_releases(&mut self, world: &WorldState, host: Host, node: &Node) {
        let journal = |me: &MemberId| Some((me.clone(), node.journal(me)?.head()));
        let Some((me, head)) = node.member_id().and_then(journal) else { return };
        let before = self.checked_journals.insert(host, (me.clone(), head));
        // The journal does not contain the starts of earlier incarnations.
        let from = before.filter(|(incarnation, _)| *incarnation == me).map_or(0, |(_, head)| head);
        if from == head || self.on(host).next().is_none() {
            return;
        }
        for key in node.withdrawn_after(from) {
            world.timeline.count(Precondition::Release);
            if let Some((number, (_, child), _)) = self.on(host).find(|&(_, held, _)| held == key) {
                let reason = format!("{host} releases {child}, but process {number} still runs");
                world.violate("S23", reason);
            }
        }
    }

    /// Checks that the node on `host` has told every process with an expired lease to stop.
    pub(crate) fn check_stops(&self, world: &WorldState, host: Host) {
        let local = local_time(world, host);
        for (number, (_, child), until) in self.on(host) {
            world.timeline.count_if(until <= local, Precondition::ExpiredLease);
            if until <= local && world.processes.should_run(host, number) {
                let reason = format!(
                    "{host} has not stopped process {number} of {child}; lease expired {:?} ago",
                    local.since(until)
                );
                world.violate("S22", reason);
            }
        }
    }

    /// Returns whether the lease guard of a process is closed, so that it is no longer polled. A
    /// closed guard stays closed.
    pub(crate) fn is_lease_expired(&mut self, world: &WorldState, host: Host, number: u64) -> bool {
        let Some(held) = self.held.get_mut(&(host, number)) else { return false };
        let local = local_time(world, host);
        held.has_expired |= held.until <= local;
        held.has_expired
    }

    /// Returns the number of processes started under leases, and the number that expired.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.started, self.expired)
    }

    pub(crate) fn end(&mut self, host: Host, number: u64) {
        if self.held.remove(&(host, number)).is_some_and(|held| held.has_expired) {
            self.expired += 1;
        }
    }

    pub(crate) fn end_all(&mut self, host: Host) {
        self.held.retain(|&(other, _), _| other != host);
    }

    /// Returns the processes on `host` that run under a lease: their ids, their children and when
    /// their leases end.
    fn on(&self, host: Host) -> impl Iterator<Item = (u64, (Scope, ChildId), Time)> {
        let held = self.held.range((host, 0)..=(host, u64::MAX));
        held.map(|(&(_, number), held)| (number, held.child, held.until))
    }
}

fn local_time(world: &WorldState, host: Host) -> Time {
    world.host(host).clock().local(world.now())
}
