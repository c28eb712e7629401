//! What a shard borrows from its node while it handles an input.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use ordu_core::internal::Random;
use ordu_core::{Time, WallTime};

use crate::calls::protocol::Response;
use crate::commits::store_client::StoreClient;
use crate::interface::event::{Event, EventKind, MessageTotals};
use crate::interface::{Config, EntityId, Output, Shell};
use crate::store::{Key, Shard};
use crate::stored_calls::suspects::Probations;
use crate::turns::effects::EffectQueues;
use crate::turns::job_attempts::Attempts;
use crate::turns::kind::KindState;
use crate::turns::waiting_requests::MailboxBudget;

pub(crate) struct Context<'a, S: Shell> {
    pub(crate) now: Time,
    pub(crate) wall: WallTime,
    pub(crate) config: &'a Config,
    pub(crate) random: &'a mut Random,
    pub(crate) kind: &'a mut KindState,
    /// The index of that kind.
    pub(crate) kind_index: usize,
    pub(crate) budget: &'a mut MailboxBudget,
    /// The memory that is left for the pages of all inboxes.
    pub(crate) inbox_bytes: &'a mut usize,
    pub(crate) totals: &'a mut MessageTotals,
    pub(crate) store: &'a mut StoreClient,
    /// Whether this shard can lose its server while other shards keep working.
    pub(crate) is_partitioned: bool,
    pub(crate) sequencer: &'a mut Sequencer,
    pub(crate) outputs: &'a mut Outputs<S>,
}

/// Numbers epochs, activations, mail, turns and attempts. The numbers rise, so they also tell which
/// of two things came first.
#[derive(Default)]
pub(crate) struct Sequencer(u64);

impl Sequencer {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.saturating_add(1);
        self.0
    }
}

/// The machine's pending outputs.
pub(crate) struct Outputs<S: Shell> {
    queue: VecDeque<Output<S>>,
    effect_queues: EffectQueues<S::Effect>,
    attempts: Attempts,
    probations: Probations,
}

impl<S: Shell> Outputs<S> {
    pub(crate) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            effect_queues: EffectQueues::new(),
            attempts: Attempts::default(),
            probations: Probations::default(),
        }
    }

    pub(crate) fn push(&mut self, output: Output<S>) {
        self.queue.push_back(output);
    }

    pub(crate) fn pop(&mut self) -> Option<Output<S>> {
        self.queue.pop_front()
    }

    pub(crate) fn respond(&mut self, caller: S::Caller, response: Response) {
        self.push(Output::Respond(caller, response));
    }

    pub(crate) fn drop_value(&mut self, value: Option<S::Value>) {
        self.queue.extend(value.map(Output::DropValue));
    }

    pub(crate) fn drop_effects(&mut self, effects: impl IntoIterator<Item = S::Effect>) {
        self.queue.extend(effects.into_iter().map(Output::DropEffect));
    }

    /// Sends the effect of a committed turn, after the earlier ones for the same receiver.
    pub(crate) fn send(&mut self, entity: EntityId, effect: S::Effect) {
        if let Some(effect) = self.effect_queues.push(&entity, S::receiver(&effect), effect) {
            self.push(Output::Send(entity, effect));
        }
    }

    pub(crate) fn effect_queues(&mut self) -> &mut EffectQueues<S::Effect> {
        &mut self.effect_queues
    }

    pub(crate) fn probations(&mut self) -> &mut Probations {
        &mut self.probations
    }

    pub(crate) fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    pub(crate) fn attempts_mut(&mut self) -> &mut Attempts {
        &mut self.attempts
    }

    pub(crate) fn report(&mut self, at: Time, shard: &Shard, key: Option<&Key>, kind: EventKind) {
        let key = key.map(|key| key.bytes().clone());
        self.push(Output::Event(Box::new(Event { at, shard: shard.clone(), key, kind })));
    }
}
