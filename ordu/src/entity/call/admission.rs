//! Lets a call wait until its node has capacity for it. [`ordu_shards::Admission`] makes the
//! decisions.

use std::sync::MutexGuard;
use std::time::Duration;
use std::{iter, mem};

use ordu_core::Time;
use ordu_shards::QueuePosition;

use crate::entity::node_state::AdmissionState;
use crate::entity::store::Key;
use crate::node::Node;
use crate::util::locks::lock;

/// A call's permit, or its position in the admission queue. Dropping this value releases either, so
/// a cancelled call leaks nothing.
pub(super) struct Permit<'a> {
    node: &'a Node,
    bytes: usize,
    /// Set if the call has had to wait.
    position: Option<QueuePosition>,
    /// When the last response arrived, and the queueing delay that it has shown.
    sample: Option<(Time, Duration)>,
}

impl<'a> Permit<'a> {
    /// Returns `None` if the node is overloaded, or has stopped.
    pub(super) async fn acquire(
        node: &'a Node,
        kind: &str,
        key: &Key,
        bytes: usize,
        deadline: Time,
    ) -> Option<Self> {
        let (position, until, admitted, was_ticking) = {
            let mut state = state_of(node);
            if state.machine.try_admit(bytes) {
                return Some(Self { node, bytes, position: None, sample: None });
            }
            let (caller, admitted) = oneshot::async_channel();
            let (position, until) =
                state.machine.enqueue(node.runtime().now(), kind, key, bytes, deadline, caller)?;
            (position, until, admitted, mem::replace(&mut state.is_ticking, true))
        };
        let permit = Self { node, bytes, position: Some(position), sample: None };
        if !was_ticking {
            node.runtime().spawn(Box::pin(tick_while_calls_wait(node.clone())));
        }
        node.scheduler().limit(until, admitted).await.map(|_| permit)
    }

    pub(super) fn record(&mut self, now: Time, delay: Option<Duration>) {
        self.sample = delay.map(|delay| (now, delay));
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = state_of(self.node);
        if self.position.and_then(|position| state.machine.cancel(position)).is_none() {
            // A cancelled call can be dropped after its runtime, so it must not read the clock.
            let (now, delay) = self.sample.unzip();
            state.machine.finish(now.unwrap_or(Time::ZERO), self.bytes, delay);
            wake_admitted(state);
        }
    }
}

async fn tick_while_calls_wait(node: Node) {
    while let Some(at) = next_tick(&node) {
        node.runtime().sleep_until(at).await;
        let now = node.runtime().now();
        let delay = node.entity_store().local_shards().map(|shards| shards.store_delay(now));
        let mut state = state_of(&node);
        state.machine.tick(now, delay.unwrap_or_default());
        wake_admitted(state);
    }
}

fn next_tick(node: &Node) -> Option<Time> {
    let mut state = state_of(node);
    let next = state.machine.poll_timeout();
    state.is_ticking = next.is_some();
    next
}

fn wake_admitted(mut state: MutexGuard<'_, AdmissionState>) {
    let admitted = Vec::from_iter(iter::from_fn(|| state.machine.poll_admitted()));
    drop(state);
    for caller in admitted {
        // If the caller has just given up, its permit frees the place.
        caller.send(()).ok();
    }
}

fn state_of(node: &Node) -> MutexGuard<'_, AdmissionState> {
    lock(node.entity_store().admission())
}
