//! A single PostgreSQL connection, and the translation of its errors into advice.

use std::error::Error as _;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ordu::store::{StoreError, StoreErrorKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Error, Socket};

use crate::session::Session;

/// Parts of the messages with which PgBouncer refuses a login until somebody changes a setting.
///
/// It gives these the same SQLSTATE as its timeouts and limits, which pass. It never translates its
/// messages. Its older versions also relay the server's refusals under that SQLSTATE.
const POOLER_REFUSALS: &[&str] = &[
    "authentication failed",
    "empty password",
    "wrong password type",
    "no such user",
    "no such database",
    "login rejected",
    "no authentication method",
    "SSL required",
    "startup parameter",
    "does not exist",
    "pg_hba.conf",
    "permission denied",
    "not permitted to log in",
];

/// The error source when a call reaches a server from which its partition has moved.
#[derive(Debug)]
pub(crate) struct Moved;

impl fmt::Display for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a partition has moved to another server")
    }
}

impl std::error::Error for Moved {}

pub(crate) struct Connection {
    client: Client,
    session: Session,
    /// Drives the client's I/O. Completes with an error once no further response can be trusted.
    socket: BoxFuture<'static, StoreError>,
}

impl Connection {
    pub(crate) fn new<T: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        (client, mut socket): (Client, tokio_postgres::Connection<Socket, T>),
    ) -> Self {
        let socket = poll_fn(move |context| {
            Poll::Ready(loop {
                match ready!(socket.poll_message(context)) {
                    Some(Ok(AsyncMessage::Notice(notice))) if is_cancelled_wait(&notice) => {
                        break StoreError::new(
                            "the wait for the synchronous standby was cancelled; bring the \
                             standby back online",
                        );
                    }
                    Some(Ok(_)) => (),
                    Some(Err(error)) => break explain(error),
                    None => break StoreError::unavailable("the connection has closed"),
                }
            })
        });
        Self { client, session: Session::default(), socket: socket.boxed() }
    }

    pub(crate) fn is_open(&mut self) -> bool {
        (&mut self.socket).now_or_never().is_none()
    }

    /// Polls `operation` without a waker, right after each poll of the socket. Otherwise the task
    /// would wake itself for each response, and tokio would wake a second thread.
    ///
    /// After an error, the caller must drop the connection.
    pub(crate) async fn run<T>(
        &mut self,
        operation: impl AsyncFnOnce(&Client, &mut Session) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let socket = &mut self.socket;
        let mut operation = pin!(operation(&self.client, &mut self.session));
        // The first poll queues the request.
        if let Some(result) = operation.as_mut().now_or_never() {
            return result.map_err(explain);
        }
        poll_fn(|context| match (socket.poll_unpin(context), operation.as_mut().now_or_never()) {
            // Prefer the operation's error, because the server's last message is more specific.
            (_, Some(Err(error))) => Poll::Ready(Err(explain(error))),
            (Poll::Ready(error), _) => Poll::Ready(Err(error)),
            (Poll::Pending, Some(Ok(result))) => Poll::Ready(Ok(result)),
            (Poll::Pending, None) => Poll::Pending,
        })
        .await
    }
}

/// Returns whether `notice` warns that a wait for the synchronous standby was cancelled.
///
/// The server reports success after this warning, although only the primary has the commit. The
/// warning has no SQLSTATE of its own and its text is localized, so it is recognized by its source
/// location. A Citus coordinator relays it without that location, so every warning from a worker
/// counts.
fn is_cancelled_wait(notice: &DbError) -> bool {
    let is_from_worker = notice.routine() == Some("DefaultCitusNoticeReceiver")
        && notice.parsed_severity() == Some(Severity::Warning);
    is_from_worker
        || notice.file() == Some("syncrep.c")
        || notice.routine() == Some("SyncRepWaitForLSN")
}

pub(crate) fn is_from_tls(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    cause.is_some_and(|cause| cause.is::<rustls::Error>())
}

fn is_refusal_of_pooler(error: &DbError) -> bool {
    // The server's own errors name their routine.
    *error.code() == SqlState::PROTOCOL_VIOLATION
        && error.routine().is_none()
        && POOLER_REFUSALS.iter().any(|refusal| error.message().contains(refusal))
}

/// Adds advice to an error. Omits the URL, and the server's error details, which can quote row
/// data. For that reason, only connection errors keep the original error as their source.
pub(crate) fn explain(error: Error) -> StoreError {
    let Some(error) = error.as_db_error() else {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let advice = match is_from_tls(&error) {
            true => "check the certificates, and the host and the parameters ssl* in the URL",
            false => "check the URL, and that PostgreSQL runs",
        };
        let reason = format!("{error}{cause}; {advice}");
        let is_io = error.source().is_some_and(<dyn std::error::Error>::is::<io::Error>);
        let is_away = error.is_closed() || is_io && !is_from_tls(&error);
        let kind = if is_away { StoreErrorKind::Unavailable } else { StoreErrorKind::Other };
        return StoreError::with_kind(kind, reason).with_source(error);
    };
    if is_refusal_of_pooler(error) {
        let advice = "check the URL with its user and password, and the settings of the pooler";
        return StoreError::new(format!("{}; {advice}", error.message()));
    }
    // A standby refuses a serializable transaction before a procedure can notice the standby.
    let is_standby = error.routine() == Some("GetSerializableTransactionSnapshot");
    let code = if is_standby { "OR001" } else { error.code().code() };
    let advice = match code {
        // `ordu_begin` raises these two.
        "OR001" => "connect to a primary",
        "OR002" => "bring the first one back",
        "OR003" => {
            return StoreError::unavailable(format!(
                "{Moved}; if this lasts, check `metadatasynced` in pg_dist_node"
            ))
            .with_source(Moved);
        }
        "25006" => "connect to a primary that allows writes",
        "28000" | "28P01" => "check the user and the password in the URL, and pg_hba.conf",
        "3D000" => "create the database, or correct the URL",
        "42501" => "grant this right to the user in the URL",
        "3F000" | "42883" => "correct the URL, or restore the tables and the routines ordu_*",
        "53100" => "free some space on the disk of PostgreSQL",
        "53300" => "raise max_connections, or use PgBouncer",
        "55P03" => {
            "look in pg_locks for what locks the tables ordu_*, and check any synchronous standby"
        }
        _ => "see the log of PostgreSQL",
    };
    let kind = match code.split_at(2) {
        ("53", "100") => StoreErrorKind::Full,
        // Broken connections, scarce resources, a server that starts or stops, and locks.
        ("08" | "53" | "57", _) | ("55", "P03") => StoreErrorKind::Unavailable,
        // A standby or a read-only server, as during a failover.
        ("OR", "001") | ("25", "006") => StoreErrorKind::Unavailable,
        _ => StoreErrorKind::Other,
    };
    let failure = StoreError::with_kind(kind, format!("{}; {advice}", error.message()));
    let is_locked = *error.code() == SqlState::LOCK_NOT_AVAILABLE;
    if is_locked { failure.with_source(LockTimeout) } else { failure }
}

/// The source of an error whose transaction was rolled back because it waited too long for a lock.
#[derive(Debug)]
pub(crate) struct LockTimeout;

impl LockTimeout {
    pub(crate) fn has_caused(error: &StoreError) -> bool {
        std::error::Error::source(error).is_some_and(<dyn std::error::Error>::is::<Self>)
    }
}

impl fmt::Display for LockTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another transaction holds the lock")
    }
}

impl std::error::Error for LockTimeout {}
