//! Draws the requests of operators: evictions, drains, rollouts and waits.

use ordu_core::internal::Random;
use ordu_core::placement::Cordon;
use ordu_sim::Host;
use ordu_sim::internal::{happens, host_below, log_uniform, one_of, swarm};
use ordu_sim::plan::Fault;

use crate::plan::clients::draw_replicas;
use crate::plan::scale::Scale;
use crate::plan::{ClientRequest, OperatorRequest, Profile, Step};

/// How long a restriction lasts, and how long a removed node stays away.
const LASTS_MS: (u64, u64) = (100, 15_000);

/// What an operator does, and later undoes.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Mutation {
    Evict,
    Delist,
    Cordon,
    PauseMoves,
    Rollout,
    Wait,
}

/// Draws the operators' requests to a cluster of `hosts` machines. Returns them unsorted.
pub(super) fn draw_operations(
    hosts: u16,
    profile: Profile,
    scale: &Scale,
    random: &mut Random,
) -> Vec<Step> {
    let mut operations =
        vec![Mutation::Cordon, Mutation::PauseMoves, Mutation::Rollout, Mutation::Wait];
    // To remove a node ends its sessions, and loses the frames in them.
    if !matches!(profile, Profile::NoFaults | Profile::PushOnly) {
        operations.extend([Mutation::Evict, Mutation::Delist]);
    }
    let mut steps = Vec::new();
    swarm(&operations, scale.fault_gap_ms, scale.faults_ms, random, |mutation, at_ms, random| {
        let node = host_below(hosts, random);
        let later_ms = at_ms + log_uniform(LASTS_MS, random);
        let (first, second) = draw_pair(mutation, hosts, node, random);
        for (at_ms, request) in [(at_ms, first), (later_ms, second)] {
            let host = host_below(hosts, random);
            steps.push(Step::request(at_ms, host, ClientRequest::Operator(request)));
        }
        if matches!(mutation, Mutation::Evict | Mutation::Delist) {
            steps.push(Step::fault(later_ms + random.below(1_000), Fault::Boot(node)));
        }
    });
    steps
}

/// Returns the request that begins `operation` on `node`, and the one that follows later.
fn draw_pair(
    mutation: Mutation,
    hosts: u16,
    node: Host,
    random: &mut Random,
) -> (OperatorRequest, OperatorRequest) {
    use OperatorRequest::{
        AwaitMajority, CatchUp, CatchUpWithPeers, Converged, Evict, Join, PauseMoves, Replicate,
        Rollout, SetMembers,
    };
    match mutation {
        Mutation::Evict => (Evict { node, at_once: happens(500, random) }, Join(node)),
        Mutation::Delist => {
            let others = (1..=hosts).map(Host::new).filter(|host| *host != node);
            (SetMembers(Some(others.collect())), SetMembers(None))
        }
        Mutation::Cordon => {
            let cordon = one_of(&[Cordon::Closed, Cordon::Drained, Cordon::Drained], random);
            (OperatorRequest::Cordon(node, Some(cordon)), OperatorRequest::Cordon(node, None))
        }
        Mutation::PauseMoves => (PauseMoves(true), PauseMoves(false)),
        Mutation::Rollout => (Rollout(Some(one_of(&[0, 50, 100], random))), Rollout(None)),
        Mutation::Wait => {
            let replicate = Replicate(draw_replicas(random));
            let first = one_of(&[replicate, CatchUp, CatchUpWithPeers], random);
            (first, one_of(&[AwaitMajority, Converged], random))
        }
    }
}
