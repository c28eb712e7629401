//! The connections. An operation owns its socket and polls it, so a dropped operation closes it.
//! The usual pools would hand that connection out again, while it still waits for its answer.

use std::error::Error as _;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ordu::store::StoreError;
#[cfg(feature = "tls")]
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio::sync::Semaphore;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::{Client, Config, Error, NoTls};

const CONNECTIONS_MAX: usize = 6;

pub(crate) struct Pool {
    config: Config,
    /// `None` trusts the certificates of the system.
    #[cfg(feature = "tls")]
    roots: Option<Vec<CertificateDer<'static>>>,
    /// Each running operation holds one.
    permits: Semaphore,
    idle: Mutex<Vec<Connection>>,
}

struct Connection {
    client: Client,
    /// Does the I/O of the client, and ends with the connection.
    socket: Socket,
}

type Socket = BoxFuture<'static, Result<(), Error>>;

/// Closes the idle connections when it is dropped. They probably share the fate of a failed one,
/// and each could cost another timeout.
struct Suspicion<'a>(&'a Pool);

impl Pool {
    pub(crate) fn new(url: &str) -> Result<Self, StoreError> {
        // The error of the parser can quote a part of the password.
        let config = url.replace("sslmode=verify-full", "sslmode=require").parse::<Config>().ok();
        let Some(mut config) = config.filter(|_| url.starts_with("postgres")) else {
            return Err(StoreError::new(
                "its URL is invalid or has an unknown parameter; write \
                 postgres://user:password@host:port/database, and percent-encode the password",
            ));
        };
        if config.get_ssl_mode() == SslMode::Require && !cfg!(feature = "tls") {
            let advice = "its URL requires TLS; enable the feature `tls` of ordu-store-postgres";
            return Err(StoreError::new(advice));
        }
        if config.get_application_name().is_none() {
            config.application_name("ordu");
        }
        if 1 < config.get_hosts().len() {
            let timeout = config.get_connect_timeout().copied().unwrap_or(Duration::from_secs(1));
            config.target_session_attrs(TargetSessionAttrs::ReadWrite).connect_timeout(timeout);
        }
        Ok(Self {
            config,
            #[cfg(feature = "tls")]
            roots: None,
            permits: Semaphore::new(CONNECTIONS_MAX),
            idle: Mutex::default(),
        })
    }

    /// `operation` must wait for nothing but the client.
    pub(crate) async fn run<T>(
        &self,
        operation: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let _permit = self.permits.acquire().await;
        let Connection { client, mut socket } = match self.reuse() {
            Some(connection) => connection,
            None => Box::pin(self.connect()).await.map_err(explain)?,
        };
        let suspicion = Suspicion(self);
        let result = drive(operation(&client), &mut socket).await?;
        std::mem::forget(suspicion);
        self.idle().push(Connection { client, socket });
        Ok(result)
    }

    fn reuse(&self) -> Option<Connection> {
        loop {
            let mut connection = self.idle().pop()?;
            if (&mut connection.socket).now_or_never().is_none() {
                return Some(connection);
            }
        }
    }

    async fn connect(&self) -> Result<Connection, Error> {
        #[cfg(feature = "tls")]
        if self.config.get_ssl_mode() == SslMode::Require {
            let (client, socket) = self.config.connect(self.connector()).await?;
            return Ok(Connection { client, socket: socket.boxed() });
        }
        let (client, socket) = self.config.connect(NoTls).await?;
        Ok(Connection { client, socket: socket.boxed() })
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(feature = "tls")]
impl Pool {
    pub(crate) fn trust(mut self, pem: &[u8]) -> Result<Self, StoreError> {
        let roots = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let roots = roots.ok().filter(|roots| !roots.is_empty());
        let advice = "its root certificates are invalid; pass the content of a PEM file";
        self.roots = Some(roots.ok_or(StoreError::new(advice))?);
        self.config.ssl_mode(SslMode::Require);
        Ok(self)
    }

    fn connector(&self) -> tokio_postgres_rustls::MakeRustlsConnect {
        static SYSTEM: std::sync::LazyLock<Vec<CertificateDer<'static>>> =
            std::sync::LazyLock::new(|| rustls_native_certs::load_native_certs().certs);
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(self.roots.clone().unwrap_or_else(|| SYSTEM.clone()));
        #[allow(deprecated, reason = "ring has no post-quantum algorithms, but it builds quickly")]
        let provider = rustls::crypto::ring::default_provider();
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        tokio_postgres_rustls::MakeRustlsConnect::new(config)
    }
}

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.idle().clear();
    }
}

/// Polls `operation` without a waker, each time after the `socket` that brings its answers.
/// Otherwise the task would wake itself for each answer, and tokio would wake a second thread.
async fn drive<T>(
    operation: impl Future<Output = Result<T, Error>>,
    socket: &mut Socket,
) -> Result<T, StoreError> {
    let mut operation = pin!(operation);
    // The first poll queues the request.
    if let Some(result) = operation.as_mut().now_or_never() {
        return result.map_err(explain);
    }
    poll_fn(|context| match (socket.poll_unpin(context), operation.as_mut().now_or_never()) {
        // The last message of the server has the better reason.
        (_, Some(Err(error))) | (Poll::Ready(Err(error)), _) => Poll::Ready(Err(explain(error))),
        (Poll::Ready(Ok(())), _) => Poll::Ready(Err(StoreError::new("the connection has closed"))),
        (Poll::Pending, Some(Ok(result))) => Poll::Ready(Ok(result)),
        (Poll::Pending, None) => Poll::Pending,
    })
    .await
}

/// Leaves out the URL, and the details of the server, which can quote a row. So only a failure
/// of the connection has a source.
pub(crate) fn explain(error: Error) -> StoreError {
    let Some(error) = error.as_db_error() else {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let reason = format!("{error}{cause}; check the URL, and that PostgreSQL runs");
        return StoreError::new(reason).with_source(error);
    };
    let advice = match error.code().code() {
        // `ordu_begin` raises these two.
        "OR001" => "connect to a primary",
        "OR002" => "bring the first one back",
        "25006" => "connect to a primary that allows writes",
        "28000" | "28P01" => "check the user and the password in the URL, and pg_hba.conf",
        "3D000" => "create the database, or correct the URL",
        "42501" => "grant this right to the user in the URL",
        "42883" => "correct the URL, or restore the tables and the routines ordu_*",
        "53100" => "free some space on the disk of PostgreSQL",
        "53300" => "raise max_connections, or use PgBouncer",
        "55P03" => "look in pg_locks for a session that locks the tables ordu_*",
        _ => "see the log of PostgreSQL",
    };
    StoreError::new(format!("{}; {advice}", error.message()))
}
