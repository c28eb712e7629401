//! Explores all interleavings of one [link](super::link): commits in several epochs, two relays
//! that can stop or lag at any step, one server that returns to a backup, and an operator.

use std::collections::{BTreeMap, BTreeSet};

const COMMITS: u8 = 3;

/// An epoch, and a number that no other commit has. The default is the empty stamp.
type Stamp = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Design {
    Actual,
    /// The receiver takes each parcel above its mark, whatever came before it.
    HighWaterMark,
    /// An accepted loss resumes after the last stamp below the mark, in any epoch.
    ResumesAcrossEpochs,
    /// A loss is repaired as it was found, without a new round.
    StaleRepair,
    /// A relay acknowledges what it has fetched, instead of the mark.
    IgnoresTheAnswer,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Sender {
    epoch: u8,
    committed: Vec<Stamp>,
    /// Whether each row still has its parcel.
    outbox: BTreeMap<Stamp, bool>,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Receiver {
    mark: Stamp,
    arrived: Vec<Stamp>,
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum Relay {
    #[default]
    Idle,
    Fetched {
        old_mark: Stamp,
        parcels: Vec<Stamp>,
    },
    Delivered {
        mark: Stamp,
    },
    Blocked {
        mark: Stamp,
        resumption: Stamp,
    },
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum Backup {
    #[default]
    None,
    OfSender(Sender),
    OfReceiver(Receiver),
    /// After so many commits.
    Restored(u8),
}

#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
struct World {
    commits: u8,
    sender: Sender,
    receiver: Receiver,
    /// Each with whether an operator has told it to accept losses.
    relays: [(Relay, bool); 2],
    backup: Backup,
    has_accepted: bool,
}

impl World {
    fn advance(&mut self, (relay, accepts): (Relay, bool), design: Design) -> (Relay, bool) {
        if matches!(relay, Relay::Blocked { .. }) && !accepts && design != Design::StaleRepair {
            self.has_accepted = true;
            return (Relay::Idle, true);
        }
        (self.step(relay, design), accepts)
    }

    fn step(&mut self, relay: Relay, design: Design) -> Relay {
        let outbox = &mut self.sender.outbox;
        let Receiver { mark, arrived } = &mut self.receiver;
        match relay {
            Relay::Idle => {
                let (parcels, acknowledged): (Vec<_>, Vec<_>) =
                    outbox.keys().partition(|stamp| outbox[stamp]);
                Relay::Fetched {
                    old_mark: acknowledged.last().copied().unwrap_or_default(),
                    parcels,
                }
            }
            Relay::Fetched { old_mark, parcels } => {
                let last = parcels.last().copied().unwrap_or(old_mark);
                if *mark == old_mark || design == Design::HighWaterMark {
                    arrived.extend(parcels.iter().filter(|stamp| *mark < **stamp));
                    *mark = last.max(*mark);
                }
                if *mark < old_mark {
                    return Relay::Blocked { mark: *mark, resumption: old_mark };
                }
                Relay::Delivered {
                    mark: if design == Design::IgnoresTheAnswer { last } else { *mark },
                }
            }
            Relay::Delivered { mark } if outbox.contains_key(&mark) => {
                outbox.retain(|stamp, _| mark < *stamp);
                outbox.insert(mark, false);
                Relay::Idle
            }
            Relay::Delivered { mark } => {
                let start =
                    if design == Design::ResumesAcrossEpochs { (0, 0) } else { (mark.0, 0) };
                let has_arrived = |stamp: &&Stamp| !outbox[stamp] || (start..=mark).contains(stamp);
                let resumption = outbox.keys().rfind(has_arrived).copied().unwrap_or_default();
                if resumption < mark { Relay::Blocked { mark, resumption } } else { Relay::Idle }
            }
            Relay::Blocked { mark: seen, resumption } => {
                self.has_accepted = true;
                if *mark == seen {
                    *mark = resumption;
                }
                Relay::Idle
            }
        }
    }

    fn successors(&self, design: Design) -> Vec<Self> {
        let mut worlds = Vec::new();
        let mut branch = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            world.relays.sort();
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
        for (index, relay) in self.relays.iter().enumerate() {
            branch(&|world| world.relays[index] = world.advance(relay.clone(), design));
            branch(&|world| world.relays[index] = (Relay::Idle, false));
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

    /// Lets one relay finish. All must have arrived once and in order, unless a real loss was
    /// noticed. Even then, that holds for each commit after the restore.
    fn ends_well(mut self, design: Design) -> bool {
        let mut relay = Relay::Idle;
        for _ in 0..12 {
            relay = self.step(relay, design);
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
fn link_notices_each_loss_and_skips_no_later_parcel() {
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
