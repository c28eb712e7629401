//! Decides whether a waiting request is complete, and builds its reply.

use alloc::vec::Vec;

use crate::api::{ChildError, EvictError, Replicas, Reply, StartChildError, StartedChild};
use crate::crdt::{CausalToken, Version};
use crate::node::cluster::Cluster;
use crate::quorum::Mode;
use crate::spec::{ChildOutcome, ChildSpec};
use crate::supervisor::{Child, Creation, End};
use crate::types::{ChildKey, Generation, MemberId, NodeId, ProcessId};
use crate::wire::entry::{EndedEntry, Key};

type StartResult = Result<StartedChild, StartChildError>;

#[derive(Clone, Copy)]
pub(super) struct Answers<'a>(pub(super) &'a Cluster<'a>);

impl Answers<'_> {
    /// Returns the reply to the eviction of `member_id`, which stops with `unmoved` children.
    pub(super) fn eviction_reply(&self, member_id: &MemberId, unmoved: usize) -> Reply {
        Reply::Evict(match self.0.lost_states(member_id).saturating_add(unmoved) {
            0 => Ok(()),
            children => Err(EvictError::StateLost { children }),
        })
    }

    /// Returns the reply to a write request, or `None` if the write is incomplete. The write is
    /// complete once this node and enough members hold `journal` up to `version`. `replicas` sets
    /// the number of members. A shared entry must also be on the majority of its `mode`.
    pub(super) fn written_reply(
        &self,
        journal: &MemberId,
        version: Version,
        replicas: Replicas,
        mode: Option<Mode>,
    ) -> Option<Reply> {
        // Another node may have made the write. Reply only once the user can read it on this node.
        // The names of a member that was down are only about to reappear.
        let is_returning =
            self.0.membership.table().is_heard(journal) && !self.0.view.visible().contains(journal);
        let is_here = version <= self.0.shown_head(journal) && !is_returning;
        let is_done = is_here
            && self.0.is_held_by(replicas, journal, version)
            && mode.is_none_or(|mode| self.0.is_on_majority(mode, journal, version));
        is_done.then(|| Reply::Write(Ok(CausalToken::of(journal.clone(), version))))
    }

    /// Returns the reply to the request that has created `generation`, or `None` if the request
    /// must wait. A start is complete when a process has started and at least two members store the
    /// child's specification. One copy suffices if no other member is up, or the child has ended.
    pub(super) fn creation_reply(
        &self,
        key: ChildKey,
        generation: Generation,
        kind: &str,
        has_spread: bool,
    ) -> Option<StartResult> {
        let reply = self.start_reply(key, kind, Some(generation), has_spread);
        let Some(end) = self.0.children.child(&key)?.generations.end_of(generation) else {
            return reply;
        };
        let EndedEntry { outcome, process, .. } = end.entry().clone();
        if let Some(process) = process {
            let entries = [Key::Ended(key.0, key.1, end.generation())];
            let token = self.token_of(key, entries.into_iter(), end.journals().iter());
            let replicated = !self.0.is_own(&process);
            let started = StartedChild {
                child: key.1,
                generation,
                process,
                replicated,
                found: false,
                has_other_args: false,
                token,
            };
            return reply.filter(Result::is_ok).or(Some(Ok(started)));
        }
        let error = if let ChildOutcome::StartFailed { reason } = outcome {
            StartChildError::Failed { reason }
        } else if outcome == ChildOutcome::Ignored {
            StartChildError::Ignored
        } else {
            StartChildError::Ended { outcome }
        };
        reply.or(Some(Err(error)))
    }

    /// Returns the reply to a request for `spec` that has found an existing child, or `None` until
    /// that child runs.
    pub(super) fn found_reply(&self, key: ChildKey, spec: &ChildSpec) -> Option<StartResult> {
        let reply = self.start_reply(key, &spec.kind, None, false)?;
        let current = self.0.children.child(&key)?.generations.current()?;
        let has_other_args =
            current.args() != spec.args || !current.settings().has_settings_of(spec);
        Some(reply.map(|started| StartedChild { has_other_args, ..started }))
    }

    /// Returns the journal and the version of the specification of the child `key`, if that child
    /// runs on this node.
    pub(super) fn local_spec(&self, key: ChildKey) -> Option<(MemberId, Version)> {
        let child = self.0.children.child(&key)?;
        let (_, generation) = child.run(&self.0.config.rule).filter(|run| self.0.is_own(&run.0))?;
        let journal = child.generations.get(generation)?.journal()?;
        Some((journal.clone(), self.0.version_of(journal, &Key::Spec(key.0, key.1, generation))?))
    }

    /// Returns an error if `child` has failed too often to restart, if its placement strategy
    /// has failed, or if no member supports the child's process kind.
    fn permanent_start_error(&self, key: ChildKey, child: &Child) -> Option<StartChildError> {
        let candidates = self.0.candidates;
        if child.is_in_quarantine(key.1, candidates) {
            let given_up = child.given_up().cloned().collect();
            return Some(StartChildError::Quarantined { child: key.1, given_up });
        }
        if let Some(error) = self.0.reports().strategy_error(key) {
            return Some(error);
        }
        let has_code = |kind| candidates.has_code_for(kind);
        let has_code = child.settings().is_none_or(|spec| has_code(&spec.kind));
        let is_unknown =
            candidates.cluster_health().is_informed && !child.is_claimed() && !has_code;
        is_unknown.then(|| self.0.reports().not_started_error(key))
    }

    /// Returns the reply to a start request, or `None` until the child runs. `own` is the
    /// generation that the request has created, if any, and `has_spread` tells whether two members
    /// hold its entry. The request fails if no node can start the child, or if its kind is not the
    /// `expected` one.
    pub(super) fn start_reply(
        &self,
        key: ChildKey,
        expected: &str,
        own: Option<Generation>,
        has_spread: bool,
    ) -> Option<StartResult> {
        let child = self.0.children.child(&key)?;
        let is_expected = |creation: &Creation| creation.settings().kind == expected;
        let current = child.generations.current()?;
        // Report a mismatch before waiting for a process, because its start would not make this
        // child the one that the caller has asked for.
        if !is_expected(current) {
            let kind = current.settings().kind.clone();
            let expected = expected.into();
            return Some(Err(StartChildError::OtherKind { child: key.1, kind, expected }));
        }
        if self.0.config.declared_mode(key.0).is_some_and(|mode| mode != current.mode()) {
            return Some(Err(StartChildError::OtherMode { child: key.1, mode: current.mode() }));
        }
        // A request that found an existing child must not report a process that has exited, because
        // that process may predate the request.
        let rule = &self.0.config.rule;
        let started = if own.is_some() { child.last_start(rule) } else { child.run(rule) };
        let Some((process, generation)) = started else {
            return self.permanent_start_error(key, child).map(Err);
        };
        // Nodes that create a child at the same time each add a generation, so the process may run
        // another one than `current`. Never give the caller a process of another kind.
        if !child.generations.get(generation).is_some_and(is_expected) {
            return None;
        }
        // A retry can succeed while the end for a failed first start is on its way. The child then
        // survives only if the node of that process learns of the end, and overrules it.
        let is_failed = |end: &End| matches!(end.entry().outcome, ChildOutcome::StartFailed { .. });
        if child.generations.recorded_ends(generation).any(is_failed) {
            return None;
        }
        let spec = |generation| Key::Spec(key.0, key.1, generation);
        let holders = || {
            child
                .generations
                .active()
                .filter(|creation| creation.generation() == generation)
                .filter_map(Creation::journal)
        };
        let found = own != Some(generation);
        let is_on_two = |journal: &MemberId| {
            let version = self.0.version_of(journal, &spec(generation));
            version.is_some_and(|version| self.0.is_held_by(Replicas::Two, journal, version))
        };
        let mut unchecked =
            holders().filter(|journal| found || journal.key() != generation.creator());
        // A process on another member proves that this member has the specification.
        let replicated =
            !self.0.is_own(&process) || !found && has_spread || unchecked.any(is_on_two);
        // A child that only this node knows would vanish with this node, so the request waits for a
        // second copy, unless there is no member to hold one.
        if !replicated && !self.0.is_only_member() {
            return None;
        }
        // With the token, another node must be able to see the child run. That takes both the
        // specification and the claim, which can be in different journals.
        let holder = holders().find(|journal| self.0.view.visible().contains(journal));
        let journals =
            self.0.me.into_iter().chain(holder.filter(|_| found)).chain([&process.member_id]);
        let specs = own.filter(|_| found).into_iter().chain([generation]).map(spec);
        let token = self.token_of(key, specs, journals);
        Some(Ok(StartedChild {
            child: key.1,
            generation,
            process,
            replicated,
            found,
            has_other_args: false,
            token,
        }))
    }

    /// Returns the reply to a restart request for the child `key`, or `None` if no new process
    /// has started yet. `at` is the member that ran the child before the restart. A
    /// process on any other member counts as new. A process on `at` counts as new if its claim was
    /// written after the journal version `after`.
    pub(super) fn restart_reply(
        &self,
        key: ChildKey,
        at: Option<&MemberId>,
        after: Option<Version>,
    ) -> Option<Result<ProcessId, ChildError>> {
        let Some(child) = self.0.active_child(key) else {
            // After `at` has accepted the restart, the old process cannot end the child.
            let is_new = |process: &ProcessId| after.is_some() || at != Some(&process.member_id);
            let process = self.final_process(key).filter(is_new);
            return Some(process.ok_or(ChildError::Unknown { child: key.1 }));
        };
        let (process, _) = child.last_start(&self.0.config.rule)?;
        let claimed = || self.0.version_of(&process.member_id, &Key::Claim(key.0, key.1));
        let is_elsewhere = at != Some(&process.member_id);
        // While the claim is in the backlog, `process` may still come from the previous claim.
        let is_applied = || {
            let claim = Key::Claim(key.0, key.1).encode();
            self.0.view.backlog().keys(&process.member_id).all(|waiting| *waiting != claim)
        };
        let is_new = || after.is_some_and(|after| claimed().is_some_and(|at| after < at));
        (is_elsewhere || is_new() && is_applied()).then_some(Ok(process))
    }

    /// Returns the reply to a request to move the child `key`, or `None` until it runs on `to`.
    pub(super) fn move_reply(
        &self,
        key: ChildKey,
        to: Option<&NodeId>,
    ) -> Option<Result<CausalToken, ChildError>> {
        let Some(child) = self.0.active_child(key) else {
            return Some(Err(ChildError::Unknown { child: key.1 }));
        };
        let process = child.process(&self.0.config.rule);
        if let Some(to) = to
            && Some(to) != process.as_ref().map(ProcessId::node)
        {
            let is_gone = self.0.candidates.nodes().all(|candidate| candidate != to);
            return is_gone.then(|| Err(ChildError::UnknownNode { node: to.clone() }));
        }
        let spec = Key::Spec(key.0, key.1, child.generations.current()?.generation());
        let journals = self.0.me.into_iter().chain(process.as_ref().map(|it| &it.member_id));
        Some(Ok(self.token_of(key, [spec].into_iter(), journals)))
    }

    /// Returns the process whose exit ended the child `key`.
    fn final_process(&self, key: ChildKey) -> Option<ProcessId> {
        let ends = self.0.children.child(&key)?.generations.ends();
        let last = ends.iter().map(|end| end.entry()).max_by_key(|entry| entry.stamp)?;
        let has_exited =
            matches!(last.outcome, ChildOutcome::Finished | ChildOutcome::Failed { .. });
        last.process.clone().filter(|_| has_exited)
    }

    /// Returns whether the end of the child `key` survives the failure of one node. It does if two
    /// members store the record of that end, and no node is running or starting an ended
    /// generation. If no other member is up, one copy of the record is sufficient.
    pub(super) fn is_permanently_ended(
        &self,
        key: ChildKey,
        entry: Option<&(MemberId, Version)>,
    ) -> bool {
        let is_idle = self.0.children.child(&key).is_none_or(|child| !child.is_stopping());
        let has_spread = self.has_spread(entry);
        is_idle && (has_spread || self.0.is_only_member())
    }

    /// Returns whether two members hold `entry`. Returns `true` if `entry` is `None`.
    pub(super) fn has_spread(&self, entry: Option<&(MemberId, Version)>) -> bool {
        entry.is_none_or(|(journal, version)| self.0.is_held_by(Replicas::Two, journal, *version))
    }

    /// Returns a causal token for the latest writes about the child `key` in `journals`. The token
    /// covers the claim on the child, and the entries `others`.
    pub(super) fn token_of<'a>(
        &self,
        key: ChildKey,
        others: impl Iterator<Item = Key>,
        journals: impl Iterator<Item = &'a MemberId>,
    ) -> CausalToken {
        let keys: Vec<_> =
            others.chain([Key::Claim(key.0, key.1)]).map(|key| key.encode()).collect();
        let mut token = CausalToken::default();
        for member_id in journals {
            let Some(journal) = self.0.replication.journal(member_id) else { continue };
            let versions = keys.iter().filter_map(|key| Some(journal.last_write(key)?.0));
            if let Some(version) = versions.max() {
                token.join(&CausalToken::of(member_id.clone(), version));
            }
        }
        token
    }
}
