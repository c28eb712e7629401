//! Draws plans with dense faults of nodes, links, clocks and the store.
//!
//! The kit's own plans have a fault every few seconds. These have up to three at a time, because a
//! bug in the fencing of shards shows only if, for example, a commit stalls while its shard moves.

use std::time::Duration;

use ordu_sim::plan::{ClientRequest, Fault, Plan, Step, StoreCondition};
use ordu_sim::{Host, N1, Topology};

use crate::harness::{below, one_of};

/// Longer than an entity remembers a caller, or the store a deleted entity.
pub(super) const JUMP_MS_MAX: u64 = 30 * 60_000;

/// Returns a plan in which faults begin for `duration`. It lasts until they have all ended.
pub(super) fn dense_faults(hosts: &[Host], duration: Duration) -> Plan {
    // A cluster takes its randomness from the simulation, so the seed of the plan has no effect.
    let mut plan = Plan::new(0, hosts.len() as u16);
    for _ in 0..3 {
        let mut at_ms = 0;
        while Duration::from_millis(at_ms) < duration {
            at_ms = add_fault(&mut plan.steps, hosts, at_ms + below(3_000));
        }
    }
    plan.steps.sort_by_key(|step| step.at_ms);
    plan
}

/// Returns a plan in which all nodes crash, and the first one returns early with an empty disk.
/// Random plans rarely leave that node alone for long enough to start a store of its own.
pub(super) fn lone_empty_disk(hosts: &[Host]) -> Plan {
    let mut plan = Plan::new(0, hosts.len() as u16);
    plan.steps.extend(hosts.iter().map(|host| Step::fault(10_000, Fault::Kill(*host))));
    plan.steps.push(Step::fault(11_000, Fault::EraseDisk(N1)));
    for host in hosts {
        let at_ms = if *host == N1 { 12_000 } else { 30_000 };
        plan.steps.push(Step::fault(at_ms, Fault::Boot(*host)));
    }
    plan
}

/// Lets about half of the nodes leave, one after another, as in a deploy.
pub(super) fn add_leaves(plan: &mut Plan) {
    let mut at_ms = 0;
    for host in plan.hosts().filter(|_| below(2) == 0) {
        at_ms += below(3_000);
        plan.steps.push(Step::request(at_ms, host, ClientRequest::Leave));
    }
    plan.steps.sort_by_key(|step| step.at_ms);
}

/// Cuts `host` off from `peers`: in one direction, in both, or in both with an end of the sessions.
/// Returns the faults that begin the cut, and the one that ends it.
pub(super) fn random_cut(host: Host, peers: Vec<Host>) -> (Vec<Fault>, Fault) {
    let variant = below(4);
    let shape = match variant {
        0 => Topology::OneWay { from: vec![host], to: peers.clone() },
        1 => Topology::OneWay { from: peers.clone(), to: vec![host] },
        _ => Topology::Split { left: vec![host], right: peers.clone() },
    };
    let mut begin = vec![Fault::Cut(shape.clone())];
    if variant == 3 {
        begin.extend(peers.into_iter().map(|peer| Fault::BreakSession(host, peer)));
    }
    (begin, Fault::Restore(shape))
}

/// Adds one fault that begins at `at_ms`, and returns when it ends.
fn add_fault(steps: &mut Vec<Step>, hosts: &[Host], at_ms: u64) -> u64 {
    let host = one_of(hosts);
    let victims = if below(4) == 0 { hosts.to_vec() } else { vec![host] };
    let for_victims = |fault: fn(Host) -> Fault| Vec::from_iter(victims.iter().copied().map(fault));
    let (begin, end) = match below(10) {
        0..2 => {
            // An overlapping fault may have booted a victim in the meantime.
            let mut end = for_victims(Fault::Kill);
            // The promise ends if a majority loses its disks, so only the first host does.
            if victims.contains(&N1) && below(2) == 0 {
                end.push(Fault::EraseDisk(N1));
            }
            end.extend(for_victims(Fault::Boot));
            (for_victims(Fault::Kill), end)
        }
        2 => (vec![Fault::Pause(host)], vec![Fault::Thaw(host)]),
        3 => {
            steps.push(Step::request(at_ms, host, ClientRequest::Leave));
            return at_ms;
        }
        4..7 => {
            let peers = hosts.iter().copied().filter(|peer| *peer != host && 0 < below(6));
            let (begin, end) = random_cut(host, peers.collect());
            (begin, vec![end])
        }
        7 => {
            let ahead_ms = below(one_of(&[5_000, JUMP_MS_MAX]));
            steps.push(Step::fault(at_ms, Fault::WallOffset(host, ahead_ms.cast_signed())));
            return at_ms;
        }
        _ => (
            for_victims(|host| {
                Fault::Store(Some(host), StoreCondition::Flaky(one_of(&[25, 50, 75, 100])))
            }),
            for_victims(|host| Fault::Store(Some(host), StoreCondition::Fine)),
        ),
    };
    let end_ms = at_ms + below(one_of(&[500, 7_000, 7_000]));
    steps.extend(begin.into_iter().map(|fault| Step::fault(at_ms, fault)));
    steps.extend(end.into_iter().map(|fault| Step::fault(end_ms, fault)));
    end_ms
}
