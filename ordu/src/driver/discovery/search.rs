//! Keeps the seeds of a node up to date: calls its discoveries, and resolves the host names among
//! their answers and among the configured seeds.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select;
use ordu_core::internal::{Map, Random};
use ordu_core::transport::Transport;
use ordu_core::{Address, Input, Time};
use tokio::sync::Mutex;

use crate::driver::discovery::{DiscoverError, Discovery, NoRecords};
use crate::engine::mail::Mail;
use crate::node::Node;
use crate::util::panics::{catch, catch_future};

/// The seeds from the configuration, or from one discovery.
#[derive(Clone, Default)]
struct Source {
    addresses: Vec<Address>,
    /// The addresses of each name that stands for several hosts.
    hosts: Map<Address, Vec<Address>>,
    has_answered: bool,
}

/// The task that updates one source.
pub(crate) struct Search {
    node: Node,
    transport: Arc<dyn Transport>,
    /// `None` for the configured seeds.
    discovery: Option<Box<dyn Discovery>>,
    /// First the configured seeds, then each discovery.
    sources: Arc<Mutex<Vec<Source>>>,
    index: usize,
    random: Random,
    last_sent: Option<Time>,
}

impl Search {
    const TIMEOUT: Duration = Duration::from_secs(30);
    const INTERVAL_MIN: Duration = Duration::from_millis(10);
    const INTERVAL_ALONE_MAX: Duration = Duration::from_secs(1);
    /// Each lookup can occupy a thread.
    const LOOKUPS_AT_ONCE: usize = 16;

    /// Interval after which unchanged addresses are sent to the node again, so that it redials
    /// them.
    const REFRESH: Duration = Duration::from_secs(30);

    /// Starts a task for each source that can change. The tasks run until the node stops.
    pub(crate) fn start_all(
        node: &Node,
        transport: &Arc<dyn Transport>,
        configured_seeds: Vec<Address>,
        discoveries: Vec<Box<dyn Discovery>>,
    ) {
        let of_seeds = configured_seeds.iter().any(is_host_name).then_some((0, None));
        let mut sources = vec![Source::default(); discoveries.len() + 1];
        sources[0] = Source { addresses: configured_seeds, has_answered: true, hosts: Map::new() };
        let sources = Arc::new(Mutex::new(sources));
        for (index, discovery) in
            of_seeds.into_iter().chain((1..).zip(discoveries.into_iter().map(Some)))
        {
            let mut seed = [0; 8];
            node.runtime().fill_random(&mut seed);
            let search = Self {
                node: node.clone(),
                transport: Arc::clone(transport),
                discovery,
                sources: Arc::clone(&sources),
                index,
                random: Random::new(u64::from_le_bytes(seed)),
                last_sent: None,
            };
            let own = node.clone();
            node.runtime().spawn(Box::pin(async move {
                select(pin!(own.engine().closed()), pin!(search.run())).await;
            }));
        }
    }

    async fn run(mut self) {
        loop {
            if let Some(discovery) = &self.discovery {
                let answer = self.call(&**discovery).await;
                self.handle_answer(answer).await;
            }
            self.resolve_names().await;
            let pause = self.random.jittered(self.interval());
            let runtime = self.node.runtime();
            runtime.sleep_until(runtime.now() + pause).await;
        }
    }

    fn interval(&self) -> Duration {
        let wanted = self.discovery.as_ref().and_then(|it| catch(|| it.interval()).ok());
        let has_peer = self.node.is_ready() && !self.node.is_alone();
        let max = if has_peer { Duration::MAX } else { Self::INTERVAL_ALONE_MAX };
        wanted.unwrap_or(Self::REFRESH).clamp(Self::INTERVAL_MIN, max)
    }

    async fn call(&self, discovery: &dyn Discovery) -> Result<Vec<Address>, DiscoverError> {
        let deadline = self.node.runtime().now() + Self::TIMEOUT;
        // The async block lets `catch_future` also catch a panic before `discover` returns its
        // future.
        let call = async { discovery.discover().await };
        match self.node.scheduler().until(deadline, catch_future(call)).await {
            Some(Ok(answer)) => answer,
            Some(Err(text)) => Err(format!("the discovery panicked: {text}").into()),
            None => Err(format!("the discovery timed out after {:?}", Self::TIMEOUT).into()),
        }
    }

    async fn handle_answer(&mut self, answer: Result<Vec<Address>, DiscoverError>) {
        let error = answer.as_ref().err().map(ToString::to_string);
        let was_failing = self.node.reporter().symptoms().set_discovery(self.index, error);
        self.update(|source| match answer {
            Ok(addresses) => {
                if was_failing || addresses != source.addresses {
                    tracing::info!(?addresses, "discovered addresses");
                }
                source.hosts.retain(|name, _| addresses.contains(name));
                source.addresses = addresses;
                source.has_answered = true;
            }
            Err(error) => {
                source.has_answered |= error.is::<NoRecords>();
                let cause = error.source().map(ToString::to_string);
                let error = error.to_string();
                if was_failing {
                    tracing::debug!(error, cause, "a discovery still fails");
                } else {
                    tracing::warn!(
                        error,
                        cause,
                        "discovery failed; keeping the previous addresses"
                    );
                }
            }
        })
        .await;
    }

    /// Replaces each name of several hosts by their addresses, so that each counts as a seed.
    async fn resolve_names(&mut self) {
        let addresses = self.sources.lock().await[self.index].addresses.clone();
        let transport = Arc::clone(&self.transport);
        let lookups = addresses.into_iter().filter(is_host_name).map(move |name| {
            let transport = Arc::clone(&transport);
            async move { (transport.resolve(&name).await, name) }
        });
        let mut answers =
            futures_util::stream::iter(lookups).buffer_unordered(Self::LOOKUPS_AT_ONCE);
        while let Some((answer, name)) = answers.next().await {
            let Ok(hosts) = answer else { continue };
            let exists = !hosts.is_empty();
            self.update(|source| drop(source.hosts.set(name.clone(), exists.then_some(hosts))))
                .await;
            // For a member, this would count as a sign that a peer with this name has crashed.
            if !exists && !self.node.is_ready() {
                self.node.reporter().symptoms().set_unknown_host(&name);
                self.node.engine().send(Mail::Input(Input::Refused { address: name })).await;
            }
        }
    }

    /// Changes this task's source. Sends the seeds from all sources to the node if they have
    /// changed, or if this task last sent them [`Self::REFRESH`] ago.
    async fn update(&mut self, change: impl FnOnce(&mut Source)) {
        let now = self.node.runtime().now();
        // Hold the lock while sending, so that concurrent tasks send their lists in the right
        // order.
        let mut sources = self.sources.lock().await;
        let source = &mut sources[self.index];
        let before = (Vec::from_iter(source.seeds().cloned()), source.has_answered);
        change(source);
        let has_changed = !source.seeds().eq(&before.0) || source.has_answered != before.1;
        let is_due = self.last_sent.is_none_or(|sent_at| Self::REFRESH <= now.since(sent_at));
        if has_changed || is_due {
            self.last_sent = Some(now);
            let all = Vec::from_iter(sources.iter().flat_map(Source::seeds).cloned());
            self.node.reporter().symptoms().set_seeds(&all);
            let is_complete = sources.iter().all(|source| source.has_answered);
            let input = if is_complete { Input::Seeds(all) } else { Input::SomeSeeds(all) };
            self.node.engine().send(Mail::Input(input)).await;
        }
    }
}

impl Source {
    fn seeds(&self) -> impl Iterator<Item = &Address> {
        self.addresses.iter().flat_map(|address| {
            self.hosts.get(address).map_or(std::slice::from_ref(address), Vec::as_slice)
        })
    }
}

/// Returns whether `address` is a name with a port.
fn is_host_name(address: &Address) -> bool {
    address.as_str().contains(':') && address.as_str().parse::<SocketAddr>().is_err()
}

#[cfg(test)]
mod tests;
