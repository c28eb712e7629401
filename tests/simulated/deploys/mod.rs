//! Planned changes fail no call, stop a child only to move it, and leave one cluster. Each timer
//! fires once, and each one-way message arrives once and in order.
//!
//! Each run draws the settings that users really choose, and then restarts, replaces, adds, removes
//! and drains nodes while an [application](office) is in use. No run of this profile has a fault,
//! but the network or the discovery of a new node can be [late].

mod diary;
mod fleet;
mod late;
mod office;
mod outages;
mod post;
mod record;

use std::time::Duration;

use futures_util::future::join_all;
use madsim::time::sleep;
use ordu_sim::Host;

use self::fleet::{Fleet, Settings};
use crate::harness::{below, on_seeds, one_of, up_to};

const CHANGES: usize = 3;
const NODES_MIN: usize = 3;
const NODES_MAX: usize = 7;

#[derive(Clone, Copy, Debug)]
enum Change {
    Restart,
    /// Replaces all nodes, one after the other.
    Deploy,
    Grow,
    Shrink,
    Drain,
}

#[test]
fn planned_changes_are_uneventful() {
    on_seeds(96, async |log| {
        let mut fleet = Fleet::start(&log, Settings::draw()).await;
        for _ in 0..CHANGES {
            let change = draw_change(&fleet);
            log.note(format_args!("next: {change:?}"));
            carry_out(&mut fleet, change).await;
            // The next change can begin before, during or after the rebalancing.
            sleep(one_of(&[Duration::ZERO, up_to(2_000), up_to(12_000)])).await;
            fleet.check().await;
        }
    });
}

fn draw_change(fleet: &Fleet) -> Change {
    let mut changes = vec![Change::Restart, Change::Deploy, Change::Drain];
    changes.extend((fleet.hosts().len() < NODES_MAX).then_some(Change::Grow));
    changes.extend((NODES_MIN < fleet.hosts().len()).then_some(Change::Shrink));
    // With few nodes, growing is the only way to reach the other changes of the size.
    changes.extend((fleet.hosts().len() == NODES_MIN).then_some(Change::Grow));
    one_of(&changes)
}

async fn carry_out(fleet: &mut Fleet, change: Change) {
    let hosts = fleet.hosts();
    match change {
        Change::Restart => replace(fleet, one_of(&hosts)).await,
        Change::Deploy => {
            for host in hosts {
                replace(fleet, host).await;
            }
        }
        Change::Grow => {
            let count = 1 + below((NODES_MAX - hosts.len()) as u64);
            let added = Vec::from_iter((0..count).map(|_| fleet.add()));
            join_all(added.into_iter().map(|host| fleet.wait_in_service(host))).await;
        }
        Change::Shrink => {
            let count = 1 + below((hosts.len() - NODES_MIN) as u64) as usize;
            let spare = hosts.into_iter().rev().filter(|host| !fleet.must_keep_name(*host));
            fleet.remove(&Vec::from_iter(spare.take(count))).await;
        }
        Change::Drain => {
            let admin = fleet.node(one_of(&hosts)).admin();
            let drained = one_of(&hosts).id();
            admin.drain(&drained).await.expect("the drain succeeds");
            admin.uncordon(&drained).await.expect("the cordon is lifted");
        }
    }
}

/// Replaces a node as an orchestrator does, which waits until the new one passes its readiness
/// probe. A node with a new name can start before the old one stops.
async fn replace(fleet: &mut Fleet, host: Host) {
    let keeps_name = fleet.must_keep_name(host) || !fleet.settings().has_new_names;
    if !keeps_name && below(2) == 0 {
        let added = fleet.add();
        fleet.wait_in_service(added).await;
        return fleet.remove(&[host]).await;
    }
    fleet.remove(&[host]).await;
    sleep(one_of(&[Duration::ZERO, up_to(8_000)])).await;
    let next = if keeps_name { fleet.boot(host) } else { fleet.add() };
    fleet.wait_in_service(next).await;
}
