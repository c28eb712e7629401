//! The built-in placement strategies.
//!
//! An application implements `PlacementStrategy`. To add a built-in strategy:
//!
//! 1. Append a variant to `Placement`, and a name to `BUILT_IN_NAMES` in `strategy.rs`. Journal
//!    entries contain the variant, so follow "Change a format" in `CONTRIBUTING.md`.
//! 2. Put its choice and its tests into this file.
//! 3. Let random plans draw it in `sim/world/src/plan/draw.rs`, and the fuzzer in
//!    `sim/world/src/fuzz/spec.rs`.
//! 4. Update the listing of the API with `ORDU_BLESS=1 .ci/long api`.

use alloc::vec::Vec;
use core::iter::repeat_with;
use core::mem;

use crate::spec::placement::Placement;
use crate::spec::strategy::{BUILT_IN_NAMES, Candidate, Choice, PlacementStrategy};
use crate::types::{Map, Random, hash64, hash64_seeded};

/// The largest set that [`Placement::Even`] spreads exactly. Higher numbers wrap around.
const EVEN_MAX: u32 = 1_024;

impl PlacementStrategy for Placement {
    fn name(&self) -> &str {
        let [ring, random, bounded, spread, even] = BUILT_IN_NAMES;
        match self {
            Self::Ring => ring,
            Self::Random => random,
            Self::Bounded { .. } => bounded,
            Self::Spread { .. } => spread,
            Self::Even { .. } => even,
            Self::User(name) => name,
        }
    }

    /// Returns `None` for a user-defined strategy, because this enum holds only its name. Use
    /// [`Placement::strategy`] to get its implementation.
    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        match self {
            Self::Ring => choice.able().next(),
            Self::Random => choose_at_random(choice),
            Self::Bounded { percent } => {
                let has_capacity = has_capacity(choice, *percent, 1);
                choice.able().find(|candidate| has_capacity(candidate))
            }
            Self::Spread { label } => choose_apart(choice, label.as_deref()),
            Self::Even { number, count: Some(count) }
                if choice.affinities.len() == *count as usize =>
            {
                choose_by_affinity(choice, *number)
            }
            Self::Even { number, count: Some(count) } => choose_in_turns(choice, *number, *count),
            Self::Even { number, count: None } => choose_in_order(choice, *number),
            Self::User(_) => None,
        }
    }

    fn keeps(&self, choice: &Choice<'_>, candidate: &Candidate<'_>) -> bool {
        match self {
            Self::Ring | Self::Even { .. } => {
                self.choose(choice).is_none_or(|first| first.node == candidate.node)
            }
            // The margin for keeping a child is twice the margin for accepting one. If `percent` is
            // 110, a member keeps children up to 120% of its fair share. With equal margins,
            // children would move back and forth whenever a child starts or ends.
            Self::Bounded { percent } => has_capacity(choice, *percent, 2)(candidate),
            Self::Random | Self::Spread { .. } | Self::User(_) => true,
        }
    }
}

/// Lets the members take turns to draw a free place of the set, until one draws `number`.
fn choose_in_turns<'a>(choice: &Choice<'a>, number: u32, count: u32) -> Option<&'a Candidate<'a>> {
    let mut is_free = [true; EVEN_MAX as usize];
    let count = u64::from(count.clamp(1, EVEN_MAX));
    let wanted = u64::from(number).checked_rem(count)?;
    let kind = hash64(choice.spec.kind.as_bytes());
    let seed = |candidate: &Candidate<'_>| hash64_seeded(candidate.node.as_str().as_bytes(), kind);
    let mut turns: Map<_, _> = choice
        .able()
        .map(|candidate| {
            ((pace(candidate), seed(candidate)), (candidate, Random::new(seed(candidate))))
        })
        .collect();
    loop {
        let ((turn, seed), (member, mut random)) = turns.pop_first()?;
        let take = |place: &u64| is_free.get_mut(*place as usize).is_some_and(mem::take);
        if repeat_with(|| random.below(count)).find(take)? == wanted {
            return Some(member);
        }
        turns.insert((turn.saturating_add(pace(member)), seed), (member, random));
    }
}

/// Deals out the numbers from 0 to `wanted`, each to a member that is furthest below its share. So
/// the result does not depend on the size of the set. Rendezvous hashing (Thaler and Ravishankar,
/// 1998) breaks ties. Takes O(`wanted` × members) time.
fn choose_in_order<'a>(choice: &Choice<'a>, wanted: u32) -> Option<&'a Candidate<'a>> {
    let kind = hash64(choice.spec.kind.as_bytes());
    let seed = |member: &Candidate<'_>| hash64_seeded(member.node.as_str().as_bytes(), kind);
    let mut turns = Vec::from_iter(choice.able().map(|it| (pace(it), seed(it), it)));
    let mut chosen = None;
    for number in 0..=wanted % EVEN_MAX {
        let score = |seed: u64| hash64_seeded(&number.to_be_bytes(), seed);
        let (turn, _, member) =
            turns.iter_mut().min_by_key(|(turn, seed, _)| (*turn, score(*seed)))?;
        *turn = turn.saturating_add(pace(member));
        chosen = Some(*member);
    }
    chosen
}

/// Like [`choose_in_turns`], but a member keeps drawing from one group until that is empty, and
/// then turns to the group with the most free numbers. Rendezvous hashing (Thaler and Ravishankar,
/// 1998) breaks ties.
fn choose_by_affinity<'a>(choice: &Choice<'a>, wanted: u32) -> Option<&'a Candidate<'a>> {
    let wanted = u64::from(wanted).checked_rem(choice.affinities.len() as u64)?;
    let mut free = Map::<u32, Map<u64, u32>>::new();
    for (number, group) in (0_u32..).zip(choice.affinities) {
        free.get_or_default(*group).insert(hash64(&number.to_be_bytes()), number);
    }
    let seed = |member: &Candidate<'_>| hash64(member.node.as_str().as_bytes());
    let mut turns: Map<_, _> =
        choice.able().map(|member| ((pace(member), seed(member)), (member, None))).collect();
    loop {
        let ((turn, seed), (member, last_group)) = turns.pop_first()?;
        let score = |group: &u32| hash64(&(seed ^ u64::from(*group)).to_be_bytes());
        let open = free.iter_mut().filter(|(_, numbers)| !numbers.is_empty());
        let (group, numbers) = open.max_by_key(|(group, numbers)| {
            (Some(**group) == last_group, numbers.len(), score(group))
        })?;
        // Draws by position would all shift when one number changes its group.
        let draw = hash64(&(seed ^ turn).to_le_bytes());
        let hash = *numbers.range(draw..).chain(numbers.iter()).next()?.0;
        if numbers.remove(&hash).map(u64::from) == Some(wanted) {
            return Some(member);
        }
        turns.insert((turn.saturating_add(pace(member)), seed), (member, Some(*group)));
    }
}

/// Returns the distance between two turns of a member. With twice the weight, it draws twice as
/// often.
fn pace(member: &Candidate<'_>) -> u64 {
    (1_u64 << 40).checked_div(points(member)).unwrap_or(u64::MAX)
}

/// Chooses a random member, with probabilities proportional to the weights.
fn choose_at_random<'a>(choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
    let mut place = choice.chance.checked_rem(choice.able().map(points).sum())?;
    for candidate in choice.able() {
        let Some(rest) = place.checked_sub(points(candidate)) else { return Some(candidate) };
        place = rest;
    }
    None
}

/// Returns a function that tells whether a member has fewer children than its limit. The limit is
/// the member's share of all children (including the child to place), plus a margin of
/// `factor * (percent - 100)` percent. The share is proportional to the member's weight.
fn has_capacity(choice: &Choice<'_>, percent: u16, factor: u64) -> impl Fn(&Candidate<'_>) -> bool {
    let excess = u64::from(percent).saturating_sub(100).saturating_mul(factor);
    let percent = excess.saturating_add(100);
    let children: u64 = choice.able().map(|candidate| candidate.children as u64).sum();
    let children = children.saturating_add(1);
    let all_points = choice.able().map(points).sum::<u64>().max(1);
    move |candidate| {
        let bound = children.saturating_mul(points(candidate)).saturating_mul(percent);
        (candidate.children as u64) < bound.div_ceil(all_points.saturating_mul(100))
    }
}

/// Spreads children over zones. Members with the same value of the label `key` form a zone. The
/// function counts the children that share the new child's `ChildSpec::placement_key`. It chooses
/// the zone with the lowest count, and then that zone's member with the lowest count.
fn choose_apart<'a>(choice: &Choice<'a>, key: Option<&str>) -> Option<&'a Candidate<'a>> {
    let zone = |candidate: &Candidate<'a>| key.and_then(|key| candidate.labels.value(key));
    let mut by_zone = Map::new();
    for candidate in choice.candidates {
        *by_zone.get_or_insert_with(zone(candidate), || 0) += candidate.with_same_key;
    }
    choice.able().min_by_key(|&candidate| (by_zone[&zone(candidate)], candidate.with_same_key))
}

fn points(candidate: &Candidate<'_>) -> u64 {
    u64::from(candidate.weight.points())
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use proptest::prelude::*;

    use super::*;
    use crate::spec::child::ChildSpec;
    use crate::types::{ChildId, Labels, NodeId, Set};

    /// The fields `able`, `children` and `with_same_key` of a `Candidate`.
    type Row = (bool, usize, usize);

    /// Returns the index of the member that `placement` chooses, and the indexes of all members
    /// that can run the child.
    fn choose(placement: &Placement, rows: &[Row], chance: u64) -> (Option<usize>, Vec<usize>) {
        let nodes: Vec<(NodeId, Labels)> = (0..rows.len())
            .map(|number| {
                let mut labels = Labels::new();
                labels.insert("zone", format!("{}", number % 2)).unwrap();
                (NodeId::new(format!("n{number}")).unwrap(), labels)
            })
            .collect();
        let candidates: Vec<Candidate<'_>> = (nodes.iter().zip(rows))
            .map(|((node, labels), &(able, children, with_same_key))| Candidate {
                children,
                with_same_key,
                able,
                ..Candidate::new(node, labels)
            })
            .collect();
        let spec = ChildSpec { placement: placement.clone(), ..ChildSpec::new("cart", "") };
        let child = ChildId::from_bytes([1; 16]);
        let me = &nodes[0].0;
        let spec = &spec;
        let candidates = candidates.as_slice();
        let choice = Choice { chance, ..Choice::new(child, spec, candidates, me) };
        let chosen = placement.choose(&choice);
        let chosen =
            chosen.map(|candidate| candidates.iter().position(|other| other == candidate).unwrap());
        let able = (0..rows.len()).filter(|&number| rows[number].0).collect();
        (chosen, able)
    }

    #[test]
    fn members_get_equal_shares_of_few_groups() {
        let labels = Labels::new();
        let nodes =
            Vec::from_iter((0..16).map(|number| NodeId::new(format!("n{number}")).unwrap()));
        let members = Vec::from_iter(nodes.iter().map(|node| Candidate::new(node, &labels)));
        let affinities = &Vec::from_iter((0..256).map(|number| number % 16));
        let spec = ChildSpec::new("shard", "");
        let choice = Choice {
            affinities,
            ..Choice::new(ChildId::from_bytes([1; 16]), &spec, &members, &nodes[0])
        };
        let owner =
            |number| Placement::Even { number, count: Some(256) }.choose(&choice).unwrap().node;
        let owners = Vec::from_iter((0..256).map(owner));
        for node in &nodes {
            assert_eq!(owners.iter().filter(|owner| **owner == node).count(), 16);
        }
        // At random, each member would have ten groups.
        assert_eq!(Set::from_iter(owners.iter().zip(affinities)).len(), nodes.len());
    }

    fn ours() -> impl Strategy<Value = Placement> {
        prop_oneof![
            Just(Placement::Ring),
            Just(Placement::Random),
            (0..300_u16).prop_map(Placement::bounded),
            (0..2_000_u32).prop_map(Placement::even),
            Just(Placement::spread()),
            Just(Placement::spread_over("zone")),
        ]
    }

    fn rows() -> impl Strategy<Value = Vec<Row>> {
        proptest::collection::vec((any::<bool>(), 0..100_usize, 0..5_usize), 1..12)
    }

    proptest! {
        /// A strategy chooses a member that can run the child. A strategy returns `None` only if no
        /// member can run the child.
        ///
        /// Covers B32 to B34 in `tests/BEHAVIOURS.md`.
        #[test]
        fn strategies_choose_an_able_member(placement in ours(), rows in rows(), chance: u64) {
            let (chosen, able) = choose(&placement, &rows, chance);
            match chosen {
                Some(chosen) => prop_assert!(able.contains(&chosen)),
                None => prop_assert!(able.is_empty()),
            }
        }

        #[test]
        fn bounded_placement_keeps_members_below_bound(
            percent in 100..300_u16,
            rows in rows(),
            chance: u64,
        ) {
            let (chosen, able) = choose(&Placement::bounded(percent), &rows, chance);
            let total = able.iter().map(|&number| rows[number].1).sum::<usize>() + 1;
            let bound = (total * usize::from(percent)).div_ceil(able.len().max(1) * 100);
            prop_assert!(chosen.is_none_or(|chosen| rows[chosen].1 < bound));
        }

        #[test]
        fn pool_of_any_size_is_even(size in 1..40_u32, rows in rows()) {
            let (_, able) = choose(&Placement::Ring, &rows, 0);
            let mut counts = Map::from_iter(able.into_iter().map(|member| (member, 0)));
            let owner = |number| choose(&Placement::even(number), &rows, 0).0;
            for owner in (0..size).filter_map(owner) {
                *counts.get_mut(&owner).unwrap() += 1;
            }
            let most = counts.values().max().unwrap_or(&0);
            prop_assert!(counts.values().all(|count| most - count <= 1), "{counts:?}");
        }

        #[test]
        fn spread_prefers_emptiest_zone_then_member(rows in rows(), chance: u64) {
            let (chosen, able) = choose(&Placement::spread_over("zone"), &rows, chance);
            let Some(chosen) = chosen else { return Ok(()) };
            let with_same_key = |zone: usize| rows.iter().skip(zone).step_by(2).map(|row| row.2);
            let of = |zone: usize| with_same_key(zone).sum::<usize>();
            let zone = chosen % 2;
            for other in able {
                prop_assert!(of(zone) <= of(other % 2));
                prop_assert!(other % 2 != zone || rows[chosen].2 <= rows[other].2);
            }
        }
    }
}
