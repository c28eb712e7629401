//! Discovery by DNS.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{Either, select};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use ordu_core::Address;
use ordu_core::internal::Set;
use ordu_core::transport::Runtime as _;
use ordu_transport_tcp::TokioNet;
use tokio::runtime::Handle;

use crate::driver::discovery::{DiscoverError, Discovery, NoRecords};

/// Finds members at the addresses (A and AAAA records) of a DNS name, such as the name of a
/// headless service in Kubernetes. Each lookup queries the name servers of the system, without a
/// cache. Requires tokio.
///
/// ```no_run
/// use ordu::config::DnsSeeds;
/// use ordu::Node;
///
/// let service = DnsSeeds::new("shop.default.svc.cluster.local", 4000);
/// let node = Node::builder("a").discover(service);
/// # drop(node);
/// ```
#[derive(Clone, Debug)]
#[must_use = "it takes effect only in a `NodeBuilder`"]
pub struct DnsSeeds {
    name: String,
    port: u16,
    interval: Duration,
    servers: Vec<NameServerConfig>,
}

impl DnsSeeds {
    /// The timeout of a query. A query without a response is retried up to twice.
    const TIMEOUT: Duration = Duration::from_secs(3);

    const SECOND_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

    /// Creates a discovery that finds members on port `port` of the addresses of `name`. The name
    /// is resolved every 30 s, and every second while the node has no peer.
    pub fn new(name: impl Into<String>, port: u16) -> Self {
        let interval = Duration::from_secs(30);
        let servers = Vec::new();
        Self { name: name.into(), port, interval, servers }
    }

    /// Sets how often the name is resolved. The interval varies randomly by up to a quarter.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Adds a name server, which is used instead of the name servers of the system.
    pub fn name_server(mut self, address: impl Into<SocketAddr>) -> Self {
        let address: SocketAddr = address.into();
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        for connection in &mut server.connections {
            connection.port = address.port();
        }
        self.servers.push(server);
        self
    }

    /// Creates a resolver without a cache, because a cache can contain addresses of removed pods.
    fn resolver(&self, strategy: LookupIpStrategy) -> Result<TokioResolver, NetError> {
        let mut builder = if self.servers.is_empty() {
            TokioResolver::builder_tokio()?
        } else {
            let config = ResolverConfig::from_name_servers(self.servers.clone());
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
        };
        let options = builder.options_mut();
        options.cache_size = 0;
        options.timeout = Self::TIMEOUT;
        options.attempts = 2;
        options.ip_strategy = strategy;
        builder.build()
    }

    async fn lookup(&self, strategy: LookupIpStrategy) -> Result<Vec<IpAddr>, NetError> {
        Ok(self.resolver(strategy)?.lookup_ip(self.name.as_str()).await?.iter().collect())
    }

    /// Returns the answers for both IP versions. Some networks lose all queries of one version, so
    /// the second answer is left out if the first is conclusive and it is late.
    async fn lookup_both(&self) -> Vec<Result<Vec<IpAddr>, NetError>> {
        let version_4 = pin!(self.lookup(LookupIpStrategy::Ipv4Only));
        let version_6 = pin!(self.lookup(LookupIpStrategy::Ipv6Only));
        let (first, other) = select(version_4, version_6).await.factor_first();
        let second = if first.as_ref().err().is_none_or(NetError::is_nx_domain) {
            let clock = TokioNet::current();
            match select(other, clock.sleep_until(clock.now() + Self::SECOND_ANSWER_TIMEOUT)).await
            {
                Either::Left((second, _)) => Some(second),
                Either::Right(_) => None,
            }
        } else {
            Some(other.await)
        };
        [first].into_iter().chain(second).collect()
    }
}

#[async_trait]
impl Discovery for DnsSeeds {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        let name = self.name.as_str();
        if Handle::try_current().is_err() {
            return Err(format!("cannot resolve {name:?} without tokio").into());
        }
        // Sort the addresses, because name servers return them in changing order. Equal results are
        // then recognised.
        let mut ips: Set<IpAddr> = Set::new();
        let mut errors = Vec::new();
        for answer in self.lookup_both().await {
            answer.map_or_else(|error| errors.push(error), |found| ips.extend(found));
        }
        if ips.is_empty()
            && let Some(error) = errors.iter().min_by_key(|error| error.is_no_records_found())
        {
            let text = format!("cannot resolve {name:?}: {error}");
            return Err(if error.is_no_records_found() {
                NoRecords(text).into()
            } else {
                text.into()
            });
        }
        let address = |ip| {
            let text = SocketAddr::new(ip, self.port).to_string();
            Address::new(text).expect("an IP address with a port is a valid address")
        };
        Ok(ips.into_iter().map(address).collect())
    }

    fn interval(&self) -> Duration {
        self.interval
    }
}
