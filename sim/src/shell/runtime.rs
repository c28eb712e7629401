//! The runtime and the network of a simulated node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::UNIX_EPOCH;

use madsim::net::{TcpListener, TcpStream};
use madsim::rand::{self, RngCore};
use madsim::runtime::{Handle, NodeHandle};
use madsim::time::TimeHandle;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use ordu_transport_tcp::Net;

use crate::shell::outside::outside_node;
use crate::shell::timer::sleep_until;
use crate::shell::tokio_bridge::TokioBridge;

/// The clock, tasks, randomness and sockets of one simulated machine.
///
/// Create one value per incarnation, on its machine. All tasks that it spawns end with that
/// incarnation.
#[derive(Clone)]
pub struct MadsimRuntime {
    node: NodeHandle,
    wall_offset_ms: Arc<AtomicI64>,
    tokio: Option<TokioBridge>,
}

impl MadsimRuntime {
    /// Returns the runtime of the machine that the caller runs on.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation.
    pub fn current() -> Self {
        let node = Handle::current().get_node(madsim::plugin::node());
        let node = node.expect("the caller runs on a simulated machine");
        Self { node, wall_offset_ms: Arc::default(), tokio: None }
    }

    /// Returns the runtime of [`spawn`](crate::shell::spawn). Panics like
    /// [`current`](Self::current).
    pub fn outside() -> Self {
        Self { node: outside_node(), wall_offset_ms: Arc::default(), tokio: None }
    }

    /// Makes the wall clock follow an offset.
    #[must_use]
    pub fn with_wall_offset(self, wall_offset_ms: Arc<AtomicI64>) -> Self {
        Self { wall_offset_ms, ..self }
    }

    /// Lets all tasks use the timers and the tasks of `tokio`.
    pub(super) fn with_tokio(self, tokio: Option<TokioBridge>) -> Self {
        Self { tokio, ..self }
    }
}

impl Runtime for MadsimRuntime {
    fn spawn(&self, task: BoxFuture<()>) {
        match &self.tokio {
            Some(tokio) => drop(self.node.spawn(tokio.wrap(task))),
            None => drop(self.node.spawn(task)),
        }
    }

    fn now(&self) -> Time {
        Time::ZERO + TimeHandle::current().elapsed()
    }

    fn wall(&self) -> WallTime {
        let wall = TimeHandle::current().now_time().duration_since(UNIX_EPOCH);
        let ms = u64::try_from(wall.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        WallTime::from_millis(ms.saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed)))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(sleep_until(at))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        rand::thread_rng().fill_bytes(bytes);
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn is_same_machine(&self) -> bool {
        // A destructor can run after the end of the simulation, on no machine.
        TimeHandle::try_current().is_some() && madsim::plugin::node() == self.node.id()
    }
}

impl Net for MadsimRuntime {
    type Stream = TcpStream;
    type Listener = TcpListener;

    async fn bind(&self, address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        listener.accept().await
    }

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        TcpStream::connect(address).await
    }
}
