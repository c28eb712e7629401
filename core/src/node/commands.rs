//! Carries out the commands in users' requests, and answers the requests that complete or expire.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{
    ChildError, Command, EvictError, ExitReason, Replicas, Reply, RequestError, StartChildError,
    WaitError, WriteError,
};
use crate::crdt::{CausalToken, Version};
use crate::effect::Effect;
use crate::node::Node;
use crate::node::admission::{RequestAction, RequestValidator, write_error};
use crate::node::answers::Answers;
use crate::node::cluster::cluster;
use crate::node::creator::NewGeneration;
use crate::node::waits::Wait;
use crate::quorum::Mode;
use crate::spec::{ChildOutcome, ChildSpec, VoterChange};
use crate::types::{
    Address, ChildId, ChildKey, Generation, Map, MemberId, NodeId, ProcessId, Scope, Set,
};
use crate::wire::entry::{Entry as _, Key, MemberPhase, RankInputs, SharedKey};
use crate::wire::message::{Forward, Message, Mutation, Refusal};

impl Node {
    pub(super) fn handle_request(&mut self, request_id: u64, timeout: Duration, command: Command) {
        if self.requests.wait(request_id).is_some() {
            return self.requests.refuse(request_id, RequestError::DuplicateId);
        }
        let order = RequestValidator(&self.cluster()).order(command, self.is_serving());
        match self.begin_request(request_id, timeout, order) {
            Ok(reply) => drop(self.requests.reply(request_id, reply)),
            Err(wait) => {
                let deadline = self.now + timeout.max(Duration::from_micros(1));
                self.requests.wait_until(request_id, deadline, wait);
                self.check_requests([request_id]);
            }
        }
    }

    fn is_serving(&self) -> bool {
        self.departure.is_serving(&self.cluster(), &self.leasing)
    }

    /// Returns `Ok` if the reply is ready, or `Err` with the condition to wait for.
    fn begin_request(
        &mut self,
        request_id: u64,
        timeout: Duration,
        order: RequestAction,
    ) -> Result<Reply, Wait> {
        match order {
            RequestAction::Reply(reply) => Ok(reply),
            RequestAction::Wait(wait) => Err(wait),
            RequestAction::Start(scope, spec) => {
                self.start(scope, spec).map_or_else(|error| Ok(Reply::Start(Err(error))), Err)
            }
            RequestAction::Terminate(key, mode) => Err(self.terminate(key, mode)),
            RequestAction::Revise(key, current, spec) => self.revise(key, &current, spec),
            RequestAction::Move(key, current, to) => Err(self.move_child(key, &current, to)),
            RequestAction::CatchUpWithPeers => Err(self.ask_for_heads(request_id)),
            RequestAction::Restart(key, at) => {
                let mutation = Mutation::RestartChild { scope: key.0, child: key.1 };
                let mut after = None;
                if self.me.as_ref() == Some(&at) {
                    after = self.apply_operation(mutation).ok().map(|()| self.last_write().1);
                } else {
                    self.forward(request_id, &at, mutation);
                }
                Err(Wait::Restarted { key, at: Some(at), after })
            }
            RequestAction::Spawn(precedence) => {
                self.last_process = self.last_process.wrapping_add(1);
                let number = self.last_process;
                let stamp = self.clock.stamp();
                self.registry.insert(number, RankInputs::unsupervised(number, stamp, precedence));
                let member_id = self.me.clone().expect("only a node that has joined is ready");
                Ok(Reply::Spawn(Ok(ProcessId { member_id, number })))
            }
            RequestAction::Operate { mutation, name, process, replicas } => {
                if !self.cluster().is_own(&process) {
                    self.forward(request_id, &process.member_id, mutation);
                    return Err(Wait::Forwarded { name, process, replicas });
                }
                match self.apply_operation(mutation) {
                    Ok(()) => self.written(replicas, None),
                    Err(refusal) => Ok(Reply::Write(Err(write_error(refusal, name, process)))),
                }
            }
            RequestAction::Write(None, replicas) => self.written(replicas, None),
            RequestAction::Write(Some((key, value)), replicas) => {
                self.write_shared_entry(&key, value);
                self.written(replicas, Some(Mode::Eventual))
            }
            RequestAction::Decide(writes, reply) => {
                writes.into_iter().for_each(|(key, value)| self.write_shared_entry(&key, value));
                let (journal, version) = self.last_write();
                Ok(reply(CausalToken::of(journal, version)))
            }
            RequestAction::Evict(member_id, entry) => {
                let key = SharedKey::Evicted(member_id.node().clone());
                self.write_shared_entry(&key, Some(entry.encode()));
                Err(Wait::Evict { member_id })
            }
            RequestAction::ChangeVoters(change) => self.change_voters(request_id, change),
            RequestAction::Join(nodes) => Err(self.begin_join(request_id, nodes)),
            RequestAction::Converge => {
                Err(self.convergence.handle_request(self.now, &self.requests))
            }
            RequestAction::Leave => {
                self.supervisor.runs_mut().leave_timer_mut().limit(self.now, timeout);
                self.begin_leave();
                Err(Wait::Leave)
            }
        }
    }

    /// Ends the child `key`. The request also waits for the ends of its earlier generations. If
    /// only a stopped member's journal has such a record, this node copies it, because the members
    /// that have deleted that journal can no longer acknowledge it.
    fn terminate(&mut self, key: ChildKey, mode: Mode) -> Wait {
        self.with_supervisor(|_, context| context.end(key, &ChildOutcome::Terminated));
        self.carry_out_effects();
        let cluster = cluster!(self);
        for (record, journal, _) in cluster.unconfirmed_ends(key, mode) {
            let key = record.encode();
            if cluster.view.has_stopped(journal)
                && let Some(value) = cluster.replication.value(journal, &key)
            {
                self.effects.push_back(Effect::Put { key, value: value.clone() });
            }
        }
        self.carry_out_effects();
        Wait::Terminate { key, mode, entry: self.cluster().own_end(key) }
    }

    /// Asks each connected member for the version of its journal.
    fn ask_for_heads(&mut self, request_id: u64) -> Wait {
        let missing = Set::from_iter(self.cluster().connected_peers().cloned());
        missing.iter().for_each(|peer| self.forward(request_id, peer, Mutation::Nothing));
        Wait::Heads { missing, token: CausalToken::default() }
    }

    fn change_voters(&mut self, request_id: u64, change: VoterChange) -> Result<Reply, Wait> {
        if let Err(error) = self.leasing.check_change(&self.cluster(), &change) {
            return Ok(Reply::ChangeVoters(Err(error)));
        }
        self.leasing.proposer_mut().ask(self.now, request_id, change);
        Err(Wait::VotersChanged)
    }

    fn begin_join(&mut self, request_id: u64, nodes: Map<NodeId, Address>) -> Wait {
        self.joins.begin(request_id, nodes);
        self.outputs.extend(self.joins.dials(&cluster!(self)));
        Wait::Join
    }

    pub(super) fn check_joins(&mut self) {
        if self.joins.is_empty() {
            return;
        }
        for request_id in self.requests.ids(|wait| *wait == Wait::Join) {
            if self.joins.is_settled(&self.cluster(), request_id) {
                let reply = self.end_join(request_id);
                self.requests.reply(request_id, reply);
            }
        }
        self.outputs.extend(self.joins.dials(&cluster!(self)));
    }

    fn end_join(&mut self, request_id: u64) -> Reply {
        let result = self.joins.result(&self.cluster(), request_id);
        for address in self.joins.end(request_id) {
            self.membership.hang_up(address);
        }
        Reply::Join(result)
    }

    /// Creates a child, unless a child with the same name already exists.
    fn start(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        if let Some(name) = &spec.name {
            let key = (scope, ChildId::of_name(name));
            // A new generation of a parent must not find the children of its earlier generation.
            if self.with_supervisor(|_, context| context.end_orphans(key)) {
                self.carry_out_effects();
            }
            if self.cluster().active_child(key).is_some() {
                return Ok(Wait::Found { key, spec: Box::new(spec), entry: None });
            }
        }
        let wait = self.create(scope, spec)?;
        self.carry_out_effects();
        Ok(wait)
    }

    /// Writes a new generation of a child to this node's journal.
    fn create(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        let NewGeneration { key, generation, entry, ends } =
            self.creator.create(&cluster!(self), &mut self.clock, scope, spec)?;
        for (key, end) in ends {
            self.replication.put(key.encode(), end.encode());
        }
        let version =
            self.replication.put(Key::Spec(key.0, key.1, generation).encode(), entry.encode());
        let journal = self.me.clone().map(|me| (me, version));
        Ok(Wait::Start { key, generation, kind: entry.spec.kind, entry: journal })
    }

    /// Creates the ended child `key` again, for the first request that has found it and still
    /// waits. The other requests then wait for the new generation.
    pub(super) fn create_again(&mut self, key: ChildKey) {
        if self.cluster().active_child(key).is_some() {
            return;
        }
        for request_id in self.requests.of_child(key) {
            let Some(Wait::Found { spec, .. }) = self.requests.wait(request_id) else { continue };
            // Peers store nothing that a node writes after it has left.
            let wait = if self.announcement.presence() == MemberPhase::Left {
                Err(RequestError::Interrupted.into())
            } else {
                self.create(key.0, spec.as_ref().clone())
            };
            match wait {
                Ok(wait) => return self.requests.wait_for(request_id, wait),
                Err(error) => drop(self.requests.reply(request_id, Reply::Start(Err(error)))),
            }
        }
    }

    pub(super) fn apply_operation(&mut self, mutation: Mutation) -> Result<(), Refusal> {
        let Mutation::RestartChild { scope, child } = mutation else {
            let me = self.me.as_ref().expect("only a node that has joined runs processes");
            let gift = self.gift_in(&mutation)?;
            self.registry.apply(me, self.view.claims(), mutation, &mut self.effects)?;
            gift.into_iter().for_each(|gift| self.record_gift(gift));
            return Ok(());
        };
        let restarts = self.with_runs(|runs, context| runs.restart_child(context, (scope, child)));
        if restarts { Ok(()) } else { Err(Refusal::NoProcess) }
    }

    fn forward(&mut self, request_id: u64, to: &MemberId, mutation: Mutation) {
        let message = Message::Forward(Forward { id: request_id, mutation });
        self.send_to_incarnation(to, message);
    }

    /// Applies all queued writes, then returns this node's incarnation and the latest version of
    /// its journal.
    pub(super) fn last_write(&mut self) -> (MemberId, Version) {
        self.carry_out_effects();
        let journal = self.me.clone().expect("only a node that has joined writes");
        (journal, self.replication.head())
    }

    /// Completes a request once `replicas` members hold the last write of this node. A shared entry
    /// also waits for the majority that its `mode` requires.
    pub(super) fn written(
        &mut self,
        replicas: Replicas,
        mode: Option<Mode>,
    ) -> Result<Reply, Wait> {
        let (journal, version) = self.last_write();
        let reply = Answers(&self.cluster()).written_reply(&journal, version, replicas, mode);
        reply.ok_or(Wait::Written { journal, version, replicas, mode })
    }

    pub(super) fn check_requests(&mut self, request_ids: impl IntoIterator<Item = u64>) {
        for request_id in request_ids {
            if let Some((key, generation, reason)) =
                self.requests.failed_start(&cluster!(self), request_id)
            {
                self.end_unstarted(key, generation, reason);
            }
            self.requests.check(&cluster!(self), request_id);
            // A request that still waits for an entry that this node has lacks only the copies of
            // other members. These acknowledge the entry to its writer, which may be another node.
            if let Some((journal, version)) = self.requests.wait(request_id).and_then(Wait::entry)
                && version <= self.cluster().applied_head(journal)
            {
                self.replication.request_acks(journal, version);
            }
        }
    }

    pub(super) fn check_child_requests(&mut self, key: ChildKey) {
        self.check_requests(self.requests.of_child(key));
        if let Some((generation, reason)) =
            self.requests.failed_unattended_start(&cluster!(self), key)
        {
            self.end_unstarted(key, generation, reason);
        }
    }

    /// Ends a generation that has never run. A process that starts meanwhile outlives this end.
    fn end_unstarted(&mut self, key: ChildKey, generation: Generation, reason: String) {
        let outcome = ChildOutcome::StartFailed { reason };
        self.with_supervisor(|_, context| context.end_generation(key, generation, outcome));
    }

    /// Decides what becomes of a new child when the request that has created it fails with `error`.
    fn abandon_start(&mut self, key: ChildKey, generation: Generation, error: &StartChildError) {
        let Some(child) = self.children.child(&key).filter(|child| child.is_new(generation)) else {
            return;
        };
        // This error promises that the child is kept, whether a member has claimed it or not.
        if matches!(error, StartChildError::NoQuorum { .. }) {
            return;
        }
        if child.is_claimed() {
            self.requests.watch_first_start(key, generation);
        } else if error.is_lack_of_room() {
            // Nobody waits for it, yet it would take the next free place from a child with a state.
            self.end_unstarted(key, generation, "no member has room for it".into());
        }
    }

    /// Checks the requests that wait for an entry of `journal`, and answers the complete ones.
    pub(super) fn check_journal_requests(&mut self, journal: &MemberId) {
        let held = |writer: &MemberId| if writer == journal { Version::MAX } else { 0 };
        self.check_requests(self.requests.of_journals(held));
    }

    /// Answers the requests that are complete now that `from` has acknowledged their journal
    /// entries.
    pub(super) fn check_replicated_requests(&mut self, from: &MemberId) {
        let held = |journal: &MemberId| self.replication.acked(journal, from);
        self.check_requests(self.requests.of_journals(held));
    }

    pub(super) fn expire(&mut self, request_id: u64, wait: &Wait) {
        if *wait == Wait::Leave
            && let Some(deadline) = self.leave_deadline().filter(|at| self.now < *at)
        {
            return self.requests.wait_until(request_id, deadline, Wait::Leave);
        }
        let reply = self.late_reply(request_id, wait);
        if let (Wait::Start { key, generation, .. }, Reply::Start(Err(error))) = (wait, &reply) {
            self.abandon_start(*key, *generation, error);
        }
        self.requests.reply(request_id, reply);
        if *wait == Wait::Leave {
            self.exit(ExitReason::Left);
        }
    }

    /// Returns the reply to a waiting request that cannot finish, because it has timed out or the
    /// node is stopping.
    pub(super) fn late_reply(&mut self, request_id: u64, wait: &Wait) -> Reply {
        match wait {
            Wait::Start { key, .. } | Wait::Found { key, .. } => {
                Reply::Start(Err(self.cluster().reports().not_started_error(*key)))
            }
            Wait::Restarted { key, .. } => {
                Reply::Restart(Err(ChildError::TimedOut { child: key.1 }))
            }
            Wait::Terminate { key, .. } => {
                Reply::Terminate(Err(ChildError::TimedOut { child: key.1 }))
            }
            Wait::Moved { key, .. } => Reply::Move(Err(ChildError::TimedOut { child: key.1 })),
            Wait::Heads { missing, .. } => {
                let silent = missing.iter().map(|member| member.node().as_str());
                let reason = format!("{} did not answer", Vec::from_iter(silent).join(", "));
                Reply::CatchUp(Err(WaitError::NotConverged { reason }))
            }
            Wait::Forwarded { replicas, .. } | Wait::Written { replicas, .. } => {
                let wanted = self.cluster().required_holders(*replicas);
                Reply::Write(Err(WriteError::TimedOut { wanted }))
            }
            Wait::CatchUp { behind: (journal, demanded), .. } => {
                let journal = journal.clone();
                let demanded = *demanded;
                let here = self.cluster().shown_head(&journal);
                Reply::CatchUp(Err(WaitError::NotCaughtUp { journal, here, demanded }))
            }
            Wait::Leave => self.departure.reply(&cluster!(self), &self.adoption),
            Wait::Evict { member_id } => {
                Reply::Evict(Err(EvictError::TimedOut { node: member_id.node().clone() }))
            }
            Wait::Majority => {
                let (up, of) = self.cluster().quorum();
                Reply::AwaitMajority(Err(WaitError::NoMajority { up, of }))
            }
            Wait::VotersChanged => {
                Reply::ChangeVoters(Err(self.leasing.cancel_change(self.now, request_id)))
            }
            Wait::Join => self.end_join(request_id),
            Wait::Converged { .. } => Reply::Converged(Err(self.convergence.error())),
        }
    }
}
