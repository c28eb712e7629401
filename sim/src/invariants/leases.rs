//! Checks process leases against true time.
//!
//! A lease guard polls a process only until its machine's clock shows the end of the lease. The
//! process may therefore run from its start until it stops or its lease expires. For two processes
//! of one child these periods must not overlap in true time.

use std::collections::BTreeMap;

use ordu_core::crdt::Version;
use ordu_core::{ChildId, FencingToken, Lease, MemberId, Node, Scope, Start, Time};

use crate::base::host::Host;
use crate::base::promises::Breach;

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
    /// Records that a process starts on `host`, when its clock shows `local`. `clock` returns the
    /// local time of any machine.
    ///
    /// # Errors
    ///
    /// Returns an error if the process has no valid lease, if another process of the child may
    /// still run, or if the fencing token does not increase. A lower token is allowed if
    /// `may_forget` returns that voters may have forgotten the previous one.
    pub(crate) fn begin(
        &mut self,
        host: Host,
        start: &Start,
        (now, local): (Time, Time),
        clock: impl Fn(Host) -> Time,
        may_forget: impl Fn(Time) -> bool,
    ) -> Result<(), Breach> {
        let (child, number) = ((start.scope, start.child), start.number);
        let Some(Lease { token, until }) = start.lease else {
            return Err(("S18", format!("{host} starts child {} without a lease", child.1)));
        };
        if until <= local {
            let reason = format!("{host} starts child {} under an expired lease", child.1);
            return Err(("S18", reason));
        }
        self.check_exclusive(host, child, &clock)?;
        if let Some((before, at)) = self.tokens.insert(child, (token, now))
            && token <= before
            && !may_forget(at)
        {
            let reason = format!("child {} has token {token} after {before}", child.1);
            return Err(("S20", reason));
        }
        self.started += 1;
        self.held.insert((host, number), HeldLease { child, token, until, has_expired: false });
        Ok(())
    }

    /// Records that the node on `host` renews its leases until `until`, except for the processes in
    /// `except`.
    ///
    /// # Errors
    ///
    /// Returns an error if a renewed lease has expired, or if another process of its child may run.
    pub(crate) fn renew(
        &mut self,
        host: Host,
        until: Time,
        except: &[u64],
        clock: impl Fn(Host) -> Time,
    ) -> Result<(), Breach> {
        let local = clock(host);
        let mut renewed = Vec::new();
        for (&(_, number), held) in self.held.range_mut((host, 0)..=(host, u64::MAX)) {
            if except.contains(&number) {
                continue;
            }
            if held.has_expired || held.until <= local {
                let (child, token) = (held.child.1, held.token);
                let reason = format!("{host} renews the expired lease {token} of {child}");
                return Err(("S21", reason));
            }
            held.until = held.until.max(until);
            renewed.push(held.child);
        }
        renewed.into_iter().try_for_each(|child| self.check_exclusive(host, child, &clock))
    }

    /// Checks that `child` may run only on `host`.
    fn check_exclusive(
        &self,
        host: Host,
        child: (Scope, ChildId),
        clock: &impl Fn(Host) -> Time,
    ) -> Result<(), Breach> {
        for (&(other, _), held) in self.held.iter().filter(|(_, held)| held.child == child) {
            if other != host && !held.has_expired && clock(other) < held.until {
                let (child, token, left) = (child.1, held.token, held.until.since(clock(other)));
                let rest = format!("which has {left:?} left under token {token}");
                return Err((
                    "S19",
                    format!("child {child} runs on {host} and on {other}, {rest}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks that `node` has released no child with a running process since the last check.
    pub(crate) fn check_releases(&mut self, host: Host, node: &Node) -> Result<(), Breach> {
        let journal = |me: &MemberId| Some((me.clone(), node.journal(me)?.head()));
        let Some((me, head)) = node.member_id().and_then(journal) else { return Ok(()) };
        let before = self.checked_journals.insert(host, (me.clone(), head));
        // The journal does not contain the starts of earlier incarnations.
        let from = before.filter(|(incarnation, _)| *incarnation == me).map_or(0, |(_, head)| head);
        if from == head || self.on(host).next().is_none() {
            return Ok(());
        }
        for key in node.withdrawn_after(from) {
            if let Some((number, (_, child), _)) = self.on(host).find(|&(_, held, _)| held == key) {
                let reason = format!("{host} releases {child}, but process {number} still runs");
                return Err(("S23", reason));
            }
        }
        Ok(())
    }

    /// Returns whether the lease guard of a process is closed when the clock of `host` shows
    /// `local`. A closed guard stays closed.
    pub(crate) fn is_lease_expired(&mut self, host: Host, number: u64, local: Time) -> bool {
        let Some(held) = self.held.get_mut(&(host, number)) else { return false };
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
    pub(crate) fn on(&self, host: Host) -> impl Iterator<Item = (u64, (Scope, ChildId), Time)> {
        let held = self.held.range((host, 0)..=(host, u64::MAX));
        held.map(|(&(_, number), held)| (number, held.child, held.until))
    }
}
