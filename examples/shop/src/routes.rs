//! The HTTP API. Any process serves any cart.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::{get, post};
use axum::{BoxError, Json, Router};
use futures_util::{StreamExt, stream};
use ordu::{CallError, Node, RequestError};

use crate::cart::{Cart, Items};

type Failure = (StatusCode, String);

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/carts/{key}", get(show))
        .route("/carts/{key}/items/{article}", post(add))
        .route("/carts/{key}/events", get(watch))
        .with_state(node)
}

async fn show(State(node): State<Node>, Path(key): Path<String>) -> Result<Json<Items>, Failure> {
    node.entity::<Cart>(key).items().await.map(Json).map_err(failure)
}

/// Requests with the same `Idempotency-Key` take effect once, and get the same response.
async fn add(
    State(node): State<Node>,
    Path((key, article)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Json<u64>, Failure> {
    let mut call = node.entity::<Cart>(key).add(article);
    if let Some(id) = headers.get("idempotency-key") {
        call = call.idempotency_key(id.as_bytes());
    }
    call.await.map(Json).map_err(failure)
}

/// Sends the items at once, after each change, and after a gap that may hide a change. An error
/// ends the stream, and a browser's `EventSource` then connects again.
async fn watch(
    State(node): State<Node>,
    Path(key): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    let changes = node.groups("default").subscribe::<()>(&key).await;
    let changes = changes.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let cart = node.entity::<Cart>(key);
    let events = stream::iter([Ok(())])
        .chain(changes)
        .then(move |_| cart.items().into_future())
        .map(|items| Ok::<_, BoxError>(Event::default().json_data(items?)?));
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

/// After 503, the request has changed no state. After 504, repeat it only with an idempotency key.
fn failure(error: CallError) -> Failure {
    let status = if matches!(error, CallError::Request(RequestError::BadName(_))) {
        StatusCode::BAD_REQUEST
    } else if error == CallError::IdempotencyKeyReused {
        StatusCode::UNPROCESSABLE_ENTITY
    } else if error.is_safe_to_retry() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::GATEWAY_TIMEOUT
    };
    (status, error.to_string())
}
