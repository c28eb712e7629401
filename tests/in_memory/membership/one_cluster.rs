//! Nodes that can reach each other form one cluster, and silence is no evidence that there is none.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu::config::{DiscoverError, Discovery};
use ordu::error::WaitError;
use ordu::inspect::ExitReason;
use ordu::test::Network;
use ordu::{Address, Node, NodeBuilder, NodeId};
use ordu_transport_mem::{Config, Mem};
use tokio::time::{Instant, sleep};

use crate::harness::{codes, node_id, pass, started};

const SEEDS: [&str; 3] = ["a", "b", "c"];

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tickets(u64);

#[ordu::child(kind = "tickets")]
impl Tickets {
    fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }
}

/// A discovery that answers with what its function returns for the seconds since its creation.
struct Lookup {
    created: Instant,
    delay: Duration,
    answer: fn(u64) -> Option<&'static [&'static str]>,
}

fn lookup(delay_s: u64, answer: fn(u64) -> Option<&'static [&'static str]>) -> Lookup {
    Lookup { created: Instant::now(), delay: Duration::from_secs(delay_s), answer }
}

#[async_trait]
impl Discovery for Lookup {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        sleep(self.delay).await;
        let found = (self.answer)(self.created.elapsed().as_secs()).ok_or("no name server")?;
        found.iter().map(|address| Ok(Address::new(*address)?)).collect()
    }
}

fn counting(node: NodeBuilder) -> NodeBuilder {
    node.child::<Tickets>(())
}

/// Waits until `node` is ready, and adds to the counter of the cluster.
async fn add(node: &Node, more: u64) -> u64 {
    node.wait_ready().await.unwrap();
    node.supervisor().ensure::<Tickets>("tickets", ()).await.unwrap().add(more).await.unwrap()
}

async fn seconds_until_ready(node: &Node) -> u64 {
    let began = Instant::now();
    node.wait_ready().await.unwrap();
    began.elapsed().as_secs()
}

/// Makes the hosts `silent` neither accept nor refuse the connections of `node`.
async fn silence(network: &Network, node: &str, silent: &[&str]) {
    for host in silent {
        network.node(host).start().await.unwrap().abort().await;
        network.hub().cut(&node_id(node), &node_id(host));
    }
}

fn pod(network: &Network, cluster: &str, name: &str, address: &str) -> NodeBuilder {
    let (node, address) = (NodeId::new(name).unwrap(), Address::new(address).unwrap());
    let config = Config { cluster: cluster.into(), node, address };
    let transport = Mem::bind(network.hub(), network.runtime(), config).unwrap();
    Node::builder(name).cluster(cluster).runtime(network.runtime()).transport(Arc::new(transport))
}

#[tokio::test(start_paused = true)]
async fn late_network_creates_no_second_cluster() {
    let network = Network::new();
    let boot = async |name| counting(network.node(name)).seeds(SEEDS).start().await.unwrap();
    let [a, b, c] = [boot("a").await, boot("b").await, boot("c").await];
    assert_eq!(add(&a, 1).await, 1);
    a.wait_converged().await.unwrap();
    c.leave().await.unwrap();

    network.partition(&[&c], &[&a, &b]);
    let c = boot("c").await;
    pass(10).await;
    let findings = c.health().await.findings();
    assert!(!c.is_ready() && findings[0].text.contains("a: no response"), "{findings:?}");
    network.heal();
    assert_eq!(add(&c, 1).await, 2);
}

/// The refusal arrives first, because the dial of the member is in its backoff.
#[tokio::test(start_paused = true)]
async fn refusal_from_a_late_network_gives_the_other_seeds_time() {
    let network = Network::new();
    let a = started(counting(network.node("a"))).await;
    assert_eq!(add(&a, 1).await, 1);
    silence(&network, "c", &["b"]).await;
    network.hub().cut(&node_id("c"), a.id());
    let c = counting(network.node("c")).seeds(SEEDS).start().await.unwrap();
    pass(20).await;
    network.heal();
    assert_eq!(add(&c, 1).await, 2);
}

#[tokio::test(start_paused = true)]
async fn node_creates_a_cluster_on_evidence_or_after_a_minute() {
    for (silent, seconds) in [(&[][..], 3), (&["b"], 3), (&["b", "c"], 60)] {
        let network = Network::new();
        silence(&network, "a", silent).await;
        let a = network.node("a").seeds(SEEDS).start().await.unwrap();
        assert_eq!(seconds_until_ready(&a).await, seconds, "{silent:?}");
        assert_eq!(codes(&a).await, ["alone"]);
    }
}

/// Each of the two has refused a connection of the other, which must not count twice.
#[tokio::test(start_paused = true)]
async fn minority_that_starts_together_waits() {
    let network = Network::new();
    for node in ["d", "e"] {
        silence(&network, node, &SEEDS).await;
    }
    let boot = |name| network.node(name).seeds(["a", "b", "c", "d", "e"]).start();
    let d = boot("d").await.unwrap();
    pass(1).await;
    let e = boot("e").await.unwrap();
    assert_eq!(seconds_until_ready(&d).await, 59);
    e.wait_ready().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_or_failing_discovery_creates_no_cluster() {
    let slow = || lookup(5, |_| Some(&["a", "b"]));
    let failing = || lookup(0, |second| (20 < second).then_some(&["a", "b"]));
    for discovery in [slow, failing] {
        let network = Network::new();
        let [a, _b] = network.cluster(["a", "b"], counting).await;
        assert_eq!(add(&a, 1).await, 1);
        let c = counting(network.node("c")).discover(discovery()).start().await.unwrap();
        assert_eq!(add(&c, 1).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn empty_answer_is_evidence_and_a_failure_is_not() {
    for (discovery, seconds) in [(lookup(0, |_| Some(&[])), 3), (lookup(0, |_| None), 60)] {
        let a = Network::new().node("a").discover(discovery).start().await.unwrap();
        assert_eq!(seconds_until_ready(&a).await, seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn first_node_without_seeds_rejoins_after_a_restart() {
    let network = Network::new();
    let a = counting(network.node("a")).start().await.unwrap();
    assert_eq!(seconds_until_ready(&a).await, 0);
    let b = counting(network.node("b")).seeds(["a"]).start().await.unwrap();
    assert_eq!(add(&b, 100).await, 100);
    a.leave().await.unwrap();
    pass(5).await;

    let a = counting(network.node("a")).start().await.unwrap();
    assert_eq!(add(&a, 1).await, 101);
}

#[tokio::test(start_paused = true)]
async fn stale_address_of_another_cluster_is_only_a_warning() {
    let network = Network::new();
    let _a = started(pod(&network, "shop", "a", "ip1")).await;
    let _stranger = started(pod(&network, "billing", "x", "ip2")).await;
    let discovery = lookup(0, |second| Some(if second < 10 { &["ip2"] } else { &["ip1", "ip2"] }));
    let b = started(pod(&network, "shop", "b", "ip3").discover(discovery)).await;
    assert_eq!(b.members().len(), 2);
    let findings = b.health().await.findings();
    let findings = Vec::from_iter(findings.iter().map(|it| (it.code.as_str(), it.is_warning)));
    assert_eq!(findings, [("other-cluster", true)]);
}

/// So a wrong setting still stops a rollout.
#[tokio::test(start_paused = true)]
async fn node_that_nobody_accepts_exits_after_a_minute() {
    let network = Network::new();
    let _a = started(pod(&network, "shop", "a", "ip1")).await;
    let misspelt = pod(&network, "shopp", "b", "ip2").discover(lookup(0, |_| Some(&["ip1"])));
    let began = Instant::now();
    let result = misspelt.start().await.unwrap().wait_ready().await;
    assert_matches!(result, Err(WaitError::Stopped { reason: Some(ExitReason::Refused { .. }) }));
    assert_eq!(began.elapsed().as_secs(), 60);
}

fn forgetful(node: NodeBuilder) -> NodeBuilder {
    counting(node).configure(|config| config.forget_after = Duration::from_secs(60))
}

async fn start_carts(node: &Node) -> Vec<String> {
    let names = Vec::from_iter((0..30).map(|number| format!("cart/{number}")));
    for name in &names {
        node.supervisor().ensure::<Tickets>(name.as_str(), ()).await.unwrap();
    }
    names
}

/// Checks that `nodes` are one healthy cluster, in which each of `children` runs once.
async fn assert_whole(nodes: &[&Node], children: &[String]) {
    let processes = |node: &Node| {
        let process = |name: &String| node.supervisor().lookup(name.as_str())?.process;
        Vec::from_iter(children.iter().map(|name| process(name).expect("the child runs")))
    };
    for node in nodes {
        assert_eq!((node.members().len(), codes(node).await), (nodes.len(), vec![]));
        assert_eq!(processes(node), processes(nodes[0]));
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_have_forgotten_each_other_meet_through_their_seed() {
    let network = Network::new();
    let [a, b, c] = network.cluster(SEEDS, forgetful).await;
    let carts = start_carts(&b).await;
    a.abort().await;
    network.partition(&[&b], &[&c]);
    pass(70).await;
    network.heal();
    let a = started(forgetful(network.node("a"))).await;
    pass(60).await;
    assert_whole(&[&a, &b, &c], &carts).await;
}

/// Each side has a majority when it forgets the other, because `c` has got company.
#[tokio::test(start_paused = true)]
async fn members_that_have_forgotten_each_other_report_that_until_they_meet() {
    let network = Network::new();
    let [seed, a, b, c] = network.cluster(["seed", "a", "b", "c"], forgetful).await;
    let carts = start_carts(&b).await;
    seed.leave().await.unwrap();
    for (one, other) in ["a", "b"].into_iter().flat_map(|it| ["c", "d", "e"].map(|to| (it, to))) {
        network.hub().cut(&node_id(one), &node_id(other));
    }
    pass(35).await;
    let join = |name, seeds: &[&str]| started(forgetful(network.node(name)).seeds(seeds.to_vec()));
    let [d, e] = [join("d", &["c"]).await, join("e", &["c"]).await];
    pass(70).await;
    network.heal();
    network.partition(&[&a, &b], &[&c]);
    let f = join("f", &["b", "d"]).await;
    pass(30).await;
    for (node, other) in [(&b, "node c"), (&c, "node b")] {
        let findings = node.health().await.findings();
        let is_reported = findings.iter().any(|it| it.text.contains(other) && !it.is_warning);
        assert!(is_reported, "{findings:?}");
    }

    network.heal();
    pass(60).await;
    assert_whole(&[&a, &b, &c, &d, &e, &f], &carts).await;
}

#[tokio::test(start_paused = true)]
async fn forgotten_node_brings_no_terminated_child_back() {
    let network = Network::new();
    let [a, b, c] = network.cluster(SEEDS, forgetful).await;
    add(&c, 1).await;
    c.wait_converged().await.unwrap();

    network.partition(&[&c], &[&a, &b]);
    pass(30).await;
    a.supervisor().get::<Tickets>("tickets").as_handle().terminate().await.unwrap();
    pass(120).await;
    assert_eq!((a.members().len(), c.supervisor().count()), (2, 1));
    network.heal();
    pass(60).await;
    assert_eq!([&a, &b, &c].map(|it| (it.members().len(), it.supervisor().count())), [(3, 0); 3]);
}
