//! The two callers of the protocol, as targets of the same attacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use ordu_core::internal::connection::{
    ConnectionOutput, Connections, EntropySource, HANDSHAKE_TIMEOUT, Keyring, Origin, SendQueue,
};
use ordu_core::transport::{Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::wire::Greeting;
use ordu_core::{Address, Blob, Credentials, CredentialsError, NodeId, Time};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::task::AbortHandle;

use crate::net::Net;
use crate::tcp::Tcp;
use crate::testing::VirtualNet;

pub(super) trait Target: Transport {
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), CredentialsError>;
    fn end_outdated_sessions(&self) -> BTreeSet<NodeId>;
}

impl Target for Tcp<VirtualNet> {
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        self.set_credentials(credentials)
    }

    fn end_outdated_sessions(&self) -> BTreeSet<NodeId> {
        self.end_outdated_sessions()
    }
}

/// The connections of an embedded node, in a shell that only moves bytes.
#[derive(Clone)]
pub(super) struct Embedded {
    net: VirtualNet,
    shell: Arc<Mutex<Shell>>,
    events: Arc<AsyncMutex<mpsc::UnboundedReceiver<TransportEvent>>>,
}

struct Shell {
    connections: Connections,
    sockets: BTreeMap<u64, (mpsc::UnboundedSender<Vec<u8>>, AbortHandle)>,
    last_socket: u64,
    timer: Option<Time>,
    events: mpsc::UnboundedSender<TransportEvent>,
}

impl Embedded {
    pub(super) async fn bind(
        net: VirtualNet,
        greeting: Greeting,
        credentials: &Credentials,
    ) -> Self {
        let keyring = Keyring::new(credentials, &greeting).unwrap();
        let entropy = EntropySource::new(b"seed");
        let connections =
            Connections::new(greeting, keyring, entropy, HANDSHAKE_TIMEOUT, SendQueue::BULK_BYTES);
        let (events, receiver) = mpsc::unbounded_channel();
        let shell =
            Shell { connections, sockets: BTreeMap::new(), last_socket: 0, timer: None, events };
        let (listener, _) = net.bind(net.address()).await.unwrap();
        let this = Self { net, shell: Arc::new(shell.into()), events: Arc::new(receiver.into()) };
        let own = this.clone();
        tokio::spawn(async move {
            while let Ok((stream, from)) = own.net.accept(&listener).await {
                own.add(stream, Origin::Accepted(Some(from.ip())));
                tokio::task::yield_now().await;
            }
        });
        this
    }

    /// Passes an input, and carries out all outputs.
    fn with<R>(&self, input: impl FnOnce(&mut Connections, Time) -> R) -> R {
        let result = input(&mut self.shell.lock().unwrap().connections, self.net.now());
        self.carry_out();
        result
    }

    fn carry_out(&self) {
        let mut shell = self.shell.lock().unwrap();
        shell.connections.handle_tick(self.net.now());
        shell.connections.flush();
        while let Some(output) = shell.connections.poll_output() {
            match output {
                ConnectionOutput::Dial(address) => {
                    drop(tokio::spawn(self.clone().connect(address)))
                }
                ConnectionOutput::Write(id, bytes) => drop(shell.sockets[&id].0.send(bytes)),
                ConnectionOutput::Close(id) => shell.sockets.remove(&id).unwrap().1.abort(),
                ConnectionOutput::Event(event) => shell.events.send(event).unwrap(),
                ConnectionOutput::Damaged { .. } => (),
                ConnectionOutput::RepeatedRun { reason } => panic!("{reason}"),
            }
        }
        if let Some(at) = shell.connections.poll_timeout()
            && shell.timer.replace(at) != Some(at)
        {
            let own = self.clone();
            tokio::spawn(async move {
                own.net.sleep_until(at).await;
                own.carry_out();
            });
        }
    }

    async fn connect(self, address: Address) {
        match self.net.connect(address.as_str()).await {
            Ok(stream) => self.add(stream, Origin::Dialled(address)),
            Err(error) => self.with(|all, now| all.handle_dial_failed(now, address, &error.into())),
        }
    }

    fn add(&self, stream: DuplexStream, origin: Origin) {
        let mut shell = self.shell.lock().unwrap();
        shell.last_socket += 1;
        let id = shell.last_socket;
        let (queue, writes) = mpsc::unbounded_channel();
        let task = tokio::spawn(self.clone().carry(id, stream, writes));
        shell.sockets.insert(id, (queue, task.abort_handle()));
        drop(shell);
        self.with(|all, now| all.handle_connected(now, id, origin));
    }

    async fn carry(
        self,
        id: u64,
        stream: DuplexStream,
        mut writes: mpsc::UnboundedReceiver<Vec<u8>>,
    ) {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let read = async {
            let mut buffer = vec![0; 16 << 10];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                self.with(|all, now| {
                    all.receive(now, id, &buffer[..length]);
                    while all.read(now, id) {}
                });
            }
        };
        let write = async {
            while let Some(bytes) = writes.recv().await {
                drop(writer.write_all(&bytes).await);
            }
        };
        tokio::select! {
            biased;
            () = read => (),
            () = write => (),
        }
        self.with(|all, now| all.handle_disconnected(now, id));
    }
}

#[async_trait]
impl Transport for Embedded {
    fn local_address(&self) -> Address {
        Address::new(self.net.address().to_string()).unwrap()
    }

    fn dial(&self, address: &Address) {
        self.with(|all, now| all.dial(now, address.clone()));
    }

    fn hang_up(&self, address: &Address) {
        self.with(|all, _| all.hang_up(address));
    }

    fn disconnect(&self, peer: &NodeId) {
        self.with(|all, now| all.disconnect(now, peer));
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        self.with(|all, _| all.send(peer, lane, frame))
    }

    async fn next(&self) -> Option<TransportEvent> {
        self.events.lock().await.recv().await
    }

    async fn close(&self) {
        self.with(Connections::close_all);
    }
}

impl Target for Embedded {
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        self.with(|all, _| all.endpoint_mut().set_credentials(credentials))
    }

    fn end_outdated_sessions(&self) -> BTreeSet<NodeId> {
        let peers = self.with(|all, _| BTreeSet::from_iter(all.outdated_peers().cloned()));
        peers.iter().for_each(|peer| self.disconnect(peer));
        peers
    }
}
