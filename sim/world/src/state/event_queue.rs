//! An index of the machines with pending work, so that the event loop need not scan all machines
//! for each event.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::Time;
use ordu_sim::Host;

use crate::state::hosts::{Hosts, RunningNode};

#[derive(Default)]
pub(crate) struct EventQueue {
    /// The machines that may have changed since the last [`Self::refresh`].
    touched: BTreeSet<Host>,
    done_at: BTreeMap<Host, Time>,
    by_time: BTreeSet<(Time, Host)>,
    unflushed: BTreeSet<Host>,
}

impl EventQueue {
    pub(crate) fn touch(&mut self, host: Host) {
        self.touched.insert(host);
    }

    pub(crate) fn refresh(&mut self, hosts: &Hosts) -> &Self {
        while let Some(host) = self.touched.pop_first() {
            if let Some(before) = self.done_at.remove(&host) {
                self.by_time.remove(&(before, host));
            }
            if let Some(at) = hosts[&host].done_at() {
                self.done_at.insert(host, at);
                self.by_time.insert((at, host));
            }
            self.unflushed.remove(&host);
            if hosts[&host].node().is_some_and(RunningNode::is_unflushed) {
                self.unflushed.insert(host);
            }
        }
        self
    }

    /// Returns when the first machine completes its next input.
    pub(crate) fn first(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(crate) fn due(&self, now: Time) -> BTreeSet<Host> {
        self.by_time.iter().take_while(|(at, _)| *at <= now).map(|(_, host)| *host).collect()
    }

    pub(crate) fn unflushed(&self) -> BTreeSet<Host> {
        self.unflushed.clone()
    }
}
