//! The sockets of a runtime, so that a simulation can replace them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ordu_core::transport::Runtime;
use tokio::io::{AsyncRead, AsyncWrite};

/// A runtime with TCP sockets.
///
/// Streams must send flushed bytes immediately, without Nagle's algorithm. The transport flushes a
/// stream after every write, and drops both halves to close the connection.
pub trait Net: Runtime {
    /// A TCP connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;
    /// A TCP listener.
    type Listener: Send + Sync + 'static;

    /// Listens at `address`. Returns the listener and its actual address, including the port.
    fn bind(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<(Self::Listener, SocketAddr)>> + Send;

    /// Waits for the next connection. The transport does not call this method concurrently.
    fn accept(
        &self,
        listener: &Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Returns the IP addresses with ports that `address` stands for. The transport then tries all
    /// of them. By default, returns `address` itself, which leaves the name to [`Net::connect`].
    ///
    /// # Errors
    ///
    /// The kind must be [`io::ErrorKind::NotFound`] if, and only if, the host does not exist.
    fn resolve(&self, address: &str) -> impl Future<Output = io::Result<Vec<String>>> + Send {
        std::future::ready(Ok(vec![address.to_owned()]))
    }

    /// Connects to `address`, which is a host name or an IP address, with a port.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Moves a connection to this runtime from the one that has accepted it. By default, returns
    /// the connection unchanged.
    ///
    /// # Errors
    ///
    /// Fails if this runtime cannot watch the connection.
    fn adopt(&self, stream: Self::Stream) -> io::Result<Self::Stream> {
        Ok(stream)
    }

    /// Splits a connection into two halves, which different tasks use. By default, the halves share
    /// a lock, so a task can block a thread while the other task reads or writes.
    fn split(
        stream: Self::Stream,
    ) -> (impl AsyncRead + Send + Unpin + 'static, impl AsyncWrite + Send + Unpin + 'static) {
        tokio::io::split(stream)
    }
}

/// Returns the result of `work`, or `None` if it takes longer than `limit`.
pub(crate) async fn within<T>(
    net: &impl Net,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    // Create the timer only if `work` has to wait. Most writes complete at once.
    let late = async { net.sleep_until(net.now() + limit).await };
    tokio::select! {
        biased;
        done = work => Some(done),
        () = late => None,
    }
}
