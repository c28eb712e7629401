//! Dials and accepts connections.

use std::cmp::Reverse;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::TransportEvent;
use ordu_core::{Address, NodeId};
use tokio::net::{UdpSocket, lookup_host};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::handshake::{Failure, Shared};
use crate::lock;
use crate::session::Delivery;
use crate::tls::SERVER_NAME;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of incoming connections that have no session yet.
const HANDSHAKES_MAX: usize = 64;
/// The pause between failed attempts to dial doubles from the first length to the second.
const REDIAL_MIN: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn accept(shared: Arc<Shared>) {
    let mut handshakes = Vec::new();
    while let Some(incoming) = shared.endpoint.accept().await {
        // A packet with a forged source address must not occupy a place.
        if !incoming.remote_address_validated() {
            let _ = incoming.retry();
            continue;
        }
        make_room(&mut handshakes);
        let shared = Arc::clone(&shared);
        let from = incoming.remote_address();
        let task = tokio::spawn(shared.closing.clone().run_until_cancelled_owned(async move {
            let handshake = async { shared.handshake(&incoming.await?).await };
            if let Ok(Err(error)) = timeout(HANDSHAKE_TIMEOUT, handshake).await {
                tracing::debug!(%from, %error, "an incoming connection failed");
            }
        }));
        handshakes.push((from.ip(), task));
    }
}

/// If no place is free, ends the oldest handshake of the IP address that has the most. So stalled
/// strangers keep no member out.
fn make_room(handshakes: &mut Vec<(IpAddr, JoinHandle<Option<()>>)>) {
    handshakes.retain(|(_, task)| !task.is_finished());
    if handshakes.len() < HANDSHAKES_MAX {
        return;
    }
    let places = |ip: &IpAddr| handshakes.iter().filter(|(other, _)| other == ip).count();
    let oldest = handshakes.iter().enumerate().min_by_key(|(_, (ip, _))| Reverse(places(ip)));
    if let Some((index, _)) = oldest {
        let (_, task) = handshakes.remove(index);
        task.abort();
    }
}

/// Starts to dial `address`, unless a task already does.
pub(crate) fn start_dial(shared: &Arc<Shared>, address: &Address) {
    let mut dials = lock(&shared.dials);
    if !dials.contains_key(address) {
        let stop = shared.closing.child_token();
        dials.insert(address.clone(), stop.clone());
        let dial = dial(Arc::clone(shared), address.clone(), stop.clone());
        shared.runtime.spawn(stop.run_until_cancelled_owned(dial));
    }
}

async fn dial(shared: Arc<Shared>, address: Address, stop: CancellationToken) {
    let mut pause = REDIAL_MIN;
    loop {
        let result = timeout(HANDSHAKE_TIMEOUT, attempt(&shared, &address)).await;
        let result = result.unwrap_or_else(|elapsed| Err(Failure::Io(elapsed.into())));
        let is_done = {
            // The node dials again as soon as a session ends. The lock ensures that it either finds
            // no entry, or that this task continues.
            let mut dials = lock(&shared.dials);
            let is_connected = result.as_ref().is_ok_and(|peer| shared.has_session(peer));
            let is_done = is_connected || matches!(result, Err(Failure::OwnAddress));
            // After a hang-up, the entry belongs to another task.
            if is_done && !stop.is_cancelled() {
                dials.remove(&address);
            }
            is_done
        };
        if let Some(event) = result.err().and_then(|failure| event(failure, address.clone())) {
            let _ = shared.events.send(Delivery::Other(event)).await;
        }
        if is_done {
            return;
        }
        sleep(with_jitter(pause)).await;
        pause = REDIAL_MAX.min(2 * pause);
    }
}

/// Shortens `pause` by up to a half, so that nodes which have failed together do not dial together.
fn with_jitter(pause: Duration) -> Duration {
    let fraction = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    pause.mul_f64(1.0 - fraction / 2.0)
}

fn event(failure: Failure, address: Address) -> Option<TransportEvent> {
    match failure {
        Failure::Refused => Some(TransportEvent::Refused { address }),
        Failure::OwnAddress => Some(TransportEvent::OwnAddress { address }),
        Failure::Rejected(kind, reason) => {
            Some(TransportEvent::Rejected { address: Some(address), from: None, kind, reason })
        }
        Failure::Io(error) => {
            tracing::debug!(%address, %error, "cannot connect");
            None
        }
    }
}

async fn attempt(shared: &Shared, address: &Address) -> Result<NodeId, Failure> {
    let local = shared.endpoint.local_addr()?;
    let mut found = lookup_host(address.as_str()).await?;
    let to = found.find(|to| to.is_ipv4() == local.is_ipv4());
    let to = to.ok_or(io::Error::from(io::ErrorKind::AddrNotAvailable))?;
    let connecting = shared.endpoint.connect(to, SERVER_NAME).map_err(io::Error::other)?;
    let connection = tokio::select! {
        connection = connecting => connection?,
        () = refusal(SocketAddr::new(local.ip(), 0), to) => return Err(Failure::Refused),
    };
    shared.handshake(&connection).await
}

/// Completes if the machine at `to` reports that the port is closed.
///
/// A refusal lets the cluster replace a crashed node before the failure timeout. quinn ignores
/// these ICMP messages, but a connected UDP socket receives them.
async fn refusal(from: SocketAddr, to: SocketAddr) {
    let probe = async {
        let socket = UdpSocket::bind(from).await?;
        socket.connect(to).await?;
        loop {
            socket.send(&[0]).await?;
            if let Ok(received) = timeout(PROBE_INTERVAL, socket.recv(&mut [0])).await {
                return received;
            }
        }
    };
    // Windows reports a closed UDP port as a reset.
    let closed = [io::ErrorKind::ConnectionRefused, io::ErrorKind::ConnectionReset];
    if !probe.await.is_err_and(|error| closed.contains(&error.kind())) {
        pending().await
    }
}
