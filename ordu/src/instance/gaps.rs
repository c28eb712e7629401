//! Finds out that a process has missed publications, before it reads the next one.
//!
//! A child with a gap hook and the process behind a subscription both learn of that from the
//! message [`Message::gap`].

use ordu_core::Time;
use ordu_core::internal::publications::GapDetector;

use crate::encoding::message::Message;
use crate::instance::delivery::Delivery;
use crate::instance::{Instance, InstanceState};
use crate::util::locks::lock;

/// Reads the stamps of the publications in one mailbox.
pub(super) struct Stamps {
    detector: GapDetector,
    /// Whether the detector has seen the next message, which waits for the report of its gap.
    has_seen_next: bool,
}

impl Instance {
    /// Lets each publication that is read from now on reveal those that are missing since `since`.
    pub(crate) fn detect_gaps(&self, since: Time) {
        let stamps = Stamps { detector: GapDetector::new(since), has_seen_next: false };
        lock(&self.state).stamps = Some(Box::new(stamps));
    }

    /// Reports a gap before the next message.
    pub(crate) fn report_gap(&self) {
        let mut state = lock(&self.state);
        state.has_gap = true;
        self.notify(state);
    }

    /// Returns the report of a gap if one is due, and the process has a hook for it.
    #[inline]
    pub(super) fn take_gap(&self, state: &mut InstanceState) -> Option<Delivery> {
        if state.stamps.is_some() {
            state.check_next_stamp();
        }
        if std::mem::take(&mut state.has_gap) { self.gap_message() } else { None }
    }

    #[cold]
    fn gap_message(&self) -> Option<Delivery> {
        let message = Message::gap();
        let method = self.kind.accept(&message).ok()?;
        Some(Delivery { method, ..Delivery::new(message, None) }.since(self.runtime().now()))
    }
}

impl InstanceState {
    fn check_next_stamp(&mut self) {
        let Some(stamps) = &mut self.stamps else { return };
        // A message without a method is a publication.
        let next = self.messages.front().filter(|next| next.message.method().is_empty());
        if let Some(next) = next.filter(|_| !stamps.has_seen_next) {
            let arrived = next.since.unwrap_or_default();
            self.has_gap |= !stamps.detector.follows(next.message.bytes(), arrived);
        }
        // Without a gap, the caller takes that message now.
        stamps.has_seen_next = next.is_some() && self.has_gap;
    }

    /// Makes room in the mailbox of a subscriber.
    pub(super) fn drop_oldest(&mut self) {
        self.messages.pop();
        self.overflow += 1;
        self.has_gap = true;
        self.stamps.iter_mut().for_each(|stamps| stamps.has_seen_next = false);
    }
}
