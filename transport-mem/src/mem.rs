//! The in-memory transport.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::internal::Random;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::{Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::wire::Greeting;
use ordu_core::{Address, Backoff, Blob, NodeId};
use tokio::sync::Notify;

use crate::hub::Hub;

/// The backoff between failed dials.
const REDIAL: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(2) };

/// The identity of a node and its address in a [`Hub`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the cluster. Nodes of other clusters are rejected.
    pub cluster: String,
    /// The name of the node.
    pub node: NodeId,
    /// The address that peers dial: any text, such as `mem:a`.
    pub address: Address,
}

/// A transport between nodes of one process. Dropping the transport ends its sessions, as in a
/// crash.
///
/// [`Transport::send`] uses the session that [`Transport::next`] last reported as `Connected`.
pub struct Mem {
    hub: Hub,
    runtime: Arc<dyn Runtime>,
    address: Address,
    id: u64,
    /// Whether another transport has had the address before.
    is_restart: bool,
    /// Notified when the next event of the transport changes.
    wake: Arc<Notify>,
}

impl Mem {
    /// Binds a node to `hub`. Dials no peers. The node must use the same `runtime`, such as that of
    /// `ordu::test::Network::runtime`.
    ///
    /// # Errors
    ///
    /// Fails if another transport is already bound to the address.
    pub fn bind(hub: &Hub, runtime: Arc<dyn Runtime>, config: Config) -> Result<Self, BindError> {
        let Config { cluster, node, address } = config;
        let mut network = hub.network();
        if network.listener(&address).is_some() {
            return Err(BindError::AddrInUse { address });
        }
        let is_restart = network.has_used(&address);
        let greeting = Greeting::new(cluster, node);
        let wake = Arc::new(Notify::new());
        let id = network.insert(address.clone(), greeting, Arc::clone(&runtime), Arc::clone(&wake));
        Ok(Self { hub: hub.clone(), runtime, address, id, is_restart, wake })
    }
}

#[async_trait]
impl Transport for Mem {
    fn local_address(&self) -> Address {
        self.address.clone()
    }

    fn has_stable_address(&self) -> bool {
        self.is_restart
    }

    fn dial(&self, address: &Address) {
        let mut network = self.hub.network();
        let dial = network.next_id();
        match network.endpoints.get_mut(&self.id) {
            Some(end) if !end.is_closed && !end.dials.contains_key(address) => {
                end.dials.insert(address.clone(), dial);
            }
            Some(_) | None => return,
        }
        drop(network);
        let hub = self.hub.clone();
        let runtime = Arc::clone(&self.runtime);
        let id = self.id;
        let address = address.clone();
        self.runtime.spawn(Box::pin(async move {
            let mut seed = [0; 8];
            runtime.fill_random(&mut seed);
            let mut random = Random::new(u64::from_le_bytes(seed));
            let mut failures = 0_u32;
            while hub.network().attempt(id, dial, &address) {
                failures = failures.saturating_add(1);
                let at = runtime.now() + REDIAL.delay(failures, &mut random);
                runtime.sleep_until(at).await;
            }
        }));
    }

    fn hang_up(&self, address: &Address) {
        if let Some(end) = self.hub.network().endpoints.get_mut(&self.id) {
            end.dials.remove(address);
        }
    }

    fn disconnect(&self, peer: &NodeId) {
        self.hub.network().disconnect(self.id, peer);
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
        }
        self.hub.network().send(self.id, peer, lane, &frame)
    }

    async fn next(&self) -> Option<TransportEvent> {
        loop {
            let due = {
                let mut network = self.hub.network();
                let end = network.endpoints.get_mut(&self.id)?;
                let event = end.next_event();
                if event.is_some() || end.is_closed {
                    return event;
                }
                end.next_due()
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => (),
                () = self.runtime.sleep_until(due.unwrap_or_default()), if due.is_some() => (),
            }
        }
    }

    /// Peers receive all frames that were sent, even after this method has returned.
    async fn close(&self) {
        self.hub.network().close(self.id, true);
    }
}

impl Drop for Mem {
    fn drop(&mut self) {
        self.hub.network().remove(self.id);
    }
}

/// Why a transport was not bound. The hub is unchanged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Another transport is bound to the address. Close or drop it, or choose another address.
    #[error("address {address} is already in use")]
    AddrInUse {
        /// The address that the caller asked for.
        address: Address,
    },
}
