//! Sometimes-assertions: states that runs must reach now and then.
//!
//! A run can pass simply because nothing interesting happened: without a conflict, for example, it
//! says nothing about conflict resolution. Each mark is therefore a state that some promise is
//! about. A soak reports the marks that no run reached, and can be configured to fail if there are
//! any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::internal::message::{ClaimKey, Message};
use ordu_core::{Event, ExitReason, Output, ProcessId, StartReason, StopReason, Time};
use ordu_sim::Host;
use serde::{Deserialize, Serialize};

use crate::base::catalog::catalog;
use crate::state::WorldState;

const RELATED_DEATH_MAX: Duration = Duration::from_secs(2);

catalog! {
    /// A state that runs must reach now and then.
    #[derive(Serialize, Deserialize)]
    pub enum Mark {
        /// A process stopped because another one holds its name.
        NameConflict = "name-conflict",
        /// A process stopped because another one runs its child.
        ChildConflict = "child-conflict",
        /// One process won against two others.
        ThreeWayConflict = "three-way-conflict",
        /// A machine died within two seconds of a conflict that involved one of its processes.
        ConflictAndDeath = "conflict-and-death",
        /// A winner merged the state of a loser.
        Merged = "merged",
        /// A loser resumed because its winner had disappeared.
        Resumed = "resumed",
        /// A child failed over from an unreachable node.
        FailedOver = "failed-over",
        /// A child restarted after a failure.
        Restarted = "restarted",
        /// Two processes ran one child at the same time.
        DuplicateChild = "duplicate-child",
        /// A suspected member proved alive in time.
        Refuted = "refuted",
        /// A member that was considered down was alive.
        FalselyDown = "falsely-down",
        /// An incarnation of a member ended permanently.
        Retired = "retired",
        /// A node left on request.
        Left = "left",
        /// A node refused a message of a peer.
        Refused = "refused",
        /// The wall clocks of two nodes differed by more than the tolerance.
        ClockDiffers = "clock-differs",
        /// A node considered all other nodes down.
        AllOthersDown = "all-others-down",
        /// A delta was truncated by its size limit.
        DeltaCut = "delta-cut",
        /// A complete journal replaced the receiver's copy.
        JournalReplaced = "journal-replaced",
        /// A node requested missing entries from a peer.
        EntriesRequested = "entries-requested",
        /// A loser sent its state to the winner.
        LoserStateSent = "loser-state-sent",
        /// A node forwarded a registry operation to the node that runs its process.
        Forwarded = "forwarded",
    }
}

/// The number of runs that reached each mark.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Marks(BTreeMap<Mark, u64>);

impl Marks {
    /// Adds the marks of other runs.
    pub fn add(&mut self, other: &Self) {
        for (&mark, &count) in &other.0 {
            *self.0.entry(mark).or_default() += count;
        }
    }

    /// Returns how many runs reached `mark`.
    pub fn count(&self, mark: Mark) -> u64 {
        self.0.get(&mark).copied().unwrap_or(0)
    }

    /// Iterates over the marks that no run reached.
    pub fn missed(&self) -> impl Iterator<Item = Mark> {
        Mark::ALL.into_iter().filter(|&mark| self.count(mark) == 0)
    }

    /// Returns the marks that the run of `world` reached, including those in `reached`, which were
    /// collected from the outputs of its nodes.
    pub(crate) fn of(world: &WorldState, mut reached: BTreeSet<Mark>) -> Self {
        reached.extend(of_runs(world));
        reached.extend(of_conflicts(world));
        reached.extend(of_members(world));
        Self(reached.into_iter().map(|mark| (mark, 1)).collect())
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "few outputs and messages have a mark")]
pub(crate) fn of_output(output: &Output) -> Option<Mark> {
    Some(match output {
        Output::Exit(ExitReason::Left) => Mark::Left,
        Output::Event(Event::Merged { .. }) => Mark::Merged,
        Output::Event(Event::Refused { .. }) => Mark::Refused,
        Output::Event(Event::ClockDiffers { .. }) => Mark::ClockDiffers,
        Output::Send { envelope, .. } => match &envelope.message {
            Message::Delta(delta) if delta.to < delta.until => Mark::DeltaCut,
            Message::Delta(delta) if delta.from == 0 && delta.floor > 0 => Mark::JournalReplaced,
            Message::Need(_) => Mark::EntriesRequested,
            Message::LoserState(_) => Mark::LoserStateSent,
            Message::Forward(_) => Mark::Forwarded,
            _ => return None,
        },
        _ => return None,
    })
}

fn of_runs(world: &WorldState) -> BTreeSet<Mark> {
    let mut reached = BTreeSet::new();
    let mut last_of = BTreeMap::new();
    for run in world.runs() {
        match run.reason {
            Some(StartReason::FailedOver) => reached.insert(Mark::FailedOver),
            Some(StartReason::Restarted) => reached.insert(Mark::Restarted),
            Some(StartReason::Resumed) => reached.insert(Mark::Resumed),
            _ => false,
        };
        let Some(child) = run.child else { continue };
        if last_of.insert(child, run).is_some_and(|before| before.overlaps(run)) {
            reached.insert(Mark::DuplicateChild);
        }
    }
    reached
}

fn of_conflicts(world: &WorldState) -> BTreeSet<Mark> {
    let mut reached = BTreeSet::new();
    let mut losers: BTreeMap<&ProcessId, u32> = BTreeMap::new();
    for run in world.runs() {
        let Some(StopReason::Conflict(conflict)) = &run.stop else { continue };
        reached.insert(match conflict.claim_key {
            ClaimKey::Name(..) => Mark::NameConflict,
            ClaimKey::Child(..) => Mark::ChildConflict,
        });
        let lost = losers.entry(&conflict.winner).or_default();
        *lost += 1;
        if *lost == 2 {
            reached.insert(Mark::ThreeWayConflict);
        }
    }
    let near = |at: Time, of: Time| {
        of.saturating_sub(RELATED_DEATH_MAX) <= at && at <= of + RELATED_DEATH_MAX
    };
    for (at, _, event) in world.events() {
        let Event::Conflict(conflict) = event else { continue };
        let hosts = [&conflict.winner, &conflict.loser].map(|rank| Host::of(rank.process.node()));
        let died = |(host, death): &(Host, Time)| hosts.contains(&Some(*host)) && near(*death, *at);
        if world.deaths().iter().any(died) {
            reached.insert(Mark::ConflictAndDeath);
        }
    }
    reached
}

#[allow(clippy::wildcard_enum_match_arm, reason = "only the events about members count")]
fn of_members(world: &WorldState) -> BTreeSet<Mark> {
    let mut reached = BTreeSet::new();
    let mut last: BTreeMap<_, &Event> = BTreeMap::new();
    let mut downs: BTreeMap<Host, BTreeSet<Host>> = BTreeMap::new();
    let others = world.hosts.len() - 1;
    for (_, observer, event) in world.events() {
        match event {
            Event::MemberUp { member_id } => {
                match last.get(&(*observer, member_id)) {
                    Some(Event::MemberSuspect { .. }) => reached.insert(Mark::Refuted),
                    Some(Event::MemberDown { .. }) => reached.insert(Mark::FalselyDown),
                    Some(_) | None => false,
                };
                if let Some(host) = Host::of(member_id.node()) {
                    downs.entry(*observer).or_default().remove(&host);
                }
                last.insert((*observer, member_id), event);
            }
            Event::MemberSuspect { member_id } => drop(last.insert((*observer, member_id), event)),
            Event::MemberDown { member_id, .. } => {
                let down = downs.entry(*observer).or_default();
                down.extend(Host::of(member_id.node()));
                if down.len() == others {
                    reached.insert(Mark::AllOthersDown);
                }
                last.insert((*observer, member_id), event);
            }
            Event::MemberRetired { .. } => drop(reached.insert(Mark::Retired)),
            Event::Joined { .. } => drop(downs.remove(observer)),
            _ => {}
        }
    }
    reached
}
