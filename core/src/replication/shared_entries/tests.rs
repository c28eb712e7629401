//! Simulates nodes that write the same keys, receive each other's writes late, and remove obsolete
//! writes as soon as possible.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::*;
use crate::testing::network::member;
use crate::types::{Name, Random};

mod cleanup;

const SITES: usize = 4;
const KEYS: u64 = 2;

type WriteId = (SharedKey, Dot);

type Entries = BTreeMap<Blob, (Version, Blob)>;

/// A simulated node. `history` holds each version of the node's own journal. `copies` holds the
/// version of the node's copy of each journal.
struct Site {
    me: MemberId,
    entries: SharedEntries,
    effects: VecDeque<Effect>,
    history: Vec<Entries>,
    copies: [usize; SITES],
    /// `acks[a][b]` is the version up to which node `a` has copied the journal of node `b`, as far
    /// as this node knows.
    acks: [[usize; SITES]; SITES],
    received: BTreeSet<WriteId>,
    outdated: BTreeSet<WriteId>,
    /// The ended writes in each version of the node's journal.
    ranges: Vec<Vec<RangeList>>,
}

/// All nodes, and all writes that they have made.
struct Simulation {
    random: Random,
    sites: Vec<Site>,
    clock: u64,
    /// For each write: its value, and all writes that it has directly or indirectly superseded.
    written: BTreeMap<WriteId, (Option<Blob>, BTreeSet<WriteId>)>,
}

fn entry(number: u64) -> SharedKey {
    SharedKey::Meta(Scope::named("default"), Name::new(&*format!("key {number}")).unwrap())
}

fn parts(key: &Blob) -> WriteId {
    match Key::decode(key) {
        Some(Key::SharedEntry(entry, dot)) => (entry, dot),
        other => panic!("{other:?} is not a shared entry"),
    }
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let site = |number: usize| Site {
            me: member(number, 1),
            entries: SharedEntries::default(),
            effects: VecDeque::new(),
            history: vec![Entries::new()],
            copies: [0; SITES],
            acks: [[0; SITES]; SITES],
            received: BTreeSet::new(),
            outdated: BTreeSet::new(),
            ranges: vec![Vec::new()],
        };
        let sites = (0..SITES).map(site).collect();
        Self { random: Random::new(seed), sites, clock: 0, written: BTreeMap::new() }
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.draw() % bound as u64).unwrap()
    }

    /// Returns a copy of a journal. `at` is the node that holds the copy, and `of` is the owner of
    /// the journal.
    fn copy(&self, at: usize, of: usize) -> &Entries {
        &self.sites[of].history[self.sites[at].copies[of]]
    }

    /// Makes the given node put or delete a value. Key 0 is never deleted.
    fn write(&mut self, at: usize) {
        let number = self.random.draw() % KEYS;
        let key = entry(number);
        self.clock += 1;
        let is_put = number == 0 || self.below(3) != 0;
        let value = is_put.then(|| Blob::from(format!("{}", self.clock).as_str()));
        let mut superseded = BTreeSet::new();
        for of in 0..SITES {
            for seen in self.copy(at, of).keys().map(parts).filter(|(written, _)| *written == key) {
                superseded.extend(self.written[&seen].1.iter().cloned());
                superseded.insert(seen);
            }
        }
        let site = &mut self.sites[at];
        let stamp = Stamp::from_u64(self.clock);
        let dot = Dot { stamp, writer: site.me.key() };
        site.entries.write(&site.me, stamp, &key, value.clone(), &mut site.effects);
        self.written.insert((key, dot), (value, superseded));
        self.carry_out(at);
    }

    fn carry_out(&mut self, at: usize) {
        while let Some(effect) = self.sites[at].effects.pop_front() {
            let site = &mut self.sites[at];
            let mut entries = site.history.last().unwrap().clone();
            let version = site.history.len() as Version;
            if let Effect::Put { key, value } = effect {
                entries.insert(key, (version, value));
            } else if let Effect::Delete { key, .. } = effect {
                entries.remove(&key);
            } else {
                assert_eq!(effect, Effect::WriteRanges);
            }
            site.ranges.push(site.entries.ended.pages());
            site.history.push(entries);
            let head = site.history.len() - 1;
            self.advance_copy(at, at, head);
        }
        let Site { me, entries, effects, .. } = &mut self.sites[at];
        while entries.poll_change(Some(me), effects).is_some() {}
        if !effects.is_empty() {
            self.carry_out(at);
        }
    }

    /// Advances a copy of a journal to `version`. `at` is the node that holds the copy, and `of` is
    /// the owner of the journal.
    fn advance_copy(&mut self, of: usize, at: usize, version: usize) {
        let before = self.copy(at, of).clone();
        let after = self.sites[of].history[version].clone();
        let holder = self.sites[of].me.clone();
        let ranges = self.sites[of].ranges[version].clone();
        let site = &mut self.sites[at];
        ranges.iter().for_each(|page| site.entries.merge_ended(page));
        site.copies[of] = version;
        site.acks[at][of] = version;
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            let (entry, dot) = parts(key);
            site.entries.handle_write(&holder, &entry, dot, None);
        }
        for (key, (_, value)) in after.iter().filter(|(key, new)| before.get(*key) != Some(*new)) {
            let (entry, dot) = parts(key);
            let write = WriteEntry::decode(value).unwrap();
            let known = (entry.clone(), dot);
            // The node drops a write that it knows to have ended.
            if !site.entries.has_ended(dot) {
                site.outdated.extend(self.written[&known].1.iter().cloned());
                site.received.insert(known);
            }
            site.entries.handle_write(&holder, &entry, dot, Some(write));
        }
    }

    /// Delivers some or all new entries of a journal. `at` is the receiving node, and `of` is the
    /// owner of the journal.
    fn deliver(&mut self, at: usize, of: usize) {
        let has = self.sites[at].copies[of];
        let head = self.sites[of].history.len() - 1;
        let part = [self.below(head - has + 1), head - has];
        let version = has + part[self.below(2)];
        if at != of {
            self.advance_copy(of, at, version);
            self.carry_out(at);
        }
    }

    fn learn_acks(&mut self, at: usize, of: usize) {
        self.sites[at].acks[of] = self.sites[of].copies;
        self.sites[at].acks[of][of] = usize::MAX;
    }

    /// Cleans up the tombstones without waiting for any node. A value that has ended is dropped
    /// once the node has all journals, as after a round of its cleanup.
    fn clean_up(&mut self, at: usize) {
        let is_current =
            |(of, site): (usize, &Site)| self.sites[at].copies[of] + 1 == site.history.len();
        let has_all = self.sites.iter().enumerate().all(is_current);
        let Site { me, entries, effects, .. } = &mut self.sites[at];
        for (key, dot) in Vec::from_iter(entries.unused_tombstones(me)) {
            entries.clean_up(me, &key, dot, effects);
        }
        if has_all {
            entries.take_stale().iter().for_each(|key| entries.drop_ended(me, key, effects));
        }
        self.carry_out(at);
    }

    fn heartbeat(&mut self, at: usize) {
        self.clean_up(at);
        let place =
            |holder: &MemberId| self.sites.iter().position(|site| site.me == *holder).unwrap();
        let acks = &self.sites[at].acks;
        let journals = JournalView {
            version: &|holder, key| {
                self.copy(at, place(holder)).get(key).map(|(version, _)| *version)
            },
            is_everywhere: &|holder, version| {
                let of = place(holder);
                acks.iter().all(|has| version <= has[of] as Version)
            },
        };
        let mut effects = VecDeque::new();
        self.sites[at].entries.remove_superseded(&self.sites[at].me, &journals, &mut effects);
        self.sites[at].effects.extend(effects);
        self.carry_out(at);
    }

    /// Returns the latest value of `key` among the writes that are not superseded.
    fn expected(&self, key: &SharedKey) -> Option<&Blob> {
        let of_key = || self.written.iter().filter(|((written, _), _)| written == key);
        let is_current = |write| !of_key().any(|(_, (_, superseded))| superseded.contains(write));
        let current = of_key().filter(|(write, _)| is_current(*write));
        let values = current.filter_map(|((_, dot), (value, _))| Some((dot, value.as_ref()?)));
        values.max().map(|(_, value)| value)
    }

    /// Checks that the node `at` hides a value once it has received a write that supersedes the
    /// value. Key 0 is never deleted, so it must have a value once a write to that key has
    /// arrived that was not known to have ended.
    fn check(&self, at: usize, seed: u64) {
        let site = &self.sites[at];
        for (key, value) in site.entries.values() {
            let is_it = |write: &&WriteId| {
                write.0 == *key && self.written[*write].0.as_ref() == Some(value)
            };
            let back = site.outdated.iter().find(is_it);
            assert_eq!(back, None, "a superseded value is visible on {}, seed {seed}", site.me);
        }
        let has_first = site.entries.values().any(|(key, _)| *key == entry(0));
        let heard_of_first = site.received.iter().any(|(key, _)| *key == entry(0));
        assert_eq!(has_first, heard_of_first, "the first key on {}, seed {seed}", site.me);
    }
}

/// All nodes converge to the same value for each key: the latest value that no write superseded.
/// The nodes remove all other writes. The test delays delivery, so a node may start this cleanup
/// while some writes are still in transit.
#[test]
fn nodes_converge_to_latest_unsuperseded_value() {
    let mut resolved = [0, 0];
    for seed in 0..400 {
        let mut world = Simulation::new(seed);
        for _ in 0..400 {
            let at = world.below(SITES);
            let of = world.below(SITES);
            match world.below(40) {
                0 => world.write(at),
                1..16 => world.deliver(at, of),
                16..30 => world.learn_acks(at, of),
                _ => world.heartbeat(at),
            }
            world.check(at, seed);
        }
        for round in 0..12 {
            for at in 0..SITES {
                for of in (0..SITES).filter(|other| *other != at) {
                    let head = world.sites[of].history.len() - 1;
                    world.advance_copy(of, at, head);
                    world.carry_out(at);
                }
            }
            for at in 0..SITES {
                (0..SITES).for_each(|other| world.learn_acks(at, other));
                world.heartbeat(at);
            }
            for key in (0..KEYS).map(entry).filter(|_| 0 < round) {
                let expected = world.expected(&key);
                for Site { me, entries, .. } in &world.sites {
                    assert_eq!(entries.value(&key), expected, "{key:?} on {me}, seed {seed}");
                }
                resolved[usize::from(expected.is_some())] += 1;
            }
        }
        for Site { me, entries, .. } in &world.sites {
            let mut left = entries.entries.values().flat_map(SharedEntry::writes);
            assert_eq!(left.find(|held| held.write.needs_cleanup()), None, "{me}, seed {seed}");
            assert!(entries.cleanup_candidates.is_empty(), "{me}, seed {seed}");
        }
    }
    assert!(resolved.iter().all(|times| 100 < *times), "too few values or deletes: {resolved:?}");
}
