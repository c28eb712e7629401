//! The HTTP API. Any process serves any entity.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::{get, post};
use axum::{BoxError, Json, Router};
use futures_util::{StreamExt as _, stream};
use ordu::error::{NotRunCause, RequestError};
use ordu::{
    CallError, EntityCall, EntityError, LogSubscriber, Name, Node, Position, SubscribeError,
};
use serde::Deserialize;

use crate::cart::{Cart, CartHandle, Items};
use crate::customer::Customer;
use crate::order::{Order, Purchase, Status};
use crate::stock::Stock;

type Failure = (StatusCode, String);

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/carts/{key}", get(show))
        .route("/carts/{key}/items/{article}", post(add))
        .route("/carts/{key}/events", get(watch))
        .route("/orders/{key}", get(status).put(place))
        .route("/orders/{key}/cancel", post(cancel))
        .route("/customers/{key}/orders", get(open_orders))
        .route("/stock/{article}", get(units).post(deliver))
        .with_state(node)
}

async fn show(State(node): State<Node>, Path(key): Path<String>) -> Result<Json<Items>, Failure> {
    let (items, _) = node.entity::<Cart>(key).items().await.map_err(failure)?;
    Ok(Json(items))
}

async fn add(
    State(node): State<Node>,
    Path((key, article)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Json<u64>, Failure> {
    with_key(node.entity::<Cart>(key).add(article), &headers).await.map(Json).map_err(failure)
}

/// Sends the whole cart, and then each change. An error or a shutdown ends the stream. A browser's
/// `EventSource` then connects again with the id of its last event, to any process, and misses
/// nothing.
async fn watch(
    State(node): State<Node>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let cart = node.entity::<Cart>(key);
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let changes = last.map(|last: Position| cart.changes().after(last));
    let events = stream::try_unfold(changes, move |changes| next_event(cart.clone(), changes));
    Sse::new(events.take_until(node.leaving())).keep_alive(KeepAlive::default())
}

type Changes = Option<LogSubscriber<Items>>;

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
            Some(Err(SubscribeError::Position(_) | SubscribeError::Deleted)) => (),
            Some(Err(error)) => return Err(error.into()),
            None => return Ok(None),
        }
    }
    let (items, position) = cart.items().await?;
    Ok(Some((event("cart", position).json_data(items)?, Some(cart.changes().after(position)))))
}

async fn place(
    State(node): State<Node>,
    Path(key): Path<String>,
    Json(purchase): Json<Purchase>,
) -> Result<Json<Status>, Failure> {
    // Both become keys of entities.
    for name in [&purchase.customer, &purchase.article] {
        Name::new(name).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    }
    let status = node.entity::<Order>(key).place(purchase).await.map_err(failure)?;
    status.map(Json).ok_or((StatusCode::CONFLICT, "the order is for another purchase".into()))
}

async fn status(
    State(node): State<Node>,
    Path(key): Path<String>,
) -> Result<Json<Status>, Failure> {
    let status = node.entity::<Order>(key).status().await.map_err(failure)?;
    if status == Status::NotPlaced {
        return Err((StatusCode::NOT_FOUND, "the order does not exist".into()));
    }
    Ok(Json(status))
}

async fn cancel(
    State(node): State<Node>,
    Path(key): Path<String>,
) -> Result<Json<Status>, Failure> {
    let status = node.entity::<Order>(key).cancel().await.map_err(failure)?;
    status.map(Json).map_err(|reason| (StatusCode::NOT_FOUND, reason))
}

async fn open_orders(
    State(node): State<Node>,
    Path(key): Path<String>,
) -> Result<Json<Vec<String>>, Failure> {
    node.entity::<Customer>(key).open_orders().await.map(Json).map_err(failure)
}

async fn units(
    State(node): State<Node>,
    Path(article): Path<String>,
) -> Result<Json<u64>, Failure> {
    node.entity::<Stock>(article).units().await.map(Json).map_err(failure)
}

#[derive(Deserialize)]
struct Delivery {
    units: u32,
    cents_per_unit: u32,
}

async fn deliver(
    State(node): State<Node>,
    Path(article): Path<String>,
    headers: HeaderMap,
    Json(delivery): Json<Delivery>,
) -> Result<Json<u64>, Failure> {
    let call = node.entity::<Stock>(article).deliver(delivery.units, delivery.cents_per_unit);
    with_key(call, &headers).await.map(Json).map_err(failure)
}

/// Requests with the same `Idempotency-Key` take effect once, and get the same response.
fn with_key<E, R>(call: EntityCall<E, R>, headers: &HeaderMap) -> EntityCall<E, R> {
    match headers.get("idempotency-key") {
        Some(key) => call.idempotency_key(key.as_bytes()),
        None => call,
    }
}

/// After 503, the request has changed no state. After 504, it may have taken effect. Then repeat
/// an addition or a delivery only with an idempotency key. The other requests need none.
fn failure(error: EntityError) -> Failure {
    let status = match &error {
        EntityError::NotRun(NotRunCause::Undelivered(cause))
            if matches!(**cause, CallError::Request(RequestError::BadName(_))) =>
        {
            StatusCode::BAD_REQUEST
        }
        EntityError::NotRun(NotRunCause::IdempotencyKeyReused) => StatusCode::UNPROCESSABLE_ENTITY,
        EntityError::NotRun(_) | EntityError::RolledBack { .. } => StatusCode::SERVICE_UNAVAILABLE,
        EntityError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
    };
    (status, error.to_string())
}
