//! What a shard borrows from its node while it handles an input.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::entity::attempts::Attempts;
use crate::entity::event::{Event, EventKind, Totals};
use crate::entity::interface::{Config, EntityId, Output, Shell};
use crate::entity::kind::KindState;
use crate::entity::mailboxes::MailboxBudget;
use crate::entity::outboxes::Outboxes;
use crate::entity::protocol::Response;
use crate::entity::store::{Key, Shard};
use crate::entity::store_client::StoreClient;
use crate::types::{Random, Time, WallTime};

pub(super) struct Context<'a, S: Shell> {
    pub(super) now: Time,
    pub(super) wall: WallTime,
    pub(super) config: &'a Config,
    pub(super) random: &'a mut Random,
    pub(super) kind: &'a mut KindState,
    /// The index of that kind.
    pub(super) kind_index: usize,
    pub(super) budget: &'a mut MailboxBudget,
    /// The memory that is left for the pages of all inboxes.
    pub(super) inbox_bytes: &'a mut usize,
    pub(super) totals: &'a mut Totals,
    pub(super) store: &'a mut StoreClient,
    pub(super) tickets: &'a mut Tickets,
    pub(super) outputs: &'a mut Outputs<S>,
}

/// Numbers epochs, activations, mail, turns and attempts. The numbers rise, so they also tell which
/// of two things came first.
#[derive(Default)]
pub(super) struct Tickets(u64);

impl Tickets {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.saturating_add(1);
        self.0
    }
}

/// All that leaves the machine.
pub(super) struct Outputs<S: Shell> {
    queue: VecDeque<Output<S>>,
    outboxes: Outboxes<S::Effect>,
    attempts: Attempts,
}

impl<S: Shell> Outputs<S> {
    pub(super) fn new() -> Self {
        Self { queue: VecDeque::new(), outboxes: Outboxes::new(), attempts: Attempts::default() }
    }

    pub(super) fn push(&mut self, output: Output<S>) {
        self.queue.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output<S>> {
        self.queue.pop_front()
    }

    pub(super) fn respond(&mut self, caller: S::Caller, response: Response) {
        self.push(Output::Respond(caller, response));
    }

    pub(super) fn drop_value(&mut self, value: Option<S::Value>) {
        self.queue.extend(value.map(Output::DropValue));
    }

    pub(super) fn drop_effects(&mut self, effects: impl IntoIterator<Item = S::Effect>) {
        self.queue.extend(effects.into_iter().map(Output::DropEffect));
    }

    /// Lets the effect of a committed turn leave, after the earlier ones for its receiver.
    pub(super) fn send(&mut self, entity: EntityId, effect: S::Effect) {
        if let Some(effect) = self.outboxes.push(&entity, S::receiver(&effect), effect) {
            self.push(Output::Send(entity, effect));
        }
    }

    pub(super) fn outboxes(&mut self) -> &mut Outboxes<S::Effect> {
        &mut self.outboxes
    }

    pub(super) fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    pub(super) fn attempts_mut(&mut self) -> &mut Attempts {
        &mut self.attempts
    }

    pub(super) fn report(&mut self, at: Time, shard: &Shard, key: Option<&Key>, kind: EventKind) {
        let key = key.map(|key| key.bytes().clone());
        self.push(Output::Event(Box::new(Event { at, shard: shard.clone(), key, kind })));
    }
}
