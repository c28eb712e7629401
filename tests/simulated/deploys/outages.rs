//! The same application when pods die, and when a node is cut off.

use std::time::Duration;

use madsim::time::sleep;
use ordu::inspect::{MemberStatus, MemberView};
use ordu::placement::Rebalance;
use ordu_core::Mode;
use ordu_sim::Medium;
use ordu_sim::{N1, N2, N3};

use super::fleet::{Fleet, Settings, wait_until};
use super::office;
use super::record::with_record;
use crate::harness::{below, on_seeds, one_of, up_to};

/// What the guide recommends for a Kubernetes Deployment.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The entries of the children that never end, with their groups, and of the four members.
/// Each of these has one page of ranges too.
const ENTRIES_MAX: usize = 64;

#[test]
fn pods_can_keep_dying_under_new_names() {
    on_seeds(16, async |log| {
        let settings = Settings { forget_after: Some(FORGET_AFTER), ..Settings::draw() };
        let mut fleet = Fleet::start(&log, settings).await;
        with_record(|record| record.has_faults = true);
        let mut pod = fleet.add();
        for _ in 0..6 {
            fleet.wait_in_service(pod).await;
            sleep(up_to(5_000)).await;
            fleet.kill(pod);
            pod = fleet.add();
        }
        with_record(|record| record.is_paused = true);
        sleep(FORGET_AFTER).await;
        fleet.wait_whole().await;
        let node = fleet.node(pod);
        office::check_start(&node).await;

        // Only the cleanup removes the records of the children that the clerks have terminated.
        sleep(FORGET_AFTER).await;
        let machine = node.fresh_stats().await.machine;
        assert_eq!(machine.journals, fleet.hosts().len());
        assert!(machine.journal_entries < ENTRIES_MAX, "{machine:?}");
    });
}

/// The publishers see the listeners again later than these see the publishers. Half of the runs
/// publish nothing after that, so no later value can reveal the gap.
#[test]
fn gap_hook_follows_each_value_that_a_partition_has_cost() {
    on_seeds(128, async |log| {
        let settings = Settings {
            medium: Medium::Mem,
            mode: Mode::Eventual,
            rebalance: Rebalance::Passive,
            delay_ms_max: 100,
            ..Settings::draw()
        };
        let fleet = Fleet::start(&log, settings).await;
        with_record(|record| record.has_faults = true);
        let victim = one_of(&[N1, N2, N3]);
        let others = [N1, N2, N3].into_iter().filter(|host| *host != victim);
        others.clone().for_each(|other| fleet.hub().cut(&victim.id(), &other.id()));
        sleep(Duration::from_secs(6)).await;
        for other in others {
            fleet.hub().heal_between(&victim.id(), &other.id());
            fleet.hub().delay(&victim.id(), &other.id(), up_to(300));
        }
        if below(2) == 0 {
            let is_up = |member: &MemberView| member.status != MemberStatus::Down;
            let sees_all = || fleet.node(victim).members().iter().all(is_up);
            wait_until("the return of the others", sees_all).await;
        } else {
            fleet.wait_whole().await;
        }
        with_record(|record| record.is_paused = true);
        fleet.wait_whole().await;
        sleep(Duration::from_secs(2)).await;
        with_record(|record| record.check_listeners());
    });
}
