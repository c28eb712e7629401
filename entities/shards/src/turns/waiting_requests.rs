//! The mailboxes of a shard's entities, with their capacity limits and request deadlines.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::messages::shedding::{Backlog, CallWindow};
use ordu_core::{Blob, Time};

use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::Action;
use crate::interface::event::Routine;
use crate::interface::{Config, IncomingRequest, Shell};
use crate::rows::Rows;
use crate::store::{Key, RowRange};

/// The memory overhead of a request, in addition to its message.
pub(crate) const REQUEST_BYTES: usize = 1_024;

const SPARE_CAPACITY: usize = 4;

pub(crate) struct Mailboxes<S: Shell> {
    /// Contains no empty mailbox.
    by_key: Map<Key, Mailbox<S>>,
    /// The entity of each request, by the expiry and the sequence number of that request.
    expiries: Map<(Time, u64), Key>,
    /// The queue of the last mailbox that became empty. Most mailboxes last for only one call.
    spare: VecDeque<Mail<S>>,
}

struct Mailbox<S: Shell> {
    /// In the order of their sequence numbers.
    mail: VecDeque<Mail<S>>,
    /// How many items in `mail` are requests. The other items are limited by permits.
    requests: usize,
    bytes: usize,
}

/// One piece of work for an entity.
pub(crate) struct Mail<S: Shell> {
    pub(crate) sequence_number: u64,
    pub(crate) since: Time,
    pub(crate) content: Content<S>,
}

pub(crate) enum Content<S: Shell> {
    Request(Box<Queued<S>>),
    /// The first of the entity's due timers. This mail has a permit of its kind.
    Timer,
    /// A step of the cleanup may be due, or the removal of the record.
    Cleanup,
    /// A step of the cleanup has read these rows of this range.
    CleanupPage(Box<(RowRange, Rows)>),
    /// The job in this row may begin. This mail has a permit of its kind.
    Job(Blob),
    /// This row may have expired, reached its deadline or lost its node, or may be paused.
    Inspection(Blob),
}

pub(crate) struct Queued<S: Shell> {
    pub(crate) arrival: IncomingRequest<S>,
    pub(crate) idempotency_key: Option<IdempotencyKey>,
    /// The rows that the request has pinned. It runs once all of them are known.
    pub(crate) rows: Vec<Blob>,
    pub(crate) drain: Drain,
    /// Whether the request had to queue behind other work. Only then can it be rejected because its
    /// method is expected to miss the deadline.
    pub(crate) is_delayed: bool,
}

/// The progress of a deletion that is waiting for earlier messages to be handled.
///
/// It walks backwards through the inbox, and waits for the last message of each sender. So it ends
/// even while further messages keep arriving.
#[derive(Clone)]
pub(crate) enum Drain {
    /// It must still look at the messages before this key.
    Before(Blob),
    Reading,
    /// It waits until this message is gone.
    Awaiting(Blob),
    Done,
}

/// The memory of the mailboxes of a node.
pub(crate) struct MailboxBudget {
    capacity: usize,
    free_bytes: usize,
}

impl MailboxBudget {
    pub(crate) fn new(config: &Config) -> Self {
        Self { capacity: config.mailbox_capacity, free_bytes: config.max_queued_bytes }
    }
}

impl<S: Shell> Mailboxes<S> {
    pub(crate) fn new() -> Self {
        Self { by_key: Map::new(), expiries: Map::new(), spare: VecDeque::new() }
    }

    /// A mailbox grows only while it is smaller than the memory that is left. So stuck entities
    /// leave room for the others (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998).
    pub(crate) fn has_capacity(
        &self,
        budget: &MailboxBudget,
        key: &Key,
        new: &IncomingRequest<S>,
    ) -> bool {
        let mailbox = self.by_key.get(key);
        let length = mailbox.map_or(0, |mailbox| mailbox.requests);
        let bytes = mailbox.map_or(0, |mailbox| mailbox.bytes) + bytes_of(new);
        length < budget.capacity && bytes <= budget.free_bytes
    }

    pub(crate) fn push(&mut self, budget: &mut MailboxBudget, key: &Key, mail: Mail<S>) {
        let empty = || Mailbox { mail: mem::take(&mut self.spare), requests: 0, bytes: 0 };
        let mailbox = self.by_key.get_or_insert_with(key.clone(), empty);
        if let Content::Request(queued) = &mail.content {
            mailbox.requests += 1;
            mailbox.bytes += bytes_of(&queued.arrival);
            budget.free_bytes -= bytes_of(&queued.arrival);
            self.expiries.insert((expiry_of(&queued.arrival), mail.sequence_number), key.clone());
        }
        mailbox.mail.push_back(mail);
    }

    pub(crate) fn first(&self, key: &Key) -> Option<&Mail<S>> {
        self.by_key.get(key)?.mail.front()
    }

    /// Describes what waits behind the first mail of an entity, whose turns each take `turn_time`.
    pub(crate) fn backlog(&self, key: &Key, turn_time: Duration) -> Option<Backlog> {
        let mail = &self.by_key.get(key)?.mail;
        let Content::Request(newest) = &mail.back()?.content else { return None };
        let wait = turn_time.saturating_mul((mail.len() as u32).saturating_sub(1));
        Some(Backlog { newest: window_of(&newest.arrival), wait })
    }

    pub(crate) fn contains(&self, key: &Key, sequence_number: u64) -> bool {
        self.by_key.get(key).is_some_and(|mailbox| mailbox.index_of(sequence_number).is_some())
    }

    /// Returns the first mail of an entity, if that is a request.
    pub(crate) fn first_request(&mut self, key: &Key) -> Option<&mut Queued<S>> {
        let Content::Request(queued) = &mut self.by_key.get_mut(key)?.mail.front_mut()?.content
        else {
            return None;
        };
        Some(queued)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.by_key.keys()
    }

    /// Returns `None` if that mail has expired meanwhile.
    pub(crate) fn remove(
        &mut self,
        budget: &mut MailboxBudget,
        key: &Key,
        sequence_number: u64,
    ) -> Option<Content<S>> {
        let mailbox = self.by_key.get_mut(key)?;
        let index = mailbox.index_of(sequence_number)?;
        let content = mailbox.mail.remove(index)?.content;
        if let Content::Request(queued) = &content {
            mailbox.requests -= 1;
            mailbox.bytes -= bytes_of(&queued.arrival);
            budget.free_bytes += bytes_of(&queued.arrival);
            self.expiries.remove(&(expiry_of(&queued.arrival), sequence_number));
        }
        if mailbox.mail.is_empty() {
            self.spare = mem::take(&mut mailbox.mail);
            self.spare.shrink_to(SPARE_CAPACITY);
            self.by_key.remove(key);
        }
        Some(content)
    }

    /// Returns when the next request is too late for any method.
    pub(crate) fn next_expiry(&self) -> Option<Time> {
        self.expiries.keys().next().map(|(expiry, _)| *expiry)
    }

    /// Removes the request that expires next. Returns it with its entity.
    pub(crate) fn pop_request(
        &mut self,
        budget: &mut MailboxBudget,
    ) -> Option<(Key, Box<Queued<S>>)> {
        let ((_, sequence_number), key) = self.expiries.pop_first()?;
        let Some(Content::Request(queued)) = self.remove(budget, &key, sequence_number) else {
            panic!("each expiry belongs to a request");
        };
        Some((key, queued))
    }

    /// Returns the entity of each mailbox, its length, and since when its first mail waits.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = (&Key, usize, Time)> {
        self.by_key.iter().map(|(key, mailbox)| (key, mailbox.mail.len(), mailbox.mail[0].since))
    }
}

impl<S: Shell> Mailbox<S> {
    fn index_of(&self, sequence_number: u64) -> Option<usize> {
        self.mail.binary_search_by_key(&sequence_number, |mail| mail.sequence_number).ok()
    }
}

impl<S: Shell> Content<S> {
    /// Returns the method that it runs, for which the entity must be awake.
    pub(crate) fn method(&self) -> Option<Routine> {
        match self {
            Self::Request(queued) => {
                let is_call = matches!(queued.arrival.request.action, Action::Call { .. });
                is_call.then_some(Routine::Method(queued.arrival.method))
            }
            Self::Timer => Some(Routine::Timer),
            Self::Cleanup | Self::CleanupPage(_) | Self::Job(_) | Self::Inspection(_) => None,
        }
    }

    /// Returns the rows that this mail has pinned.
    pub(crate) fn rows(&self) -> &[Blob] {
        match self {
            Self::Request(queued) => &queued.rows,
            Self::Job(row) | Self::Inspection(row) => core::slice::from_ref(row),
            Self::Timer | Self::Cleanup | Self::CleanupPage(_) => &[],
        }
    }
}

fn expiry_of<S: Shell>(arrival: &IncomingRequest<S>) -> Time {
    window_of(arrival).latest_start(Duration::ZERO)
}

pub(crate) fn window_of<S: Shell>(arrival: &IncomingRequest<S>) -> CallWindow {
    CallWindow { arrival: arrival.at, deadline: arrival.deadline }
}

fn bytes_of<S: Shell>(arrival: &IncomingRequest<S>) -> usize {
    REQUEST_BYTES + arrival.request.action.message().map_or(0, |(message, _)| message.len())
}
