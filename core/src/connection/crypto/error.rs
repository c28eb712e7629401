//! The error of invalid credentials.

use alloc::string::String;
use alloc::vec::Vec;

use crate::types::NodeId;

/// The reason why [`Credentials`](crate::Credentials) cannot be used. Errors never contain a part
/// of a key.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// A text is empty, incomplete or not in the PEM format, or its content is not supported.
    #[error("cannot read the {what}; expected complete PEM text, without a password")]
    Malformed {
        /// `certificate`, `private key` or `authorities`.
        what: &'static str,
    },
    /// The private key has an unsupported algorithm or size, or its content is damaged.
    #[error(
        "the private key is damaged or not supported; use ECDSA with P-256 or P-384, Ed25519, or \
         RSA with 2048 to 4096 bits"
    )]
    UnsupportedKey,
    /// The private key does not belong to the first certificate of the chain.
    #[error(
        "the private key does not belong to the certificate; replace both together, and put the \
         certificate of the node first, before intermediate certificates"
    )]
    OtherKey,
    /// Peers with the same authorities would refuse the certificate.
    #[error("the certificate of this node {defect}")]
    Refused {
        /// What is wrong, and what to do.
        defect: &'static str,
    },
    /// The certificate does not contain the name of the node. Issue another certificate. If the
    /// name is not a valid DNS name, no certificate fits, so rename the node.
    #[error(
        "the certificate is not for node {node}, but for the DNS names {names:?}; issue one with \
         exactly the name of the node, and rename a node that has no valid DNS name, such as `1`, \
         `10.0.0.1` or `a@host`"
    )]
    OtherName {
        /// The name of the node.
        node: NodeId,
        /// The DNS names in the certificate.
        names: Vec<String>,
    },
}
