//! The HTTP API. Any process serves any cart.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::{get, post};
use axum::{BoxError, Json, Router};
use futures_util::stream;
use ordu::{CallError, FollowError, Follower, Node, Position, RequestError};

use crate::cart::{Cart, CartHandle, Items};

type Failure = (StatusCode, String);

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/carts/{key}", get(show))
        .route("/carts/{key}/items/{article}", post(add))
        .route("/carts/{key}/events", get(watch))
        .with_state(node)
}

async fn show(State(node): State<Node>, Path(key): Path<String>) -> Result<Json<Items>, Failure> {
    let (items, _) = node.entity::<Cart>(key).items().await.map_err(failure)?;
    Ok(Json(items))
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

/// Sends the whole cart, and then each change. An error ends the stream. A browser's `EventSource`
/// then connects again with the id of its last event, to any process, and misses nothing.
async fn watch(
    State(node): State<Node>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let cart = node.entity::<Cart>(key);
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let changes = last.map(|last: Position| cart.changes().after(last));
    let events = stream::try_unfold(changes, move |changes| next_event(cart.clone(), changes));
    Sse::new(events).keep_alive(KeepAlive::default())
}

type Changes = Option<Follower<Items>>;

async fn next_event(
    cart: CartHandle,
    changes: Changes,
) -> Result<Option<(Event, Changes)>, BoxError> {
    let event = |name, position: Position| Event::default().event(name).id(position.to_string());
    if let Some(mut changes) = changes {
        match changes.next().await {
            Some(Ok((position, change))) => {
                return Ok(Some((event("change", position).json_data(change)?, Some(changes))));
            }
            // The cart has expired, or has dropped the next change.
            Some(Err(FollowError::Position(_))) => (),
            Some(Err(error)) => return Err(error.into()),
            None => return Ok(None),
        }
    }
    let (items, position) = cart.items().await?;
    Ok(Some((event("cart", position).json_data(items)?, Some(cart.changes().after(position)))))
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
