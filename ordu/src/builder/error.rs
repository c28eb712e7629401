//! Errors of starting a node.

use std::error::Error;

use ordu_core::ConfigError;

use crate::node::store_error::StoreError;

/// The error of [`NodeBuilder::start`](crate::NodeBuilder::start). After this error, no part of the
/// node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartNodeError {
    /// A name, an address, a label, a voter or a credential file is invalid, or metadata belongs to
    /// an undeclared registry.
    #[error("invalid {what}")]
    Invalid {
        /// The invalid setting, in words.
        what: String,
        /// The rule that the setting breaks.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The node has no seeds, but is a client or must not start a cluster
    /// ([`NodeBuilder::may_create_cluster`](crate::NodeBuilder::may_create_cluster)). Add seeds or
    /// a discovery.
    #[error("no seeds, and the node must not start a cluster; add seeds or a discovery")]
    NoSeeds,
    /// A supervisor needs voters for its leases or its quorum, but none are configured.
    #[error("supervisor {supervisor:?} needs voters; configure 3 or 5")]
    NoVoters {
        /// The name of the supervisor.
        supervisor: String,
    },
    /// The stored decisions of this voter cannot be read, or are invalid.
    #[error("cannot load the voter store: {source}")]
    VoterStore {
        /// Why the record cannot be read or decoded.
        source: std::io::Error,
    },
    /// The store of the entities is missing, rejects this node, or does not fit this cluster.
    #[error("cannot use the store: {source}")]
    Store {
        /// Why the check of the store has failed.
        source: StoreError,
    },
    /// [`OnLeaseExpiry::Abort`](crate::config::OnLeaseExpiry::Abort) is set for a supervisor that
    /// is not exclusive, and therefore has no leases. Make the supervisor exclusive.
    #[error("supervisor {supervisor:?} is not exclusive, so it has no leases that can expire")]
    NotExclusive {
        /// The name of the supervisor.
        supervisor: String,
    },
    /// The thread that monitors leases cannot be started. Raise the operating system's limit on
    /// threads.
    #[error("cannot start the thread of the lease watchdog")]
    Watchdog {
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// Two kinds of processes have the same name, or the node has both a kind and its replacement.
    /// Rename or remove one of them.
    #[error("duplicate process kind {kind:?}")]
    DuplicateKind {
        /// The name that occurs twice.
        kind: String,
    },
    /// The settings are invalid or contradict each other.
    #[error("invalid settings")]
    Config {
        /// The rule that the setting breaks.
        source: ConfigError,
    },
    /// A runtime is set without a transport. Set both, because the transport must use the same
    /// runtime.
    #[error("no transport for the configured runtime; set both")]
    NoTransport,
    /// The caller runs outside of tokio. Start the node within tokio, or set a runtime.
    #[error("no runtime; start the node within tokio, or set one")]
    NoRuntime {
        /// Why the default runtime is not available.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The transport cannot start its thread or cannot listen, the name of the cluster is empty or
    /// too long, or the certificate is for another node.
    #[error("the transport cannot start")]
    Transport {
        /// The error of the transport.
        source: Box<dyn Error + Send + Sync>,
    },
}
