//! What the runs of a simulation have exercised.

use std::fmt;

use ordu_core::StartReason;

use crate::kit::runner::Trial;

/// Totals over all runs of a passing simulation. Use them to see how much it really tested.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Summary {
    runs: usize,
    unharmed_runs: usize,
    answered: usize,
    failed: usize,
    restarts: usize,
    failovers: usize,
    duplicates: usize,
    merges: usize,
    unjudged_merges: usize,
    unjudged_entities: usize,
    effects: usize,
    failed_requests: usize,
    connections: usize,
    failed_connections: usize,
}

impl Summary {
    /// Returns the number of runs.
    pub fn runs(&self) -> usize {
        self.runs
    }

    /// Returns the number of runs in which faults had no effect: no call, request, connection or
    /// store operation failed, and no child or entity had to restart in another process.
    pub fn unharmed_runs(&self) -> usize {
        self.unharmed_runs
    }

    /// Returns the number of calls and sends that have succeeded.
    pub fn answered(&self) -> usize {
        self.answered
    }

    /// Returns the number of calls and sends that have failed, or have died with their machine.
    pub fn failed(&self) -> usize {
        self.failed
    }

    /// Returns how often a child or an entity has started in another process.
    pub fn restarts(&self) -> usize {
        self.restarts
    }

    /// Returns how often a child has started in place of a process whose node seemed to be down.
    pub fn failovers(&self) -> usize {
        self.failovers
    }

    /// Returns how often two processes of one child have run at the same time.
    pub fn duplicates(&self) -> usize {
        self.duplicates
    }

    /// Returns how often the winner of a conflict has received the state of the loser.
    pub fn merges(&self) -> usize {
        self.merges
    }

    /// Returns the number of merges that [`lossless_merges`](crate::lossless_merges) could not
    /// fully check, because it could not replay the merge or one of the turns before it.
    pub fn unjudged_merges(&self) -> usize {
        self.unjudged_merges
    }

    /// Returns the number of entities, over all runs, with a turn that
    /// [`linearizable`](crate::linearizable) could not replay.
    pub fn unjudged_entities(&self) -> usize {
        self.unjudged_entities
    }

    /// Returns the number of requests that have changed a [fake](crate::Fake).
    pub fn effects(&self) -> usize {
        self.effects
    }

    /// Returns the number of requests to fakes that have got no answer.
    pub fn failed_requests(&self) -> usize {
        self.failed_requests
    }

    /// Returns how often some code has begun to connect a socket.
    pub fn connections(&self) -> usize {
        self.connections
    }

    /// Returns the number of connections that were refused or reset, or have timed out.
    pub fn failed_connections(&self) -> usize {
        self.failed_connections
    }

    pub(super) fn add(&mut self, trial: &Trial) {
        let history = &trial.history;
        let answered =
            history.calls.iter().filter(|call| matches!(call.outcome, Some((_, Ok(_))))).count();
        let failed = history.calls.len() - answered;
        let restarts = history.restarts();
        let failed_requests =
            history.requests.iter().filter(|request| request.reply.is_none()).count();
        let connections = &history.traffic.connections;
        let failed_connections =
            connections.iter().filter(|it| matches!(it.ended, Some((_, Some(_))))).count();
        let harms = failed + failed_requests + failed_connections + restarts;
        self.runs += 1;
        self.unharmed_runs += usize::from(harms == 0 && !trial.has_store_failed);
        self.answered += answered;
        self.failed += failed;
        self.restarts += restarts;
        let starts = history.processes.iter().map(|process| process.reason);
        self.failovers += starts.filter(|reason| *reason == StartReason::FailedOver).count();
        self.duplicates += history.duplicates().len();
        self.merges += history.merges.len();
        self.unjudged_merges += trial.unjudged_merges;
        self.unjudged_entities += trial.unjudged_entities;
        self.effects += history.requests.iter().filter(|request| request.has_effect()).count();
        self.effects += history.traffic.mock_effects.len();
        self.connections += connections.len();
        self.failed_connections += failed_connections;
        self.failed_requests += failed_requests;
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            runs,
            unharmed_runs,
            answered,
            failed,
            restarts,
            failovers,
            duplicates,
            merges,
            unjudged_merges,
            unjudged_entities,
            effects,
            failed_requests,
            connections,
            failed_connections,
        } = *self;
        write!(
            f,
            "passed; runs: {runs}, answered calls: {answered}, failed calls: {failed}, restarts: \
             {restarts}, failovers: {failovers}, duplicates: {duplicates}, merges: {merges}"
        )?;
        if 0 < effects + failed_requests {
            write!(f, ", outside effects: {effects}, failed requests: {failed_requests}")?;
        }
        if 0 < connections {
            write!(f, ", connections: {connections}, failed connections: {failed_connections}")?;
        }
        if 0 < unjudged_entities {
            write!(f, "; linearizable() could not check {unjudged_entities} of the entities")?;
        }
        if 0 < unjudged_merges {
            write!(
                f,
                "; lossless_merges() could not check {unjudged_merges} of the merges, whose turns used a fake, a socket, a task or a timer"
            )?;
        }
        match unharmed_runs {
            0 => Ok(()),
            _ if unharmed_runs == runs => f.write_str("; faults had no effect in any run"),
            _ => write!(f, "; faults had no effect in {unharmed_runs} of the runs"),
        }
    }
}
