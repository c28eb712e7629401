//! The name and the credentials of the cluster that a driver joins.

use alloc::format;
use alloc::string::String;

use crate::api::ConfigError;
#[cfg(feature = "secret")]
use crate::connection::crypto::credentials::Credentials;
use crate::connection::crypto::keyring::Keyring;
#[cfg(feature = "secret")]
use crate::connection::crypto::secret::Secret;
use crate::types::NodeId;
use crate::types::limits::CLUSTER_BYTES_MAX;
use crate::wire::Greeting;

/// Which cluster a node belongs to, and how its members prove that to each other.
///
/// The name of a cluster has 1 to 64 bytes. Nodes of the crate `ordu` use `"ordu"` by default.
/// A secret needs the feature `secret`, and certificates the feature `tls`. Only a secret works
/// without `std`.
#[derive(Clone, Debug)]
pub struct Access {
    cluster: String,
    #[cfg(feature = "secret")]
    credentials: Option<Credentials>,
}

impl Access {
    /// Authenticates and encrypts all connections, with a [`Secret`] or other [`Credentials`].
    #[cfg(feature = "secret")]
    pub fn new(cluster: impl Into<String>, credentials: impl Into<Credentials>) -> Self {
        Self { cluster: cluster.into(), credentials: Some(credentials.into()) }
    }

    /// Trusts every connection, and sends plain text. **Whoever can connect controls the cluster.**
    /// Choose this only on loopback, in a test, or if your network authenticates peers itself.
    pub fn unauthenticated(cluster: impl Into<String>) -> Self {
        Self {
            cluster: cluster.into(),
            #[cfg(feature = "secret")]
            credentials: None,
        }
    }

    pub(super) fn greeting(&self, node: NodeId) -> Result<Greeting, ConfigError> {
        let bytes = self.cluster.len();
        if !(1..=CLUSTER_BYTES_MAX).contains(&bytes) {
            let reason =
                format!("the cluster name has {bytes} bytes; use 1 to {CLUSTER_BYTES_MAX}");
            return Err(ConfigError::Access { reason });
        }
        Ok(Greeting::new(self.cluster.clone(), node))
    }

    #[cfg_attr(not(feature = "secret"), expect(unused_variables, reason = "there are no keys"))]
    pub(super) fn keyring(
        &self,
        greeting: &Greeting,
        seed: [u8; 32],
    ) -> Result<Keyring, ConfigError> {
        #[cfg(feature = "secret")]
        if let Some(credentials) = &self.credentials {
            // All session keys are derived from the seed, so it must be as random as a secret.
            if Secret::from_bytes(seed).is_err() {
                let reason = "the seed repeats a few bytes; fill it from a secure random source";
                return Err(ConfigError::Access { reason: reason.into() });
            }
            let keyring = Keyring::new(credentials, greeting);
            return keyring.map_err(|error| ConfigError::Access { reason: format!("{error}") });
        }
        Ok(Keyring::Plain)
    }
}
