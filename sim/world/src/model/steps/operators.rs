//! Steps of operators that keep all nodes in the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::placement::{Cordon, Rebalance};
use ordu_core::{
    ChangeVotersError, Command, EvictError, Node, NodeId, Replicas, Reply, Target, VoterChange,
    VoterStore, WriteError,
};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

use crate::base::shorthands::{name, scope};
use crate::model::events::Report;
use crate::model::state::Counter;
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Answer, COUNTER, Request, Subject};
use crate::model::trial::{EVENTUALLY, PROMPT, Trial, require};

/// The number of calls that each child gets while children move.
const CALLS_IN_MOVE: usize = 20;

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn administer(&mut self) -> StepResult {
        let host = self.any_host();
        let stranger = NodeId::new("stranger").expect("the name is valid");
        let evict = Command::Evict { node: stranger.clone(), at_once: false };
        require!(self.command(host, evict).await?, Reply::Evict(Err(EvictError::Unknown { .. })));

        let cordon = Command::SetCordon { node: stranger.clone(), cordon: Some(Cordon::Closed) };
        let reply = self.command(host, cordon).await?;
        require!(reply, Reply::Write(Err(WriteError::UnknownNode { .. })));

        for in_advance in [false, true] {
            let members = Some(BTreeSet::from([stranger.clone()]));
            let list = Command::SetMembers { members, in_advance, replicas: Replicas::One };
            require!(
                (in_advance, self.command(host, list).await?),
                (false, Reply::Write(Err(WriteError::UnknownMembers { .. })))
                    | (true, Reply::Write(Err(WriteError::NoMembers { .. })))
            );
        }

        let rollout = Command::SetRollout { kind: name("model-unknown"), percent: Some(50) };
        let reply = self.command(host, rollout).await?;
        require!(reply, Reply::Write(Err(WriteError::NoNewVersion { .. })));

        require!(self.command(host, Command::AwaitMajority).await?, Reply::AwaitMajority(Ok(())));
        let configs = self.layout.configs.values();
        let nodes = configs.map(|config| (config.id.clone(), config.address.clone())).collect();
        let timeout = self.layout.settings().failure_timeout;
        require!(
            self.command_within(host, Command::Join { nodes }, timeout).await?,
            Reply::Join(Ok(()))
        );
        Ok(Outcome::Taken)
    }

    pub(super) async fn cordon(&mut self) -> StepResult {
        if !self.has_room_for(1) {
            return Ok(Outcome::Impossible);
        }
        let node = self.any_of(self.layout.workers());
        self.moves.closed.insert(node);
        self.moves.may_rebalance = true;
        self.set_cordon(node, Some(Cordon::Closed)).await?;
        self.converge().await?;
        self.check_cordon(node, Cordon::Closed).await?;
        let spec = self.plain_spec();
        self.create(spec).await?;

        self.reopen();
        self.set_cordon(node, None).await?;
        self.converge().await?;
        self.check_balanced().await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn drain(&mut self) -> StepResult {
        let Some(node) = self.any_child().and_then(|(child, _)| self.state.child(child.id)?.host())
        else {
            return Ok(Outcome::Impossible);
        };
        self.moves.emptied.insert(node);
        self.moves.may_rebalance = true;
        let host = self.any_host();
        let command = Command::SetCordon { node: node.id(), cordon: Some(Cordon::Drained) };
        require!(self.command(host, command).await?, Reply::Write(Ok(_)));
        self.call_during_moves(node).await?;
        self.converge().await?;
        self.check_cordon(node, Cordon::Drained).await?;

        // While moves are paused, no child returns.
        self.pause_moves(true).await?;
        self.moves.emptied.clear();
        self.set_cordon(node, None).await?;
        if let Rebalance::Active { stable_for } = self.layout.settings().rebalance {
            self.rest(stable_for + Duration::from_secs(1)).await?;
        }
        self.reopen();
        self.pause_moves(false).await?;
        self.converge().await?;
        self.check_balanced().await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn rollout(&mut self) -> StepResult {
        let new = self.layout.upgraded();
        let old = &self.layout.workers() - &new;
        if new.is_empty() || old.is_empty() {
            return Ok(Outcome::Impossible);
        }
        for (percent, emptied) in [(Some(100), old), (Some(0), new), (None, BTreeSet::new())] {
            self.moves.emptied = emptied;
            self.moves.may_rebalance = true;
            let host = self.any_host();
            self.write_everywhere(host, Command::SetRollout { kind: name(COUNTER), percent })
                .await?;
            self.converge().await?;
        }
        self.check_balanced().await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn change_voters(&mut self) -> StepResult {
        let host = self.any_host();
        let node = self.any_of(self.layout.counted()).id();
        let Some(mut voters) = self.voters().await else {
            let add = Command::ChangeVoters { change: VoterChange::Add(node) };
            let reply = self.command(host, add).await?;
            require!(reply, Reply::ChangeVoters(Err(ChangeVotersError::NoVoters)));
            return Ok(Outcome::Taken);
        };
        if self.layout.settings().voter_store == VoterStore::Absent {
            return Ok(Outcome::Impossible);
        }
        if voters.contains(&node) {
            let remove = VoterChange::Remove(node.clone());
            if voters.len() == 1 {
                let reply = self.command(host, Command::ChangeVoters { change: remove }).await?;
                require!(reply, Reply::ChangeVoters(Err(ChangeVotersError::Last)));
                return Ok(Outcome::Taken);
            }
            voters.remove(&node);
            self.decide_voters(remove, &voters).await?;
        }
        voters.insert(node.clone());
        self.decide_voters(VoterChange::Add(node), &voters).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn voters(&mut self) -> Option<BTreeSet<NodeId>> {
        let host = self.any_host();
        self.subject.inspect(host, |node| Some(node.voter_set()?.nodes.clone())).await
    }

    async fn decide_voters(
        &mut self,
        change: VoterChange,
        voters: &BTreeSet<NodeId>,
    ) -> CheckResult {
        for host in self.present() {
            self.events.expect(host, Report::VotersChanged(voters.clone()));
        }
        let host = self.any_host();
        let reply = self.command_within(host, Command::ChangeVoters { change }, EVENTUALLY).await?;
        require!(reply, Reply::ChangeVoters(Ok(decided)) if decided.nodes == *voters);
        self.settle(EVENTUALLY).await?;
        self.wait_for_voters().await;
        // A lease request that has crossed the change is lost, and delays the next one.
        self.rest(self.layout.settings().heartbeat_interval).await
    }

    /// Calls each child again and again while `emptied` hands over its children. No call may fail.
    pub(super) async fn call_during_moves(&mut self, emptied: Host) -> CheckResult {
        if !self.layout.retries_calls {
            return Ok(());
        }
        let running = self.state.counters.iter().filter(|counter| counter.process().is_some());
        let children = Vec::from_iter(running.filter_map(Counter::id));
        for _ in 0..CALLS_IN_MOVE {
            let mut calls = Vec::new();
            for &child in &children {
                let host = self.other_host(emptied);
                let more = self.any_number();
                let counter = self.state.child_mut(child);
                counter.sum += more;
                let call = Request::Call(Target::Child(scope(), child), more);
                calls.push((self.subject.begin(host, call), counter.sum));
            }
            for (ticket, expected) in calls {
                let answer = self.answer(ticket, EVENTUALLY).await?;
                require!(answer, Answer::Sum(Ok(sum)) if *sum == expected);
            }
        }
        Ok(())
    }

    /// Lets children start on all workers, and move to them.
    pub(super) fn reopen(&mut self) {
        self.moves.closed.clear();
        self.moves.emptied.clear();
        self.moves.may_rebalance = true;
    }

    /// Checks that each child which follows the ring runs where it belongs, if children move.
    pub(super) async fn check_balanced(&mut self) -> CheckResult {
        let host = self.any_host();
        let plan = self.subject.inspect(host, |node| node.moves(scope(), None)).await;
        for due in plan.moves.iter().filter(|_| self.layout.rebalances()) {
            let child = self.state.children().find(|child| child.id == due.child);
            require!((due, child), (_, Some(child)) if !child.spec.placement.is_ring());
        }
        Ok(())
    }

    async fn set_cordon(&mut self, node: Host, cordon: Option<Cordon>) -> CheckResult {
        let host = self.any_host();
        self.write_everywhere(host, Command::SetCordon { node: node.id(), cordon }).await?;
        // A new child waits for one heartbeat interval after this, and then for the next heartbeat.
        self.subject.pass(2 * self.layout.settings().heartbeat_interval + PROMPT).await;
        Ok(())
    }

    async fn check_cordon(&mut self, node: Host, cordon: Cordon) -> CheckResult {
        let is_there = |counter: &&Counter| counter.child.is_some() && counter.host() == Some(node);
        let children = self.state.counters.iter().filter(is_there).count();
        let host = self.any_host();
        let cordons = self.subject.inspect(host, Node::cordons).await;
        require!(cordons.as_slice(), [shown] if shown.node == node.id()
            && (shown.cordon, shown.children, shown.lost_states) == (cordon, children, 0));
        Ok(())
    }

    async fn pause_moves(&mut self, is_paused: bool) -> CheckResult {
        let host = self.any_host();
        self.write_everywhere(host, Command::PauseMoves { scope: scope(), is_paused }).await?;
        let other = self.other_host(host);
        let shown = self.subject.inspect(other, |node| node.are_moves_paused(scope())).await;
        require!(shown, shown if *shown == is_paused);
        Ok(())
    }

    /// Sends a write of an operator through `host`, and waits until all nodes have it.
    async fn write_everywhere(&mut self, host: Host, command: Command) -> CheckResult {
        let reply = self.command(host, command).await?;
        let token = require!(reply,
            Reply::Write(Ok(token)) | Reply::PauseMoves(Ok(token)) => token.clone());
        for other in self.present() {
            let reply = self
                .command_within(other, Command::CatchUp { token: token.clone() }, PROMPT)
                .await?;
            require!(reply, Reply::CatchUp(Ok(())));
        }
        Ok(())
    }
}
