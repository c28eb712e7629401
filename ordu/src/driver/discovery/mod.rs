//! Discovery: finds members that are not configured as seeds.

#[cfg(feature = "dns")]
mod dns;
mod file;
mod search;

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::Address;

#[cfg(feature = "dns")]
pub use crate::driver::discovery::dns::DnsSeeds;
pub use crate::driver::discovery::file::SeedFile;
pub(crate) use crate::driver::discovery::search::Search;

/// Finds the addresses of members. Pass a discovery to
/// [`NodeBuilder::discover`](crate::NodeBuilder::discover).
///
/// The result may include addresses of the node itself, of known members, and of nodes that stopped
/// long ago. Nodes of different clusters reject each other when they connect.
///
/// # Example
///
/// ```
/// use ordu::config::{DiscoverError, Discovery};
/// use ordu::{Address, Node};
///
/// /// Reads the addresses from an environment variable.
/// struct Environment;
///
/// #[async_trait::async_trait]
/// impl Discovery for Environment {
///     async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
///         let peers = std::env::var("PEERS")?;
///         peers.split(',').map(|peer| Ok(Address::new(peer)?)).collect()
///     }
/// }
///
/// let node = Node::builder("a").discover(Environment);
/// # drop(node);
/// ```
#[async_trait]
pub trait Discovery: Send + Sync + 'static {
    /// Returns all addresses at which members may be found now, in the format of the transport.
    ///
    /// The node calls this method repeatedly, with one call at a time. A call is dropped after
    /// 30 s.
    ///
    /// # Errors
    ///
    /// Fails if the addresses cannot be determined. The node logs the error, keeps the previous
    /// addresses, and retries after the interval. If there are no members, return an empty list
    /// instead: until the first answer, a node waits for up to a minute before it creates a
    /// cluster.
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError>;

    /// Returns the interval between two calls, which the node varies randomly by up to a quarter.
    /// Default: 30 s. While the node has no peer, the interval is at most 1 s.
    fn interval(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// The error of a failed discovery.
pub type DiscoverError = Box<dyn Error + Send + Sync>;

/// A name server's answer that a name has no addresses. It is an error, because the name may be
/// misspelt. But like an empty list, it shows that no cluster exists.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoRecords(String);
