//! Ordinary releases, which add or remove supervisors and change the arguments of children.

use std::collections::HashMap;
use std::time::Duration;

use ordu::config::Quorum;
use ordu::inspect::ExitReason;
use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder, StartError, SupervisorConfig};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const NAMES: [&str; 3] = ["a", "b", "c"];

struct Poller(String);

#[ordu::child(kind = "poller", stateless)]
impl Poller {
    fn new(host: String) -> Result<Self, StartError> {
        if host.is_empty() { Err(StartError::new("no host")) } else { Ok(Self(host)) }
    }

    fn host(&self) -> String {
        self.0.clone()
    }

    fn has_lease(&self, cx: &mut Context<Self>) -> bool {
        cx.fencing_token().is_some()
    }
}

#[ordu::child]
async fn idle(_map: HashMap<u8, u8>, _list: Vec<u8>) {
    std::future::pending().await
}

fn plain(node: NodeBuilder) -> NodeBuilder {
    node.child::<Poller>(()).child::<idle>(())
}

fn with_billing(node: NodeBuilder) -> NodeBuilder {
    plain(node).voters(NAMES).supervisor(SupervisorConfig::exclusive("billing"))
}

/// Replaces `node` by one of the same name that runs `release`.
async fn deploy(network: &Network, node: &mut Node, release: impl Fn(NodeBuilder) -> NodeBuilder) {
    node.leave().await.unwrap();
    *node = release(network.node(node.id().as_str())).seeds(NAMES).start().await.unwrap();
    node.wait_ready().timeout(20 * SECOND).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(node.members().len(), 3);
}

async fn codes(node: &Node) -> Vec<&'static str> {
    node.health().await.problems.iter().map(|problem| problem.code()).collect()
}

#[tokio::test(start_paused = true)]
async fn rolling_deploy_adds_and_removes_a_supervisor_of_each_mode() {
    for (reports, needs_lease) in [
        (SupervisorConfig::exclusive("reports"), true),
        (SupervisorConfig::with_quorum("reports", Quorum::Voters), false),
        (SupervisorConfig::with_quorum("reports", Quorum::Uniform), false),
    ] {
        let network = Network::new();
        let mut nodes = network.cluster(NAMES, with_billing).await;
        let release = |node| with_billing(node).supervisor(reports.clone());
        deploy(&network, &mut nodes[2], release).await;
        // Old nodes can create such children and vote on their leases, but do not run them.
        for node in nodes.iter().cycle().take(9) {
            let child = node
                .supervisor_named("reports")
                .unwrap()
                .start::<Poller>("host".into())
                .await
                .unwrap();
            assert_eq!(child.has_lease().await, Ok(needs_lease));
            assert_eq!(child.as_handle().process_id().unwrap().node().as_str(), "c");
        }
        for node in &mut nodes {
            deploy(&network, node, release).await;
        }
        let supervisor = nodes[0].supervisor_named("reports").unwrap();
        assert_eq!(supervisor.children().iter().filter(|child| child.process.is_some()).count(), 9);

        for child in supervisor.children() {
            supervisor.child(child.id).terminate().await.unwrap();
        }
        for node in &mut nodes {
            deploy(&network, node, with_billing).await;
        }
        assert_eq!(codes(&nodes[0]).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_deploy_adds_and_removes_the_voters_with_the_only_exclusive_supervisor() {
    let network = Network::new();
    let mut nodes = network.cluster(NAMES, plain).await;
    deploy(&network, &mut nodes[0], with_billing).await;
    let billing = nodes[0].supervisor_named("billing").unwrap();
    let ensure = || billing.ensure::<Poller>("main", "host".into());
    assert!(ensure().await.is_err(), "one voter of three grants no lease");
    deploy(&network, &mut nodes[1], with_billing).await;
    let child = ensure().await.unwrap();
    assert_eq!(child.has_lease().await, Ok(true));

    child.as_handle().terminate().await.unwrap();
    for node in &mut nodes {
        deploy(&network, node, plain).await;
    }
}

#[tokio::test(start_paused = true)]
async fn misspelt_supervisor_is_refused_but_that_of_another_member_is_not() {
    let network = Network::new();
    let [a, _b, _c] = network.cluster(NAMES, with_billing).await;
    let error = a.supervisor_named("biling").unwrap_err();
    let advice = "correct the name, or declare it when you build the node";
    let expected =
        format!(r#"there is no supervisor "biling", only ["billing", "default"]; {advice}"#);
    assert_eq!(error.to_string(), expected);

    let client = network.node("d").seeds(NAMES).start().await.unwrap();
    let early = client.supervisor_named("billing").unwrap_err();
    assert!(early.to_string().contains("wait until the node is ready"), "{early}");
    client.wait_ready().await.unwrap();
    a.wait_ready().await.unwrap();
    let start = client.supervisor_named("billing").unwrap().ensure::<Poller>("main", "host".into());
    assert_eq!(start.keep_trying().await.unwrap().has_lease().await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn real_disagreement_is_refused_by_name() {
    let network = Network::new();
    let mut nodes = network.cluster(NAMES, |node| plain(node).supervisor("carts")).await;
    deploy(&network, &mut nodes[2], with_billing).await;
    nodes[0].supervisor_named("carts").unwrap().start::<idle>(Default::default()).await.unwrap();
    let quorum = |name| SupervisorConfig::with_quorum(name, Quorum::Uniform);
    // The seed `a` declares nothing, so it has no reason of its own to refuse a node.
    for (builder, seed, expected) in [
        (network.node("d").supervisor(quorum("billing")), "c", "supervisor \"billing\""),
        (network.node("e").supervisor(quorum("billing")), "a", "supervisor \"billing\""),
        (network.node("f").supervisor(quorum("carts")), "a", "supervisor \"carts\""),
        (network.node("g").voters(["g"]), "a", "other voters"),
    ] {
        let node = builder.seeds([seed]).start().await.unwrap();
        let exit = tokio::time::timeout(60 * SECOND, node.wait_stopped()).await;
        let Ok(Some(ExitReason::Refused { reason })) = exit else { panic!("{node:?}: {exit:?}") };
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn ensure_shows_other_arguments_and_replaces_them_on_request() {
    let network = Network::new();
    let mut nodes = network.cluster(NAMES, plain).await;
    let ensure =
        |node: &Node, host: &str| node.supervisor().ensure::<Poller>("poller", host.into());
    ensure(&nodes[0], "old").await.unwrap();
    sleep(SECOND).await;
    assert!(!ensure(&nodes[1], "old").await.unwrap().as_handle().has_other_args());
    assert!(ensure(&nodes[1], "new").await.unwrap().as_handle().has_other_args());
    assert_eq!(codes(&nodes[1]).await, ["other-arguments"]);

    let poller = ensure(&nodes[2], "new").replace_args().await.unwrap();
    assert_eq!(codes(&nodes[1]).await, [""; 0]);
    assert_eq!(poller.host().await.unwrap(), "old", "the running process is not affected");
    poller.as_handle().restart().await.unwrap();
    assert_eq!(poller.host().await.unwrap(), "new");

    // The new arguments outlive their writer, although the creator still has the old ones.
    for node in nodes.iter_mut().rev() {
        deploy(&network, node, plain).await;
        sleep(20 * SECOND).await;
        let poller = node.supervisor().get::<Poller>("poller");
        poller.as_handle().restart().await.unwrap();
        assert_eq!(poller.host().await.unwrap(), "new");
    }
}

#[tokio::test(start_paused = true)]
async fn new_arguments_repair_a_child_that_cannot_start() {
    let [node] = Network::new().cluster(["a"], plain).await;
    let ensure = |host: &str| node.supervisor().ensure::<Poller>("poller", host.into());
    ensure("good").replace_args().await.unwrap();
    let poller = ensure("").replace_args().await.unwrap();
    poller.as_handle().restart().await.unwrap_err();
    ensure("better").replace_args().keep_trying().await.unwrap();
    assert_eq!(poller.host().await.unwrap(), "better");

    let other_kind = node.supervisor().ensure::<idle>("poller", Default::default());
    other_kind.replace_args().await.unwrap_err();
    poller.as_handle().restart().await.unwrap();
    assert_eq!(poller.host().await.unwrap(), "better", "another kind replaces nothing");
}

#[tokio::test(start_paused = true)]
async fn order_of_a_list_is_a_difference_but_that_of_a_hash_map_is_not() {
    let [node] = Network::new().cluster(["a"], plain).await;
    for (list, differs) in [([1, 2], false), ([1, 2], false), ([2, 1], true)] {
        let map: HashMap<u8, u8> = (0..50).zip(0..50).collect();
        let child = node.supervisor().ensure::<idle>("idle", (map, list.into())).await;
        assert_eq!(child.unwrap().has_other_args(), differs);
    }
}
