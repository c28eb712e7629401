//! A shard that the cluster has assigned to this node. Whenever its epoch is fenced, it backs off
//! and then opens a new one.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::{Backoff, Time};

use crate::bounds::Bounds;
use crate::calls::protocol::Response;
use crate::commits::store_client::EpochId;
use crate::epoch::ShardEpoch;
use crate::interface::event::AbortCause;
use crate::interface::{IncomingRequest, Shell};
use crate::ownership::lineage::ObservedCommits;
use crate::store::{Key, Shard};
use crate::stored_calls::suspects::Failover;
use crate::turns::context::Context;
use crate::turns::gate::Held;

/// How long a fenced owner waits before it takes the shard back. Two nodes that both believe they
/// own a shard would otherwise fence each other so fast that neither could commit. The backoff
/// doubles for as long as they keep alternating.
const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(56), max: Duration::from_millis(900) };

/// An owner that has kept its shard this long is considered undisputed, which resets its backoff.
const UNDISPUTED: Duration = Duration::from_secs(10);

pub(crate) struct OwnedShard<S: Shell> {
    epoch: ShardEpoch<S>,
    /// The index of its kind.
    kind: usize,
    store_id: u64,
    epoch_began: Time,
    /// How many consecutive epochs were fenced soon after they began. This determines the backoff.
    disputes: u32,
    /// Whether the shard is already queued for one of its kind's timer permits.
    has_due_timer: bool,
    has_due_job: bool,
}

impl<S: Shell> OwnedShard<S> {
    pub(crate) fn new(
        now: Time,
        id: EpochId,
        shard: Shard,
        kind: usize,
        store_id: u64,
        failover: Failover,
        bounds: Bounds,
    ) -> Self {
        let epoch = ShardEpoch::new(id, shard, now, ObservedCommits::default(), failover, bounds);
        Self {
            epoch,
            kind,
            store_id,
            epoch_began: now,
            disputes: 0,
            has_due_timer: false,
            has_due_job: false,
        }
    }

    pub(crate) fn kind(&self) -> usize {
        self.kind
    }

    pub(crate) fn epoch(&self) -> &ShardEpoch<S> {
        &self.epoch
    }

    pub(crate) fn epoch_mut(&mut self) -> &mut ShardEpoch<S> {
        &mut self.epoch
    }

    pub(crate) fn handle_request(&mut self, cx: &mut Context<'_, S>, arrival: IncomingRequest<S>) {
        let shard = self.epoch.shard();
        let key = Key::new(arrival.request.key.as_bytes());
        if arrival.request.store_id != Some(self.store_id) {
            cx.outputs.respond(arrival.caller, Response::WrongStore(self.store_id));
        } else if key.shard(shard.count()) != shard.number() {
            cx.outputs.respond(arrival.caller, Response::WrongShard(shard.count()));
        } else {
            self.epoch.handle_request(cx, &key, arrival);
        }
    }

    /// Queues the shard for a permit if one of its timers or jobs is due.
    pub(crate) fn poll_due(&mut self, cx: &mut Context<'_, S>) {
        if !self.has_due_timer && self.epoch.has_due_timer(cx) {
            self.has_due_timer = true;
            cx.kind.timers().push_shard(self.epoch.id().shard);
        }
        if !self.has_due_job && self.epoch.has_due_job(cx) {
            self.has_due_job = true;
            cx.kind.jobs().push_shard(self.epoch.id().shard);
        }
    }

    /// Fires a timer, if one is still due now that a permit is available to this shard.
    pub(crate) fn fire_timer(&mut self, cx: &mut Context<'_, S>) {
        self.has_due_timer = false;
        if self.epoch.has_due_timer(cx) {
            self.epoch.fire_timer(cx);
        }
    }

    /// Starts a job, if one is still due now that a permit is available to this shard.
    pub(crate) fn fire_job(&mut self, cx: &mut Context<'_, S>) {
        self.has_due_job = false;
        if self.epoch.has_due_job(cx) {
            self.epoch.fire_job(cx);
        }
    }

    /// [Ends](ShardEpoch::end) the epoch. If the node keeps the shard, it reopens after a backoff.
    pub(crate) fn end_epoch(&mut self, cx: &mut Context<'_, S>, loss: AbortCause) -> Vec<Held<S>> {
        if UNDISPUTED <= cx.now.since(self.epoch_began) {
            self.disputes = 0;
        }
        self.disputes = self.disputes.saturating_add(1);
        self.epoch_began = cx.now + BACKOFF.delay(self.disputes, cx.random);
        let id = EpochId { shard: self.epoch.id().shard, sequence_number: cx.sequencer.next() };
        let observed = self.epoch.take_observed();
        let next = ShardEpoch::new(
            id,
            self.epoch.shard().clone(),
            self.epoch_began,
            observed,
            Failover::No,
            cx.config.bounds,
        );
        mem::replace(&mut self.epoch, next).end(cx, loss)
    }
}
