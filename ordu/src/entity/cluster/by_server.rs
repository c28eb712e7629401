//! Places the shards of a partitioned store so that each node uses few servers.
//!
//! A batch of commits costs one flush on each server that it touches, so scattered shards would
//! make the batches small. The members take turns to pick a partition, as with `Placement::Even`.
//! Each one stays with its server until that has none left, and then turns to the server with the
//! most. Rendezvous hashing (Thaler and Ravishankar, 1998) breaks ties.

use std::sync::Arc;

use ordu_core::internal::{Map, hash64};
use ordu_core::placement::{Candidate, Choice, PlacementStrategy};

use crate::encoding::decode_own;
use crate::entity::store::Store;

pub(crate) struct ByServer(pub(crate) Arc<dyn Store>);

impl ByServer {
    pub(crate) const NAME: &str = "ordu/by-server/1";
}

impl PlacementStrategy for ByServer {
    fn name(&self) -> &str {
        Self::NAME
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        let (number, _store_id) = decode_own::<(u32, u64)>(&choice.spec.args).ok()?;
        owner_of(number, &self.0.partitioned()?.servers(), choice.able())
    }

    fn keeps(&self, choice: &Choice<'_>, candidate: &Candidate<'_>) -> bool {
        self.choose(choice).is_none_or(|owner| owner.node == candidate.node)
    }
}

fn owner_of<'a>(
    partition: u32,
    servers: &[u32],
    members: impl Iterator<Item = &'a Candidate<'a>>,
) -> Option<&'a Candidate<'a>> {
    let mut free = Map::<u32, Map<u64, u32>>::new();
    for (number, server) in (0_u32..).zip(servers) {
        free.get_or_default(*server).insert(hash64(&number.to_be_bytes()), number);
    }
    let pace = |member: &Candidate<'_>| (1_u64 << 40) / u64::from(member.weight.points()).max(1);
    let seed = |member: &Candidate<'_>| hash64(member.node.as_str().as_bytes());
    let mut turns: Map<_, _> =
        members.map(|member| ((pace(member), seed(member)), (member, None))).collect();
    loop {
        let ((turn, seed), (member, last_server)) = turns.pop_first()?;
        let liking = |server: &u32| hash64(&(seed ^ u64::from(*server)).to_be_bytes());
        let open = free.iter_mut().filter(|(_, partitions)| !partitions.is_empty());
        let (server, partitions) = open.max_by_key(|(server, partitions)| {
            (Some(**server) == last_server, partitions.len(), liking(server))
        })?;
        // Picks by position would all shift when one partition moves.
        let draw = hash64(&(seed ^ turn).to_le_bytes());
        let place = *partitions.range(draw..).chain(partitions.iter()).next()?.0;
        if partitions.remove(&place) == Some(partition) {
            return Some(member);
        }
        turns.insert((turn + pace(member), seed), (member, Some(*server)));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ordu_core::{Labels, NodeId};

    use super::*;

    #[test]
    fn members_get_equal_shares_on_few_servers() {
        let labels = Labels::new();
        let nodes =
            Vec::from_iter((0..16).map(|number| NodeId::new(format!("n{number}")).unwrap()));
        let members = Vec::from_iter(nodes.iter().map(|node| Candidate::new(node, &labels)));
        let servers = Vec::from_iter((0..256).map(|number| number % 16));
        let owners = Vec::from_iter(
            (0..256).map(|number| owner_of(number, &servers, members.iter()).unwrap().node),
        );
        for node in &nodes {
            assert_eq!(owners.iter().filter(|owner| **owner == node).count(), 16);
        }
        // At random, each member would use ten servers.
        let pairs = BTreeSet::from_iter(owners.iter().zip(&servers));
        assert_eq!(pairs.len(), nodes.len());
    }
}
