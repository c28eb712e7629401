//! An HTTP server with a bounded number of connections.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::serve::Listener;
use futures_util::TryFutureExt;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::http::JSON_LINES;

/// The maximum number of connections. The console shares the file descriptors with its node.
const CONNECTIONS_MAX: usize = 128;
/// How long a connection may take to send the head of its next request, and its maximum size.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 64 << 10;

/// A console that is being served. Dropping it does not stop the server.
#[derive(Clone, Debug)]
pub struct Server {
    address: SocketAddr,
    /// Tells the task to stop. The task drops its receiver last.
    stop: watch::Sender<()>,
}

impl Server {
    pub(crate) fn start(listener: TcpListener, address: SocketAddr, router: Router) -> Self {
        let (stop, mut stopped) = watch::channel(());
        tokio::spawn(async move { accept(listener, router, &mut stopped).await });
        Self { address, stop }
    }

    /// Returns the address on which the server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Returns the URL of the page on this machine. It ends with a slash, and contains no token.
    pub fn url(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            let v4 = Ipv4Addr::LOCALHOST.into();
            let v6 = Ipv6Addr::LOCALHOST.into();
            address.set_ip(if address.is_ipv4() { v4 } else { v6 });
        }
        format!("http://{address}/")
    }

    /// Closes the port and all connections, and drops the console with its handle of the node.
    /// Requests in progress get no response. The node is not affected.
    pub async fn stop(&self) {
        self.stop.send_replace(());
        self.stop.closed().await;
    }
}

async fn accept(mut listener: TcpListener, router: Router, stopped: &mut watch::Receiver<()>) {
    let mut open = Vec::<Connection>::new();
    loop {
        let (socket, _) = tokio::select! {
            biased;
            Ok(()) = stopped.changed() => break,
            // Pauses and tries again after an error.
            accepted = Listener::accept(&mut listener) => accepted,
        };
        open.retain(|connection| !connection.task.is_finished());
        // The newest connection is always accepted, so idle ones cannot keep a probe out.
        if CONNECTIONS_MAX <= open.len() {
            let oldest =
                open.iter().position(|connection| !connection.is_in_use.load(Ordering::Relaxed));
            open.remove(oldest.unwrap_or(0)).close().await;
        }
        open.push(Connection::start(socket, router.clone()));
    }
    for connection in open {
        connection.close().await;
    }
}

struct Connection {
    task: JoinHandle<()>,
    /// Whether a request is in progress, or its response is a stream. A client without access is
    /// refused at once, so it cannot push out an import or a page.
    is_in_use: Arc<AtomicBool>,
}

impl Connection {
    fn start(socket: TcpStream, router: Router) -> Self {
        let is_in_use = Arc::<AtomicBool>::default();
        let router = TowerToHyperService::new(router);
        let flag = Arc::clone(&is_in_use);
        let service = service_fn(move |request| {
            let flag = Arc::clone(&flag);
            flag.store(true, Ordering::Relaxed);
            router.call(request).inspect_ok(move |response| {
                let kind = response.headers().get(CONTENT_TYPE);
                let streams = |kind| kind == "text/event-stream" || kind == JSON_LINES;
                flag.store(kind.is_some_and(streams), Ordering::Relaxed);
            })
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), service);
        // An error concerns only the client.
        Self { task: tokio::spawn(async { drop(connection.await) }), is_in_use }
    }

    /// Returns when the socket is closed.
    async fn close(self) {
        self.task.abort();
        drop(self.task.await);
    }
}
