//! The routes that show and change entities. Only a running node has them.
//!
//! `model/json.rs` turns MessagePack into JSON and back, without the types. `desk.rs` limits the
//! concurrent requests, and logs each change.

mod changes;
mod desk;
mod export;
mod import;
mod lines;
mod reads;
mod views;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

use crate::entities::desk::Desk;
use crate::live::Live;
use crate::rights::{Right, Rights};

/// The largest JSON of one state. Its encoding has up to 2 MiB, and indentation adds much.
const VALUE_BYTES_MAX: usize = 32 << 20;

pub(crate) fn router<S>(live: Option<Arc<Live>>, rights: Rights) -> Router<S> {
    let routes = [
        ("/api/kinds", Right::View, get(reads::kinds)),
        ("/api/keys", Right::EntityReads, get(reads::keys)),
        ("/api/backlog", Right::EntityReads, get(reads::backlog)),
        ("/api/find", Right::EntityReads, get(reads::find)),
        ("/api/entity", Right::EntityReads, get(reads::entity)),
        ("/api/rows", Right::EntityReads, get(reads::rows)),
        ("/api/follow", Right::EntityReads, get(reads::follow)),
        ("/api/state", Right::EntityReads, get(reads::state)),
        ("/api/export", Right::EntityReads, get(export::export)),
        ("/api/state", Right::EntityChanges, post(changes::replace)),
        ("/api/call", Right::EntityChanges, post(changes::call)),
        ("/api/repair", Right::EntityChanges, post(changes::repair)),
        ("/api/correct-call", Right::EntityChanges, post(changes::correct_call)),
        ("/api/pause-calls", Right::EntityChanges, post(changes::pause_calls)),
        ("/api/resume-calls", Right::EntityChanges, post(changes::resume_calls)),
        ("/api/delete-kind", Right::EntityChanges, post(changes::delete_kind)),
        ("/api/import", Right::EntityChanges, post(import::import)),
    ];
    rights.router(routes).with_state(Arc::new(Desk::new(live, rights)))
}
