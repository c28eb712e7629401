//! The set of all generations, or of all writes, that have ended.
//!
//! An incarnation gives each generation that it creates a higher stamp than the one before, and
//! records that [previous](Span::previous) stamp with it. So each generation stands for the span
//! between the two, and the spans of one creator follow each other without a gap. Ended neighbours
//! merge into one range. The size of the set therefore follows the number of generations that are
//! alive and of past creators, however many have ended. The writes of shared entries work alike.
//!
//! The set only grows, and merges by union. So a node can trust every part of it at any time, from
//! any journal.
//!
//! Source: the interval version vectors of Mukund, Shenoy and Suresh, "Optimized OR-Sets Without
//! Ordering Constraints", ICDCN 2014.

use alloc::vec::Vec;
use core::mem;
use core::ops::{Range, RangeInclusive};

use rangemap::RangeMap;

use crate::types::{Map, MemberKey, Sort as _, Stamp};
use crate::wire::ranges::{EncodedRange, Ending, RangeList};

/// The most ranges in one journal entry.
const PAGE_RANGES_MAX: usize = 256;

/// The stamps that one generation or write stands for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Span {
    pub(crate) creator: MemberKey,
    /// The stamp of what the creator has made before, if anything.
    pub(crate) previous: Option<Stamp>,
    pub(crate) stamp: Stamp,
}

/// For each creator, the ranges. The range `a..b` has the stamps above `a`, up to and including
/// `b`. No clock gives the stamp 0, so it counts as 1.
#[derive(Clone, Debug, Default, PartialEq)]
struct Ranges(Map<MemberKey, RangeMap<u64, Ending>>);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EndedRanges {
    all: Ranges,
    /// What has changed since the last [`Self::clear_recent`].
    recent: Ranges,
    has_news: bool,
}

impl EndedRanges {
    /// Returns how that which `creator` has made at `stamp` has ended, if it has.
    pub(crate) fn get(&self, creator: MemberKey, stamp: Stamp) -> Option<Ending> {
        self.all.0.get(&creator)?.get(&stamp.as_u64().saturating_sub(1)).copied()
    }

    pub(crate) fn add(&mut self, span: Span, ending: Ending) {
        let end = span.stamp.as_u64().max(1);
        let previous = span.previous.map(Stamp::as_u64).filter(|previous| *previous < end);
        self.add_range(span.creator, previous.unwrap_or(end.saturating_sub(1))..end, ending);
    }

    /// Adds the ranges of a journal entry. Returns the stamps for which that has changed anything.
    pub(crate) fn merge(&mut self, list: &RangeList) -> Vec<(MemberKey, RangeInclusive<Stamp>)> {
        let mut news = Vec::new();
        for (creator, ranges) in list {
            let mut end = 0_u64;
            for EncodedRange { gap, length, ending } in ranges {
                let start = end.saturating_add(*gap);
                end = start.saturating_add(*length);
                for Range { start, end } in self.add_range(*creator, start..end, *ending) {
                    let first = Stamp::from_u64(start.saturating_add(u64::from(0 < start)));
                    news.push((*creator, first..=Stamp::from_u64(end)));
                }
            }
        }
        news
    }

    /// Returns the parts of `range` that had no ending so far, or a weaker one.
    fn add_range(
        &mut self,
        creator: MemberKey,
        range: Range<u64>,
        ending: Ending,
    ) -> Vec<Range<u64>> {
        if range.is_empty() {
            return Vec::new();
        }
        let ranges = self.all.0.get_or_default(creator);
        let mut parts = Vec::new();
        let mut start = range.start;
        for (known, _) in ranges.overlapping(&range).filter(|(_, known)| ending <= **known) {
            parts.extend((start < known.start).then_some(start..known.start));
            start = known.end;
        }
        parts.extend((start < range.end).then_some(start..range.end));
        for part in &parts {
            ranges.insert(part.clone(), ending);
            self.recent.0.get_or_default(creator).insert(part.clone(), ending);
            self.has_news = true;
        }
        parts
    }

    /// Counts the ranges. Takes O(c) time for c creators.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether the set has changed since the last call.
    pub(crate) fn take_news(&mut self) -> bool {
        mem::take(&mut self.has_news)
    }

    pub(crate) fn recent_len(&self) -> usize {
        self.recent.len()
    }

    pub(crate) fn recent_pages(&self) -> Vec<RangeList> {
        self.recent.pages()
    }

    pub(crate) fn clear_recent(&mut self) {
        self.recent = Ranges::default();
    }

    pub(crate) fn pages(&self) -> Vec<RangeList> {
        self.all.pages()
    }

    /// Drops the oldest ranges, so that at most `max` remain.
    pub(crate) fn keep_newest(&mut self, max: usize) {
        let ends = self.all.0.values().flat_map(|ranges| ranges.iter().map(|(range, _)| range.end));
        let mut ends = Vec::from_iter(ends);
        ends.order_by(|a, b| b.cmp(a));
        let Some(&last_dropped) = ends.get(max) else { return };
        self.all.0.retain(|_, ranges| {
            let newer = mem::take(ranges).into_iter().filter(|(range, _)| last_dropped < range.end);
            *ranges = newer.collect();
            !ranges.is_empty()
        });
    }
}

impl Ranges {
    fn len(&self) -> usize {
        self.0.values().map(RangeMap::len).sum()
    }

    fn pages(&self) -> Vec<RangeList> {
        let all = self.0.iter().flat_map(|(creator, ranges)| {
            ranges.iter().map(move |(range, ending)| (*creator, range, *ending))
        });
        let all = Vec::from_iter(all);
        let encode_page = |page: &[(MemberKey, &Range<u64>, Ending)]| {
            let of_creators = page.chunk_by(|a, b| a.0 == b.0);
            of_creators.map(|ranges| (ranges[0].0, encode(ranges))).collect()
        };
        all.chunks(PAGE_RANGES_MAX).map(encode_page).collect()
    }
}

/// Encodes the ascending ranges of one creator.
fn encode(ranges: &[(MemberKey, &Range<u64>, Ending)]) -> Vec<EncodedRange> {
    let mut last_end = 0;
    let encode_range = |&(_, range, ending): &(MemberKey, &Range<u64>, Ending)| {
        let gap = range.start.saturating_sub(mem::replace(&mut last_end, range.end));
        EncodedRange { gap, length: range.end.saturating_sub(range.start), ending }
    };
    ranges.iter().map(encode_range).collect()
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::types::Random;

    const FINISHED: Ending = Ending::Finished(Stamp::from_u64(0));

    /// The span of the generation with this number, whose stamp is ten times as high.
    fn span(creator: u64, number: u64) -> Span {
        let previous = (1 < number).then(|| Stamp::from_u64(10 * (number - 1)));
        Span { creator: MemberKey(creator), previous, stamp: Stamp::from_u64(10 * number) }
    }

    fn ending_of(ranges: &EndedRanges, span: Span) -> Option<Ending> {
        ranges.get(span.creator, span.stamp)
    }

    #[test]
    fn replicas_keep_the_strongest_ending_whatever_the_order() {
        let endings = [FINISHED, Ending::Finished(Stamp::from_u64(7)), Ending::Final];
        for seed in 0..20 {
            let mut random = Random::new(seed);
            let mut model = BTreeMap::new();
            let mut replicas = [(); 3].map(|()| EndedRanges::default());
            for _ in 0..2_000 {
                let (creator, number) = (random.below(3), 1 + random.below(500));
                let ending = endings[random.below(3) as usize];
                replicas[random.below(3) as usize].add(span(creator, number), ending);
                let known = model.entry((creator, number)).or_insert(ending);
                *known = ending.max(*known);
            }
            let pages = replicas.iter().flat_map(EndedRanges::recent_pages);
            let pages = Vec::from_iter(pages);
            let [mut forward, mut backward] = [(); 2].map(|()| EndedRanges::default());
            pages.iter().for_each(|page| drop(forward.merge(page)));
            pages.iter().rev().for_each(|page| drop(backward.merge(page)));
            assert_eq!(forward.all, backward.all);
            for (creator, number) in (0..3).flat_map(|it| (1..=500).map(move |n| (it, n))) {
                let expected = model.get(&(creator, number)).copied();
                assert_eq!(ending_of(&forward, span(creator, number)), expected, "seed {seed}");
            }
            assert!(backward.pages().iter().all(|page| forward.merge(page).is_empty()));
        }
    }

    #[test]
    fn only_what_is_alive_splits_a_range() {
        let mut ranges = EndedRanges::default();
        for number in (1..=10_000).rev().filter(|number| *number != 5_000) {
            ranges.add(span(1, number), Ending::Final);
        }
        assert_eq!((ranges.len(), ending_of(&ranges, span(1, 5_000))), (2, None));
        let mut other = EndedRanges::default();
        other.add(span(1, 5_000), Ending::Final);
        let news = (MemberKey(1), Stamp::from_u64(49_991)..=Stamp::from_u64(50_000));
        assert_eq!((ranges.merge(&other.pages()[0]), ranges.len()), ([news].into(), 1));
    }

    #[test]
    fn overflow_drops_the_oldest_ranges() {
        let mut ranges = EndedRanges::default();
        let spans = [span(1, 1), span(2, 3), span(1, 5), span(2, 7)];
        spans.into_iter().for_each(|span| ranges.add(span, FINISHED));
        ranges.keep_newest(2);
        let kept = spans.map(|span| ending_of(&ranges, span).is_some());
        assert_eq!(kept, [false, false, true, true]);
    }

    #[test]
    fn ranges_of_a_faulty_member_cannot_overflow() {
        let range = |gap, length| EncodedRange { gap, length, ending: Ending::Final };
        let list = [range(5, 0), range(u64::MAX - 6, u64::MAX), range(1, 1)];
        let mut ranges = EndedRanges::default();
        ranges.merge(&[(MemberKey(1), list.into())].into());
        let stamp = Stamp::from_u64(3);
        ranges.add(Span { creator: MemberKey(1), previous: Some(stamp), stamp }, FINISHED);
        let get = |stamp| ranges.get(MemberKey(1), Stamp::from_u64(stamp));
        assert_eq!([0, 2, 3, u64::MAX].map(get), [None, None, Some(FINISHED), Some(Ending::Final)]);
    }
}
