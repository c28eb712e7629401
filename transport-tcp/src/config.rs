//! The configuration of a transport.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ordu_core::internal::connection::{HANDSHAKE_TIMEOUT, SESSIONS_MAX, UNAUTHENTICATED_MAX};
use ordu_core::limits::CLUSTER_BYTES_MAX;
use ordu_core::{Address, Credentials, CredentialsError, IdError, NodeId, Secret};

/// The configuration of a TCP transport.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the cluster, 1 to 64 bytes. Nodes of other clusters are rejected.
    pub cluster: String,
    /// The name of this node.
    pub node: NodeId,
    /// The address to listen on. With port 0 the system chooses a port.
    pub listen: SocketAddr,
    /// The address that peers dial, if it differs from `listen`: a host name or an IP address, with
    /// an optional port. Required if `listen` is an unspecified address such as `0.0.0.0`.
    pub advertise: Option<String>,
    /// The secret that authenticates and encrypts sessions. Required unless the transport has
    /// `credentials`, or listens on loopback. There, the default is the secret in the file
    /// `.ordu-secret-UID` of the user's home folder, which the first transport creates. Without a
    /// writable home folder, that file lies in the folder for temporary files. Without that too,
    /// only nodes in the same process can join.
    pub secret: Option<Secret>,
    /// Two secrets or a certificate. If this field is set, the transport ignores `secret`.
    pub credentials: Option<Credentials>,
    /// Timeouts, and the limit on unauthenticated connections. The defaults suit most clusters.
    pub limits: Limits,
}

impl Config {
    /// Creates a configuration with default limits and without a secret or other credentials.
    pub fn new(cluster: impl Into<String>, node: NodeId, listen: SocketAddr) -> Self {
        let advertise = None;
        let secret = None;
        let credentials = None;
        let limits = Limits::default();
        Self { cluster: cluster.into(), node, listen, advertise, secret, credentials, limits }
    }

    /// Validates the configuration before a socket is opened.
    pub(crate) fn check(&self) -> Result<(), BindError> {
        let Self { listen, .. } = *self;
        if self.cluster.is_empty() || self.cluster.len() > CLUSTER_BYTES_MAX {
            return Err(BindError::ClusterName { bytes: self.cluster.len() });
        }
        if self.secret.is_none() && self.credentials.is_none() && !listen.ip().is_loopback() {
            return Err(BindError::NoSecret { listen });
        }
        if self.advertise.is_none() && listen.ip().is_unspecified() {
            return Err(BindError::NoAdvertise { listen });
        }
        self.limits.check()
    }

    /// Returns the address that peers dial if the transport listens on `bound`.
    pub(crate) fn address(&self, bound: SocketAddr) -> Result<Address, BindError> {
        let text = match &self.advertise {
            None => bound.to_string(),
            Some(text) if text.parse::<SocketAddr>().is_ok() => text.clone(),
            Some(text) => match (text.parse(), text.rsplit_once(':')) {
                (Ok(ip), _) => SocketAddr::new(ip, bound.port()).to_string(),
                (Err(_), Some((_, port))) if port.parse::<u16>().is_ok() => text.clone(),
                (Err(_), _) => format!("{text}:{}", bound.port()),
            },
        };
        Address::new(text).map_err(|source| BindError::Advertise { source })
    }
}

/// The timeouts of a transport, and its limits on connections. No value can be zero.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Limits {
    /// Timeout of an attempt to connect, and of the handshake that follows. A higher value
    /// tolerates slower links, and a lower value drops stalled peers sooner. Default: 5 s.
    pub handshake: Duration,
    /// How long a write may stall before the session ends. Default: 10 s.
    pub write_stall: Duration,
    /// How long the [second connection](crate::Tcp::separate_messages) may deliver nothing of what
    /// the peer has sent, before the session ends. Default: 1.5 s.
    pub read_stall: Duration,
    /// Maximum number of accepted connections that are waiting for their first message. The same
    /// limit applies separately to connections in the rest of the handshake. New connections evict
    /// stalled ones. Default: 64.
    pub unauthenticated: usize,
    /// Once the transport has sessions with this many peers, it accepts no further peer. A peer
    /// with the secret could otherwise connect under any number of ids. Default: 2,048, which is
    /// twice the maximum size of a cluster.
    pub sessions: usize,
}

impl Limits {
    fn check(&self) -> Result<(), BindError> {
        let limits = [
            ("handshake", self.handshake.is_zero()),
            ("write_stall", self.write_stall.is_zero()),
            ("read_stall", self.read_stall.is_zero()),
            ("unauthenticated", self.unauthenticated == 0),
            ("sessions", self.sessions == 0),
        ];
        let zero = limits.into_iter().find(|&(_, is_zero)| is_zero);
        zero.map_or(Ok(()), |(limit, _)| Err(BindError::ZeroLimit { limit }))
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            handshake: HANDSHAKE_TIMEOUT,
            write_stall: Duration::from_secs(10),
            read_stall: Duration::from_millis(1_500),
            unauthenticated: UNAUTHENTICATED_MAX,
            sessions: SESSIONS_MAX,
        }
    }
}

/// The reason why a transport did not start. No part of the transport is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The name of the cluster is empty or longer than 64 bytes.
    #[error("cluster name has {bytes} bytes, expected 1 to {CLUSTER_BYTES_MAX}")]
    ClusterName {
        /// The length of the name.
        bytes: usize,
    },
    /// Other machines could connect without authentication. Set a secret or a certificate, or
    /// listen on loopback.
    #[error(
        "listening on {listen} requires a secret or a certificate; set one, or listen on loopback"
    )]
    NoSecret {
        /// The address on which the transport was to listen.
        listen: SocketAddr,
    },
    /// The credentials do not fit this node.
    #[error("invalid credentials")]
    Credentials {
        /// Why the credentials do not fit.
        source: CredentialsError,
    },
    /// The node listens on all interfaces, so it does not know the address that peers must dial.
    /// Set [`Config::advertise`].
    #[error("peers cannot dial {listen}; set `advertise` to an address that they can reach")]
    NoAdvertise {
        /// The address on which the transport was to listen.
        listen: SocketAddr,
    },
    /// [`Config::advertise`] is not a valid address.
    #[error("invalid advertised address")]
    Advertise {
        /// The rule that the address breaks.
        source: IdError,
    },
    /// A limit is zero.
    #[error("limit {limit} must not be zero")]
    ZeroLimit {
        /// The name of the field in [`Limits`].
        limit: &'static str,
    },
    /// Another process or node already listens on the address. Stop the other process, or choose
    /// another port.
    #[error("address {listen} is already in use; stop the other process, or choose another port")]
    AddrInUse {
        /// The address on which the transport was to listen.
        listen: SocketAddr,
    },
    /// The system refused to listen on the address. Check that the address belongs to this machine,
    /// and that the user may open the port.
    #[error("cannot listen on {listen}")]
    Io {
        /// The address on which the transport was to listen.
        listen: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn config(listen: &str) -> Config {
        Config::new("shop", NodeId::new("a").unwrap(), listen.parse().unwrap())
    }

    #[test]
    fn listening_beyond_loopback_requires_a_secret() {
        assert!(config("127.0.0.1:0").check().is_ok());
        assert!(config("[::1]:0").check().is_ok());
        for listen in ["0.0.0.0:0", "192.0.2.1:7000", "[::]:0"] {
            let error = config(listen).check().unwrap_err();
            assert!(matches!(error, BindError::NoSecret { .. }), "{error}");
            assert!(error.to_string().contains(listen), "{error}");
        }
    }

    #[test]
    fn listening_on_every_interface_requires_advertise() {
        let secret = Secret::from_bytes((0..32).collect::<Vec<u8>>()).unwrap();
        let mut config = Config { secret: Some(secret), ..config("0.0.0.0:0") };
        assert_matches!(config.check(), Err(BindError::NoAdvertise { .. }));
        config.advertise = Some(String::from("a.example"));
        assert!(config.check().is_ok());
    }

    #[test]
    fn advertised_host_gets_the_bound_port() {
        let bound = "127.0.0.1:7000".parse().unwrap();
        let address = |advertise: Option<&str>| {
            let advertise = advertise.map(String::from);
            Config { advertise, ..config("127.0.0.1:0") }.address(bound).map(String::from).unwrap()
        };
        assert_eq!(address(None), "127.0.0.1:7000");
        assert_eq!(address(Some("a.example")), "a.example:7000");
        assert_eq!(address(Some("a.example:80")), "a.example:80");
        assert_eq!(address(Some("192.0.2.1")), "192.0.2.1:7000");
        assert_eq!(address(Some("2001:db8::1")), "[2001:db8::1]:7000");
        assert_eq!(address(Some("[2001:db8::1]:80")), "[2001:db8::1]:80");
    }

    #[test]
    fn invalid_limits_and_cluster_names_are_refused() {
        let mut config = config("127.0.0.1:0");
        config.limits.unauthenticated = 1;
        assert!(config.check().is_ok());
        config.limits.unauthenticated = 0;
        assert_matches!(config.check(), Err(BindError::ZeroLimit { limit: "unauthenticated" }));

        let mut config = self::config("127.0.0.1:0");
        config.cluster = "c".repeat(CLUSTER_BYTES_MAX + 1);
        assert_matches!(config.check(), Err(BindError::ClusterName { bytes: 65 }));
    }
}
