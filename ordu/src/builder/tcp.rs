//! The default runtime and transport of a node: tokio and TCP.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use ordu_core::transport::{Runtime, Transport};
use ordu_core::{Credentials, Secret};
use ordu_transport_tcp::{Tcp, TokioNet};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::api::credentials::{CredentialFiles, CredentialWatcher};
use crate::builder::{NodeBuilder, StartNodeError};
use crate::driver::transport_events::receive_message;
use crate::node::Node;

/// The parts of the default transport. A node with another transport has none of them.
#[derive(Default)]
pub(super) struct TcpParts {
    pub(super) transport: Weak<Tcp<TokioNet>>,
    /// The runtime of the connections for messages, which is that of the processes.
    pub(super) messages: Option<Arc<TokioNet>>,
    watcher: Option<CredentialWatcher>,
    /// The credentials at the start.
    credentials: Option<Credentials>,
    /// The thread of the node and its transport, which ends when the sender is dropped. Processes
    /// cannot block this thread, so they cannot delay heartbeats and leases.
    thread: Option<(Arc<TokioNet>, oneshot::Sender<()>)>,
}

impl TcpParts {
    pub(super) fn own_runtime(&self) -> Option<Arc<dyn Runtime>> {
        self.thread.as_ref().map(|(runtime, _)| Arc::clone(runtime) as _)
    }

    /// Starts the tasks of the parts, on the runtime of the processes.
    pub(super) fn start(self, node: &Node) {
        let runtime = node.runtime();
        if let Some(credentials) = self.credentials {
            node.reporter().symptoms().set_validity(credentials.validity());
            tracing::info!(node = %node.id(), credentials = credentials.to_string(), "loaded the credentials");
        }
        if let Some((transport, net)) = self.transport.upgrade().zip(self.messages) {
            // The node owns the transport, so the transport must not own the node.
            let node = node.downgrade();
            transport.separate_messages(net, move |peer, frame| {
                node.upgrade().is_some_and(|node| receive_message(&node, peer, frame))
            });
        }
        if let Some(watcher) = self.watcher {
            let node = node.clone();
            runtime.spawn(Box::pin(async move { node.until_stopped(watcher.watch(&node)).await }));
        }
        if let Some((_, end)) = self.thread {
            // If the runtime of the processes ends, it drops this task, and the node ends too.
            let node = node.clone();
            runtime.spawn(Box::pin(async move {
                node.lifecycle().stopped().await;
                drop(end);
            }));
        }
    }
}

impl NodeBuilder {
    /// Sets the shared secret of the cluster, which authenticates and encrypts all sessions.
    /// Without a secret or other [credentials](Self::credentials), a node can listen on loopback
    /// only, and admits only the nodes that the same user runs on this machine.
    pub fn secret(self, secret: Secret) -> Self {
        self.credentials(secret)
    }

    /// Sets the secrets or the certificate of the node, in place of earlier credentials or files.
    /// [`Admin::set_credentials`](crate::admin::Admin::set_credentials) replaces them later. A
    /// [custom transport](Self::transport) has its own credentials, so `start` refuses this
    /// setting.
    pub fn credentials(mut self, credentials: impl Into<Credentials>) -> Self {
        self.tcp.credentials = Some(credentials.into());
        self.credential_files = None;
        self
    }

    /// Reads the [credentials](Self::credentials) from files, and watches these for changes. If the
    /// files are missing or invalid at first, the node does not start.
    pub fn credential_files(mut self, files: CredentialFiles) -> Self {
        self.credential_files = Some(files);
        self
    }

    /// Sets the address to listen on. With port 0, the system chooses a free port. Default: port 0
    /// on 127.0.0.1.
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.tcp.listen = address.into();
        self
    }

    /// Sets the address at which peers reach this node, if it differs from the address on which the
    /// node listens: a host name or an IP address, with an optional port. This setting is required
    /// if the node listens on all interfaces.
    ///
    /// Stop the node before you point its host name to another machine. Otherwise its children can
    /// run on both machines for a moment.
    pub fn advertise(mut self, host: impl Into<String>) -> Self {
        self.tcp.advertise = Some(host.into());
        self
    }

    /// Returns the transport and the runtime of the node. Starts the TCP transport unless the user
    /// has set another one.
    pub(super) async fn bind(
        &mut self,
    ) -> Result<(Arc<dyn Transport>, Arc<dyn Runtime>), StartNodeError> {
        let has_credentials = self.tcp.credentials.is_some() || self.credential_files.is_some();
        if self.transport.is_some() && has_credentials {
            let source = "a custom transport would ignore them; give them to the transport".into();
            return Err(StartNodeError::Invalid { what: "credentials".into(), source });
        }
        match (self.transport.take(), self.runtime.take()) {
            (Some(transport), Some(runtime)) => return Ok((transport, runtime)),
            (Some(transport), None) => return Ok((transport, runtime()?)),
            (None, Some(_)) => return Err(StartNodeError::NoTransport),
            (None, None) => (),
        }
        let net = runtime()?;
        if let Some(files) = self.credential_files.take() {
            let (watcher, credentials) = CredentialWatcher::load(files).await.map_err(|error| {
                StartNodeError::Invalid { what: "credential files".into(), source: error.into() }
            })?;
            self.parts.watcher = Some(watcher);
            self.tcp.credentials = Some(credentials);
        }
        let failed = |source| StartNodeError::Transport { source };
        let (end, ended) = oneshot::channel();
        let thread = Arc::new(net.on_thread("ordu", ended).map_err(|error| failed(error.into()))?);
        self.parts.thread = Some((Arc::clone(&thread), end));
        let transport = Tcp::bind(thread, self.tcp.clone()).await;
        let transport = Arc::new(transport.map_err(|error| failed(error.into()))?);
        self.parts.credentials = self.tcp.credentials.clone();
        self.parts.transport = Arc::downgrade(&transport);
        self.parts.messages = Some(Arc::clone(&net));
        Ok((transport, net))
    }
}

pub(super) fn runtime() -> Result<Arc<TokioNet>, StartNodeError> {
    let handle = Handle::try_current()
        .map_err(|source| StartNodeError::NoRuntime { source: source.into() })?;
    Ok(Arc::new(TokioNet::new(handle)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn secret_that_the_transport_would_ignore_is_refused() {
        let secret = Secret::from_bytes(Vec::from_iter(1..=32)).unwrap();
        let error = crate::test::node().secret(secret).start().await.unwrap_err();
        assert_eq!(error.to_string(), "invalid credentials");
    }
}
