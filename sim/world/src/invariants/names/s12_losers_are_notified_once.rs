//! S12. The loser of a conflict is notified once, and no two processes lose to each other.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{Output, ProcessId, Reply, StartReason, StopReason};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct LosersAreNotifiedOnce {
    /// All processes that were started or spawned.
    known: BTreeSet<ProcessId>,
    /// Notified losers that have not resumed since.
    notified: BTreeSet<ProcessId>,
    winners: BTreeMap<ProcessId, BTreeSet<ProcessId>>,
}

impl LosersAreNotifiedOnce {
    fn notify(&mut self, loser: ProcessId, winner: &ProcessId) -> CheckResult {
        if !self.known.contains(winner) {
            return Err(format!("{loser} lost to {winner}, which never was a process"));
        }
        if !self.notified.insert(loser.clone()) {
            return Err(format!("{loser} is notified twice, now of {winner}"));
        }
        if self.has_lost_to(winner, &loser) {
            return Err(format!("{loser} lost to {winner}, which lost to it"));
        }
        self.winners.entry(loser).or_default().insert(winner.clone());
        Ok(())
    }

    /// Returns whether `loser` lost to `winner`, directly or through other processes.
    fn has_lost_to(&self, loser: &ProcessId, winner: &ProcessId) -> bool {
        let mut next = vec![loser];
        let mut seen = BTreeSet::new();
        while let Some(process) = next.pop() {
            if process == winner {
                return true;
            }
            if seen.insert(process) {
                next.extend(self.winners.get(process).into_iter().flatten());
            }
        }
        false
    }
}

impl Invariant for LosersAreNotifiedOnce {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Start(start) = output
            && let Some(process) = context.process(start.number)
        {
            if start.reason == StartReason::Resumed {
                self.notified.remove(&process);
            }
            self.known.insert(process);
        }
        if let Output::Reply { reply: Reply::Spawn(Ok(process)), .. } = output {
            self.known.insert(process.clone());
        }
        if let Output::Stop { number, reason: StopReason::Conflict(conflict), .. } = output
            && let Some(loser) = context.process(*number)
        {
            context.count(Precondition::Loser);
            return self.notify(loser, &conflict.winner);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2, N3};

    use super::*;
    use ordu_core::{Incarnation, MemberId};

    #[test]
    fn cyclic_losses_are_detected() {
        let process = |host: ordu_sim::Host| ProcessId {
            member_id: MemberId::new(host.id(), Incarnation { counter: 1, nonce: 1 }),
            number: 1,
        };
        let a = process(N1);
        let b = process(N2);
        let c = process(N3);
        let mut losers = LosersAreNotifiedOnce::default();
        assert!(losers.notify(a.clone(), &b).unwrap_err().contains("never was"));
        losers.known.extend([a.clone(), b.clone(), c.clone()]);
        assert_eq!(losers.notify(a.clone(), &b), Ok(()));
        assert!(losers.notify(a.clone(), &c).unwrap_err().contains("twice"));
        assert_eq!(losers.notify(b.clone(), &c), Ok(()));
        assert!(losers.notify(c, &a).unwrap_err().contains("which lost to it"));
    }
}
