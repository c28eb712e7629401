//! The client of the payment service.

use std::time::Duration;

use async_trait::async_trait;
use axum::BoxError;
use minreq::Request;
use ordu::JobId;
use serde_json::json;
use tokio::task::spawn_blocking;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The real service, or its fake in a simulation.
#[async_trait]
pub(crate) trait Payments: Send + Sync {
    /// Returns whether the service accepts the charge. After an error, it may have done so.
    async fn charge(&self, id: JobId, order: &str, cents: u64) -> Result<bool, BoxError>;

    /// Undoes the charge `id`. If it has not arrived yet, the service refuses it later.
    async fn refund(&self, id: JobId) -> Result<(), BoxError>;
}

pub(crate) struct HttpPayments {
    pub url: String,
}

#[async_trait]
impl Payments for HttpPayments {
    async fn charge(&self, id: JobId, order: &str, cents: u64) -> Result<bool, BoxError> {
        let request = minreq::put(format!("{}/charges/{id}", self.url))
            .with_header("Content-Type", "application/json")
            .with_body(json!({ "order": order, "cents": cents }).to_string());
        match send(request).await? {
            200 => Ok(true),
            402 => Ok(false),
            status => Err(format!("the charge has failed with the status {status}").into()),
        }
    }

    async fn refund(&self, id: JobId) -> Result<(), BoxError> {
        match send(minreq::put(format!("{}/refunds/{id}", self.url))).await? {
            200 => Ok(()),
            status => Err(format!("the refund has failed with the status {status}").into()),
        }
    }
}

/// Returns the status of the response.
async fn send(request: Request) -> Result<u16, BoxError> {
    let response = spawn_blocking(|| request.with_timeout(TIMEOUT.as_secs()).send()).await??;
    Ok(response.status_code)
}
