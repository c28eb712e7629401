//! Explores all interleavings of one [channel](super::channel): commits in several epochs, two
//! dispatchers that can stop or lag at any step, one server that is restored from a backup, and an
//! operator.

use std::collections::{BTreeMap, BTreeSet};

const COMMITS: u8 = 3;

/// An epoch, and a number that no other commit has. The default is the empty stamp.
type CommitStamp = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Design {
    Actual,
    /// The receiver takes each entry above its mark, whatever came before it.
    HighWaterMark,
    /// An accepted loss resumes after the last stamp below the mark, in any epoch.
    ResumesAcrossEpochs,
    /// A loss is repaired as it was found, without a new round.
    StaleRepair,
    /// A dispatcher acknowledges what it has fetched, instead of the mark.
    IgnoresTheAnswer,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Sender {
    epoch: u8,
    committed: Vec<CommitStamp>,
    /// Whether each row still has its entry.
    outbox: BTreeMap<CommitStamp, bool>,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Receiver {
    mark: CommitStamp,
    arrived: Vec<CommitStamp>,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum DispatcherModel {
    #[default]
    Idle,
    Fetched {
        old_mark: CommitStamp,
        entries: Vec<CommitStamp>,
    },
    Delivered {
        mark: CommitStamp,
    },
    Blocked {
        mark: CommitStamp,
        resumption: CommitStamp,
    },
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum Backup {
    #[default]
    None,
    OfSender(Sender),
    OfReceiver(Receiver),
    /// After this many commits.
    Restored(u8),
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct World {
    commits: u8,
    sender: Sender,
    receiver: Receiver,
    /// Each dispatcher, and whether an operator has told it to accept losses.
    dispatchers: [(DispatcherModel, bool); 2],
    backup: Backup,
    has_accepted: bool,
}

impl World {
    fn advance(
        &mut self,
        (dispatcher, accepts): (DispatcherModel, bool),
        design: Design,
    ) -> (DispatcherModel, bool) {
        if matches!(dispatcher, DispatcherModel::Blocked { .. })
            && !accepts
            && design != Design::StaleRepair
        {
            self.has_accepted = true;
            return (DispatcherModel::Idle, true);
        }
        (self.step(dispatcher, design), accepts)
    }

    fn step(&mut self, dispatcher: DispatcherModel, design: Design) -> DispatcherModel {
        let outbox = &mut self.sender.outbox;
        let Receiver { mark, arrived } = &mut self.receiver;
        match dispatcher {
            DispatcherModel::Idle => {
                let (entries, acknowledged): (Vec<_>, Vec<_>) =
                    outbox.keys().partition(|stamp| outbox[stamp]);
                DispatcherModel::Fetched {
                    old_mark: acknowledged.last().copied().unwrap_or_default(),
                    entries,
                }
            }
            DispatcherModel::Fetched { old_mark, entries } => {
                let last = entries.last().copied().unwrap_or(old_mark);
                if *mark == old_mark || design == Design::HighWaterMark {
                    arrived.extend(entries.iter().filter(|stamp| *mark < **stamp));
                    *mark = last.max(*mark);
                }
                if *mark < old_mark {
                    return DispatcherModel::Blocked { mark: *mark, resumption: old_mark };
                }
                DispatcherModel::Delivered {
                    mark: if design == Design::IgnoresTheAnswer { last } else { *mark },
                }
            }
            DispatcherModel::Delivered { mark } if outbox.contains_key(&mark) => {
                outbox.retain(|stamp, _| mark < *stamp);
                outbox.insert(mark, false);
                DispatcherModel::Idle
            }
            DispatcherModel::Delivered { mark } => {
                let start =
                    if design == Design::ResumesAcrossEpochs { (0, 0) } else { (mark.0, 0) };
                let has_arrived =
                    |stamp: &&CommitStamp| !outbox[stamp] || (start..=mark).contains(stamp);
                let resumption = outbox.keys().rfind(has_arrived).copied().unwrap_or_default();
                if resumption < mark {
                    DispatcherModel::Blocked { mark, resumption }
                } else {
                    DispatcherModel::Idle
                }
            }
            DispatcherModel::Blocked { mark: seen, resumption } => {
                self.has_accepted = true;
                if *mark == seen {
                    *mark = resumption;
                }
                DispatcherModel::Idle
            }
        }
    }

    fn successors(&self, design: Design) -> Vec<Self> {
        let mut worlds = Vec::new();
        let mut branch = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            world.dispatchers.sort();
            worlds.push(world);
        };
        for step in [0, 2].into_iter().filter(|_| self.commits < COMMITS) {
            branch(&|world| {
                world.commits += 1;
                world.sender.epoch += step;
                let stamp = (world.sender.epoch, world.commits);
                world.sender.committed.push(stamp);
                world.sender.outbox.insert(stamp, true);
            });
        }
        for (index, dispatcher) in self.dispatchers.iter().enumerate() {
            branch(&|world| world.dispatchers[index] = world.advance(dispatcher.clone(), design));
            branch(&|world| world.dispatchers[index] = (DispatcherModel::Idle, false));
        }
        match &self.backup {
            Backup::None => {
                branch(&|world| world.backup = Backup::OfSender(self.sender.clone()));
                branch(&|world| world.backup = Backup::OfReceiver(self.receiver.clone()));
            }
            // The new epochs are odd, so they differ from the lost ones, and can be lower.
            Backup::OfSender(old) => branch(&|world| {
                world.sender = Sender { epoch: old.epoch + 1, ..old.clone() };
                world.backup = Backup::Restored(self.commits);
            }),
            Backup::OfReceiver(old) => branch(&|world| {
                world.receiver = old.clone();
                world.backup = Backup::Restored(self.commits);
            }),
            Backup::Restored(_) => (),
        }
        worlds
    }

    /// Runs one dispatcher to completion, and checks that every commit arrived exactly once and in
    /// order. If a real loss was detected, only the commits after the restore are checked.
    fn ends_well(mut self, design: Design) -> bool {
        let mut dispatcher = DispatcherModel::Idle;
        for _ in 0..12 {
            dispatcher = self.step(dispatcher, design);
        }
        if self.has_accepted {
            let Backup::Restored(commits) = self.backup else { return false };
            self.sender.committed.retain(|(_, number)| commits < *number);
            self.receiver.arrived.retain(|(_, number)| commits < *number);
        }
        self.sender.committed == self.receiver.arrived
    }
}

fn counterexample(design: Design) -> Option<World> {
    let mut seen = BTreeSet::new();
    let mut open = vec![World::default()];
    while let Some(world) = open.pop() {
        if !world.clone().ends_well(design) {
            return Some(world);
        }
        open.extend(world.successors(design).into_iter().filter(|next| seen.insert(next.clone())));
    }
    None
}

#[test]
fn channel_notices_each_loss_and_skips_no_later_entry() {
    assert_eq!(counterexample(Design::Actual), None);
}

#[test]
fn simpler_designs_fail() {
    for design in [
        Design::HighWaterMark,
        Design::ResumesAcrossEpochs,
        Design::StaleRepair,
        Design::IgnoresTheAnswer,
    ] {
        assert!(counterexample(design).is_some(), "{design:?}");
    }
}
