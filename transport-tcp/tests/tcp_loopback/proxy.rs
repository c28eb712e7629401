//! A proxy between two nodes that resets, drips, truncates, corrupts or drops their bytes.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu_core::Address;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream, tcp};
use tokio::sync::SetOnce;

/// What the proxy does at an offset of the stream. It affects only the first connection that
/// reaches the offset.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Fault {
    /// Resets the connection on both sides.
    Reset,
    /// Passes the next 64 bytes one by one, with pauses.
    Drip,
    /// Ends the stream as if the sender had closed it, and drops the remaining bytes.
    Truncate,
    /// Flips one bit.
    Corrupt,
    /// Stops reading, but keeps the connection open.
    Stall,
    /// Passes all bytes, but not the end of the stream.
    HideEnd,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Direction {
    ToAcceptor,
    ToDialer,
}

/// Relays connections to an address, with a fault in the bytes of one direction.
pub(crate) struct Proxy {
    pub(crate) address: Address,
    pub(crate) has_injected: AtomicBool,
    /// The length of the first stream in this direction that has ended before the offset.
    pub(crate) bytes: SetOnce<u64>,
    fault: (Fault, Direction, u64),
}

impl Proxy {
    /// Starts a proxy before the acceptor at `to`.
    pub(crate) async fn start(to: Address, fault: (Fault, Direction, u64)) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new(listener.local_addr().unwrap().to_string()).unwrap();
        let proxy = Arc::new(Self {
            address,
            has_injected: AtomicBool::default(),
            bytes: SetOnce::default(),
            fault,
        });
        let own = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let Ok(far) = TcpStream::connect(to.as_str()).await else { continue };
                tokio::spawn(Arc::clone(&own).connect(near, far));
            }
        });
        proxy
    }

    async fn connect(self: Arc<Self>, mut near: TcpStream, mut far: TcpStream) -> io::Result<()> {
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_in, near_out) = near.split();
        let (far_in, far_out) = far.split();
        let to_acceptor = self.relay(near_in, far_out, Direction::ToAcceptor);
        tokio::try_join!(to_acceptor, self.relay(far_in, near_out, Direction::ToDialer))?;
        Ok(())
    }

    /// Relays one direction. An error closes both sockets.
    async fn relay(
        &self,
        mut from: tcp::ReadHalf<'_>,
        mut to: tcp::WriteHalf<'_>,
        direction: Direction,
    ) -> io::Result<()> {
        let (fault, faulty, at) = self.fault;
        if direction == faulty {
            let passed = copy(&mut (&mut from).take(at), &mut to).await?;
            if from.peek(&mut [0]).await? == 0 {
                drop(self.bytes.set(passed));
            } else if !self.has_injected.swap(true, Ordering::SeqCst) {
                inject(fault, 1 << (at % 8), &mut from, &mut to).await?;
            }
        }
        copy(&mut from, &mut to).await?;
        to.shutdown().await
    }
}

async fn inject(
    fault: Fault,
    bit: u8,
    from: &mut tcp::ReadHalf<'_>,
    to: &mut tcp::WriteHalf<'_>,
) -> io::Result<()> {
    match fault {
        Fault::Reset => {
            SockRef::from(from.as_ref()).set_linger(Some(Duration::ZERO))?;
            SockRef::from(to.as_ref()).set_linger(Some(Duration::ZERO))?;
            Err(io::ErrorKind::ConnectionReset.into())
        }
        Fault::Drip => {
            for _ in 0..64 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                to.write_u8(from.read_u8().await?).await?;
            }
            Ok(())
        }
        Fault::Truncate => {
            to.shutdown().await?;
            copy(from, &mut sink()).await.map(drop)
        }
        Fault::Corrupt => to.write_u8(from.read_u8().await? ^ bit).await,
        Fault::Stall => pending().await,
        Fault::HideEnd => {
            drop(copy(from, to).await);
            pending().await
        }
    }
}
