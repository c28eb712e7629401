//! The requests and the timers that wait for the entities of a shard.
//!
//! An **errand** needs the record of its entity, but no turn. So it overtakes the other mail.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::messages::shedding::latest_start;
use ordu_core::{Blob, Time};

use crate::calls::idempotency::{IdempotencyKey, Lookup};
use crate::calls::protocol::Action;
use crate::interface::event::Routine;
use crate::interface::{Arrival, Config, Shell};
use crate::store::Key;

/// What a request costs beside its message.
pub(crate) const REQUEST_BYTES: usize = 1_024;

pub(crate) struct Mailboxes<S: Shell> {
    /// None is empty.
    by_key: Map<Key, Mailbox<S>>,
    /// The entity of each request, by the expiry and the ticket of that request.
    expiries: Map<(Time, u64), Key>,
}

struct Mailbox<S: Shell> {
    /// In the order of their tickets.
    mail: VecDeque<Mail<S>>,
    /// The tickets of the errands among that mail.
    errands: VecDeque<u64>,
    bytes: usize,
}

/// One reason for a turn.
pub(crate) struct Mail<S: Shell> {
    pub(crate) ticket: u64,
    pub(crate) since: Time,
    pub(crate) content: Content<S>,
}

pub(crate) enum Content<S: Shell> {
    Request(Box<Queued<S>>),
    /// A timer of the entity may be due, or a step of its cleanup.
    Timer,
    /// A job of the entity may begin. This mail has a place of its kind.
    JobDue,
    /// A job of the entity may have lost its node.
    JobLost,
}

pub(crate) struct Queued<S: Shell> {
    pub(crate) arrival: Arrival<S>,
    pub(crate) idempotency: Option<(IdempotencyKey, Lookup)>,
    /// Whether other work was ahead of it. Only then does a slow method make it late.
    pub(crate) is_delayed: bool,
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
        Self { by_key: Map::new(), expiries: Map::new() }
    }

    /// A mailbox grows only while it is smaller than the memory that is left. So stuck entities
    /// leave room for the others (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998).
    pub(crate) fn has_room(&self, budget: &MailboxBudget, key: &Key, new: &Arrival<S>) -> bool {
        let mailbox = self.by_key.get(key);
        // Calls that fill the mailbox must not keep out the errands, which never wait for them.
        let length = mailbox.map_or(0, |Mailbox { mail, errands, .. }| {
            if new.request.action.is_errand() { errands.len() } else { mail.len() - errands.len() }
        });
        let bytes = mailbox.map_or(0, |mailbox| mailbox.bytes) + bytes_of(new);
        length < budget.capacity && bytes <= budget.free_bytes
    }

    pub(crate) fn push(&mut self, budget: &mut MailboxBudget, key: &Key, mail: Mail<S>) {
        let empty = || Mailbox { mail: VecDeque::new(), errands: VecDeque::new(), bytes: 0 };
        let mailbox = self.by_key.get_or_insert_with(key.clone(), empty);
        if let Content::Request(queued) = &mail.content {
            mailbox.bytes += bytes_of(&queued.arrival);
            budget.free_bytes -= bytes_of(&queued.arrival);
            self.expiries.insert((expiry_of(&queued.arrival), mail.ticket), key.clone());
        }
        if mail.content.is_errand() {
            mailbox.errands.push_back(mail.ticket);
        }
        mailbox.mail.push_back(mail);
    }

    pub(crate) fn first(&self, key: &Key) -> Option<&Mail<S>> {
        self.by_key.get(key)?.mail.front()
    }

    pub(crate) fn first_errand(&self, key: &Key) -> Option<&Mail<S>> {
        self.get(key, *self.by_key.get(key)?.errands.front()?)
    }

    pub(crate) fn get(&self, key: &Key, ticket: u64) -> Option<&Mail<S>> {
        let mailbox = self.by_key.get(key)?;
        mailbox.mail.get(mailbox.index_of(ticket)?)
    }

    /// Returns whether the mail with `ticket` is the first one, or the first errand.
    pub(crate) fn is_next(&self, key: &Key, ticket: u64) -> bool {
        let next = [self.first(key), self.first_errand(key)];
        next.into_iter().flatten().any(|mail| mail.ticket == ticket)
    }

    pub(crate) fn contains(&self, key: &Key, ticket: u64) -> bool {
        self.by_key.get(key).is_some_and(|mailbox| mailbox.index_of(ticket).is_some())
    }

    /// Returns the idempotency key of the request with `ticket`, if it waits and has one.
    pub(crate) fn idempotency(
        &mut self,
        key: &Key,
        ticket: u64,
    ) -> Option<&mut (IdempotencyKey, Lookup)> {
        let mailbox = self.by_key.get_mut(key)?;
        let index = mailbox.index_of(ticket)?;
        mailbox.mail[index].content.idempotency()
    }

    pub(crate) fn tickets(&self, key: &Key) -> Vec<u64> {
        let mail = self.by_key.get(key).into_iter().flat_map(|mailbox| &mailbox.mail);
        mail.map(|mail| mail.ticket).collect()
    }

    /// Tells the waiting requests with the idempotency key of `row` that a turn has written it.
    pub(crate) fn handle_keyed_call(&mut self, key: &Key, row: &Blob, bytes: &Blob) {
        let mail = self.by_key.get_mut(key).into_iter().flat_map(|mailbox| &mut mailbox.mail);
        for (own, lookup) in mail.filter_map(|mail| mail.content.idempotency()) {
            if own.row() == row {
                *lookup = Lookup::Known(Some(bytes.clone()));
            }
        }
    }

    /// Returns `None` if that mail has expired meanwhile.
    pub(crate) fn remove(
        &mut self,
        budget: &mut MailboxBudget,
        key: &Key,
        ticket: u64,
    ) -> Option<Content<S>> {
        let mailbox = self.by_key.get_mut(key)?;
        let index = mailbox.index_of(ticket)?;
        let content = mailbox.mail.remove(index)?.content;
        if let Content::Request(queued) = &content {
            mailbox.bytes -= bytes_of(&queued.arrival);
            budget.free_bytes += bytes_of(&queued.arrival);
            self.expiries.remove(&(expiry_of(&queued.arrival), ticket));
        }
        if let Ok(index) = mailbox.errands.binary_search(&ticket) {
            mailbox.errands.remove(index);
        }
        if mailbox.mail.is_empty() {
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
        let ((_, ticket), key) = self.expiries.pop_first()?;
        let Some(Content::Request(queued)) = self.remove(budget, &key, ticket) else {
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
    fn index_of(&self, ticket: u64) -> Option<usize> {
        self.mail.binary_search_by_key(&ticket, |mail| mail.ticket).ok()
    }
}

impl<S: Shell> Content<S> {
    /// Returns what a request knows about its idempotency key, if it has one.
    pub(crate) fn lookup(&self) -> Option<&Lookup> {
        let Self::Request(queued) = self else { return None };
        queued.idempotency.as_ref().map(|(_, lookup)| lookup)
    }

    fn idempotency(&mut self) -> Option<&mut (IdempotencyKey, Lookup)> {
        let Self::Request(queued) = self else { return None };
        queued.idempotency.as_mut()
    }

    /// Returns the method that it runs, for which the entity must be awake.
    pub(crate) fn method(&self) -> Option<Routine> {
        match self {
            Self::Request(queued) => {
                let is_call = matches!(queued.arrival.request.action, Action::Call { .. });
                is_call.then_some(Routine::Method(queued.arrival.method))
            }
            Self::Timer => Some(Routine::Timer),
            Self::JobDue | Self::JobLost => None,
        }
    }

    pub(crate) fn is_errand(&self) -> bool {
        match self {
            Self::Request(queued) => queued.arrival.request.action.is_errand(),
            Self::Timer => false,
            Self::JobDue | Self::JobLost => true,
        }
    }

    /// Returns the row of its idempotency key, if it has one.
    pub(crate) fn idempotency_row(&self) -> Option<&Blob> {
        let Self::Request(queued) = self else { return None };
        queued.idempotency.as_ref().map(|(key, _)| key.row())
    }
}

fn expiry_of<S: Shell>(arrival: &Arrival<S>) -> Time {
    latest_start(arrival.at, arrival.deadline, Duration::ZERO)
}

fn bytes_of<S: Shell>(arrival: &Arrival<S>) -> usize {
    REQUEST_BYTES + arrival.request.action.message().map_or(0, |(message, _)| message.len())
}
