//! The events of a node in words.

use ordu_core::{
    ClaimKey, ConflictOutcome, DeletionReason, Event, NodeId, ProcessEvent, StartReason, StateLoss,
    StopReason,
};
use serde::{Deserialize, Serialize};

use self::Severity::{Error, Info, Warning};
use crate::telemetry::history::EventList::{self, Notable, Routine};

/// The maximum length of a text. Failures and refusals can contain text of any length.
const TEXT_BYTES_MAX: usize = 512;

/// How urgent an event is.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Severity {
    /// Normal operation.
    #[default]
    Info,
    /// A fault that the cluster tolerates.
    Warning,
    /// A fault that needs an operator, or that has lost data.
    Error,
}

/// What similar events have in common.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(default)]
pub struct Wording {
    /// What has happened. If the event concerns a child or a name, the text follows that.
    pub text: String,
    /// The kind of event, for programs.
    pub kind: String,
    /// How urgent the event is.
    pub severity: Severity,
    /// The text after the number of several events. Without it, that is `text` after a noun.
    pub plural: Option<String>,
    /// The member that the event concerns.
    pub member: Option<NodeId>,
    /// Whether each node that notices the event records it, as when a member goes down.
    pub is_shared: bool,
    /// Whether a state was lost.
    pub is_loss: bool,
    /// Whether the child runs entities.
    pub is_of_shard: bool,
}

impl Wording {
    pub(crate) fn new(kind: &str, severity: Severity, text: String) -> Self {
        Self { text: shortened(text), kind: kind.to_owned(), severity, ..Self::default() }
    }

    pub(crate) fn with_plural(self, plural: String) -> Self {
        Self { plural: Some(shortened(plural)), ..self }
    }

    fn about(self, member: &NodeId) -> Self {
        Self { member: Some(member.clone()), ..self }
    }
}

fn shortened(text: String) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
}

#[derive(Clone, Copy)]
pub(crate) enum MemberChange {
    Joined,
    Down,
    Returned,
    Left { lost_states: usize },
    Removed,
}

pub(crate) fn of_member(member: &NodeId, change: MemberChange) -> Wording {
    let (kind, severity, what) = match change {
        MemberChange::Joined => ("joined", Info, "joined the cluster".to_owned()),
        MemberChange::Down => ("member_down", Warning, "is down".to_owned()),
        MemberChange::Returned => ("member_up", Info, "is up again".to_owned()),
        MemberChange::Left { lost_states: 0 } => {
            ("member_retired", Info, "left the cluster in good order".to_owned())
        }
        MemberChange::Left { lost_states } => {
            let what = format!("left the cluster, and lost the states of {lost_states} children");
            ("member_retired", Error, what)
        }
        MemberChange::Removed => {
            ("member_retired", Info, "was restarted, evicted or forgotten".to_owned())
        }
    };
    let wording = Wording::new(kind, severity, format!("{member} {what}")).about(member);
    Wording { is_shared: true, is_loss: severity == Error, ..wording }
}

/// `earlier` is the other node that has run the child before, with the cause of the move.
pub(crate) fn of_start(
    here: &NodeId,
    reason: StartReason,
    earlier: Option<(&NodeId, String)>,
) -> Wording {
    let (kind, severity, text) = match (reason, earlier) {
        (StartReason::Resumed, _) => ("child_resumed", Info, format!("resumed on {here}")),
        (StartReason::FailedOver, Some((from, _))) => {
            ("child_failed_over", Warning, format!("failed over from {from} to {here}"))
        }
        (StartReason::FailedOver, None) => {
            ("child_failed_over", Warning, format!("failed over to {here}"))
        }
        (StartReason::Moved, Some((from, cause))) => {
            ("child_moved", Info, format!("moved from {from} to {here}, because {cause}"))
        }
        (StartReason::Restarted, _) | (StartReason::Moved, None) => {
            ("child_restarted", Info, format!("restarted on {here}"))
        }
        (StartReason::Fresh | _, _) => ("child_started", Info, format!("started on {here}")),
    };
    Wording::new(kind, severity, text).about(here)
}

/// Returns the clause after "because" that says why children have moved away `from` a node.
pub fn cause_of_move(cause: DeletionReason, from: &NodeId) -> String {
    match cause {
        DeletionReason::LostConflict => format!("the process on {from} lost a conflict"),
        DeletionReason::Moved => "of a rebalance, a drain, a rollout or a request".to_owned(),
        DeletionReason::Left => format!("{from} left the cluster"),
        DeletionReason::GivenUp => format!("of too many failures on {from}"),
        DeletionReason::Ungranted => format!("{from} received no lease or no state"),
        DeletionReason::LeaseExpired => format!("the lease of {from} expired"),
        DeletionReason::NoQuorum => format!("{from} had no quorum"),
        DeletionReason::NodeLost => format!("{from} was down or had restarted"),
        DeletionReason::Ended | DeletionReason::Unregistered | _ => {
            format!("the process on {from} ended")
        }
    }
}

/// Returns `None` unless the process has ended by itself.
pub(crate) fn of_end(here: &NodeId, event: &ProcessEvent) -> Option<(EventList, Wording)> {
    let failed = |what: &str, reason: &str| {
        let wording = Wording::new("child_failed", Warning, format!("{what} on {here}: {reason}"));
        (Notable, wording.with_plural(format!("failures of children on {here}")))
    };
    let ended =
        |what: &str| (Routine, Wording::new("child_ended", Info, format!("{what} on {here}")));
    let (list, wording) = match event {
        ProcessEvent::StartFailed { reason } => failed("failed to start", reason),
        ProcessEvent::Exited { failure: Some(reason) } => failed("failed", reason),
        ProcessEvent::Exited { failure: None } => ended("finished"),
        ProcessEvent::Ignored => ended("declined to start"),
        ProcessEvent::Started | ProcessEvent::Stopped { .. } => return None,
    };
    Some((list, wording.about(here)))
}

/// Returns `None` if another event tells of the stop, such as the start after a move.
#[allow(clippy::wildcard_enum_match_arm, reason = "most stops lead to another event")]
pub(crate) fn of_stop(here: &NodeId, reason: &StopReason) -> Option<(EventList, Wording)> {
    let (list, kind, severity, why) = match reason {
        StopReason::Terminated => (Routine, "child_ended", Info, "after a termination"),
        StopReason::NoQuorum => (Notable, "child_stopped", Warning, "for lack of a quorum"),
        StopReason::Escalated => (Notable, "child_stopped", Warning, "after a nested child failed"),
        _ => return None,
    };
    Some((list, Wording::new(kind, severity, format!("stopped on {here} {why}")).about(here)))
}

pub(crate) fn of_event(here: &NodeId, event: &Event) -> (EventList, Wording) {
    if let Event::MessageDropped { failure, .. } = event {
        let text = format!("{here} dropped a message: the process {failure}");
        return (Routine, Wording::new("message_dropped", Warning, text).about(here));
    }
    let wording = of_children(here, event).unwrap_or_else(|| of_node(here, event));
    (Notable, if wording.is_shared { wording } else { wording.about(here) })
}

#[allow(clippy::wildcard_enum_match_arm, reason = "`of_node` describes the other events")]
fn of_children(here: &NodeId, event: &Event) -> Option<Wording> {
    let (kind, severity, text) = match event {
        Event::StateLost { child, reason, .. } => {
            let subject = if child.is_some() { "" } else { "a process " };
            let text = format!("{subject}lost a state on {here}: {reason}");
            // A terminated child needs no state.
            let is_loss = *reason != StateLoss::ChildEnded;
            let wording = Wording::new("state_lost", if is_loss { Error } else { Info }, text);
            return Some(Wording { is_loss, ..wording });
        }
        Event::ChildContinued { .. } => {
            ("child_continued", Warning, format!("ended on another node, but continued on {here}"))
        }
        Event::MoveAborted { source, .. } => {
            ("move_aborted", Warning, format!("received no state from {source} on {here}"))
        }
        Event::ChildGivenUp { reason, quarantined, .. } => {
            let (severity, what) = match quarantined {
                true => (Error, "went into quarantine".to_owned()),
                false => (Warning, format!("failed too often on {here}")),
            };
            let wording = Wording::new("child_given_up", severity, format!("{what}: {reason}"));
            return Some(wording.with_plural(format!("children {what}")));
        }
        Event::ChildStranded { obstacle: Some(obstacle), .. } => {
            ("child_stranded", Error, format!("can run nowhere: the best candidate {obstacle}"))
        }
        Event::ChildStranded { obstacle: None, .. } => {
            ("child_stranded", Error, "can run nowhere: the strategy chose no member".to_owned())
        }
        Event::LeaseExpired(_) => {
            ("lease_expired", Warning, format!("stopped on {here}, because a lease expired"))
        }
        _ => return None,
    };
    Some(Wording::new(kind, severity, text))
}

/// `is_unused` says that the loser had replaced the winner, and that nobody has written to it.
pub(crate) fn of_duplicate(
    claim_key: &ClaimKey,
    (winner, loser): (&NodeId, &NodeId),
    outcome: ConflictOutcome,
    is_unused: bool,
) -> Wording {
    let what = match claim_key {
        ClaimKey::Child(..) => "ran twice",
        ClaimKey::Name(..) => "had two holders",
    };
    let (severity, fate) = match outcome {
        ConflictOutcome::Merged => (Warning, format!("merged the state from {loser}")),
        ConflictOutcome::Discarded if is_unused => {
            (Warning, format!("nobody had written to its replacement on {loser}"))
        }
        ConflictOutcome::Discarded => (Error, format!("the state from {loser} was lost")),
        ConflictOutcome::NoState | _ => (Warning, format!("that on {loser} had no state")),
    };
    let text = format!("{what}; the process on {winner} survived, and {fate}");
    let wording = Wording::new("conflict_resolved", severity, text).about(loser);
    Wording { is_loss: severity == Error, ..wording }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "`of_children` describes the other events")]
fn of_node(here: &NodeId, event: &Event) -> Wording {
    let (kind, severity, what) = match event {
        Event::SeedsSilent { seeds } => {
            ("seeds_silent", Warning, format!("waits for its silent seeds: {}", list(seeds)))
        }
        Event::StartedAlone { seeds } => {
            let what = format!("started a new cluster, because no seed answered: {}", list(seeds));
            ("started_alone", Warning, what)
        }
        Event::StateMissing { nodes } => {
            ("state_missing", Warning, format!("is ready without the state of {}", list(nodes)))
        }
        Event::ClockDiffers { peer, ours, theirs } => {
            let difference = ours.as_millis().abs_diff(theirs.as_millis());
            ("clock_differs", Warning, format!("and {peer} have clocks {difference} ms apart"))
        }
        Event::Incompatible { peer, reason } => {
            ("incompatible", Error, format!("is incompatible with {peer}: {reason}"))
        }
        Event::Refused { peer, reason } => {
            ("refused", Warning, format!("refused {peer}: {reason}"))
        }
        Event::VotersChanged { voter_set } => {
            let text = format!("the voters are now {}", list(&voter_set.nodes));
            return Wording { is_shared: true, ..Wording::new("voters_changed", Info, text) };
        }
        Event::Quorum { supervisor, met, up, of } => {
            let (severity, verb) = if *met { (Info, "gained") } else { (Error, "lost") };
            let what = if supervisor.is_some() { "a quorum" } else { "the majority of the voters" };
            ("quorum", severity, format!("{verb} {what}: {up} of {of} are up"))
        }
        _ => ("other", Info, format!("reports {event:?}")),
    };
    Wording::new(kind, severity, format!("{here} {what}"))
}

fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
