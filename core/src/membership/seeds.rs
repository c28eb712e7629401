//! The seeds of a node, and what it has heard from each address.

use alloc::vec::Vec;
use core::mem;

use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Map, Time};

/// The last result of dialling a seed. A session is none, because it does not tell the address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SeedAnswer {
    Silent,
    /// Nothing has listened there at this time.
    Refused(Time),
    /// A program has failed the handshake.
    Rejected,
    /// The address leads to this node.
    Own,
}

#[derive(Clone, Copy, Debug)]
struct Seed {
    added: Time,
    answer: SeedAnswer,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Seeds(Map<Address, Seed>);

impl Seeds {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Address> {
        self.0.iter().map(|(seed, _)| seed)
    }

    pub(super) fn contains(&self, address: &Address) -> bool {
        self.0.contains_key(address)
    }

    /// Returns since when `address` is a seed.
    pub(super) fn added(&self, address: &Address) -> Option<Time> {
        self.0.get(address).map(|seed| seed.added)
    }

    /// Replaces the seeds, and returns the previous ones. A seed that stays keeps its answer.
    pub(super) fn replace<'a>(
        &mut self,
        now: Time,
        new: impl Iterator<Item = &'a Address>,
    ) -> Vec<Address> {
        let fresh = Seed { added: now, answer: SeedAnswer::Silent };
        let with_answer =
            |seed: &Address| (seed.clone(), self.0.get(seed).copied().unwrap_or(fresh));
        let seeds = new.take(MEMBERS_MAX).map(with_answer).collect();
        mem::replace(&mut self.0, seeds).into_keys().collect()
    }

    /// Returns whether `address` is a seed.
    pub(super) fn handle_answer(&mut self, address: &Address, answer: SeedAnswer) -> bool {
        self.0.get_mut(address).map(|seed| seed.answer = answer).is_some()
    }

    /// Counts the seeds that are not known to be this node.
    pub(super) fn others(&self) -> usize {
        self.0.values().filter(|seed| seed.answer != SeedAnswer::Own).count()
    }

    /// Counts the seeds at which no node of this cluster has listened at some time from `since` on.
    pub(super) fn vacant(&self, since: Time) -> usize {
        let is_vacant = |seed: &&Seed| match seed.answer {
            SeedAnswer::Refused(at) => since <= at,
            SeedAnswer::Rejected => true,
            SeedAnswer::Silent | SeedAnswer::Own => false,
        };
        self.0.values().filter(is_vacant).count()
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = &Address> {
        let silent = self.0.iter().filter(|(_, seed)| seed.answer == SeedAnswer::Silent);
        silent.map(|(address, _)| address)
    }
}
