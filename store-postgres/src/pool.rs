//! The connections. An operation owns its socket and polls it, so a dropped operation closes it.
//! The usual pools would hand that connection out again, while it still waits for its answer.

use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use ordu::store::StoreError;
use tokio::sync::Semaphore;
use tokio_postgres::{Client, Error};

use crate::connection::Connection;
use crate::connector::Connector;

const DEFAULT_SIZE: usize = 6;

pub(crate) struct Pool {
    connector: Connector,
    /// Each running operation holds one.
    permits: Semaphore,
    idle: Mutex<Vec<Connection>>,
}

/// Closes the idle connections when it is dropped. They probably share the fate of a failed one,
/// and each could cost another timeout.
struct Suspicion<'a>(&'a Pool);

impl Pool {
    pub(crate) fn new(connector: Connector) -> Self {
        Self { connector, permits: Semaphore::new(DEFAULT_SIZE), idle: Mutex::default() }
    }

    pub(crate) fn connector_mut(&mut self) -> &mut Connector {
        &mut self.connector
    }

    pub(crate) fn resize(&mut self, size: usize) -> Result<(), StoreError> {
        if size == 0 {
            return Err(StoreError::new("its `max_connections` is 0; allow at least one"));
        }
        self.permits = Semaphore::new(size.min(Semaphore::MAX_PERMITS));
        Ok(())
    }

    /// `operation` must wait for nothing but the client.
    pub(crate) async fn run<T>(
        &self,
        operation: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let _permit = self.permits.acquire().await;
        self.run_at_once(operation).await
    }

    /// Like [`run`](Self::run), beyond the size of the pool.
    pub(crate) async fn run_at_once<T>(
        &self,
        operation: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let mut connection = match self.reuse() {
            Some(connection) => connection,
            None => self.connector.connect().boxed().await?,
        };
        let suspicion = Suspicion(self);
        let result = connection.run(operation).await?;
        std::mem::forget(suspicion);
        self.idle().push(connection);
        Ok(result)
    }

    fn reuse(&self) -> Option<Connection> {
        loop {
            let mut connection = self.idle().pop()?;
            if connection.is_open() {
                return Some(connection);
            }
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.idle().clear();
    }
}
