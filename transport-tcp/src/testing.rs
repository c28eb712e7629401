//! A network in memory, on the clock of tokio, which tests can pause.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, mem};

use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::Instant;

use crate::net::Net;

type Accepted = (DuplexStream, SocketAddr);
type Wire = Arc<AsyncMutex<()>>;

/// The view of one host on the network.
#[derive(Clone)]
pub(crate) struct VirtualNet {
    ip: IpAddr,
    origin: Instant,
    pub(crate) listeners: Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<Accepted>>>>,
    /// The number of connections so far.
    pub(crate) connections: Arc<Mutex<usize>>,
    /// Whether the tasks of this view never run.
    pub(crate) is_blocked: bool,
    /// If set, each new connection gets a wire here, in the order of their dials. While a test
    /// holds the lock of a wire, no bytes pass.
    pub(crate) wires: Option<Arc<Mutex<Vec<Wire>>>>,
}

impl VirtualNet {
    pub(crate) fn new() -> Self {
        let ip = [192, 0, 2, 0].into();
        Self {
            ip,
            origin: Instant::now(),
            listeners: Arc::default(),
            connections: Arc::default(),
            is_blocked: false,
            wires: None,
        }
    }

    pub(crate) fn host(&self, number: u8) -> Self {
        Self { ip: IpAddr::from([192, 0, 2, number]), ..self.clone() }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, 7000)
    }
}

impl Runtime for VirtualNet {
    fn spawn(&self, task: BoxFuture<()>) {
        if self.is_blocked { mem::forget(task) } else { drop(tokio::spawn(task)) }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(0)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep_until(self.origin + at.since(Time::ZERO)))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).unwrap();
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

impl Net for VirtualNet {
    type Stream = DuplexStream;
    type Listener = AsyncMutex<mpsc::UnboundedReceiver<Accepted>>;

    async fn bind(&self, address: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listeners.lock().unwrap().insert(address.to_string(), sender);
        Ok((AsyncMutex::new(receiver), address))
    }

    async fn accept(&self, listener: &Self::Listener) -> io::Result<Accepted> {
        listener.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected.into())
    }

    async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        let (near, mut far) = duplex(64 << 10);
        if let Some(wires) = &self.wires {
            let wire = Arc::default();
            wires.lock().unwrap().push(Arc::clone(&wire));
            let (middle, end) = duplex(64 << 10);
            tokio::spawn(forward(mem::replace(&mut far, end), middle, wire));
        }
        let listeners = self.listeners.lock().unwrap();
        let sent = listeners.get(address).and_then(|to| to.send((far, self.address())).ok());
        *self.connections.lock().unwrap() += usize::from(sent.is_some());
        sent.map(|()| near).ok_or(io::ErrorKind::ConnectionRefused.into())
    }
}

/// Copies bytes in both directions, whenever `wire` is not locked.
async fn forward(near: DuplexStream, far: DuplexStream, wire: Wire) {
    let copy = async |mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>| {
        let mut bytes = Vec::with_capacity(1_000);
        while from.read_buf(&mut bytes).await? != 0 {
            drop(wire.lock().await);
            to.write_all(&bytes).await?;
            bytes.clear();
        }
        drop(wire.lock().await);
        to.shutdown().await
    };
    let [(from_near, to_near), (from_far, to_far)] = [near, far].map(split);
    drop(tokio::join!(copy(from_near, to_far), copy(from_far, to_near)));
}

/// Lets time pass. On a paused clock, all other tasks first run until they wait.
pub(crate) async fn pass(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Returns the result of `work`, or `None` if it waits although all other tasks have run.
pub(crate) async fn soon<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(10), work).await.ok()
}
