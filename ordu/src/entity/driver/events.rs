//! Turns the shard machine's events into log lines, metrics and health problems.

use std::fmt::Display;

use ordu_shards::{Event, EventKind};

use crate::node::Node;
use crate::telemetry::drops::Dropped;
use crate::telemetry::log_limiter::counted;

pub(super) fn report(node: &Node, event: &Event) {
    let kind = event.shard.kind();
    let key = event.key.clone().unwrap_or_default();
    let gauges = node.entity_store().gauges();
    let dropped =
        |what, cause: &dyn Display| node.reporter().record_drop(what, kind, &key, cause, 1);
    match &event.kind {
        EventKind::Fenced => gauges.count_fence(),
        EventKind::TurnRolledBack(cause) => dropped(Dropped::Turn, cause),
        EventKind::TurnLost(loss) => {
            dropped(Dropped::Turn, loss);
            gauges.count_lost_turn();
        }
        EventKind::ReplyLost(loss) => dropped(Dropped::Task, loss),
        EventKind::EffectLost(loss) => {
            dropped(Dropped::Message, loss);
            gauges.count_lost_messages(1);
            // It may have been a publication, so subscribers must see a gap.
            node.links().interrupt();
        }
        EventKind::RecordDamaged(reason) => {
            node.record_undecodable(format!("entity {key} of kind {kind:?}: {reason}"));
        }
        EventKind::CallPaused(call) => {
            let limiter = node.reporter().log_limiter();
            counted!(limiter, warn, "a stored call is paused", kind, key = %key, call);
        }
        EventKind::Halted => tracing::error!(parent: None,
            shard = %event.shard,
            "the store has lost acknowledged writes; the shard is halted until an operator \
             accepts the loss"
        ),
        EventKind::LossAccepted => {
            tracing::warn!(
                parent: None,
                shard = %event.shard,
                "an operator has accepted the loss of writes"
            );
        }
        EventKind::Opened { .. }
        | EventKind::TurnBegan { .. }
        | EventKind::TurnEnded { .. }
        | EventKind::TurnStaged { .. }
        | EventKind::DeletionStaged { .. }
        | EventKind::Committed { .. }
        | EventKind::Released => (),
    }
}
