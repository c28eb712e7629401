//! Passes each input of a node to the parts that need it, and fires the timers that are due.

use core::time::Duration;

use crate::api::{Event, Input, JoinFailure, Output, ProcessEvent, StateLoss};
use crate::node::Node;
use crate::node::cluster::cluster;
use crate::node::obsolete::{is_merge_needed, obsolete_decisions};
use crate::supervisor::Supervisor;
use crate::types::PeerTimeout;

/// Maintenance retries requests, so it is postponed while their replies may still be queued.
const MAINTENANCE_INTERVAL: PeerTimeout = PeerTimeout::Answer(Duration::ZERO);

impl Node {
    pub(super) fn handle_input(&mut self, input: Input) {
        let now = self.now;
        match input {
            Input::Connected { peer } => self.membership.handle_connected(&peer),
            Input::Disconnected { peer } => {
                self.membership.handle_disconnected(&peer);
                self.replication.handle_disconnected(&peer);
                self.joins.handle_disconnected(&peer);
            }
            Input::Refused { address } => {
                self.membership.handle_refused(&address);
                self.joins.fail_address(&address, &JoinFailure::NotListening);
            }
            Input::OwnAddress { address } => {
                self.membership.handle_own_address(&address);
                self.joins.fail_address(&address, &JoinFailure::NotListening);
            }
            Input::Rejected { address, kind, reason } => {
                self.membership.handle_rejected(&address, &reason);
                self.joins.fail_address(&address, &JoinFailure::Rejected { kind, reason });
            }
            Input::Message { from, envelope } => self.handle_envelope(from, envelope),
            Input::Request { request_id, timeout, command } => {
                self.handle_request(request_id, timeout, command);
            }
            Input::Process { number, event } => self.handle_process(number, event),
            Input::Merged { number, is_merged } => {
                self.with_conflicts(|conflicts, own| {
                    conflicts.handle_answer(own, number, is_merged)
                });
            }
            Input::Note { number, note } => {
                self.with_runs(|runs, context| runs.handle_note(context, number, note));
            }
            Input::WallTime(wall) => {
                self.clock.handle_wall(wall);
                self.membership.handle_wall(wall);
            }
            Input::Flush => self.flush(),
            Input::Tick => (),
            Input::Persisted { number, is_stored } => {
                let vote = self.leasing.handle_persisted(number, is_stored);
                self.respond(vote.filter(|_| self.me.is_some()));
            }
            Input::HoldLeave(is_held) => {
                self.departure.hold(is_held);
                if is_held {
                    self.supervisor.runs_mut().leave_timer_mut().record_progress(now);
                }
            }
            Input::Relayed { peer } => self.membership.handle_relayed(&peer),
            Input::Lag(lag) => self.membership.set_lag(lag),
            Input::Seeds(addresses) => self.membership.handle_seeds(&addresses),
            Input::SomeSeeds(addresses) => self.membership.handle_some_seeds(&addresses),
            Input::Address(address) => {
                self.membership.handle_address(address.clone());
                self.config.address = address;
                self.announce_change();
            }
            Input::Affinities(groups) => self.config.affinities = groups,
            Input::Fitness(fitness) => {
                self.announcement.set_fitness(fitness);
                self.announce_fitness();
            }
        }
    }

    pub(super) fn handle_timeouts(&mut self) {
        let now = self.now;
        if let Some(me) = &self.me {
            self.membership.handle_closed(me, self.replication.head());
        }
        self.membership.handle_tick();
        self.replication.set_clock(self.membership.peer_clock());
        self.leasing.holder_mut().handle_timeout(now, self.replication.head());
        if self.next_upkeep <= now {
            self.next_upkeep = now + self.config.heartbeat_interval;
            self.run_upkeep();
        }
        if self.replication.poll_timeout().is_some_and(|at| at <= now) {
            self.update_silence();
            self.replication.handle_timeout(now);
        }
        self.with_supervisor(Supervisor::handle_timeout);
        while let Some((request_id, wait)) = self.requests.pop_expired(now) {
            self.expire(request_id, &wait);
        }
        self.leasing.handle_proposer_timeout(&cluster!(self));
        self.carry_out_proposer();
        if self.convergence.poll_timeout().is_some_and(|at| at <= now) {
            let pending = self.pending_work();
            let probes =
                self.convergence.handle_timeout(&cluster!(self), pending, &mut self.requests);
            probes.into_iter().for_each(|(peer, probe)| self.send(&peer, probe));
        }
    }

    fn run_upkeep(&mut self) {
        if !self.placement_view.candidates().cluster_health().is_informed {
            self.placement_view.mark_changed();
        }
        self.check_joins();
        if self.membership.peer_clock().has_expired(
            self.now,
            self.last_maintenance,
            MAINTENANCE_INTERVAL,
        ) {
            self.last_maintenance = self.now;
            self.run_maintenance();
        }
        self.placement_view.handle_heartbeat(self.now);
        self.leasing.handle_heartbeat(&cluster!(self));
        let can_lease = self.leasing.can_lease(&cluster!(self), self.announcement.can_lease());
        self.supervisor.set_journal_full(self.cluster().reserve_bytes() == 0);
        self.announce(self.supervisor.is_full(&self.config), can_lease);
        let is_informed = self.placement_view.candidates().cluster_health().is_informed;
        let may_rebalance = is_informed && !self.readiness.is_copying();
        self.with_supervisor(|own, context| own.handle_heartbeat(context, may_rebalance));
    }

    /// Does the part of the upkeep that is not urgent: retries requests, and scans the journals.
    ///
    /// An overloaded node does this less often. Otherwise, scans that take a whole heartbeat
    /// interval would run again on every input.
    fn run_maintenance(&mut self) {
        for peer in self.readiness.missing_digests(&cluster!(self)) {
            self.replication.send_digest(&peer, true);
        }
        self.ask_large_cluster();
        let expects_claims = !self.view.is_current() || !self.membership.is_informed(self.now);
        let interval = self.config.heartbeat_interval;
        self.with_conflicts(|conflicts, own| {
            conflicts.handle_heartbeat(own, interval, expects_claims)
        });
        // Adoption and cleanup compare the journals with the view, which is stale during a backlog.
        if self.view.backlog().is_empty() {
            let refusals = self.adoption.adopt(
                &cluster!(self),
                self.readiness.is_copying(),
                &mut self.effects,
            );
            refusals.iter().for_each(|(writer, reason)| self.refuse(writer, reason));
            self.collect();
        }
    }

    /// Polls for acknowledgements that are still missing, and may be lost. Only large clusters need
    /// this, because in a small cluster every heartbeat acknowledges all journals.
    fn ask_large_cluster(&mut self) {
        let own = self.me.iter().map(|me| (me, self.replication.head()));
        let awaited = own.chain(self.requests.awaited()).chain(self.adoption.awaited());
        let awaited =
            awaited.chain(self.joins.awaited(self.cluster())).chain(self.registry.heirs());
        for (peer, journals) in self.cluster().missing_acks(awaited) {
            self.membership.request_rows(&peer, &journals);
        }
    }

    pub(super) fn collect(&mut self) {
        let cluster = cluster!(self);
        let registry = &self.registry;
        self.conflicts.collect(&mut self.effects, |loser, number, merged| {
            is_merge_needed(&cluster, registry, (loser, number), merged)
        });
        let Some(me) = self.me.clone() else { return };
        self.clean_up(&me);
        for key in obsolete_decisions(&self.cluster(), &me, &self.clock) {
            self.write_shared_entry(&key, None);
        }
    }

    /// Tells the replication layer how long each member has been silent. That layer sends these
    /// durations to peers in its digests.
    fn update_silence(&mut self) {
        for member_id in self.membership.table().not_forgotten() {
            if let Some(silence) = self.membership.table().silence(member_id, self.now) {
                self.replication.set_silence(member_id, silence);
            }
        }
    }

    fn handle_process(&mut self, number: u64, event: ProcessEvent) {
        let has_started = event == ProcessEvent::Started;
        if !has_started {
            self.conflicts.handle_exit(number);
        }
        if !has_started && self.registry.take_abandoned(number) {
            if let ProcessEvent::Stopped { state, is_state_lost } = event
                && (state.is_some() || is_state_lost)
            {
                self.report_interrupted(number);
            }
        } else if !self.registry.is_unsupervised(number) {
            self.with_supervisor(|own, context| own.handle_process(context, number, event));
            if has_started && self.incarnation_ends_at.is_some() {
                self.with_runs(|runs, context| runs.stop_restarted(context, number));
            }
        } else if let ProcessEvent::Stopped { state, is_state_lost } = event
            && self.conflicts.is_frozen(number)
        {
            if is_state_lost {
                let event = Event::StateLost { child: None, number, reason: StateLoss::Failed };
                self.outputs.push_back(Output::Event(event));
            }
            self.with_conflicts(|conflicts, own| conflicts.handle_frozen(own, number, state));
        } else if !has_started {
            self.handle_ended(number);
        }
    }
}
