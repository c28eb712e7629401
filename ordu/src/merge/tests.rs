//! Compares the types with a plain model, on copies that fork, change and merge at random.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::WallTime;
use proptest::collection::vec;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::Merge;
use crate::encoding::parts::describe;
use crate::encoding::{decode, encode};
use crate::merge::plain::without_bookkeeping;
use crate::merge::writer::{self, Writer};
use crate::merge::{Counter, Map, Max, Register, Set};
use crate::node::testing::process;

/// Has each type, alone and as the value of a map.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ordu::Merge)]
struct State {
    own: Fields,
    entries: Map<u8, Fields>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ordu::Merge)]
struct Fields {
    counter: Counter,
    register: Register<u8>,
    max: Max<u8>,
    set: Set<u8>,
    map: Map<u8, Counter>,
}

#[derive(Clone, Copy, Debug)]
enum Edit {
    Add(i8),
    SetCounter(u8),
    Write(u8),
    Record(u8),
    ClearMax,
    Insert(u8),
    Remove(u8),
    AddTo(u8, i8),
    RemoveKey(u8),
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Own(Edit),
    Entry(u8, Edit),
    IfPresent(u8, Edit),
    RemoveEntry(u8),
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The clock shows any time.
    Change(usize, Change, u64),
    /// The first copy merges the second, whose process ends and starts again.
    Merge(usize, usize),
    Crash(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let edit = prop_oneof![
        (-3..4_i8).prop_map(Edit::Add),
        (0..9_u8).prop_map(Edit::SetCounter),
        (0..9_u8).prop_map(Edit::Write),
        (0..9_u8).prop_map(Edit::Record),
        Just(Edit::ClearMax),
        (0..3_u8).prop_map(Edit::Insert),
        (0..3_u8).prop_map(Edit::Remove),
        (0..2_u8, 1..4_i8).prop_map(|(key, amount)| Edit::AddTo(key, amount)),
        (0..2_u8).prop_map(Edit::RemoveKey),
    ];
    let change = prop_oneof![
        2 => edit.clone().prop_map(Change::Own),
        3 => (0..2_u8, edit.clone()).prop_map(|(key, edit)| Change::Entry(key, edit)),
        2 => (0..2_u8, edit).prop_map(|(key, edit)| Change::IfPresent(key, edit)),
        1 => (0..2_u8).prop_map(Change::RemoveEntry),
    ];
    let step = prop_oneof![
        20 => (0..3_usize, change, 1..1_000_u64).prop_map(|(at, it, ms)| Step::Change(at, it, ms)),
        6 => (0..3_usize, 0..3_usize).prop_map(|(winner, loser)| Step::Merge(winner, loser)),
        1 => (0..3_usize).prop_map(Step::Crash),
    ];
    vec(step, 0..80)
}

impl Fields {
    fn edit(&mut self, edit: Edit) {
        match edit {
            Edit::Add(amount) => self.counter += amount,
            Edit::SetCounter(value) => self.counter.set(value.into()),
            Edit::Write(value) => self.register.set(value),
            Edit::Record(value) => self.max.record(value),
            Edit::ClearMax => self.max.clear(),
            Edit::Insert(item) => _ = self.set.insert(item),
            Edit::Remove(item) => _ = self.set.remove(&item),
            Edit::AddTo(key, amount) => *self.map.entry(key).or_default() += amount,
            Edit::RemoveKey(key) => _ = self.map.remove(&key),
        }
    }
}

impl State {
    fn change(&mut self, change: Change) {
        match change {
            Change::Own(edit) => self.own.edit(edit),
            Change::Entry(key, edit) => self.entries.entry(key).or_default().edit(edit),
            Change::IfPresent(key, edit) => {
                if let Some(fields) = self.entries.get_mut(&key) {
                    fields.edit(edit);
                }
            }
            Change::RemoveEntry(key) => _ = self.entries.remove(&key),
        }
    }
}

fn travelled<T: crate::Data>(value: &T) -> T {
    decode(&encode(value).unwrap()).unwrap()
}

fn merged<T: crate::Data + Merge>(winner: &T, loser: &T) -> T {
    let mut winner = travelled(winner);
    winner.merge(travelled(loser));
    winner
}

/// Runs `code` in the process with `number`, whose clock shows `ms`.
fn in_process<T>(number: u64, ms: u64, code: impl FnOnce() -> T) -> T {
    Writer::new(&process(number), move || WallTime::from_millis(ms)).run(code)
}

/// The model keeps each edit for good, and each removal as the set of the edits that it has undone.
/// A merge is a union.
#[derive(Clone, Default)]
struct Model {
    /// By the number of the step: the key of the entry, the edit, and the time.
    edits: BTreeMap<usize, (Option<u8>, Edit, u64)>,
    undone: BTreeSet<usize>,
    /// By the number of the step, the key that `entry` has created.
    keys: BTreeMap<usize, u8>,
    removed_keys: BTreeSet<usize>,
}

impl Model {
    fn live(&self, place: Option<u8>) -> impl Iterator<Item = (usize, Edit, u64)> + Clone {
        let all = self.edits.iter().filter(|(step, _)| !self.undone.contains(step));
        all.filter(move |(_, edit)| edit.0 == place).map(|(step, edit)| (*step, edit.1, edit.2))
    }

    fn live_keys(&self) -> BTreeSet<u8> {
        let live = self.keys.iter().filter(|(step, _)| !self.removed_keys.contains(step));
        live.map(|(_, key)| *key).collect()
    }

    fn undo(&mut self, place: Option<u8>, is_undone: impl Fn(Edit) -> bool) {
        let steps = self.live(place).filter(|(_, edit, _)| is_undone(*edit));
        self.undone.extend(Vec::from_iter(steps.map(|(step, ..)| step)));
    }

    fn change(&mut self, step: usize, change: Change, ms: u64) {
        let present = self.live_keys();
        let (place, edit) = match change {
            Change::IfPresent(key, _) | Change::RemoveEntry(key) if !present.contains(&key) => {
                return;
            }
            Change::Own(edit) => (None, Some(edit)),
            Change::Entry(key, edit) | Change::IfPresent(key, edit) => (Some(key), Some(edit)),
            Change::RemoveEntry(key) => (Some(key), None),
        };
        if place.is_some() {
            for absent in (0..2).filter(|key| !present.contains(key)) {
                self.undo(Some(absent), |_| true);
            }
        }
        if let Change::Entry(key, _) = change {
            self.keys.insert(step, key);
        }
        let Some(edit) = edit else {
            let steps = self.keys.iter().filter(|(_, key)| Some(**key) == place);
            self.removed_keys.extend(steps.map(|(step, _)| step));
            return self.undo(place, |_| true);
        };
        self.undo(place, |earlier| match (edit, earlier) {
            (Edit::SetCounter(_), Edit::SetCounter(_) | Edit::Add(_))
            | (Edit::Write(_), Edit::Write(_))
            | (Edit::ClearMax, Edit::Record(_)) => true,
            (Edit::Remove(one), Edit::Insert(other))
            | (Edit::RemoveKey(one), Edit::AddTo(other, _)) => one == other,
            _ => false,
        });
        self.edits.insert(step, (place, edit, ms));
    }

    fn merge(&mut self, other: Self) {
        self.edits.extend(other.edits);
        self.undone.extend(other.undone);
        self.keys.extend(other.keys);
        self.removed_keys.extend(other.removed_keys);
    }

    fn assert_describes(&self, state: &State) {
        assert_eq!(BTreeSet::from_iter(state.entries.keys().copied()), self.live_keys());
        let entries = state.entries.iter().map(|(key, fields)| (Some(*key), fields));
        for (place, fields) in entries.chain([(None, &state.own)]) {
            let mut base = 0;
            let mut sum = 0;
            let mut writes = Vec::new();
            let mut max = 0;
            let mut set = BTreeSet::new();
            let mut map = BTreeMap::new();
            for (_, edit, ms) in self.live(place) {
                match edit {
                    Edit::Add(amount) => sum += i64::from(amount),
                    Edit::SetCounter(value) => base = base.max(i64::from(value)),
                    Edit::Write(value) => writes.push((ms, value)),
                    Edit::Record(value) => max = max.max(value),
                    Edit::Insert(item) => _ = set.insert(item),
                    Edit::AddTo(key, amount) => *map.entry(key).or_default() += i64::from(amount),
                    Edit::ClearMax | Edit::Remove(_) | Edit::RemoveKey(_) => {}
                }
            }
            assert_eq!(fields.counter, base + sum);
            let latest = writes.iter().max().copied().unwrap_or_default();
            assert!(*fields.register == latest.1 || writes.contains(&(latest.0, *fields.register)));
            assert_eq!(*fields.max, max);
            assert_eq!(*fields.set, set);
            assert_eq!(BTreeMap::from_iter(fields.map.iter().map(|(k, v)| (*k, v.get()))), map);
        }
    }
}

/// Returns the three copies after `steps`.
fn run(steps: &[Step]) -> [State; 3] {
    let mut states = <[State; 3]>::default();
    let mut models = <[Model; 3]>::default();
    let mut processes = [0, 1, 2];
    for (number, step) in (3..).zip(steps) {
        match *step {
            Step::Change(at, change, ms) => {
                in_process(processes[at] as u64, ms, || states[at].change(change));
                models[at].change(number, change, ms);
            }
            Step::Merge(winner, loser) => {
                let theirs = travelled(&states[loser]);
                states[loser] = theirs.clone();
                processes[loser] = number;
                states[winner].merge(theirs);
                let theirs = models[loser].clone();
                models[winner].merge(theirs);
            }
            Step::Crash(at) => {
                states[at] = State::default();
                models[at] = Model::default();
                processes[at] = number;
            }
        }
        models.iter().zip(&states).for_each(|(model, state)| model.assert_describes(state));
    }
    states
}

proptest! {
    #[test]
    fn types_agree_with_the_model_and_obey_the_laws(steps in steps()) {
        let [a, b, c] = run(&steps);
        // Equal bytes also behave equally in all later merges.
        // The merge into a default state drops the id of the last writer, which a winner keeps.
        let bytes = |state: State| describe(&encode(&merged(&State::default(), &state)).unwrap());
        prop_assert_eq!(bytes(merged(&a, &a)), bytes(a.clone()));
        prop_assert_eq!(bytes(merged(&a, &b)), bytes(merged(&b, &a)));
        prop_assert_eq!(bytes(merged(&merged(&a, &b), &c)), bytes(merged(&a, &merged(&b, &c))));
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize, ordu::Merge)]
struct Show {
    #[merge(fixed)]
    title: String,
    seats: Counter,
    hosts: Set<String>,
    topic: Register<String>,
    prices: Map<String, Counter>,
}

/// Runs a `new` in the process with `number`.
fn show(number: u64, seats: i64) -> Show {
    in_process(number, 1_000 * number, || {
        writer::set_creating(true);
        let mut show = Show {
            title: format!("show {number}"),
            seats: Counter::from(seats),
            hosts: Set::from(["ann".into()]),
            topic: Register::default(),
            prices: Map::new(),
        };
        show.seats += 5;
        show.hosts.insert("bob".into());
        show.topic.set("none".into());
        *show.prices.entry("stalls".into()).or_default() += seats;
        show
    })
}

#[test]
fn initial_content_counts_once_and_never_beats_a_change() {
    let mut original = show(1, 20);
    in_process(1, 1_500, || {
        original.seats -= 2;
        original.hosts.remove("bob");
        original.topic.set("jazz".into());
    });
    for (seats, expected) in [(20, 22), (30, 32)] {
        let mut replacement = show(2, seats);
        in_process(2, 2_500, || replacement.seats -= 1);
        let result = merged(&replacement, &original);
        assert_eq!(result.title, "show 2");
        assert_eq!(result.seats, expected);
        assert!(result.hosts.iter().eq(["ann"]));
        assert_eq!(*result.topic, "jazz");
        assert_eq!(result.prices["stalls"], seats);
    }
}

#[test]
fn value_assigned_within_a_map_is_one_write() {
    let mut base = Map::<u8, Counter>::new();
    in_process(1, 1, || *base.entry(0).or_default() += 7);
    let older = travelled(&base);
    in_process(2, 1, || *base.get_mut(&0).unwrap() = Counter::from(3));
    assert_eq!(merged(&older, &base)[&0], 3);

    let [mut a, mut b] = [travelled(&base), travelled(&base)];
    in_process(3, 1, || a.get_mut(&0).unwrap().set(1));
    in_process(4, 1, || *b.entry(1).or_default() += 1);
    assert_eq!(merged(&a, &b)[&0], 1);
}

#[test]
fn value_that_is_cloned_or_moved_within_a_map_survives() {
    #[derive(Clone, Default, Serialize, Deserialize, ordu::Merge)]
    struct Page {
        draft: Set<u8>,
        published: Set<u8>,
        replies: Map<u8, Self>,
    }

    let mut base = Map::<u8, Page>::new();
    in_process(1, 1, || base.entry(0).or_default().draft.insert(7));
    let changes: [fn(&mut Map<u8, Page>); 4] = [
        |pages| pages.values_mut().for_each(|page| page.published = page.draft.clone()),
        |pages| pages.values_mut().for_each(|it| std::mem::swap(&mut it.published, &mut it.draft)),
        |pages| *pages.entry(1).or_default() = std::mem::take(pages.get_mut(&0).unwrap()),
        |pages| {
            let backup = pages[&0].clone();
            pages.get_mut(&0).unwrap().draft.insert(7);
            *pages.get_mut(&0).unwrap() = backup;
        },
    ];
    let show =
        |pages: &Map<u8, Page>| describe(&without_bookkeeping(encode(pages).unwrap().into()));
    for change in changes {
        let mut changed = travelled(&base);
        in_process(2, 2, || change(&mut changed));
        assert_eq!(show(&merged(&base, &changed)), show(&changed));
        assert_eq!(show(&merged(&changed, &base)), show(&changed));
    }
}

#[test]
fn any_two_values_of_one_process_can_be_merged() {
    in_process(1, 1, || {
        let [mut members, mut invited] = [Set::new(), Set::new()];
        members.insert(1);
        invited.insert(2);
        let mut copy = members.clone();
        copy.insert(3);
        members.insert(4);
        members.merge(invited);
        members.merge(copy);
        assert!(members.iter().eq(&[1, 2, 3, 4]));
    });
}

#[test]
fn assigned_register_keeps_the_time_of_its_assignment() {
    let [mut a, mut b] = [Map::<u8, Register<u8>>::new(), Map::new()];
    in_process(1, 10, || *a.entry(0).or_default() = 1.into());
    in_process(2, 20, || *b.entry(0).or_default() = 2.into());
    in_process(1, 30, || a.entry(1).or_default().set(1));
    assert_eq!(*merged(&a, &b)[&0], 2);
}

#[test]
fn default_of_a_new_field_loses_against_a_write() {
    #[derive(Default, Serialize, Deserialize, ordu::Merge)]
    struct Old {
        visits: Counter,
    }

    #[derive(Default, Serialize, Deserialize, ordu::Merge)]
    struct New {
        visits: Counter,
        #[serde(default = "hundred")]
        credit: Counter,
    }

    fn hundred() -> Counter {
        100.into()
    }

    let mut new = Map::<u8, New>::new();
    in_process(1, 10, || new.entry(0).or_default().credit.set(5));
    let mut old = Map::<u8, Old>::new();
    in_process(2, 20, || old.entry(0).or_default().visits += 1);
    let upgraded: Map<u8, New> = decode(&encode(&old).unwrap()).unwrap();
    assert_eq!(upgraded[&0].credit, 100);
    assert_eq!(merged(&new, &upgraded)[&0].credit, 5);
}

#[test]
fn initial_key_stays_removed_although_its_values_differ() {
    let [mut a, b] = [1, 2].map(|since| Map::from([(0_u8, Register::new(since))]));
    in_process(1, 1, || a.remove(&0));
    assert!(merged(&b, &a).is_empty());
}

#[test]
fn default_of_an_entry_loses_against_an_earlier_write() {
    let [mut a, mut b] = [Map::<u8, Register<u8>>::new(), Map::new()];
    in_process(1, 10, || a.insert(0, 5.into()));
    in_process(2, 20, || _ = b.entry(0).or_insert(1.into()));
    assert_eq!(*merged(&b, &a)[&0], 5);
}

#[test]
fn size_depends_on_the_processes_and_not_on_their_changes() {
    let size = |processes: u64, rounds: u64| {
        let mut state = State::default();
        for number in 0..processes {
            in_process(number, 1 << 40, || {
                for round in 0..rounds {
                    let item = round as u8;
                    let edits = [Edit::Add(0), Edit::Write(1), Edit::Record(1), Edit::Insert(item)];
                    for edit in edits.into_iter().chain([Edit::Remove(item)]) {
                        state.change(Change::Own(edit));
                        state.change(Change::Entry(item, edit));
                    }
                    state.change(Change::RemoveEntry(item));
                }
            });
        }
        encode(&state).unwrap().len()
    };
    assert_eq!(size(1, 300), size(1, 10_000));
    // Five fields have been written to, and one of them is a counter.
    assert!(size(11, 300) - size(1, 300) <= 10 * (5 * 18 + 29));
}

#[test]
fn counter_saturates() {
    let mut counter = Counter::new();
    counter += u64::MAX;
    let mut other = Counter::new();
    other += 1;
    assert_eq!(merged(&counter, &other), i64::MAX);
}

#[test]
fn reports_show_a_state_without_its_bookkeeping() {
    let plain = without_bookkeeping(encode(&show(1, 20)).unwrap().into());
    let expected =
        "{title: show 1, seats: 25, hosts: [ann, bob], topic: none, prices: {stalls: 20}}";
    assert_eq!(describe(&plain), expected);
}

#[test]
fn set_whose_bookkeeping_does_not_match_is_an_error() {
    let mut json = serde_json::to_value(Set::from([1, 2])).unwrap();
    assert_eq!(serde_json::from_value::<Set<u8>>(json.clone()).unwrap(), Set::from([1, 2]));
    json["value"] = serde_json::json!([1, 2, 3]);
    let error = serde_json::from_value::<Set<u8>>(json).unwrap_err();
    assert!(error.to_string().contains("does not match"), "{error}");
}
