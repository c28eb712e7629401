//! Running nodes that become one cluster.

use std::time::Duration;

use ordu::admin::{EvictError, JoinError, JoinFailure};
use ordu::config::{RejectionKind, Role, Rule};
use ordu::error::RequestError;
use ordu::inspect::MemberStatus;
use ordu::{Address, Node, NodeId};
use ordu_tests::rotation::{Generations, NEW, OLD};

use crate::harness::{Counter, Rig, node_id, pass, started};

/// In memory, a node listens at its name.
fn target(name: &str) -> (NodeId, Address) {
    (node_id(name), Address::new(name).unwrap())
}

fn alive(node: &Node) -> Vec<String> {
    let members = node.members().into_iter().filter(|member| member.status == MemberStatus::Alive);
    members.map(|member| member.node.to_string()).collect()
}

fn failed(name: &str, failure: JoinFailure) -> Result<(), JoinError> {
    Err(JoinError::Incomplete { failures: vec![(node_id(name), failure)] })
}

#[track_caller]
fn assert_rejected(result: Result<(), JoinError>, expected: RejectionKind) {
    let Err(JoinError::Incomplete { failures }) = result else { panic!("{result:?}") };
    let [(_, JoinFailure::Rejected { kind, .. })] = failures[..] else { panic!("{failures:?}") };
    assert_eq!(kind, expected);
}

/// Above 11 members, a heartbeat no longer acknowledges all journals.
#[tokio::test(start_paused = true)]
async fn joined_nodes_know_each_other_at_once() {
    for count in [1, 3, 13] {
        let rig = Rig::new();
        let names = Vec::from_iter((0..count).map(|number| format!("n{number:02}")));
        let mut nodes = Vec::new();
        for name in &names {
            nodes.push(started(rig.node(name)).await);
        }
        for caller in [&nodes[0], &nodes[count - 1]] {
            caller.admin().join(names.iter().map(|name| target(name))).await.unwrap();
            for node in &nodes {
                assert_eq!(alive(node), names);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_brings_its_cluster_and_its_children() {
    let rig = Rig::new();
    let role = |name: &str| if name == "a" { Role::Worker } else { Role::Client };
    let [a, _] = rig.nodes(|name, node| node.role(role(name))).await;
    let cart = a.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
    cart.add(2).await.unwrap();
    let c = started(rig.node("c")).await;
    c.admin().join([target("b")]).await.unwrap();
    c.wait_converged().await.unwrap();
    assert_eq!(alive(&c), ["a", "b", "c"]);
    assert_eq!(c.supervisor().get::<Counter>("cart").add(1).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn absent_node_is_named_and_no_longer_dialled() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    started(rig.node("b")).await;
    let result = a.admin().join(["b", "c"].map(target)).await;
    assert_eq!(result, failed("c", JoinFailure::NotListening));
    started(rig.node("c")).await;
    pass(10).await;
    assert_eq!(alive(&a), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn misspelt_name_is_no_success() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    let b = started(rig.node("b")).await;
    let join = || a.admin().join([(node_id("B"), b.local_addr())]);
    assert_eq!(join().await, failed("B", JoinFailure::Unreachable));

    let open = tokio::spawn(join().into_future());
    pass(1).await;
    a.leave().await.unwrap();
    assert_eq!(open.await.unwrap(), Err(RequestError::Interrupted.into()));
}

#[tokio::test(start_paused = true)]
async fn session_alone_is_no_success() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    let b = started(rig.node("b")).await;
    rig.hub().delay(a.id(), b.id(), Duration::from_secs(1));
    let result = a.admin().join([target("b")]).timeout(Duration::from_millis(1_500)).await;
    assert_eq!(result, failed("b", JoinFailure::TimedOut));
    a.admin().join([target("b")]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_list_of_either_side_refuses_and_stops_no_node() {
    let rig = Rig::new();
    let a = started(rig.node("a").members(["a"])).await;
    let b = started(rig.node("b")).await;
    assert_eq!(a.admin().join([target("b")]).await, failed("b", JoinFailure::NotListed));
    assert_eq!(b.admin().join([target("a")]).await, failed("a", JoinFailure::NotListedThere));
    pass(10).await;
    assert_eq!(alive(&a), ["a"]);
    assert_eq!(alive(&b), ["b"]);

    a.admin().set_members_in_advance(["a", "b"].map(node_id)).await.unwrap();
    b.admin().join([target("a")]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn other_conflict_rule_is_rejected() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    started(rig.node("b").conflict_rule(Rule::newest())).await;
    assert_rejected(a.admin().join([target("b")]).await, RejectionKind::Incompatible);
}

#[tokio::test(start_paused = true)]
async fn too_many_nodes_are_refused() {
    let a = started(Rig::new().node("a")).await;
    let result = a.admin().join((0..1_024).map(|number| target(&format!("n{number}")))).await;
    assert_eq!(result, Err(JoinError::TooManyMembers { count: 1_025, max: 1_024 }));
}

/// The address differs from the one that the node advertises.
#[tokio::test]
async fn join_over_tcp_needs_the_same_secret() {
    let secrets = Generations::secrets();
    let a = started(Node::builder("a").credentials(secrets.credentials("a", &[OLD]))).await;
    let b = started(Node::builder("b").credentials(secrets.credentials("b", &[NEW]))).await;
    let alias = Address::new(b.local_addr().as_str().replace("127.0.0.1", "localhost")).unwrap();
    let join = || a.admin().join([(node_id("b"), alias.clone())]);
    assert_rejected(join().await, RejectionKind::WrongSecret);

    a.admin().set_credentials(secrets.credentials("a", &[NEW])).unwrap();
    join().await.unwrap();
    assert_eq!(b.members().len(), 2);
    a.abort().await;
    b.abort().await;
}

#[tokio::test(start_paused = true)]
async fn wrong_address_stops_no_unlisted_node() {
    let rig = Rig::new();
    let a = started(rig.node("a").members(["a", "b"])).await;
    let c = started(rig.node("c")).await;
    let result = a.admin().join([(node_id("b"), c.local_addr())]).await;
    assert_eq!(result, failed("b", JoinFailure::Unreachable));
    pass(10).await;
    c.wait_converged().await.unwrap();
    assert_eq!(alive(&c), ["c"]);
}

#[tokio::test(start_paused = true)]
async fn name_with_two_addresses_is_refused() {
    let a = started(Rig::new().node("a")).await;
    let result = a.admin().join([target("b"), (node_id("b"), target("c").1)]).await;
    assert_eq!(result, Err(JoinError::TwoAddresses { node: node_id("b") }));
}

#[tokio::test(start_paused = true)]
async fn two_evictions_at_once_spare_the_last_member() {
    let [a, _b] = Rig::new().nodes(|_, node| node).await;
    let evict = |name| a.admin().evict(&node_id(name)).into_future();
    let (first, second) = tokio::join!(biased; evict("b"), evict("a"));
    assert_eq!(first, Ok(()));
    assert_eq!(second, Err(EvictError::Last { node: node_id("a") }));
}
