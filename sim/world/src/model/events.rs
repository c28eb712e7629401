//! The events that the current step must cause, and those that it may cause.

use std::collections::BTreeSet;

use ordu_core::{ChildId, ClaimKey, ConflictOutcome, Event, NodeId, ProcessId, StateLoss};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

/// An event, without the details that the model cannot predict, such as durations.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Report {
    Joined,
    Ready,
    Up(NodeId),
    Suspect(NodeId),
    Down(NodeId),
    Retired(NodeId),
    Conflict { winner: ProcessId, loser: ProcessId },
    Merged { winner: ProcessId, loser: ProcessId },
    StateMoved { child: ChildId, number: u64, to: NodeId },
    StateLost { child: Option<ChildId>, number: u64, reason: StateLoss },
    ChildFailed(ChildId),
    GivenUp { child: ChildId, given_up_by: usize, quarantined: bool },
    Stranded(ChildId),
    VotersChanged(BTreeSet<NodeId>),
    LeaseExpired(ChildId),
    Quorum { of_voters: bool, met: bool },
    MessageDropped { number: u64 },
}

impl Report {
    /// Returns `None` for an event that no step of the model causes.
    #[allow(clippy::wildcard_enum_match_arm, reason = "all other events are unexpected")]
    fn of(event: Event) -> Option<Self> {
        Some(match event {
            Event::Joined { .. } => Self::Joined,
            Event::Ready { .. } => Self::Ready,
            Event::MemberUp { member_id } => Self::Up(member_id.node().clone()),
            Event::MemberSuspect { member_id } => Self::Suspect(member_id.node().clone()),
            Event::MemberDown { member_id, .. } => Self::Down(member_id.node().clone()),
            Event::MemberRetired { member_id } => Self::Retired(member_id.node().clone()),
            Event::Conflict(conflict) => {
                Self::Conflict { winner: conflict.winner.process, loser: conflict.loser.process }
            }
            Event::ConflictResolved { winner, loser, outcome: ConflictOutcome::Merged, .. } => {
                Self::Merged { winner, loser }
            }
            Event::StateMoved { child, number, to, .. } => Self::StateMoved { child, number, to },
            Event::StateLost { child, number, reason } => Self::StateLost { child, number, reason },
            Event::ChildFailed { child, .. } => Self::ChildFailed(child),
            Event::ChildGivenUp { child, given_up_by, quarantined, .. } => {
                Self::GivenUp { child, given_up_by, quarantined }
            }
            Event::ChildStranded { child, .. } => Self::Stranded(child),
            Event::VotersChanged { voter_set } => Self::VotersChanged(voter_set.nodes),
            Event::LeaseExpired(child) => Self::LeaseExpired(child),
            Event::Quorum { supervisor, met, .. } => {
                Self::Quorum { of_voters: supervisor.is_none(), met }
            }
            Event::MessageDropped { number, .. } => Self::MessageDropped { number },
            _ => return None,
        })
    }
}

/// The events of one step. Any other event is a violation.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// Each of these must occur once, on its machine, or on any machine if that is `None`.
    due: Vec<(Option<Host>, Report)>,
    /// These depend on timing. For example, a crashed member is only suspected if no refused
    /// connection has shown first that it is down.
    allowed: Vec<(Host, Report)>,
    /// The children whose moves, conflicts and merges the model cannot predict.
    unpredictable: BTreeSet<ChildId>,
    /// The processes that must lose a conflict.
    losers: BTreeSet<ProcessId>,
    /// Whether a node may claim a child, and lose before it has started a process.
    may_claim_in_vain: bool,
    /// The processes that must learn of a gap in the publications to their groups.
    due_gaps: BTreeSet<ProcessId>,
    /// The processes that may learn of further gaps.
    allowed_gaps: BTreeSet<ProcessId>,
    /// Whether a fault can make any process miss publications.
    may_lose_publications: bool,
    /// All events since the step began.
    seen: Vec<(Host, Event)>,
}

impl Events {
    pub(super) fn expect(&mut self, host: Host, report: Report) {
        if let Report::Conflict { loser, .. } = &report {
            self.losers.insert(loser.clone());
        }
        self.due.push((Some(host), report));
    }

    pub(super) fn expect_anywhere(&mut self, report: Report) {
        self.due.push((None, report));
    }

    /// Lets `host` make `report` any number of times, until the step ends.
    pub(super) fn allow(&mut self, host: Host, report: Report) {
        self.allowed.push((host, report));
    }

    pub(super) fn ignore_handovers_of(&mut self, child: ChildId) {
        self.unpredictable.insert(child);
    }

    /// Allows conflicts whose loser has not started yet, such as one that waits for its backoff.
    pub(super) fn allow_claims_in_vain(&mut self) {
        self.may_claim_in_vain = true;
    }

    pub(super) fn expect_gap(&mut self, process: &ProcessId) {
        self.due_gaps.insert(process.clone());
        self.allowed_gaps.insert(process.clone());
    }

    pub(super) fn allow_gaps(&mut self) {
        self.may_lose_publications = true;
    }

    pub(super) fn handle_gap(&mut self, process: &ProcessId) -> CheckResult {
        self.due_gaps.remove(process);
        if self.may_lose_publications || self.allowed_gaps.contains(process) {
            return Ok(());
        }
        Err(format!("{process} learns of a gap, although it has missed no publication"))
    }

    /// Records that `process` has ended, so that it needs to learn of no gap.
    pub(super) fn handle_end(&mut self, process: &ProcessId) {
        self.due_gaps.remove(process);
    }

    fn is_ignored(&self, event: &Event) -> bool {
        if let Event::StateMoved { child, .. } = event {
            return self.unpredictable.contains(child);
        }
        // Nothing else causes conflicts in such a step.
        let is_merge = matches!(event, Event::Conflict(_) | Event::ConflictResolved { .. });
        is_merge && !self.unpredictable.is_empty()
    }

    /// Returns whether `event` reports the loss of a claim without a process. The model expects a
    /// conflict for each rival that has started, and notices if any other process stops.
    #[allow(clippy::wildcard_enum_match_arm, reason = "only two events concern conflicts")]
    fn is_claim_in_vain(&self, event: &Event) -> bool {
        let (claim_key, loser) = match event {
            Event::Conflict(conflict) => (&conflict.claim_key, &conflict.loser.process),
            Event::ConflictResolved {
                claim_key, loser, outcome: ConflictOutcome::NoState, ..
            } => (claim_key, loser),
            _ => return false,
        };
        matches!(claim_key, ClaimKey::Child(..)) && !self.losers.contains(loser)
    }

    pub(super) fn handle(&mut self, host: Host, event: Event) -> CheckResult {
        if self.is_ignored(&event) || self.may_claim_in_vain && self.is_claim_in_vain(&event) {
            return Ok(());
        }
        let report = Report::of(event.clone());
        let is_due = |(place, due): &(Option<Host>, Report)| {
            place.is_none_or(|place| place == host) && Some(due) == report.as_ref()
        };
        if let Some(index) = self.due.iter().position(is_due) {
            self.due.remove(index);
        } else if !report.is_some_and(|report| self.allowed.contains(&(host, report))) {
            return Err(format!("{host} reports {event:?}, but the model expects {:?}", self.due));
        }
        self.seen.push((host, event));
        Ok(())
    }

    /// Fails if an expected event has not occurred yet.
    pub(super) fn check_complete(&self) -> CheckResult {
        if let Some(process) = self.due_gaps.first() {
            return Err(format!("{process} does not learn that it may have missed publications"));
        }
        match self.due.first() {
            None => Ok(()),
            Some((Some(host), report)) => Err(format!("{host} does not report {report:?}")),
            Some((None, report)) => Err(format!("no node reports {report:?}")),
        }
    }

    pub(super) fn seen(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.seen.iter().map(|(_, event)| event)
    }
}
