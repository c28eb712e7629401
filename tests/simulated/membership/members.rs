//! Membership: joins, leaves, member lists and evictions.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu::Replicas;
use ordu::admin::EvictError;
use ordu::inspect::ExitReason;
use ordu_sim::N3;

use crate::transports::{Clerk, id, members, on_all_transports, on_machines, spawn_idle};

/// Nodes that start with one seed discover all members, and list themselves. A member that leaves
/// disappears from the view.
///
/// Covers B41, B42, B52, B53, B55, B59, B60, B115 in `tests/BEHAVIOURS.md`.
#[test]
fn discovered_nodes_list_all_members() {
    on_all_transports(async |harness, [a, b, c]| {
        for node in [&a, &b, &c] {
            assert_eq!(members(node), ["n1", "n2", "n3"]);
        }
        c.leave().await.unwrap();
        for node in [&a, &b] {
            harness.until("the member to disappear", async || members(node) == ["n1", "n2"]).await;
        }
        assert!(c.supervisor().start::<Clerk>(0).await.is_err());
    });
}

/// A member list can be set repeatedly and may contain absent nodes, and every call succeeds. A
/// member that is removed from the list leaves, and its names are freed. A child starts right after
/// a node has reduced the list to itself.
///
/// Covers B43 to B51, B96 in `tests/BEHAVIOURS.md`.
#[test]
fn member_list_determines_membership() {
    on_all_transports(async |harness, [a, b, c]| {
        assert_eq!(a.admin().member_list(), None);
        let process = spawn_idle(&c).await;
        c.registry_named("carts")
            .unwrap()
            .register("clerk", &process)
            .replicated(Replicas::All)
            .await
            .unwrap();
        for node in [&a, &a, &b] {
            let all = ["n1", "n2", "n3", "unknown"].map(id);
            let set = node
                .admin()
                .set_members_in_advance(all.clone())
                .timeout(Duration::from_millis(500))
                .await;
            let token = set.unwrap();
            for other in [&a, &b, &c] {
                other.wait_for(&token).await.unwrap();
                assert_eq!(other.admin().member_list(), Some(BTreeSet::from(all.clone())));
            }
            assert_eq!(members(node), ["n1", "n2", "n3"]);
        }

        let token = a.admin().set_members(["n1", "n2"].map(id)).await.unwrap();
        b.wait_for(&token).await.unwrap();
        assert_eq!(c.wait_stopped().await, Some(ExitReason::NotListed));
        for node in [&a, &b] {
            harness.until("the member to disappear", async || members(node) == ["n1", "n2"]).await;
            assert_eq!(node.registry_named("carts").unwrap().lookup("clerk"), None);
        }
        b.admin().set_members([id("n2")]).await.unwrap();
        let child = b.supervisor().ensure::<Clerk>("alone", 7).await.unwrap();
        assert_eq!(a.wait_stopped().await, Some(ExitReason::NotListed));
        harness.until("the member to disappear", async || members(&b) == ["n2"]).await;
        // This call does not create a lost child again.
        let answers = async || child.add(0).fail_fast().await == Ok(7);
        harness.until("the child to run here", answers).await;
    });
}

/// An eviction ends one incarnation. A list keeps a node out until the list is lifted.
///
/// Covers B138 in `tests/BEHAVIOURS.md`.
#[test]
fn removed_node_can_join_again() {
    on_machines(async |cluster, [a, b, c]| {
        assert_eq!(a.admin().evict(&id("n4")).await, Err(EvictError::Unknown { node: id("n4") }));
        b.admin().evict(c.id()).at_once().await.unwrap();
        assert_eq!(members(&b), ["n1", "n2"]);
        assert_eq!(c.wait_stopped().await, Some(ExitReason::Evicted));
        cluster.restart(N3).await;
        cluster.wait_converged().await;
        assert_eq!(members(&a), ["n1", "n2", "n3"]);

        a.admin().set_members(["n1", "n2"].map(id)).await.unwrap();
        for _ in 0..2 {
            let stopped = cluster.node(N3).wait_stopped().await;
            assert_eq!(stopped, Some(ExitReason::NotListed));
            cluster.restart(N3).await;
            cluster.sleep(Duration::from_secs(20)).await;
        }
        b.admin().open_membership().replicated(Replicas::All).await.unwrap();
        assert_eq!(a.admin().member_list(), None);
        cluster.restart(N3).await;
        cluster.wait_converged().await;
        assert_eq!(members(&a), ["n1", "n2", "n3"]);

        b.admin().evict(b.id()).await.unwrap();
        assert_eq!(b.wait_stopped().await, Some(ExitReason::Evicted));
        assert!(b.admin().evict(a.id()).await.is_err(), "a stopped node evicts no member");
    });
}

/// A node that restarts under its name is a new incarnation, and the names of the previous one are
/// free. All nodes see a member that joins later.
///
/// Covers B54, B140 in `tests/BEHAVIOURS.md`.
#[test]
fn restarted_node_is_a_new_incarnation() {
    on_machines(async |cluster, [a, b, c]| {
        let process = spawn_idle(&c).await;
        c.registry_named("carts")
            .unwrap()
            .register("clerk", &process)
            .replicated(Replicas::All)
            .await
            .unwrap();
        let before = a.members()[2].incarnation;
        cluster.restart(N3).await;
        cluster.wait_converged().await;
        assert_eq!(members(&b), ["n1", "n2", "n3"]);
        assert!(before < a.members()[2].incarnation);
        for node in [&a, &b, &cluster.node(N3)] {
            assert_eq!(node.registry_named("carts").unwrap().lookup("clerk"), None);
        }
    });
}
