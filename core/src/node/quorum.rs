//! Quorums, which decide whether this node may run a supervisor's children or hold names in a
//! registry.

use alloc::vec::Vec;

use crate::api::{Event, Output, StopReason};
use crate::node::Node;
use crate::quorum::{Domain, Mode, QuorumState, QuorumView, Tally};
use crate::types::{Scope, Time};
use crate::wire::message::ClaimKey;

impl Node {
    /// Updates all quorums after a membership change. If a supervisor has no quorum, this node
    /// stops the supervisor's children until the quorum returns. If a registry has no quorum, this
    /// node releases the names that it holds in that registry.
    pub(super) fn update_quorums(&mut self) {
        let (seen, voters) = (self.membership.seen(), self.config.voters.as_ref());
        for (domain, tally, is_new) in self.quorums.update(self.now, &seen, voters) {
            let Tally { is_met: met, up, of, .. } = tally;
            match domain {
                Domain::Supervisor(scope) => self.supervisor.handle_quorum(scope, tally),
                Domain::Registry(_) if met => (),
                Domain::Registry(scope) => self.give_up_names(scope),
            }
            if is_new {
                let event = Event::Quorum { domain: Some(domain), met, up, of };
                self.outputs.push_back(Output::Event(event));
            }
        }
    }

    /// Releases all names that this node holds in the registry `scope`, and stops the processes
    /// that held them.
    fn give_up_names(&mut self, scope: Scope) {
        for number in self.registry.release_names(scope) {
            self.handle_name_lost(number, StopReason::NoQuorum);
        }
    }

    /// Returns the number of active members, and the total number of members. An active member is
    /// up, and is neither joining nor leaving. Client nodes are not counted. If the cluster has a
    /// list of allowed members, only listed nodes count as active. The total is then the length of
    /// the list.
    pub(super) fn quorum(&self) -> (usize, usize) {
        let live = self.membership.live().map(|(node, _)| node);
        match self.membership.listed() {
            Some(listed) => (live.filter(|node| listed.contains(*node)).count(), listed.len()),
            None => (live.count(), self.membership.counting().count()),
        }
    }

    /// Returns the quorum status of a supervisor or registry. The status tells whether this node
    /// may run the supervisor's children, or hold the registry's names.
    pub fn quorum_of(&self, domain: Domain) -> QuorumView {
        let tracked = self.quorums.tracked.get(&domain).copied().unwrap_or_else(|| {
            let ((up, of), since) = (self.quorum(), self.quorums.began);
            let tally = Tally { is_met: true, is_met_without_suspects: true, up, of };
            QuorumState { mode: Mode::default(), tally, since }
        });
        let QuorumState { mode, tally, since } = tracked;
        let keys = if mode.is_exclusive() { self.lease_keys(domain) } else { Vec::new() };
        let ends: Vec<Time> =
            keys.iter().filter_map(|key| self.leasing.holder.until(key)).collect();
        QuorumView {
            mode,
            may_run: tally.is_met,
            up: tally.up,
            of: tally.of,
            decision_age: self.now.since(since),
            voter_set: self.voter_set().cloned(),
            abstains_for: self.leasing.voter.as_ref().map(|voter| voter.abstains_for(self.now)),
            leases_held: ends.len(),
            leases_requested: keys.len() - ends.len(),
            lease_expires_in: ends.iter().min().map(|end| end.since(self.now)),
        }
    }

    /// Returns the keys of the leases that this node holds or requests in `domain` (a supervisor or
    /// registry).
    fn lease_keys(&self, domain: Domain) -> Vec<ClaimKey> {
        match domain {
            Domain::Supervisor(scope) => {
                let children = self.supervisor.instances().filter(|(_, key)| key.0 == scope);
                children.map(|(_, key)| ClaimKey::Child(key.0, key.1)).collect()
            }
            Domain::Registry(scope) => {
                let names = self.registry.names().filter(|(registry, _, _)| *registry == scope);
                names.map(|(scope, name, _)| ClaimKey::Name(scope, name)).collect()
            }
        }
    }
}
