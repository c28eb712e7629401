//! Authentication and encryption. The rest of the protocol sees only the trait
//! [`Channel`](channel::Channel), which Noise, TLS and an unauthenticated checksum implement.

#[cfg(feature = "tls")]
pub(crate) mod certificates;
pub(crate) mod channel;
#[cfg(feature = "secret")]
pub(crate) mod credentials;
pub(crate) mod entropy;
#[cfg(feature = "secret")]
pub(crate) mod error;
pub(crate) mod keyring;
#[cfg(feature = "secret")]
pub(crate) mod noise;
#[cfg(feature = "secret")]
pub(crate) mod secret;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;
