//! The connection pool. Each operation owns and polls its socket, so dropping an operation closes
//! its connection. A general-purpose pool would hand that connection out again while the server is
//! still working on the abandoned query.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use ordu::store::StoreError;
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tokio_postgres::{Client, Error};

use crate::connection::Connection;
use crate::connector::Connector;
use crate::session::Session;

const DEFAULT_SIZE: usize = 6;

/// How long an operation that cannot open a new connection waits for a busy one.
const SHARING_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    connector: Connector,
    size: usize,
    /// Each running operation holds one.
    permits: Semaphore,
    idle: Mutex<Vec<Connection>>,
    /// Each operation with a connection holds a clone.
    busy: Arc<()>,
    returned: Notify,
}

/// A guard that closes all idle connections when an operation fails or is cancelled. They are
/// probably broken too, and each could cost another timeout.
struct Suspicion<'a>(&'a Pool);

impl Pool {
    pub(crate) fn new(connector: Connector) -> Self {
        Self {
            connector,
            size: DEFAULT_SIZE,
            permits: Semaphore::new(DEFAULT_SIZE),
            idle: Mutex::default(),
            busy: Arc::default(),
            returned: Notify::new(),
        }
    }

    /// Returns an empty pool with the same settings, which connects to `address` if one is given.
    pub(crate) fn sibling(&self, address: Option<(&str, u16)>) -> Self {
        let connector = match address {
            Some((host, port)) => self.connector.for_host(host, port),
            None => self.connector.clone(),
        };
        let permits = Semaphore::new(self.size.min(Semaphore::MAX_PERMITS));
        Self { size: self.size, permits, ..Self::new(connector) }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn connector_mut(&mut self) -> &mut Connector {
        &mut self.connector
    }

    pub(crate) fn resize(&mut self, size: usize) -> Result<(), StoreError> {
        if size == 0 {
            return Err(StoreError::new("its `max_connections` is 0; allow at least one"));
        }
        self.size = size;
        self.permits = Semaphore::new(size.min(Semaphore::MAX_PERMITS));
        Ok(())
    }

    /// `operation` may only await the client, because it is polled without a waker.
    pub(crate) async fn run<T>(
        &self,
        operation: impl AsyncFnOnce(&Client, &mut Session) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let _permit = self.permits.acquire().await;
        self.run_at_once(operation).await
    }

    /// Like [`run`](Self::run), but ignores the pool's size limit.
    pub(crate) async fn run_at_once<T>(
        &self,
        operation: impl AsyncFnOnce(&Client, &mut Session) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let mut connection = match self.reuse() {
            Some(connection) => connection,
            None => self.connect().boxed().await?,
        };
        let _busy = Arc::clone(&self.busy);
        let suspicion = Suspicion(self);
        let result = connection.run(operation).await?;
        std::mem::forget(suspicion);
        self.idle().push(connection);
        self.returned.notify_one();
        Ok(result)
    }

    /// Opens a connection. If that fails, waits briefly for a busy one, because a server at its
    /// connection limit still serves the existing connections.
    async fn connect(&self) -> Result<Connection, StoreError> {
        let error = match self.connector.connect().await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let share = async {
            loop {
                let is_busy = 1 < Arc::strong_count(&self.busy);
                let connection = self.reuse();
                if connection.is_some() || !is_busy {
                    return connection;
                }
                self.returned.notified().await;
            }
        };
        timeout(SHARING_WAIT, share).await.ok().flatten().ok_or(error)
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
