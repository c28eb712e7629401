//! The routes that show and change entities. Only a running node has them.
//!
//! `model/json.rs` turns MessagePack into JSON and back, without the types. `desk.rs` checks the
//! rights, and logs each change.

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

pub(crate) use crate::entities::desk::{Desk, Rights};

/// The largest JSON of one state. Its encoding has up to 2 MiB, and indentation adds much.
const VALUE_BYTES_MAX: usize = 32 << 20;

pub(crate) fn router<S>(desk: Desk) -> Router<S> {
    Router::new()
        .route("/api/kinds", get(reads::kinds))
        .route("/api/keys", get(reads::keys))
        .route("/api/backlog", get(reads::backlog))
        .route("/api/find", get(reads::find))
        .route("/api/entity", get(reads::entity))
        .route("/api/rows", get(reads::rows))
        .route("/api/follow", get(reads::follow))
        .route("/api/state", get(reads::state).post(changes::replace))
        .route("/api/call", post(changes::call))
        .route("/api/repair", post(changes::repair))
        .route("/api/delete-kind", post(changes::delete_kind))
        .route("/api/export", get(export::export))
        .route("/api/import", post(import::import))
        .with_state(Arc::new(desk))
}
