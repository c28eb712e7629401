//! Discovery: finds members that are not configured as seeds.

#[cfg(feature = "dns")]
mod dns;
mod file;

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::select;
use ordu_core::internal::Random;
use ordu_core::{Address, Input, Time};
use tokio::sync::Mutex;

use crate::engine::mail::Mail;
use crate::node::Node;
use crate::util::panics::{catch, catch_future};

#[cfg(feature = "dns")]
pub use crate::driver::discovery::dns::DnsSeeds;
pub use crate::driver::discovery::file::SeedFile;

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
    /// addresses, and retries after the interval.
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError>;

    /// Returns the interval between two calls, which the node varies randomly by up to a quarter.
    /// Default: 30 s. While the node has no peer, the interval is at most 1 s.
    fn interval(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// The error of a failed discovery.
pub type DiscoverError = Box<dyn Error + Send + Sync>;

pub(crate) struct DiscoveryTask {
    node: Node,
    discovery: Box<dyn Discovery>,
    /// One list of addresses for each source: first the configured seeds, then each discovery.
    seed_lists: Arc<Mutex<Vec<Vec<Address>>>>,
    list_index: usize,
    random: Random,
    last_sent: Option<Time>,
}

impl DiscoveryTask {
    const TIMEOUT: Duration = Duration::from_secs(30);
    const INTERVAL_MIN: Duration = Duration::from_millis(10);
    const INTERVAL_ALONE_MAX: Duration = Duration::from_secs(1);

    /// Interval after which unchanged addresses are sent to the node again, so that it redials
    /// them.
    const REFRESH: Duration = Duration::from_secs(30);

    /// Starts a task for each of `discoveries`. The tasks run until the node stops.
    pub(crate) fn start_all(
        node: &Node,
        configured_seeds: Vec<Address>,
        discoveries: Vec<Box<dyn Discovery>>,
    ) {
        let mut lists = vec![Vec::new(); discoveries.len() + 1];
        lists[0] = configured_seeds;
        let seed_lists = Arc::new(Mutex::new(lists));
        for (list_index, discovery) in (1..).zip(discoveries) {
            let mut seed = [0; 8];
            node.runtime().fill_random(&mut seed);
            let task = Self {
                node: node.clone(),
                discovery,
                seed_lists: Arc::clone(&seed_lists),
                list_index,
                random: Random::new(u64::from_le_bytes(seed)),
                last_sent: None,
            };
            let own = node.clone();
            node.runtime().spawn(Box::pin(async move {
                select(pin!(own.engine().closed()), pin!(task.search())).await;
            }));
        }
    }

    async fn search(mut self) {
        loop {
            let answer = self.call_discovery().await;
            self.handle_result(answer).await;
            let pause = self.random.jittered(self.interval());
            let runtime = self.node.runtime();
            runtime.sleep_until(runtime.now() + pause).await;
        }
    }

    fn interval(&self) -> Duration {
        let wanted = catch(|| self.discovery.interval()).unwrap_or(Self::REFRESH);
        let has_peer = self.node.is_ready() && !self.node.is_alone();
        let max = if has_peer { Duration::MAX } else { Self::INTERVAL_ALONE_MAX };
        wanted.clamp(Self::INTERVAL_MIN, max)
    }

    async fn call_discovery(&self) -> Result<Vec<Address>, DiscoverError> {
        let deadline = self.node.runtime().now() + Self::TIMEOUT;
        // The async block lets `catch_future` also catch a panic before `discover` returns its
        // future.
        let call_discovery = async { self.discovery.discover().await };
        match self.node.scheduler().until(deadline, catch_future(call_discovery)).await {
            Some(Ok(answer)) => answer,
            Some(Err(text)) => Err(format!("the discovery panicked: {text}").into()),
            None => Err(format!("the discovery timed out after {:?}", Self::TIMEOUT).into()),
        }
    }

    /// Stores the result of a call. Sends the addresses from all sources to the node if the result
    /// has changed, or if this task last sent addresses [`Self::REFRESH`] ago.
    async fn handle_result(&mut self, answer: Result<Vec<Address>, DiscoverError>) {
        let now = self.node.runtime().now();
        // Hold the lock while sending, so that concurrent tasks send their lists in the right
        // order.
        let mut lists = self.seed_lists.lock().await;
        let mut has_changed = false;
        let symptoms = self.node.reporter().symptoms();
        let error = answer.as_ref().err().map(ToString::to_string);
        let was_failing = symptoms.set_discovery(self.list_index, error);
        match answer {
            Ok(addresses) => {
                has_changed = addresses != lists[self.list_index];
                if was_failing || has_changed {
                    tracing::info!(?addresses, "discovered addresses");
                }
                lists[self.list_index] = addresses;
            }
            Err(error) => {
                let cause = error.source().map(ToString::to_string);
                if was_failing {
                    tracing::debug!(error = error.to_string(), cause, "a discovery still fails");
                } else {
                    tracing::warn!(
                        error = error.to_string(),
                        cause,
                        "discovery failed; keeping the previous addresses"
                    );
                }
            }
        }
        let is_due = self.last_sent.is_none_or(|sent_at| Self::REFRESH <= now.since(sent_at));
        if has_changed || is_due {
            self.last_sent = Some(now);
            let all: Vec<Address> = lists.iter().flatten().cloned().collect();
            symptoms.set_seeds(&all);
            self.node.engine().send(Mail::Input(Input::Seeds(all))).await;
        }
    }
}

#[cfg(test)]
mod tests;
