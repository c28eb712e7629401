//! The phase after the faults, in which the repaired machines (the "core") must converge.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::internal::NodeInternals;
use ordu_core::{
    ChildId, Command, Event, LeaveError, MemberStatus, Node, NodeId, Reply, StateLoss,
};
use ordu_sim::Host;
use ordu_sim::internal::{Ending, Fate, Tuning, pairs};

use crate::base::coverage::Precondition;
use crate::base::shorthands::{name, scope};
use crate::invariants::convergence::{self, Core};
use crate::plan::{Plan, Profile};
use crate::run::restrictions::lift_restrictions;
use crate::state::requests::REQUEST_TIMEOUT;
use crate::world::World;

/// How long the core may take to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it takes until a member that was full gets its next child by rebalancing.
const REBALANCING_ROUND: Duration = Duration::from_secs(11);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long children that never converge may take to stop, once they are terminated.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node may take to leave after it has handed over its last child. This is less than a
/// heartbeat interval.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest round trip of a repaired network.
const ROUND_TRIP: Duration = Duration::from_millis(12);
/// The name that a node unregisters after it has announced that it leaves.
const LATE_NAME: &str = "late";
/// How long the nodes of a converged core may take to copy a new entry.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node is started before it must stay in the cluster.
const BOOTS_MAX: u32 = 5;
/// How long the core must stay converged.
const STABLE_FOR: Duration = Duration::from_secs(20);

/// A world after the last step of its plan.
pub(super) struct Finale<'a> {
    pub(super) plan: &'a Plan,
    pub(super) world: &'a mut World,
}

impl Finale<'_> {
    /// Checks that the repaired `hosts` converge, and stores how long that took in
    /// `converged_after`.
    pub(super) fn check(&mut self, hosts: BTreeSet<Host>, converged_after: &mut Option<Duration>) {
        let Ending { core, others } = &self.plan.ending;
        let flaps = |host: &Host| *others == Fate::Flap && !core.contains(host);
        let flapping = hosts.iter().copied().filter(flaps).collect();
        let mut core = Core { flapping, ..Core::of(hosts) };
        core.uses_digests_only = self.plan.profile == Profile::DigestsOnly;
        let since = self.world.now();
        self.wait_for_convergence(&mut core);
        if core.hosts.is_empty() {
            return;
        }
        *converged_after = Some(self.world.now().since(since));
        self.terminate_unsteady(&core);
        self.wait_for_convergence(&mut core);
        if core.flapping.is_empty() {
            self.check_reported_convergence(&core);
        }
        self.world.run_for(STABLE_FOR);
        self.assert_still_converged(&core);
        self.world.audit();
        if *others == Fate::Cut {
            self.check_lasting_partition(&core);
        }
        self.check_leave(&mut core);
    }

    /// L9. A node that sees no more than half of the members keeps reporting the others, also after
    /// the time for which it reports any member that is down.
    fn check_lasting_partition(&mut self, core: &Core) {
        let Some(host) = core.first() else { return };
        // Returns the members that are down, unless they are the minority.
        let lost_majority = |world: &World| {
            let members = world.members(host);
            let counting = members.values().filter(|member| member.role.counts());
            let (down, up): (Vec<_>, Vec<_>) =
                counting.partition(|member| member.status == MemberStatus::Down);
            let is_split = up.len() <= down.len();
            Vec::from_iter(down.into_iter().filter(|_| is_split).map(|member| member.node.clone()))
        };
        if lost_majority(self.world).is_empty() {
            return;
        }
        let failure_timeout = self.world.host(host).config().failure_timeout;
        self.world.run_for(100 * failure_timeout);
        let Some(missing) = self.world.node(host).map(Node::missing_members) else { return };
        for node in lost_majority(self.world) {
            self.world.timeline.count(Precondition::LastingPartition);
            if !missing.contains(&node) {
                self.world
                    .violate("L9", format!("{host} is in a minority, but not missing {node}"));
            }
        }
    }

    /// Reconnects and starts all machines, also those outside the core, and checks that they
    /// converge.
    pub(super) fn repair_all(&mut self) {
        self.world.repair_links();
        let all = BTreeSet::from_iter(self.plan.hosts());
        // A node exits again if it meets an old member list before someone has lifted that.
        for _ in 0..BOOTS_MAX {
            for host in
                Vec::from_iter(all.iter().copied().filter(|it| !self.world.host(*it).is_up()))
            {
                self.world.restart(host);
            }
            let mut core = Core::of(all.clone());
            self.wait_for_convergence(&mut core);
            if core.hosts == all {
                return;
            }
        }
        self.world.violate("L9", "nodes keep exiting, although the cluster is open to all");
    }

    /// Runs the world until the core has converged, and lifts the operators' restrictions. Nodes
    /// that exit are removed from the core. If no member remains, the core becomes all nodes that
    /// are up.
    fn wait_for_convergence(&mut self, core: &mut Core) {
        let half_time = self.world.now() + CONVERGENCE_TIMEOUT / 2;
        // In a nearly full cluster, each round of rebalancing can fill only the one free slot.
        let slots = self.plan.setup.tuning.max_children.map_or(0, |most| most as u32);
        let timeout = CONVERGENCE_TIMEOUT + REBALANCING_ROUND * slots * core.hosts.len() as u32;
        let mut end = self.world.now() + timeout;
        loop {
            let mut is_restricted = false;
            for &host in &core.hosts {
                is_restricted |= lift_restrictions(self.world, host);
            }
            self.remove_exited(core);
            match convergence::check(self.world, core) {
                Ok(()) if !is_restricted => return self.heal_flapping(core),
                Ok(()) if end <= self.world.now() => {
                    self.world.violate("L10", "a restriction of an operator cannot be lifted");
                }
                Err((promise, reason)) if end <= self.world.now() => {
                    self.world.violate(promise, reason);
                }
                Ok(()) | Err(_) => {}
            }
            self.toggle_links(core);
            if self.world.now() == half_time {
                let faults = self.world.faults();
                self.restart_if_state_is_gone(core);
                self.restart_if_locked_out(core);
                if faults < self.world.faults() {
                    end = half_time + timeout;
                }
            }
            self.world.run_for(CHECK_INTERVAL);
        }
    }

    fn remove_exited(&mut self, core: &mut Core) {
        let before = core.hosts.len();
        core.hosts.retain(|&host| self.world.exited(host).is_none());
        let counts = |host: &Host| self.plan.setup.role(*host).counts();
        if core.hosts.len() < before && !core.hosts.iter().any(counts) {
            // Clients cannot be a cluster by themselves.
            std::mem::take(&mut core.hosts).into_iter().for_each(|client| self.world.kill(client));
            let up = self.world.up();
            core.hosts.extend(up.iter().filter(|_| up.iter().any(counts)));
        }
    }

    /// Restarts the core as a new cluster if all its nodes still wait for the state, and have lost
    /// contact with the nodes that had it. The guide tells operators to do that.
    fn restart_if_state_is_gone(&mut self, core: &Core) {
        let is_outside = |id: &NodeId| Host::of(id).is_none_or(|host| !core.hosts.contains(&host));
        let waits = |node: &Node| match node.bootstrap_progress() {
            Some(progress) => progress.silent().iter().any(is_outside),
            None => node.member_id().is_none(),
        };
        if core.hosts.iter().all(|&host| self.world.node(host).is_some_and(waits)) {
            core.hosts.iter().for_each(|&host| self.world.restart(host));
            // The restarted nodes have forgotten the part of the state that they had copied.
            self.world.give_up_others(&Vec::from_iter(core.hosts.iter().copied()));
        }
    }

    /// Restarts one of two nodes that have evicted each other, as the guide tells operators.
    fn restart_if_locked_out(&mut self, core: &Core) {
        for (a, b) in pairs(&Vec::from_iter(core.hosts.clone()), &self.world.up()) {
            if a != b && self.has_retired(b, a) && self.has_retired(a, b) {
                self.world.restart(a);
            }
        }
    }

    /// Returns whether the node on `by` has retired the current incarnation of `other`.
    fn has_retired(&self, by: Host, other: Host) -> bool {
        let Some(member_id) = self.world.node(other).and_then(Node::member_id).cloned() else {
            return false;
        };
        let retired = Event::MemberRetired { member_id };
        self.world.events().iter().any(|(_, host, event)| *host == by && *event == retired)
    }

    /// Checks that the core is still converged.
    ///
    /// Nodes delete old entries at any time. The other nodes may copy such a deletion only after
    /// the next digest, so unequal journals get some time to become equal.
    fn assert_still_converged(&mut self, core: &Core) {
        let end = self.world.now() + COPY_TIMEOUT;
        let mut finding = convergence::check(self.world, core);
        while matches!(finding, Err(("L1", _))) && self.world.now() < end {
            self.world.run_for(CHECK_INTERVAL);
            finding = convergence::check(self.world, core);
        }
        self.world.require(finding);
    }

    /// Cuts or heals a link of each flapping machine. No cut is long enough to look like a failure.
    fn toggle_links(&mut self, core: &Core) {
        for &host in &core.flapping {
            let other = core.hosts.iter().copied().find(|&other| other != host);
            let Some(other) = other else { continue };
            // The last heartbeat can precede a cut by one interval, and the next one can follow it
            // by another.
            let config = self.world.host(host).config();
            let longest = config.failure_timeout.saturating_sub(2 * config.heartbeat_interval);
            match self.world.now().as_micros() / 500_000 % 3 {
                0 => self.world.heal_link(host, other),
                1 if longest < Duration::from_secs(1) => {}
                _ if !self.world.links.is_cut(host, other) => self.world.cut_link(host, other),
                _ => {}
            }
        }
    }

    fn heal_flapping(&mut self, core: &Core) {
        for (host, other) in
            pairs(&Vec::from_iter(core.flapping.clone()), &Vec::from_iter(core.hosts.clone()))
        {
            if self.world.links.is_cut(host, other) {
                self.world.heal_link(host, other);
            }
        }
    }

    fn terminate_unsteady(&mut self, core: &Core) {
        let Some(host) = core.first() else { return };
        let children = self.world.children(host).into_iter();
        let failing = children.filter(|(_, view)| !self.world.processes.is_steady(&view.kind));
        let failing: Vec<ChildId> = failing.map(|(child, _)| child).collect();
        for &child in &failing {
            self.world.request(host, Command::Terminate { scope: scope(), child });
        }
        if !failing.is_empty() {
            self.world.run_for(TERMINATION_TIMEOUT);
        }
    }

    /// Returns how much longer the core needs to copy the latest writes of `host` if the plan has
    /// shrunk the deltas. Each write can then take a round trip of its own.
    fn delay_of_small_deltas(&self, host: Host, core: &Core) -> Duration {
        let limits = |tuning: &Tuning| (tuning.delta_entries_max, tuning.max_delta_bytes);
        let has_small_deltas = limits(&self.plan.setup.tuning) != limits(&Tuning::usual());
        let writer = self.world.node(host).and_then(Node::member_id);
        let Some(writer) = writer.filter(|_| has_small_deltas) else { return Duration::ZERO };
        let head_on = |host: &Host| Some(self.world.node(*host)?.journal(writer)?.head());
        let written = head_on(&host).unwrap_or(0);
        let copied = core.hosts.iter().filter_map(head_on).min().unwrap_or(written);
        ROUND_TRIP * (written - copied) as u32
    }

    /// Checks that a graceful leave completes promptly, even if the node writes once more after
    /// announcing that it is leaving.
    fn check_leave(&mut self, core: &mut Core) {
        let index = (self.plan.seed % core.hosts.len() as u64) as usize;
        let Some(&host) = core.hosts.iter().nth(index) else { return };
        // If some nodes lack a kind, the children may have no other node to run on.
        let members = core.hosts.iter().filter(|host| self.plan.setup.role(**host).counts());
        let is_alone = members.count() < 2 || !self.plan.setup.unsupported.is_empty();
        if is_alone || !core.flapping.is_empty() {
            return;
        }
        self.world.timeline.count(Precondition::FinalLeave);
        let process = self.world.spawn(host);
        if let Err(error) = self.world.register(host, LATE_NAME, &process) {
            let reason = format!("{host} has converged, but cannot register a name: {error}");
            self.world.violate("L3", reason);
        }
        // If the voters would lose their majority without this node, it waits for other voters and
        // then reports `LeasesExpire`. A change of the voters that has timed out can still take
        // effect during the leave.
        let is_needed = |world: &World| {
            let mut sets = core.hosts.iter().filter_map(|host| world.node(*host)?.voter_set());
            sets.any(|voters| {
                let up = core.hosts.iter().filter(|host| voters.nodes.contains(&host.id()));
                voters.nodes.contains(&host.id()) && up.count() == voters.nodes.len() / 2 + 1
            })
        };
        let was_needed = is_needed(self.world);
        let earlier_events = self.world.events().len();
        let leave = self.world.request_within(host, Command::Leave, CONVERGENCE_TIMEOUT);
        let is_emptied = |world: &World| {
            let mut children = world.processes.running().filter(|run| run.child.is_some());
            let keeps_state = world
                .node(host)
                .is_some_and(|node| 0 < node.kept_states().count() + node.kept_names().count());
            world.reply(leave).is_some() || !keeps_state && children.all(|run| run.host != host)
        };
        if !self.world.run_until(CONVERGENCE_TIMEOUT, is_emptied) {
            // The end of each stop and of each move resets the timeout of the leave.
            let moves = self.world.events()[earlier_events..].iter();
            let moves = moves
                .filter(|(_, of, event)| *of == host && matches!(event, Event::StateMoved { .. }));
            let stops = self.world.runs().iter().filter(|run| run.host == host);
            let last = moves.map(|(at, ..)| *at).chain(stops.filter_map(|run| run.ended)).max();
            let rest = last.map(|at| (at + CONVERGENCE_TIMEOUT).since(self.world.now()));
            self.world.run_until(rest.unwrap_or_default(), is_emptied);
        }
        // By now the node has sent its announcement, and no peer has received it.
        self.world.run_for(Duration::from_micros(100));
        if self.world.reply(leave).is_none() {
            let scope = scope();
            let name = name(LATE_NAME);
            self.world.request(host, Command::Unregister { scope, name, process });
        }
        // Without pushes, the announcement waits for the next digest.
        let is_pushed = self.plan.profile != Profile::DigestsOnly;
        let most = if is_pushed { LEAVE_TIMEOUT } else { REQUEST_TIMEOUT };
        let most = most + self.delay_of_small_deltas(host, core);
        let has_replied = |world: &World| world.reply(leave).is_some();
        self.world.run_until(most, has_replied);
        let is_needed = was_needed || is_needed(self.world);
        if is_needed {
            self.world.run_until(CONVERGENCE_TIMEOUT, has_replied);
        }
        let reply = self.world.reply(leave);
        // Only a child that fails, or that cannot run on another node, may lose its state.
        let runs_without_state =
            self.world.events()[earlier_events..].iter().any(|(_, of, event)| {
                let Event::StateLost { child: Some(child), reason, .. } = event else {
                    return false;
                };
                *of == host
                    && *reason != StateLoss::Failed
                    && self.world.running_child(*child).iter().any(|host| core.hosts.contains(host))
            });
        let has_left =
            matches!(reply, Some(Reply::Leave(Ok(()) | Err(LeaveError::StateLost { .. }))))
                || is_needed && reply == Some(&Reply::Leave(Err(LeaveError::LeasesExpire)));
        if !has_left || runs_without_state {
            let reason = format!("{host} cannot leave, although nothing prevents it: {reply:?}");
            self.world.violate("L16", reason);
        }
        self.wait_for_convergence(core);
    }

    fn check_reported_convergence(&mut self, core: &Core) {
        for &host in &core.hosts {
            self.world.timeline.count(Precondition::AskedToConverge);
            if let Err(error) = self.world.converged(host) {
                let reason = format!("{host} reports that the cluster has not converged: {error}");
                self.world.violate("L10", reason);
            }
        }
    }
}
