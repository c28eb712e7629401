//! Logs the events of a node.

use std::collections::BTreeMap;

use ordu_core::internal::hash64;
use ordu_core::{ChildId, ClaimKey, Conflict, ConflictOutcome, Event, Scope};
use tracing::{debug, info, warn};

use crate::telemetry::drops::Dropped;
use crate::telemetry::log_limiter::{LogLimiter, counted};

/// What the log knows about the children that an event mentions.
pub(crate) trait ChildLabels {
    /// Returns what the log calls a child: its name, or else its id. `process` is a local process
    /// of that child, if the event names one.
    fn label(&self, child: ChildId, process: Option<u64>) -> String;

    /// Returns whether the child is a shard of entities.
    fn is_shard(&self, child: ChildId) -> bool;
}

/// Logs `event` if it only tells of a shard that changes its owner, and returns whether it does.
///
/// The store lets only one owner of a shard commit, and has all its data. So unlike for other
/// children, neither a second claim nor an interrupted process does any harm.
pub(crate) fn change_of_owner(children: &dyn ChildLabels, event: &Event) -> bool {
    let (Event::Conflict(Conflict { claim_key: ClaimKey::Child(_, child), .. })
    | Event::ConflictResolved { claim_key: ClaimKey::Child(_, child), .. }
    | Event::StateLost { child: Some(child), .. }) = event
    else {
        return false;
    };
    let is_shard = children.is_shard(*child);
    if is_shard {
        debug!(shard = children.label(*child, None), ?event, "a shard changes its owner");
    }
    is_shard
}

/// `names` has the name of each supervisor that this node declares.
pub(crate) fn event(
    log_limiter: &LogLimiter,
    names: &BTreeMap<Scope, String>,
    children: &dyn ChildLabels,
    event: &Event,
) {
    let label = |child| children.label(child, None);
    let subject = |claim_key: &ClaimKey| match claim_key {
        ClaimKey::Child(_, child) => (Some(label(*child)), None),
        ClaimKey::Name(_, name) => (None, Some(name.to_string())),
    };
    match event {
        Event::Joined { member_id } => info!(parent: None, %member_id, "joined the cluster"),
        Event::Ready { member_id } => {
            info!(parent: None, %member_id, "received the state of the cluster")
        }
        Event::MemberUp { member_id } => info!(parent: None, %member_id, "a member is up"),
        Event::MemberSuspect { member_id } => {
            info!(parent: None, %member_id, "a member is suspected to be down")
        }
        Event::MemberDown { member_id, silent } => {
            warn!(parent: None, %member_id, ?silent, "a member is down")
        }
        Event::MemberRetired { member_id } => {
            info!(parent: None, %member_id, "an incarnation of a member has ended");
        }
        Event::Conflict(Conflict { claim_key, rule, winner, loser, .. }) => {
            let winner = &winner.process;
            let loser = &loser.process;
            let (child, name) = subject(claim_key);
            counted!(
                log_limiter, warn, "two processes claim one child or name",
                %winner, %loser, child, name, rule
            );
        }
        Event::ConflictResolved { claim_key, winner, loser, outcome, .. } => {
            let (child, name) = subject(claim_key);
            if *outcome == ConflictOutcome::Merged {
                counted!(
                    log_limiter, info, "the winner of a conflict has merged the loser's state",
                    %winner, %loser, child, name
                );
            } else if *outcome == ConflictOutcome::Discarded {
                counted!(
                    log_limiter, warn, "the winner of a conflict has discarded the loser's state",
                    %winner, %loser, child, name
                );
            } else {
                counted!(
                    log_limiter, info, "the loser of a conflict has stopped without a state",
                    %winner, %loser, child, name
                );
            }
        }
        Event::ChildContinued { child, outcome, .. } => {
            counted!(
                log_limiter,
                warn,
                "a child has ended on another node, but continues here; terminate it to end all copies",
                child = label(*child),
                ?outcome
            );
        }
        Event::StateMoved { child, to, bytes, duration, .. } => {
            debug!(child = label(*child), %to, bytes, ?duration, "a child has moved with its state");
        }
        Event::StateLost { child, number, reason } => {
            counted!(
                log_limiter,
                warn,
                "discarded the final state of a process",
                child = child.map(|child| children.label(child, Some(*number))),
                number,
                reason = reason.to_string()
            );
        }
        Event::MoveAborted { child, source, next } => {
            counted!(
                log_limiter, warn, "the state of a moving child did not arrive",
                child = label(*child), %source, %next
            );
        }
        Event::StateMissing { nodes } => {
            warn!(
                parent: None,
                ?nodes,
                "ready without the state of some nodes: no member can send it"
            );
        }
        Event::ChildFailed { child, reason, backoff } => {
            counted!(
                log_limiter,
                warn,
                "a child failed and will be restarted",
                child = label(*child),
                reason,
                ?backoff
            );
        }
        Event::ChildGivenUp { child, reason, given_up_by, quarantined } => {
            counted!(
                log_limiter,
                warn,
                "a child exceeded its restart budget on this node",
                child = label(*child),
                reason,
                given_up_by,
                quarantined
            );
        }
        Event::ChildStranded { child, kind, obstacle } => {
            let reason = match obstacle {
                Some(obstacle) => format!("the best candidate is excluded: {obstacle}"),
                None => "the placement strategy chose no member".to_owned(),
            };
            counted!(
                log_limiter,
                warn,
                "no member can run a child",
                child = label(*child),
                kind,
                reason
            );
        }
        Event::SeedsSilent { seeds } => warn!(
            parent: None,
            ?seeds,
            "the seeds are silent: waiting for up to a minute before starting a new cluster"
        ),
        Event::StartedAlone { seeds } => {
            warn!(parent: None, ?seeds, "no seed answered: started a new cluster")
        }
        Event::ClockDiffers { peer, ours, theirs } => {
            counted!(log_limiter, warn, "the wall clock of a peer differs", %peer, %ours, %theirs);
        }
        Event::Incompatible { peer, reason } => {
            counted!(log_limiter, warn, "refused a peer", %peer, reason)
        }
        Event::VotersChanged { voter_set } => {
            info!(parent: None, %voter_set, "the voters have changed")
        }
        Event::LeaseExpired(child) => {
            counted!(log_limiter, warn, "the lease on a child has expired", child = label(*child))
        }
        Event::Quorum { supervisor, met, up, of } => {
            let supervisor = supervisor.and_then(|scope| names.get(&scope));
            if *met {
                info!(parent: None, supervisor, up, of, "this node has gained a quorum");
            } else {
                warn!(parent: None, supervisor, up, of, "this node has lost a quorum");
            }
        }
        Event::Refused { peer, reason } => {
            counted!(log_limiter, warn, "refused data of a peer", %peer, ?reason);
        }
        // The reporter logs it by `dropped`, with kind and key.
        Event::MessageDropped { .. } => (),
        Event::ContractViolated { obligation, detail } => {
            warn!(parent: None, %obligation, detail, "the shell has violated its contract")
        }
        Event::HandshakeFailed { peer, reason, .. } => {
            warn!(parent: None, peer, reason, "a handshake failed")
        }
        // `Event` is non-exhaustive: later variants are logged in their debug format.
        other => counted!(log_limiter, info, "event", event = ?other),
    }
}

/// Logs `count` equal drops.
pub(crate) fn dropped(
    log_limiter: &LogLimiter,
    what: Dropped,
    kind: &str,
    key: &str,
    cause: &str,
    count: u64,
) {
    let topic = || hash64([kind, key, cause].join("\n").as_bytes());
    match what {
        Dropped::Message => counted!(
            log_limiter, times = count, topic = topic(), warn, "dropped a message",
            kind, %key, cause
        ),
        Dropped::Task => counted!(
            log_limiter, times = count, topic = topic(), warn, "dropped a task",
            kind, %key, cause
        ),
        Dropped::Turn => counted!(
            log_limiter, times = count, topic = topic(), warn,
            "dropped an unfinished turn; its external I/O is not undone",
            kind, %key, cause
        ),
        Dropped::BoundTask => debug!(kind, %key, cause, count, "dropped a task"),
        Dropped::Tick => debug!(kind, %key, cause, count, "skipped a tick of a timer"),
    }
}
