//! The configured member list, and invalid ones. `tests/it/behaviours` tests changes of the list.

use std::collections::BTreeSet;
use std::error::Error as _;

use ordu::{ExitReason, Node, NodeId, RequestError, WriteError};

use crate::cluster::{started, wait_until};
use crate::names::ready;

fn id(node: &str) -> NodeId {
    NodeId::new(node).unwrap()
}

fn members(node: &Node) -> Vec<String> {
    node.members().into_iter().map(|member| member.node.to_string()).collect()
}

/// B41, B42. The member list can be configured when a node starts.
#[tokio::test]
async fn member_list_can_be_configured_at_start() {
    let listed = |node: &str| Node::builder(node).members(["a", "b"]);
    let a = started(listed("a")).await;
    assert_eq!(a.admin().member_list(), Some(BTreeSet::from(["a", "b"].map(id))));
    let c = Node::builder("c").seeds([a.local_addr()]).start().await.unwrap();
    assert_eq!(c.wait_stopped().await, Some(ExitReason::NotListed));
    let b = started(listed("b").seeds([a.local_addr()])).await;
    wait_until("both nodes to join", async || {
        members(&a) == ["a", "b"] && members(&b) == ["a", "b"]
    })
    .await;
    for node in [a, b] {
        node.abort().await;
    }

    let error = listed("c").start().await.unwrap_err();
    let says = error.source().expect("the error has a source").to_string();
    assert_eq!(says, "c is not on the list of members; add it");
    let error = Node::builder("a").members(["a", ""]).start().await.unwrap_err();
    assert_eq!(error.to_string(), "invalid member name \"\"");
}

/// Each error names its reason, and the member list is unchanged.
#[tokio::test(start_paused = true)]
async fn invalid_member_list_is_refused() {
    let node = ready().await;
    assert_eq!(node.admin().set_members([]).await, Err(WriteError::NoMembers));
    let many = (0..1_025).map(|number| id(&format!("n{number}")));
    let too_many = WriteError::TooManyMembers { count: 1_025, max: 1_024 };
    assert_eq!(node.admin().set_members(many).await, Err(too_many));
    node.admin().open_membership().await.unwrap();
    assert_eq!(node.admin().member_list(), None);

    node.admin().set_members([node.id().clone()]).await.unwrap();
    assert_eq!(node.admin().member_list(), Some(BTreeSet::from([node.id().clone()])));
    node.abort().await;
    assert_eq!(node.admin().member_list(), None, "the view of a stopped node is empty");
    assert_eq!(node.admin().set_members([id("a")]).await, Err(RequestError::NotReady.into()));
}
