//! Real node processes in network namespaces, with faults that the kernel injects.
//!
//! These tests need root. Unless `tests/check-networks` runs them, they only print `SKIPPED`.

mod cluster;
mod handovers;
mod host_names;
mod mixed;
mod node;
mod sessions;

use std::time::{Duration, Instant};

use crate::harness::now;
use crate::networks::cluster::{Cluster, require};
use crate::networks::node::LONG_LEASE;

const HOSTS: usize = 3;

/// Longer than the default lease and the default failure timeout.
const BEYOND_TIMEOUTS: Duration = Duration::from_secs(8);

fn others(host: usize) -> [usize; 2] {
    [(host + 1) % HOSTS, (host + 2) % HOSTS]
}

/// Cuts off the holder of the ledger, with `cut` for each other host, and heals the network again.
fn isolate_holder(cluster: &mut Cluster, cut: impl Fn(&Cluster, usize, usize)) {
    let holder = cluster.wait_write(|_| true).host;
    let [near, far] = others(holder);
    cut(cluster, holder, near);
    cut(cluster, holder, far);

    // The majority takes over the ledger, and both sides run the cart.
    cluster.wait_write(|write| write.host != holder);
    cluster.wait_until("a cart on each side", |all| {
        all[holder].carts_running == 1 && all[near].carts_running + all[far].carts_running == 1
    });
    let alone = cluster.add(holder);
    let majority = cluster.add(near);
    assert!(!alone.is_subset(&majority) && !majority.is_subset(&alone), "the carts must differ");

    cluster.network.heal();
    cluster.wait_recovered();
}

fn cut_both_ways(cluster: &Cluster, one: usize, other: usize) {
    cluster.network.cut(one, other);
    cluster.network.cut(other, one);
}

#[test]
fn split_keeps_one_ledger_and_merges_the_carts() {
    let Some(mut cluster) = Cluster::start() else { return };
    isolate_holder(&mut cluster, cut_both_ways);
}

#[test]
fn holder_that_only_sends_is_replaced() {
    let Some(mut cluster) = Cluster::start() else { return };
    isolate_holder(&mut cluster, |cluster, holder, other| cluster.network.cut(other, holder));
}

#[test]
fn holder_that_only_receives_is_replaced() {
    let Some(mut cluster) = Cluster::start() else { return };
    isolate_holder(&mut cluster, |cluster, holder, other| cluster.network.cut(holder, other));
}

/// Handshakes and heartbeats pass, so each new direct session looks healthy at first.
#[test]
fn link_with_a_wrong_mtu_settles_on_the_relay() {
    let Some(mut cluster) = Cluster::start() else { return };
    let owner = cluster.statuses().iter().position(|status| status.carts_running == 1).unwrap();
    let caller = others(owner)[0];
    // Each reply lists all items, and then no longer fits into a packet.
    for _ in 0..1_000 {
        cluster.add(owner);
    }
    cluster.network.drop_large_between(owner, caller, 1_400);
    let mut count_failures = |duration| {
        let end = Instant::now() + duration;
        let mut failures = 0;
        while Instant::now() < end {
            failures += usize::from(cluster.try_add(caller).is_err());
            std::thread::sleep(Duration::from_millis(200));
        }
        failures
    };
    assert_ne!(count_failures(Duration::from_secs(65)), 0, "the fault has no effect");
    assert_eq!(count_failures(Duration::from_secs(45)), 0);
    cluster.network.heal();
    cluster.wait_recovered();
}

#[test]
fn one_way_cut_of_one_link_restarts_nothing() {
    let Some(mut cluster) = Cluster::start_patient() else { return };
    let before = cluster.wait_write(|_| true);
    let started = cluster.statuses().map(|status| status.carts_started);

    cluster.network.cut(before.host, others(before.host)[0]);
    let end = now() + LONG_LEASE + Duration::from_secs(3);
    cluster.wait_until("a broken link", |all| all.iter().any(|one| one.has_broken_link));
    cluster.wait_write(|write| end < write.at);

    cluster.network.heal();
    cluster.wait_until("working links", |all| all.iter().all(|one| !one.has_broken_link));
    let after = cluster.wait_recovered();
    assert_eq!((after.host, after.token), (before.host, before.token));
    assert_eq!(cluster.statuses().map(|status| status.carts_started), started);
}

#[test]
fn packet_loss_loses_and_repeats_no_confirmed_call() {
    let Some(mut cluster) = Cluster::start() else { return };
    cluster.network.lose(10);
    let end = now() + BEYOND_TIMEOUTS;
    cluster.wait("lost packets", |cluster| {
        for host in (0..HOSTS).cycle().take(5 * HOSTS) {
            cluster.add(host);
        }
        require(cluster.network.dropped(), |dropped| 50 <= *dropped && end < now())
    });
    // The loss continues.
    cluster.wait_recovered();
}

#[test]
fn delayed_holder_is_replaced_in_a_split() {
    const DELAY: Duration = Duration::from_millis(100);

    let Some(mut cluster) = Cluster::start() else { return };
    let holder = cluster.wait_write(|_| true).host;
    cluster.network.delay(holder, DELAY);
    cluster.wait_recovered();

    // Wherever the cart runs, a call from one of the hosts crosses the slow link twice.
    let begin = Instant::now();
    (0..HOSTS).for_each(|host| drop(cluster.add(host)));
    assert!(2 * DELAY <= begin.elapsed(), "the link has no delay: {:?}", begin.elapsed());
    isolate_holder(&mut cluster, cut_both_ways);
}

/// The peers cannot dial the advertised address any more, so the node must dial them.
#[test]
fn node_reconnects_after_its_ip_has_changed() {
    let Some(mut cluster) = Cluster::start() else { return };
    let holder = cluster.wait_write(|_| true).host;
    cluster.network.change_ip(holder);

    // Until the old sessions have timed out, the members still look alive.
    let end = now() + BEYOND_TIMEOUTS;
    cluster.wait_write(|write| end < write.at);
    cluster.wait_recovered();
    cluster.advertise(holder);
}

/// The old address does not refuse connections, so only the new incarnation reveals the restart.
#[test]
fn node_restarts_at_another_address() {
    let Some(mut cluster) = Cluster::start() else { return };
    let before = cluster.wait_write(|_| true);
    let holder = before.host;
    cluster.network.change_ip(holder);
    cluster.kill_node(holder);
    // The cart is a child, so its items are lost if it ran on this node.
    cluster.confirmed.clear();

    cluster.start_node(holder, &others(holder)[..1]);
    cluster.wait_address(holder);
    assert!(before.token < cluster.wait_recovered().token);
}
