//! The events of a node in words.

use ordu_core::{ChildId, ClaimKey, Conflict, ConflictOutcome, Event, NodeId};

use crate::convert::text::{list, name_text};
use crate::model::Severity::{self, Error, Info, Warning};

/// How the texts refer to a child.
pub(super) struct Label {
    pub(super) text: String,
    pub(super) is_shard: bool,
}

pub(super) struct Occurrence {
    pub(super) severity: Severity,
    pub(super) text: String,
    /// The text after the number of similar events; `None` if the event always has its own entry.
    pub(super) plural: Option<String>,
    pub(super) child: Option<ChildId>,
    pub(super) member: Option<NodeId>,
}

impl Occurrence {
    pub(super) fn new(severity: Severity, text: String) -> Self {
        Self { severity, text, plural: None, child: None, member: None }
    }

    /// Returns the event of a child. `what` is a predicate that fits one child and several.
    pub(super) fn of_child(severity: Severity, child: ChildId, label: &Label, what: &str) -> Self {
        let occurrence = Self::new(severity, format!("{} {what}", label.text));
        let subject = if label.is_shard { "shards" } else { "children" };
        Self { child: Some(child), ..occurrence.grouped(format!("{subject} {what}")) }
    }

    fn of_member(severity: Severity, node: &NodeId, what: &str) -> Self {
        Self { member: Some(node.clone()), ..Self::new(severity, format!("{node} {what}")) }
    }

    fn grouped(self, plural: impl Into<String>) -> Self {
        Self { plural: Some(plural.into()), ..self }
    }
}

/// Returns `event` in words. `label` returns the name of a child.
pub(super) fn describe(event: &Event, label: &dyn Fn(ChildId) -> Label) -> Occurrence {
    let described = of_members(event).or_else(|| of_processes(event, label));
    described.unwrap_or_else(|| Occurrence::new(Info, format!("{event:?}")))
}

#[allow(clippy::wildcard_enum_match_arm, reason = "`of_processes` describes the other events")]
fn of_members(event: &Event) -> Option<Occurrence> {
    let member = Occurrence::of_member;
    Some(match event {
        Event::Joined { member_id } => member(Info, member_id.node(), "joined the cluster"),
        Event::Ready { member_id } => member(Info, member_id.node(), "is ready"),
        Event::MemberUp { member_id } => member(Info, member_id.node(), "is up"),
        Event::MemberSuspect { member_id } => member(Warning, member_id.node(), "is suspect"),
        Event::MemberDown { member_id, silent } => {
            member(Warning, member_id.node(), &format!("is down after {silent:.1?} of silence"))
        }
        Event::MemberRetired { member_id } => {
            let what = format!("ended its incarnation {}", member_id.incarnation());
            member(Info, member_id.node(), &what)
        }
        Event::SeedsSilent { seeds } => {
            Occurrence::new(Warning, format!("waits for its silent seeds: {}", list(seeds)))
        }
        Event::StartedAlone { seeds } => {
            let text = format!("started a new cluster, because no seed answered: {}", list(seeds));
            Occurrence::new(Warning, text)
        }
        Event::StateMissing { nodes } => {
            Occurrence::new(Warning, format!("ready without the state of {}", list(nodes)))
        }
        Event::ClockDiffers { peer, ours, theirs } => {
            let difference = ours.as_millis().abs_diff(theirs.as_millis());
            member(Warning, peer, &format!("has a clock that differs by {difference} ms"))
        }
        Event::Incompatible { peer, reason } => {
            member(Error, peer, &format!("is incompatible: {reason}"))
                .grouped(format!("sessions of {peer} were incompatible: {reason}"))
        }
        Event::Refused { peer, reason } => member(Warning, peer, &format!("was refused: {reason}"))
            .grouped(format!("messages or sessions of {peer} were refused: {reason}")),
        Event::VotersChanged { voter_set } => {
            Occurrence::new(Info, format!("the voters are now {}", list(&voter_set.nodes)))
        }
        Event::Quorum { supervisor, met, up, of } => {
            let (severity, verb) = if *met { (Info, "gained") } else { (Error, "lost") };
            let what = if supervisor.is_some() { "a quorum" } else { "the majority of the voters" };
            Occurrence::new(severity, format!("{verb} {what}: {up} of {of} are up"))
        }
        _ => return None,
    })
}

#[allow(clippy::wildcard_enum_match_arm, reason = "`of_members` describes the other events")]
fn of_processes(event: &Event, label: &dyn Fn(ChildId) -> Label) -> Option<Occurrence> {
    let child =
        |severity, id: &ChildId, what: &str| Occurrence::of_child(severity, *id, &label(*id), what);
    let claim = |severity, claim_key: &ClaimKey, what: &str| match claim_key {
        ClaimKey::Child(_, id) => child(severity, id, what),
        ClaimKey::Name(_, name) => {
            Occurrence::new(severity, format!("the name {} {what}", name_text(name)))
                .grouped(format!("names {what}"))
        }
    };
    Some(match event {
        // The store lets only one owner of a shard commit, so two claims do no harm.
        Event::Conflict(Conflict { claim_key: ClaimKey::Child(_, id), winner, .. })
            if label(*id).is_shard =>
        {
            child(Info, id, &format!("returned to {}", winner.process.node()))
        }
        Event::Conflict(Conflict { claim_key, winner, loser, .. }) => {
            let winner = winner.process.node();
            let loser = loser.process.node();
            claim(Warning, claim_key, &format!("had a conflict, which {winner} won over {loser}"))
        }
        Event::ConflictResolved { claim_key, winner, loser, outcome, .. } => {
            let winner = winner.node();
            let loser = loser.node();
            let (severity, what) = match outcome {
                ConflictOutcome::Merged => (Info, format!("merged the state from {loser}")),
                ConflictOutcome::Discarded => (Warning, format!("lost the state from {loser}")),
                _ => (Info, format!("stopped on {loser}")),
            };
            claim(severity, claim_key, &format!("{what}, and remained on {winner}"))
        }
        Event::ChildContinued { child: id, .. } => {
            child(Warning, id, "ended on another node, but continued here")
        }
        Event::StateMoved { child: id, to, bytes, duration, .. } => {
            let what = format!("handed over {bytes} bytes of state to {to} in {duration:.1?}");
            child(Info, id, &what).grouped(format!("children handed over their states to {to}"))
        }
        Event::StateLost { child: Some(id), reason, .. } => {
            child(Error, id, &format!("lost a state: {reason}"))
        }
        Event::StateLost { child: None, number, reason } => {
            Occurrence::new(Error, format!("process {number} lost its state: {reason}"))
                .grouped(format!("processes lost their states: {reason}"))
        }
        Event::MoveAborted { child: id, source, .. } => {
            child(Warning, id, &format!("received no state from {source}"))
        }
        Event::ChildFailed { child: id, reason, .. } => {
            child(Warning, id, &format!("failed: {reason}"))
        }
        Event::ChildGivenUp { child: id, reason, quarantined: true, .. } => {
            child(Error, id, &format!("went into quarantine: {reason}"))
        }
        Event::ChildGivenUp { child: id, reason, .. } => {
            child(Warning, id, &format!("exceeded the restart budget: {reason}"))
        }
        Event::ChildStranded { child: id, obstacle: Some(obstacle), .. } => {
            child(Error, id, &format!("can run nowhere: the best candidate {obstacle}"))
        }
        Event::ChildStranded { child: id, obstacle: None, .. } => {
            child(Error, id, "can run nowhere: the strategy chose no member")
        }
        Event::LeaseExpired(id) => child(Warning, id, "lost a lease, which expired"),
        Event::MessageDropped { number, failure } => {
            Occurrence::new(Warning, format!("dropped a message: process {number} {failure}"))
                .grouped(format!("messages were dropped: the process {failure}"))
        }
        _ => return None,
    })
}
