//! The routes that show and change entities.
//!
//! `model/json.rs` turns MessagePack into JSON and back, without the types. `gateway.rs` limits the
//! concurrent requests, and logs each change.

mod calls;
mod changes;
mod export;
mod gateway;
mod history;
mod import;
mod lines;
mod list;
mod reads;
mod views;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

use crate::access::{AccessLevel, restricted};
use crate::entities::gateway::Gateway;
use crate::live::Live;

/// The largest JSON of one state. Its encoding has up to 2 MiB, and indentation adds much.
const VALUE_BYTES_MAX: usize = 32 << 20;

pub(crate) fn router<S>(live: Arc<Live>, allows_private_timers: bool) -> Router<S> {
    let routes = [
        ("/api/kinds", AccessLevel::Monitor, get(reads::kinds)),
        ("/api/list", AccessLevel::Read, get(list::list)),
        ("/api/backlog", AccessLevel::Read, get(reads::backlog)),
        ("/api/find", AccessLevel::Read, get(reads::find)),
        ("/api/entity", AccessLevel::Read, get(reads::entity)),
        ("/api/history", AccessLevel::Read, get(history::history)),
        ("/api/steps", AccessLevel::Read, get(reads::steps)),
        ("/api/rows", AccessLevel::Read, get(reads::rows)),
        ("/api/follow", AccessLevel::Read, get(reads::follow)),
        ("/api/state", AccessLevel::Read, get(reads::state)),
        ("/api/export", AccessLevel::Read, get(export::export)),
        ("/api/state", AccessLevel::Operator, post(changes::replace)),
        ("/api/call", AccessLevel::Call, post(calls::call)),
        ("/api/subscribe", AccessLevel::Call, post(calls::subscribe)),
        ("/api/plan-run", AccessLevel::Operator, post(calls::plan_run)),
        ("/api/repair", AccessLevel::Operator, post(changes::repair)),
        ("/api/correct-call", AccessLevel::Operator, post(changes::correct_call)),
        ("/api/pause-calls", AccessLevel::Operator, post(changes::pause_calls)),
        ("/api/resume-calls", AccessLevel::Operator, post(changes::resume_calls)),
        ("/api/delete-kind", AccessLevel::Operator, post(changes::delete_kind)),
        ("/api/import", AccessLevel::Operator, post(import::import)),
    ];
    restricted(routes).with_state(Arc::new(Gateway::new(live, allows_private_timers)))
}
