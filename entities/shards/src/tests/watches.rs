//! The watches of several nodes on one store.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::placement::Fitness::{Doubtful, Fit, Unfit};
use ordu_core::{Blob, NodeId, Time};

use crate::{StoreWatch, UnavailableReason};

#[derive(Default)]
struct Watches {
    now: Time,
    by_member: BTreeMap<u64, StoreWatch>,
    records: BTreeMap<u64, Blob>,
    unable: Option<u64>,
}

fn node(member: u64) -> NodeId {
    NodeId::new(format!("n{member}")).unwrap()
}

impl Watches {
    fn formed(members: &[u64]) -> Self {
        let mut watches = Self::default();
        assert_eq!(watches.owners_after(3, &[members]), members);
        watches
    }

    /// Returns whether `own` may own shards afterwards.
    fn beat(&mut self, own: u64, up: &[u64]) -> bool {
        let watch = self.by_member.entry(own).or_insert_with(|| StoreWatch::new(node(own)));
        watch.tick(self.now);
        let probe = watch.poll_probe(own, up, self.unable != Some(own)).unwrap();
        self.records.retain(|member, _| !probe.heartbeat().removed.contains(member));
        self.records.extend(probe.heartbeat().record.clone());
        watch.handle_success(Duration::ZERO);
        watch.handle_probe(probe, Some(self.records.clone().into_iter().collect()));
        watch.may_own()
    }

    /// Only the members of these `arbiter` run.
    fn owners_after(&mut self, periods: usize, arbiter: &[&[u64]]) -> Vec<u64> {
        let mut owners = Vec::new();
        for _ in 0..periods {
            self.now = self.now + StoreWatch::PERIOD;
            owners.clear();
            for side in arbiter {
                owners.extend(side.iter().filter(|member| self.beat(**member, side)));
            }
        }
        owners
    }
}

#[test]
fn larger_side_keeps_the_shards_until_the_split_heals() {
    let mut watches = Watches::formed(&[1, 2, 3, 4, 5]);
    assert!(watches.owners_after(1, &[&[1, 2], &[3, 4, 5]]).ends_with(&[3, 4, 5]));
    for _ in 0..10 {
        assert_eq!(watches.owners_after(1, &[&[1, 2], &[3, 4, 5]]), [3, 4, 5]);
    }
    assert_eq!(watches.by_member[&3].partitioned_peers(), [1, 2].map(node));
    assert_eq!(watches.by_member[&1].unavailable_reason(), Some(UnavailableReason::Outvoted));
    assert_eq!(watches.owners_after(2, &[&[1, 2, 3, 4, 5]]).len(), 5);
}

#[test]
fn first_of_equal_sides_keeps_the_shards() {
    let mut watches = Watches::formed(&[2, 3, 1]);
    assert_eq!(watches.owners_after(2, &[&[1], &[2], &[3]]), [1]);
    watches.unable = Some(1);
    assert_eq!(watches.owners_after(4, &[&[1], &[2], &[3]]), [2]);
}

#[test]
fn stranger_gains_nothing_from_a_deploy_or_from_lost_records() {
    let mut watches = Watches::formed(&[2]);
    watches.owners_after(3, &[&[2], &[1]]);
    watches.owners_after(2, &[&[2, 3], &[1]]);
    for _ in 0..8 {
        assert_eq!(watches.owners_after(1, &[&[1], &[3]]), [3]);
    }
    watches.records.clear();
    assert_eq!(watches.owners_after(1, &[&[1], &[3]]), [3]);
}

#[test]
fn node_yields_before_it_has_noticed_the_split_itself() {
    let mut watches = Watches::formed(&[1, 2, 3]);
    watches.owners_after(1, &[&[2, 3]]);
    assert!(!watches.beat(1, &[1, 2, 3]));
}

#[test]
fn stranger_never_owns_beside_a_lone_node() {
    for head_start in 0..3 {
        let mut watches = Watches::default();
        watches.owners_after(head_start, &[&[2]]);
        for _ in 0..10 {
            assert_eq!(watches.owners_after(1, &[&[2], &[1]]), [2]);
        }
    }
}

#[test]
fn survivor_does_not_wait_for_the_dead_and_removes_their_records() {
    let mut watches = Watches::formed(&[1, 2, 3]);
    watches.beat(1, &[1, 2, 3]);
    for _ in 0..6 {
        assert_eq!(watches.owners_after(1, &[&[3]]), [3]);
        assert_eq!(watches.by_member[&3].partitioned_peers(), []);
    }
    assert_eq!(watches.records.len(), 1);
}

#[test]
fn start_after_a_crash_waits_until_the_records_are_stale() {
    let mut watches = Watches::formed(&[1, 2]);
    assert!(watches.owners_after(4, &[&[3]]).is_empty());
    assert_eq!(watches.owners_after(1, &[&[3]]), [3]);
}

#[test]
fn smaller_side_takes_over_when_the_larger_one_loses_the_store() {
    let mut watches = Watches::formed(&[1, 2, 3]);
    assert_eq!(watches.owners_after(3, &[&[1, 2], &[3]]), [1, 2]);
    assert_eq!(watches.owners_after(4, &[&[3]]), [3]);
}

#[test]
fn fitness_passes_through_doubt_in_both_directions() {
    let Watches { mut now, mut by_member, .. } = Watches::formed(&[1]);
    let watch = by_member.get_mut(&1).unwrap();
    let mut fitness_with = |pause_ms, latency_ms| {
        now = now + Duration::from_millis(pause_ms);
        watch.tick(now);
        watch.handle_success(Duration::from_millis(latency_ms));
        watch.fitness()
    };
    assert_eq!([1_000; 9].map(|pause| fitness_with(pause, 1_500)), [Fit; 9], "the node is late");
    let falling = [1_500; 5].map(|latency| fitness_with(500, latency));
    assert_eq!(falling, [Fit, Fit, Doubtful, Doubtful, Unfit]);
    let rising = [1_499; 6].map(|latency| fitness_with(500, latency));
    assert_eq!(rising, [Doubtful, Doubtful, Doubtful, Doubtful, Doubtful, Fit]);
}

#[test]
fn short_probes_pass_one_that_hangs() {
    let mut watch = StoreWatch::new(node(1));
    let poll = |watch: &mut StoreWatch| {
        watch.tick(Time::ZERO);
        watch.poll_probe(1, &[1], true)
    };
    let probes = [(); 5].map(|()| poll(&mut watch));
    let [Some(hanging), None, None, Some(short), None] = probes else { panic!("{probes:?}") };
    assert!(short.timeout() < hanging.timeout());
    watch.handle_probe(short, Some(Vec::new()));
    assert!(watch.may_own() && poll(&mut watch).is_some());
}

#[test]
fn node_is_unfit_only_if_its_operations_fail_where_others_succeed() {
    let quick = Some(Duration::ZERO);
    for (case, overdue, latency_of_peers, is_full, expected) in [
        ("a wrong MTU", [2, 0, 0], quick, false, Unfit),
        ("a locked row", [1, 0, 0], quick, false, Fit),
        ("a full store", [9, 0, 0], quick, true, Fit),
        ("an overload", [2, 0, 0], Some(Duration::from_millis(900)), false, Fit),
        ("trouble on most nodes", [2, 2, 0], quick, false, Fit),
        ("idle peers", [2, 0, 0], None, false, Fit),
    ] {
        let mut watches = Watches::formed(&[1, 2, 3]);
        let mut fitness_after = |periods, overdue: [usize; 3], latency: Option<Duration>| {
            for _ in 0..periods {
                for (watch, count) in watches.by_member.values_mut().zip(overdue) {
                    watch.set_overdue(0, count);
                    // The commits on another server prove nothing.
                    watch.handle_commit(1, Duration::ZERO);
                    if let Some(latency) = latency {
                        watch.handle_commit(0, latency);
                    }
                    if is_full {
                        watch.handle_full_store();
                    }
                }
                watches.owners_after(1, &[&[1, 2, 3]]);
            }
            watches.by_member[&1].fitness()
        };
        fitness_after(2, [0; 3], quick);
        fitness_after(2, [0; 3], None);
        assert_eq!(fitness_after(3, overdue, latency_of_peers), expected, "{case}");
        assert_eq!(fitness_after(20, overdue, latency_of_peers), expected, "{case}");
        assert_eq!(fitness_after(20, [1, 0, 0], None), expected, "{case}");
        assert_eq!(fitness_after(6, [0; 3], None), Fit, "{case}");
    }
}
