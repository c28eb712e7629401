//! Describes a stored call for the health report.

use ordu_core::{Blob, WallTime};
use ordu_shards::CallView;

use crate::entity::telemetry::gauges::EntityGauges;
use crate::telemetry::entity_reports::StuckCall;

pub(crate) fn describe(call: &CallView, now: WallTime, gauges: &EntityGauges) -> StuckCall {
    StuckCall {
        kind: call.entity.kind.to_string(),
        key: String::from_utf8_lossy(call.entity.key.bytes()).into_owned(),
        id: call.id_text(),
        role: call.role.to_string(),
        what: call.to_string(),
        peer: peer_of(call),
        state: call.state.to_string(),
        age: now.since(call.due),
        attempts: call.attempts,
        backlog: gauges.backlog_of(call),
        has_failed: call.last_error.is_some(),
        cause: call.reason().to_owned(),
    }
}

pub(crate) fn peer_of(call: &CallView) -> Option<(String, Blob)> {
    call.peer.as_ref().map(|peer| (peer.kind.to_string(), peer.key.bytes().clone()))
}
