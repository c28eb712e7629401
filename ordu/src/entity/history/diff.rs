//! Finds what differs between two encoded states, without their type.
//!
//! It descends as far as both sides have the same shape. So one changed line of a large order is a
//! small change with its exact old value, instead of two abbreviated lists.

use std::collections::{BTreeMap, VecDeque};

use crate::encoding::parts::{Entry, Parts, describe, name_of, split, version_of};
use crate::entity::collections::stored::is_header;
use crate::entity::history::budget::Budget;
use crate::entity::history::entry::{Change, Value};
use crate::entity::redaction::marker::{is_marked, without_secrets};

/// The encoding does not tell a tuple from a list. In a tuple, the position is the meaning.
const TUPLE_LENGTH_MAX: usize = 8;

/// The old and the new element at each index where they differ.
type Differing<'a> = BTreeMap<usize, (Option<&'a [u8]>, Option<&'a [u8]>)>;

pub(super) struct Diff<'a> {
    /// The top-level fields whose values are left out.
    redacted: &'a [&'a str],
    budget: &'a mut Budget,
    changes: Vec<Change>,
    path: String,
}

impl<'a> Diff<'a> {
    pub(super) fn between(
        old: &[u8],
        new: &[u8],
        redacted: &'a [&'a str],
        budget: &'a mut Budget,
    ) -> Vec<Change> {
        let mut diff = Self { redacted, budget, changes: Vec::new(), path: String::new() };
        match (split(old), split(new)) {
            // A sparse state can have no field in common with its past, and still needs redaction.
            (Parts::Map(old), Parts::Map(new)) => diff.compare_maps(&old, &new),
            (_, _) if old == new => (),
            (_, _) if redacted.is_empty() => diff.compare(Some(old), Some(new)),
            (_, _) => diff.record(Some(old), Some(new), true),
        }
        diff.changes
    }

    fn compare(&mut self, old: Option<&[u8]>, new: Option<&[u8]>) {
        if old == new || self.budget.is_exceeded() {
            return;
        }
        let is_redacted =
            self.redacted.contains(&&*self.path) || [old, new].into_iter().flatten().any(is_marked);
        let Some((before, after)) = old.zip(new).filter(|_| !is_redacted) else {
            return self.record(old, new, is_redacted);
        };
        match (split(before), split(after)) {
            // The recorder summarizes collections by their rows.
            (Parts::Map(_), Parts::Map(_)) if is_header(before) && is_header(after) => (),
            // Two variants of an enum are best shown side by side.
            (Parts::Map(one), Parts::Map(other))
                if one.len() == 1 && other.len() == 1 && one[0].0 != other[0].0 =>
            {
                self.record(old, new, false)
            }
            (Parts::Map(one), Parts::Map(other)) => self.compare_maps(&one, &other),
            (Parts::List(one), Parts::List(other)) => {
                if !self.compare_lists(&one, &other) {
                    self.record(old, new, false);
                }
            }
            (_, _) => self.record(old, new, false),
        }
    }

    fn compare_maps(&mut self, old: &[Entry<'_>], new: &[Entry<'_>]) {
        // The fields of a struct are in the same order, and need no lookup.
        let aligned = old.iter().zip(new).take_while(|(old, new)| old.0 == new.0).count();
        for ((key, old), (_, new)) in old.iter().zip(new).take(aligned) {
            self.compare_entry(key, Some(old), Some(new));
        }
        let mut rest = BTreeMap::from_iter(old[aligned..].iter().copied());
        for (key, new) in &new[aligned..] {
            self.compare_entry(key, rest.remove(key), Some(new));
        }
        for (key, old) in rest {
            self.compare_entry(key, Some(old), None);
        }
    }

    fn compare_entry(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        if old == new {
            return;
        }
        match name_of(key) {
            Some(name) => self.compare_at(name, old, new),
            None if version_of(key).is_some() => self.compare(old, new),
            None => self.compare_at(&describe(&without_secrets(key)), old, new),
        }
    }

    /// An insertion shifts all later indices, so a long list records only the elements that one
    /// side lacks. Returns `false` if the changes cannot be told element by element.
    fn compare_lists(&mut self, old: &[&[u8]], new: &[&[u8]]) -> bool {
        let has_same_length = old.len() == new.len();
        let may_be_tuple = has_same_length && old.len() <= TUPLE_LENGTH_MAX;
        let differing = match (!may_be_tuple).then(|| unmatched(old, new)).flatten() {
            Some(differing) => differing,
            None if has_same_length => {
                (0..).zip(old.iter().zip(new).map(|(old, new)| (Some(*old), Some(*new)))).collect()
            }
            None => return false,
        };
        for (index, (old, new)) in differing.into_iter().filter(|(_, (old, new))| old != new) {
            self.compare_at(&index.to_string(), old, new);
        }
        true
    }

    fn compare_at(&mut self, segment: &str, old: Option<&[u8]>, new: Option<&[u8]>) {
        let length = self.path.len();
        self.path.push_str(if length == 0 { "" } else { "." });
        self.path.push_str(segment);
        self.compare(old, new);
        self.path.truncate(length);
    }

    fn record(&mut self, old: Option<&[u8]>, new: Option<&[u8]>, is_redacted: bool) {
        if !self.budget.admits_item() {
            return;
        }
        let path = self.budget.text(&self.path);
        let mut value =
            |bytes| if is_redacted { Value::Redacted } else { self.budget.value(bytes) };
        self.changes.push(Change::Field { path, old: old.map(&mut value), new: new.map(value) });
    }
}

/// Returns the elements that only one list has; `None` if the others have changed their order.
fn unmatched<'a>(old: &[&'a [u8]], new: &[&'a [u8]]) -> Option<Differing<'a>> {
    let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(old, new)| old == new).count();
    let mut unmatched = BTreeMap::<&[u8], VecDeque<usize>>::new();
    for (index, element) in old.iter().enumerate().take(old.len() - end).skip(start) {
        unmatched.entry(element).or_default().push_back(index);
    }
    let mut differing = Differing::new();
    let mut last_match = None;
    for (index, element) in new.iter().enumerate().take(new.len() - end).skip(start) {
        match unmatched.get_mut(element).and_then(VecDeque::pop_front) {
            None => differing.entry(index).or_default().1 = Some(element),
            Some(matched) if last_match < Some(matched) => last_match = Some(matched),
            Some(_) => return None,
        }
    }
    for index in unmatched.into_values().flatten() {
        differing.entry(index).or_default().0 = Some(old[index]);
    }
    Some(differing)
}
