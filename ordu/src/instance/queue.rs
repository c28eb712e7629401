//! The unread messages of a process, and the slots that they take.

use std::collections::VecDeque;
use std::ops::Deref;

use crate::instance::delivery::Delivery;

/// Dereferences to the messages, oldest first.
#[derive(Default)]
pub(super) struct Queue {
    messages: VecDeque<Delivery>,
    slots: usize,
}

impl Queue {
    /// The capacity that an empty queue may keep.
    const SPARE_MAX: usize = 64;

    #[inline]
    pub(super) fn slots(&self) -> usize {
        self.slots
    }

    #[inline]
    pub(super) fn push(&mut self, delivery: Delivery) {
        self.slots += delivery.slots();
        self.messages.push_back(delivery);
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<Delivery> {
        self.messages.pop_front().inspect(|delivery| self.slots -= delivery.slots())
    }

    /// Removes and returns all messages.
    pub(super) fn take(&mut self) -> VecDeque<Delivery> {
        std::mem::take(self).messages
    }

    #[inline]
    pub(super) fn shrink(&mut self) {
        self.messages.shrink_to(Self::SPARE_MAX);
    }
}

impl Deref for Queue {
    type Target = VecDeque<Delivery>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.messages
    }
}

impl FromIterator<Delivery> for Queue {
    fn from_iter<I: IntoIterator<Item = Delivery>>(messages: I) -> Self {
        let messages = VecDeque::from_iter(messages);
        Self { slots: messages.iter().map(Delivery::slots).sum(), messages }
    }
}
