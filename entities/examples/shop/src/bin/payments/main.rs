//! A payment service for the shop to call. It is slow and flaky, and keeps its books in memory.
//!
//! | request | response |
//! |---|---|
//! | `PUT /charges/{id}` | 200, or 402 if it is declined. An id is charged at most once. |
//! | `PUT /refunds/{id}` | 200, also before the charge, which is then declined. |
//! | `GET /books` | All payments. |
//!
//! The first two also fail with 500, before or after their effect.

mod books;

use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use axum::{Json, Router};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::books::{Books, Charge};

const MAX_DELAY_MS: u64 = 2_000;
/// Longer than the shop waits, so the request takes effect after its caller has given up.
const STALL_MS: u64 = 12_000;

#[derive(Clone, Default, Serialize)]
struct Service {
    payments: Books,
    /// The number of requests that can still change the payments.
    pending: usize,
}

type SharedService = Arc<Mutex<Service>>;

#[tokio::main]
async fn main() -> io::Result<()> {
    let address = env::var("PAYMENTS_HTTP").unwrap_or_else(|_| "127.0.0.1:8090".into());
    let listener = TcpListener::bind(address).await?;
    eprintln!("the books are at http://{}/books", listener.local_addr()?);
    let app = Router::new()
        .route("/charges/{id}", put(charge))
        .route("/refunds/{id}", put(refund))
        .route("/books", get(show))
        .with_state(SharedService::default());
    axum::serve(listener, app).await
}

async fn charge(
    State(service): State<SharedService>,
    Path(id): Path<String>,
    Json(charge): Json<Charge>,
) -> StatusCode {
    run_unreliably(service, |books| {
        if books.charge(id, charge) { StatusCode::OK } else { StatusCode::PAYMENT_REQUIRED }
    })
    .await
}

async fn refund(State(service): State<SharedService>, Path(id): Path<String>) -> StatusCode {
    run_unreliably(service, |books| {
        books.refund(id);
        StatusCode::OK
    })
    .await
}

async fn show(State(service): State<SharedService>) -> Json<Service> {
    Json(service.lock().await.clone())
}

/// Runs `effect` after a delay. One request in ten stalls, one fails before the effect, and one
/// after it.
async fn run_unreliably(
    service: SharedService,
    effect: impl FnOnce(&mut Books) -> StatusCode + Send + 'static,
) -> StatusCode {
    const FAILURE: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;
    let one_in_ten = || fastrand::u8(..10) == 0;
    // The task goes on if the caller closes its connection.
    let request = tokio::spawn(async move {
        service.lock().await.pending += 1;
        let delay = if one_in_ten() { STALL_MS } else { fastrand::u64(..MAX_DELAY_MS) };
        sleep(Duration::from_millis(delay)).await;
        let mut service = service.lock().await;
        service.pending -= 1;
        let status = if one_in_ten() { FAILURE } else { effect(&mut service.payments) };
        if one_in_ten() { FAILURE } else { status }
    });
    request.await.unwrap_or(FAILURE)
}
