//! Members, their roles and their links. `tests/simulated` tests changes of the member list.

use std::collections::BTreeSet;

use ordu::Address;
use ordu::admin::EvictError;
use ordu::config::Role;
use ordu::error::{RequestError, WriteError};
use ordu::inspect::ExitReason;
use ordu::internal::inspect::LinkStatus;

use crate::harness::{Counter, Rig, lone_node, node_id, pass};

/// The member list can be configured when a node starts.
///
/// Covers B41, B42 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn member_list_can_be_configured_at_start() {
    let rig = Rig::new();
    let [a, b] = rig.pair(|node| node.members(["a", "b"])).await;
    assert_eq!(a.admin().member_list(), Some(BTreeSet::from(["a", "b"].map(node_id))));
    let c = rig.node("c").seeds(["a"]).start().await.unwrap();
    assert_eq!(c.wait_stopped().await, Some(ExitReason::NotListed));
    for node in [a, b] {
        assert!(node.members().iter().map(|member| member.node.as_str()).eq(["a", "b"]));
    }
}

/// Each error names its reason, and the member list is unchanged.
#[tokio::test(start_paused = true)]
async fn invalid_member_list_is_refused() {
    let node = lone_node().await;
    let live = vec![node_id("a")];
    assert_eq!(node.admin().set_members([]).await, Err(WriteError::NoMembers { live }));
    let many = (0..1_025).map(|number| node_id(&format!("n{number}")));
    let too_many = WriteError::TooManyMembers { count: 1_025, max: 1_024 };
    assert_eq!(node.admin().set_members(many).await, Err(too_many));
    node.admin().open_membership().await.unwrap();
    assert_eq!(node.admin().member_list(), None);

    node.admin().set_members([node.id().clone()]).await.unwrap();
    assert_eq!(node.admin().member_list(), Some(BTreeSet::from([node.id().clone()])));
    node.abort().await;
    assert_eq!(node.admin().member_list(), None, "the view of a stopped node is empty");
    assert_eq!(node.admin().set_members([node_id("a")]).await, Err(RequestError::NotReady.into()));
}

#[tokio::test(start_paused = true)]
async fn client_can_start_and_call_children() {
    let rig = Rig::new();
    let role = |name: &str| if name == "a" { Role::Worker } else { Role::Client };
    let [a, client] = rig.nodes(|name, node| node.role(role(name)).label("of", name)).await;
    let cart = client.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
    assert_eq!((cart.host().await, cart.add(2).await), (Ok("a".into()), Ok(2)));
    for node in [&a, &client] {
        let members = node.members();
        let seen = members.iter().map(|of| (of.role, of.labels.value("of"), of.kinds.len()));
        assert!(seen.eq([(Role::Worker, Some("a"), 1), (Role::Client, Some("b"), 0)]));
    }
    client.leave().await.unwrap();
    assert_eq!(a.supervisor().get::<Counter>("cart").add(0).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn peers_learn_a_new_address() {
    let [a, b] = Rig::new().nodes(|_, node| node).await;
    let address = Address::new("elsewhere").unwrap();
    b.admin().advertise(address.clone()).await;
    pass(1).await;
    assert_eq!(b.local_addr(), address);
    assert_eq!(a.members()[1].address, Some(address));
}

/// A link has a direction, so three members have six.
#[tokio::test(start_paused = true)]
async fn every_node_reports_all_links() {
    let [a, b, c] = Rig::new().nodes(|_, node| node).await;
    pass(5).await;
    for node in [&a, &b, &c] {
        let links = node.admin().links().await.unwrap();
        assert_eq!(links.len(), 6);
        for link in links {
            assert!(!link.broken && link.session == LinkStatus::Open, "{link}");
            assert!((link.silence + link.age).as_millis() < 1_200, "{link}");
            assert!(link.observer != *node.id() || link.age.is_zero(), "{link}");
        }
    }
    c.leave().await.unwrap();
    pass(5).await;
    assert_eq!(a.admin().links().await.unwrap().len(), 2);
    a.abort().await;
    assert!(a.admin().links().await.is_err(), "a stopped node reports nothing");
}

#[tokio::test(start_paused = true)]
async fn member_list_with_unknown_names_is_refused() {
    let [a, b] = Rig::new().nodes(|_, node| node).await;
    let cases: [(&[&str], &str); 3] =
        [(&["A", "B"], "A, B"), (&["a", "B"], "B"), (&["a", "b", "c"], "c")];
    for (names, unknown) in cases {
        let error = a.admin().set_members(names.iter().copied().map(node_id)).await.unwrap_err();
        let expected = format!("not members: {unknown}; the members are a, b;");
        assert!(error.to_string().starts_with(&expected), "{error}");
    }
    pass(5).await;
    assert!(a.is_ready() && b.is_ready());
    assert_eq!(a.admin().member_list(), None);
}

/// Neither a client nor a member that is down keeps a cluster running.
#[tokio::test(start_paused = true)]
async fn last_live_member_cannot_be_removed() {
    let role = |name: &str| if name == "c" { Role::Client } else { Role::Worker };
    let [a, b, client] = Rig::new().nodes(|name, node| node.role(role(name))).await;
    b.abort().await;
    pass(10).await;
    for admin in [a.admin(), client.admin()] {
        let refusal = Err(WriteError::NoMembers { live: vec![node_id("a")] });
        assert_eq!(admin.set_members(["b", "c"].map(node_id)).await, refusal);
        assert_eq!(admin.set_members_in_advance(["A", "B"].map(node_id)).await, refusal);
        assert_eq!(admin.evict(a.id()).await, Err(EvictError::Last { node: node_id("a") }));
    }
    a.admin().evict(b.id()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn uncordon_needs_a_member_or_a_cordon() {
    let [a, b] = Rig::new().nodes(|_, node| node).await;
    a.admin().cordon(b.id()).await.unwrap();
    let node = node_id("B");
    assert_eq!(a.admin().uncordon(&node).await, Err(WriteError::UnknownNode { node }));
    b.leave().await.unwrap();
    a.admin().uncordon(b.id()).await.unwrap();
    assert_eq!(a.admin().cordons().await.unwrap(), []);
}
