//! All of `ordu` on the async runtime smol, and the greeter as one of its processes.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use ordu::config::Runtime;
use ordu::{Context, Node, NodeBuilder, NodeId, Secret};
use ordu_core::transport::BoxFuture;
use ordu_core::{Time, WallTime};
use ordu_transport_tcp::{Config, Net, Tcp};
use smol::Timer;
use smol::net::{TcpListener, TcpStream};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use crate::greeter::Greeter;

/// Returns a builder for a node that runs on smol and listens on the given address.
pub async fn on_smol(
    name: &str,
    listen: SocketAddr,
    secret: Secret,
) -> Result<NodeBuilder, Box<dyn Error>> {
    let runtime = Arc::new(Smol { origin: Instant::now() });
    let config = Config { secret: Some(secret), ..Config::new("ordu", NodeId::new(name)?, listen) };
    let transport = Tcp::bind(Arc::clone(&runtime), config).await?;
    Ok(Node::builder(name).runtime(runtime).transport(Arc::new(transport)))
}

struct Smol {
    origin: Instant,
}

impl Runtime for Smol {
    fn spawn(&self, task: BoxFuture<()>) {
        smol::spawn(task).detach();
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        let timer = Timer::after(at.since(self.now()));
        Box::pin(async move {
            timer.await;
        })
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the system has random numbers");
    }
}

// `compat()` adapts smol's streams to tokio's I/O traits, and needs the feature `compat` of
// `tokio-util`. Ordu uses those traits and tokio's channels, but starts no tokio runtime.
impl Net for Smol {
    type Stream = Compat<TcpStream>;
    type Listener = TcpListener;

    async fn bind(&self, address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<(Self::Stream, SocketAddr)> {
        let (stream, from) = listener.accept().await?;
        stream.set_nodelay(true)?;
        Ok((stream.compat(), from))
    }

    async fn connect(&self, address: &str) -> io::Result<Self::Stream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream.compat())
    }
}

#[ordu::child(kind = "greeter")]
impl Greeter {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        self.arrive_at(cx.process_id().node().as_str());
    }

    /// Remembers `guest`, and returns the whole state.
    pub fn greet(&mut self, guest: String) -> Self {
        self.guests.insert(guest);
        self.clone()
    }

    #[ordu(gap)]
    fn gap(&mut self) {
        self.gaps += 1;
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.absorb(other);
    }
}
