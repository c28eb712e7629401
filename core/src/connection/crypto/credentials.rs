//! The secrets or certificates of a node.

#[cfg(feature = "tls")]
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

#[cfg(feature = "tls")]
use crate::connection::crypto::certificates::Certificates;
use crate::connection::crypto::error::CredentialsError;
use crate::connection::crypto::keyring::Keyring;
use crate::connection::crypto::noise::derive_key;
use crate::connection::crypto::secret::Secret;
use crate::types::WallTime;
use crate::wire::Greeting;

/// How a node proves that it belongs to its cluster, and which proofs it accepts from peers.
///
/// Credentials are one [`Secret`], [two secrets](Self::secrets), or a certificate with its
/// authorities (`Credentials::tls`, with the feature `tls`). Secrets and keys are never printed.
///
/// The text form is meant for logs. It has only the number of secrets, or the expiry and the first
/// 8 bytes of the SHA-256 fingerprints of the certificate and of each authority.
#[derive(Clone)]
pub struct Credentials(Material);

#[derive(Clone)]
enum Material {
    /// The node dials with the first secret.
    Secrets(Vec<Secret>),
    #[cfg(feature = "tls")]
    Certificates(Arc<Certificates>),
}

impl Credentials {
    /// Creates credentials for rotating the secret. The node dials with `current`, and accepts
    /// peers that dial with `current` or `other`.
    pub fn secrets(current: Secret, other: Secret) -> Self {
        Self(Material::Secrets(vec![current, other]))
    }

    /// Creates credentials for mutual TLS 1.3 from three texts in the PEM format.
    ///
    /// * `chain` is the certificate of the node, followed by at most 3 of intermediate authorities.
    ///   One of its DNS names (subject alternative names) must be exactly the name of the node. So
    ///   a node with a name such as `1`, `10.0.0.1` or `a@host` cannot use certificates.
    /// * `key` is the private key of this certificate, without a password: ECDSA with P-256 or
    ///   P-384, Ed25519, or RSA with 2048 to 4096 bits.
    /// * `authorities` contains the certificates of all trusted authorities. Each certificate that
    ///   they sign admits a node to the cluster.
    ///
    /// TLS uses the clock and the random numbers of the system, not those of the runtime.
    ///
    /// # Errors
    ///
    /// Fails if a text is malformed, if the key belongs to another certificate, or if a peer with
    /// the same authorities would refuse the certificate now.
    #[cfg(feature = "tls")]
    pub fn tls(
        chain: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
        authorities: impl AsRef<[u8]>,
    ) -> Result<Self, CredentialsError> {
        let certificates = Certificates::parse(chain.as_ref(), key.as_ref(), authorities.as_ref())?;
        certificates.check_own()?;
        Ok(Self(Material::Certificates(Arc::new(certificates))))
    }

    /// Checks that the credentials are still valid. The call verifies a certificate again.
    ///
    /// # Errors
    ///
    /// Fails if a peer with the same authorities would refuse the certificate now, usually because
    /// it has expired. Secrets stay valid.
    pub fn check(&self) -> Result<(), CredentialsError> {
        match &self.0 {
            Material::Secrets(_) => Ok(()),
            #[cfg(feature = "tls")]
            Material::Certificates(certificates) => certificates.check_own(),
        }
    }

    /// Returns when the certificate is valid, or `None` for secrets. The period ends early if an
    /// intermediate certificate expires first. The call verifies the certificate a few times.
    pub fn validity(&self) -> Option<Range<WallTime>> {
        match &self.0 {
            Material::Secrets(_) => None,
            #[cfg(feature = "tls")]
            Material::Certificates(certificates) => {
                let time = |at: der::DateTime| {
                    WallTime::from_millis(crate::types::millis(at.unix_duration()))
                };
                let Range { start, end } = certificates.validity();
                Some(time(start)..time(end))
            }
        }
    }

    /// Returns the settings of rustls 0.23 for dialling and for accepting, or `None` for secrets.
    /// They let another transport, such as one over QUIC, use the same certificates. A minor
    /// release of Ordu can move to a later rustls.
    ///
    /// Both sides require TLS 1.3, and a valid certificate from a trusted authority with at most 3
    /// intermediate certificates. They resume no session, and offer the ALPN protocol `ordu/1`.
    ///
    /// **The settings check no name.** The transport must check that the name of the peer is
    /// exactly one of the DNS names in its certificate. Otherwise each node can act as any other.
    #[cfg(feature = "tls")]
    pub fn to_rustls(&self) -> Option<(rustls::ClientConfig, rustls::ServerConfig)> {
        let Material::Certificates(certificates) = &self.0 else { return None };
        Some(((*certificates.client).clone(), (*certificates.server).clone()))
    }
}

impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Material::Secrets(secrets) if secrets.len() == 1 => f.write_str("1 secret"),
            Material::Secrets(secrets) => write!(f, "{} secrets", secrets.len()),
            #[cfg(feature = "tls")]
            Material::Certificates(certificates) => f.write_str(&certificates.describe()),
        }
    }
}

impl From<Secret> for Credentials {
    fn from(secret: Secret) -> Self {
        Self(Material::Secrets(vec![secret]))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

impl Keyring {
    pub fn new(credentials: &Credentials, us: &Greeting) -> Result<Self, CredentialsError> {
        match &credentials.0 {
            Material::Secrets(secrets) => {
                Ok(Self::Noise(secrets.iter().map(|one| derive_key(one, &us.cluster)).collect()))
            }
            #[cfg(feature = "tls")]
            Material::Certificates(certificates) => {
                certificates.check_name(&us.node)?;
                Ok(Self::Tls(Arc::clone(certificates)))
            }
        }
    }
}
