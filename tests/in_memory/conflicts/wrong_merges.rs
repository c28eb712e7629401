//! Ten wrong merges, then four correct ones. In the comments, `a + b` is `a` after `a.merge(b)`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ordu::test::check_merge;
use proptest::collection::{btree_map, btree_set, hash_set, vec};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

/// The latest write wins.
///
/// Wrong, not commutative: with (5, "a") and (5, "b"), each side keeps its own text.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct LastWrite {
    at: u64,
    text: String,
}

#[ordu::child(kind = "state")]
impl LastWrite {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        if other.at > self.at {
            *self = other;
        }
    }
}

impl LastWrite {
    fn strategy() -> impl Strategy<Value = Self> {
        (any::<u64>(), "[a-z]{0,8}").prop_map(|(at, text)| Self { at, text })
    }
}

/// Appends the songs that are missing from a playlist, whose order matters.
///
/// Wrong, not commutative: `[1] + [2]` is `[1, 2]`, but `[2] + [1]` is `[2, 1]`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Playlist(Vec<u32>);

#[ordu::child(kind = "state")]
impl Playlist {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        for song in other.0 {
            if !self.0.contains(&song) {
                self.0.push(song);
            }
        }
    }
}

impl Playlist {
    fn strategy() -> impl Strategy<Value = Self> {
        vec(any::<u32>(), 0..8).prop_map(Self)
    }
}

/// Keeps the settings of both sides.
///
/// Wrong, not commutative: `{a: 1} + {a: 2}` is `{a: 2}`, but the reverse is `{a: 1}`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Settings(BTreeMap<String, u32>);

#[ordu::child(kind = "state")]
impl Settings {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

impl Settings {
    fn strategy() -> impl Strategy<Value = Self> {
        btree_map("[a-z]{1,8}", any::<u32>(), 0..5).prop_map(Self)
    }
}

/// Averages the estimates of the sides that have one.
///
/// Wrong, not associative: `(0 + 4) + 8` is 5, but `0 + (4 + 8)` is 3.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Estimate(Option<u64>);

#[ordu::child(kind = "state")]
impl Estimate {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0 = match (self.0, other.0) {
            (Some(a), Some(b)) => Some(a.midpoint(b)),
            (a, b) => a.or(b),
        };
    }
}

impl Estimate {
    fn strategy() -> impl Strategy<Value = Self> {
        proptest::option::of(0..1000_u64).prop_map(Self)
    }
}

/// Adds the visits of both sides, unless the same state arrives again.
///
/// Wrong, not associative: `(1 + 1) + 2` is 3, but `1 + (1 + 2)` is 4.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits(u64);

#[ordu::child(kind = "state")]
impl Visits {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        if *self != other {
            self.0 = self.0.saturating_add(other.0);
        }
    }
}

impl Visits {
    fn strategy() -> impl Strategy<Value = Self> {
        (0..1_000_000_u64).prop_map(Self)
    }
}

/// Keeps the fastest lap.
///
/// Wrong, loses what a side has added: 90 merged with the default value is 0.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct BestLap(u32);

#[ordu::child(kind = "state")]
impl BestLap {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0 = self.0.min(other.0);
    }
}

impl BestLap {
    fn strategy() -> impl Strategy<Value = Self> {
        (1..600_u32).prop_map(Self)
    }
}

/// Interleaves the messages by time, and drops duplicates.
///
/// Wrong, not commutative: `[(1, "a")] + [(1, "b")]` starts with "a", but the reverse starts with
/// "b".
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chat(Vec<(u64, String)>);

#[ordu::child(kind = "state")]
impl Chat {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        for message in other.0 {
            if !self.0.contains(&message) {
                self.0.push(message);
            }
        }
        self.0.sort_by_key(|message| message.0);
    }
}

impl Chat {
    fn strategy() -> impl Strategy<Value = Self> {
        vec((any::<u64>(), "[a-z]{1,8}"), 0..6).prop_map(|mut messages| {
            messages.sort();
            messages.dedup();
            Self(messages)
        })
    }
}

/// Admits the players of the other side until 32 seats are taken.
///
/// Wrong, not commutative: with the players `0..32` and `{99}`, player 99 stays only if its side
/// wins.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Lobby(BTreeSet<u32>);

#[ordu::child(kind = "state")]
impl Lobby {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        for player in other.0 {
            if self.0.len() < 32 {
                self.0.insert(player);
            }
        }
    }
}

impl Lobby {
    fn strategy() -> impl Strategy<Value = Self> {
        btree_set(any::<u32>(), 0..10).prop_map(Self)
    }
}

/// Applies deletions, and frees each tombstone once it has done its job.
///
/// Wrong, not associative: if `a` has item 1 and `d` has its tombstone, `(a + a) + d` is empty, but
/// `a + (a + d)` has item 1.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Todos {
    open: BTreeSet<u32>,
    deleted: BTreeSet<u32>,
}

#[ordu::child(kind = "state")]
impl Todos {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.open.extend(other.open);
        self.deleted.extend(other.deleted);
        self.deleted.retain(|id| !self.open.remove(id));
    }
}

impl Todos {
    fn strategy() -> impl Strategy<Value = Self> {
        (btree_set(any::<u32>(), 0..5), btree_set(any::<u32>(), 0..5))
            .prop_map(|(open, deleted)| Self { open: &open - &deleted, deleted })
    }
}

/// Joins two sorted lists of tags without duplicates.
///
/// Wrong, not idempotent: it deduplicates before it sorts, so `[1, 2] + [1, 2]` is `[1, 1, 2, 2]`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Tags(Vec<u16>);

#[ordu::child(kind = "state")]
impl Tags {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.0.dedup();
        self.0.sort_unstable();
    }
}

impl Tags {
    fn strategy() -> impl Strategy<Value = Self> {
        btree_set(any::<u16>(), 0..5).prop_map(|tags| Self(tags.into_iter().collect()))
    }
}

/// The latest write wins, and the text breaks ties.
///
/// Correct: it takes the maximum of a total order that starts at the default value.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct LastWriteWithTieBreak {
    at: u64,
    text: String,
}

#[ordu::child(kind = "state")]
impl LastWriteWithTieBreak {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        if (other.at, &other.text) > (self.at, &self.text) {
            *self = other;
        }
    }
}

impl LastWriteWithTieBreak {
    fn strategy() -> impl Strategy<Value = Self> {
        (any::<u64>(), "[a-z]{0,8}").prop_map(|(at, text)| Self { at, text })
    }
}

/// Counts the visits of each writer separately.
///
/// Correct: it keeps every writer with its highest count.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct VisitsPerWriter(BTreeMap<u8, u64>);

#[ordu::child(kind = "state")]
impl VisitsPerWriter {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        for (writer, count) in other.0 {
            let own = self.0.entry(writer).or_default();
            *own = count.max(*own);
        }
    }
}

impl VisitsPerWriter {
    fn strategy() -> impl Strategy<Value = Self> {
        btree_map(0..5_u8, any::<u64>(), 0..4).prop_map(Self)
    }
}

/// Joins two sorted lists of tags without duplicates.
///
/// Correct: on such lists, this is the union of two sets.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct SortedTags(Vec<u16>);

#[ordu::child(kind = "state")]
impl SortedTags {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.0.sort_unstable();
        self.0.dedup();
    }
}

impl SortedTags {
    fn strategy() -> impl Strategy<Value = Self> {
        btree_set(any::<u16>(), 0..5).prop_map(|tags| Self(tags.into_iter().collect()))
    }
}

/// Joins two hash sets, and counts its merges in a field that does not travel.
///
/// Correct: neither the order of a hash set nor a skipped field is part of the state.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Guests {
    ids: HashSet<u8>,
    #[serde(skip)]
    merges: u32,
}

#[ordu::child(kind = "state")]
impl Guests {
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.ids.extend(other.ids);
        self.merges += 1;
    }
}

#[test]
fn wrong_merges_fail_with_small_counterexamples() {
    for (result, state_bytes_max) in [
        (check_merge(LastWrite::strategy()), 70),
        (check_merge(Playlist::strategy()), 40),
        (check_merge(Settings::strategy()), 100),
        (check_merge(Estimate::strategy()), 30),
        (check_merge(Visits::strategy()), 30),
        (check_merge(BestLap::strategy()), 20),
        (check_merge(Chat::strategy()), 160),
        (check_merge(Todos::strategy()), 100),
        (check_merge(Tags::strategy()), 40),
    ] {
        let report = result.unwrap_err().to_string();
        let state = report.lines().find_map(|line| line.strip_prefix("a = ")).unwrap();
        assert!(state.len() <= state_bytes_max, "{report}");
    }
}

/// Three generated states have at most 27 players, and the smallest counterexample needs 33.
#[test]
fn merged_states_reach_a_size_limit() {
    let report = check_merge(Lobby::strategy()).unwrap_err().to_string();
    assert!(report.starts_with("the merge is not "), "{report}");
}

#[test]
fn correct_merges_pass() {
    check_merge(LastWriteWithTieBreak::strategy()).unwrap();
    check_merge(VisitsPerWriter::strategy()).unwrap();
    check_merge(SortedTags::strategy()).unwrap();
    check_merge(hash_set(0..9_u8, 0..4).prop_map(|ids| Guests { ids, merges: 1 })).unwrap();
}
