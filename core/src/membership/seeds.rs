//! The seeds of a node, and what it has heard from each address.

use alloc::vec::Vec;
use core::mem;

use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Map, Time};

/// The last result of dialling a seed. A session is none, because it does not tell the address.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum SeedAnswer {
    #[default]
    Silent,
    /// Nothing has listened there at this time.
    Refused(Time),
    /// A program has failed the handshake.
    Rejected,
    /// The address leads to this node.
    Own,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Seeds(Map<Address, SeedAnswer>);

impl Seeds {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Address> {
        self.0.iter().map(|(seed, _)| seed)
    }

    pub(super) fn contains(&self, address: &Address) -> bool {
        self.0.contains_key(address)
    }

    /// Replaces the seeds, and returns the previous ones. A seed that stays keeps its answer.
    pub(super) fn replace<'a>(&mut self, new: impl Iterator<Item = &'a Address>) -> Vec<Address> {
        let with_answer =
            |seed: &Address| (seed.clone(), self.0.get(seed).copied().unwrap_or_default());
        let seeds = new.take(MEMBERS_MAX).map(with_answer).collect();
        mem::replace(&mut self.0, seeds).into_keys().collect()
    }

    /// Returns whether `address` is a seed.
    pub(super) fn handle_answer(&mut self, address: &Address, answer: SeedAnswer) -> bool {
        self.0.get_mut(address).map(|last| *last = answer).is_some()
    }

    /// Counts the seeds that are not known to be this node.
    pub(super) fn others(&self) -> usize {
        self.0.values().filter(|answer| **answer != SeedAnswer::Own).count()
    }

    /// Counts the seeds at which no node of this cluster has listened at some time from `since` on.
    pub(super) fn vacant(&self, since: Time) -> usize {
        let is_vacant = |answer: &&SeedAnswer| match answer {
            SeedAnswer::Refused(at) => since <= *at,
            SeedAnswer::Rejected => true,
            SeedAnswer::Silent | SeedAnswer::Own => false,
        };
        self.0.values().filter(is_vacant).count()
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = &Address> {
        self.0.iter().filter(|(_, answer)| **answer == SeedAnswer::Silent).map(|(seed, _)| seed)
    }
}
