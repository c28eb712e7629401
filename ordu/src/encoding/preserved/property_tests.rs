//! Old code changes a state at random. Each value keeps its own unknown field, or the change is
//! refused.

use std::collections::BTreeMap;
use std::mem;

use ordu_core::internal::Random;
use serde::{Deserialize, Serialize};

use crate::encoding::codec::Codec;
use crate::encoding::preserved::Preserved;
use crate::encoding::{decode, encode};

/// What old code knows of a value.
#[derive(Serialize, Deserialize)]
struct Old {
    name: u64,
    count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    closed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    name: u64,
    count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    closed: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event<T> {
    Shipped(T),
    Returned(T),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Shelf<T> {
    list: Vec<T>,
    pairs: Vec<(u64, T)>,
    map: BTreeMap<u64, T>,
    events: Vec<Event<T>>,
    current: T,
    previous: Option<T>,
}

impl Shelf<New> {
    fn values(&mut self) -> Vec<&mut New> {
        let pairs = self.pairs.iter_mut().map(|(_, value)| value);
        let events =
            self.events.iter_mut().map(|(Event::Shipped(value) | Event::Returned(value))| value);
        let single = self.previous.iter_mut().chain([&mut self.current]);
        self.list
            .iter_mut()
            .chain(pairs)
            .chain(self.map.values_mut())
            .chain(events)
            .chain(single)
            .collect()
    }

    fn known(&self) -> Vec<u8> {
        encode(&decode::<Shelf<Old>>(&encode(self).unwrap()).unwrap()).unwrap()
    }
}

const STEPS: u64 = 20;

struct OldCode {
    shelf: Shelf<New>,
    random: Random,
}

impl OldCode {
    /// Some values have a mark. All differ in their names, which the node cannot know.
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut value = |_| {
            let name = random.below(1 << 60);
            let mark = name.is_multiple_of(3).then_some(name);
            New { name, count: name % 3, closed: None, mark }
        };
        let shelf = Shelf {
            list: (0..seed % 5).map(&mut value).collect(),
            pairs: (0..2).map(|key| (key, value(key))).collect(),
            map: (0..2).map(|key| (key, value(key))).collect(),
            events: vec![Event::Shipped(value(0))],
            current: value(0),
            previous: Some(value(0)),
        };
        Self { shelf, random }
    }

    fn below(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn create(&mut self) -> New {
        let name = self.random.below(1 << 60);
        New { name, count: name % 3, closed: None, mark: None }
    }

    fn any_value(&mut self) -> &mut New {
        let count = self.shelf.values().len();
        let index = self.below(count);
        self.shelf.values().swap_remove(index)
    }

    fn edit(&mut self) {
        let number = self.random.below(1 << 60);
        let value = self.any_value();
        match number % 3 {
            0 => value.name = number,
            1 => value.count += 1,
            _ => value.closed = Some(number),
        }
    }

    fn take(&mut self) -> Option<New> {
        let index = self.below(4);
        let Shelf { list, pairs, map, previous, .. } = &mut self.shelf;
        match self.random.below(4) {
            0 => (index < list.len()).then(|| list.remove(index)),
            1 => pairs.pop().map(|(_, value)| value),
            2 => map.pop_first().map(|(_, value)| value),
            _ => previous.take(),
        }
    }

    fn add(&mut self, value: New) {
        let index = self.below(self.shelf.list.len() + 1);
        let key = self.random.below(1 << 60);
        match self.random.below(4) {
            0 => self.shelf.list.insert(index, value),
            1 => self.shelf.pairs.push((key, value)),
            2 => _ = self.shelf.map.insert(key, value),
            _ => self.shelf.events.push(Event::Returned(value)),
        }
    }

    fn step(&mut self, step: u64) {
        let fresh = self.create();
        match step {
            0 | 1 => self.edit(),
            2 => self.add(fresh),
            3 => _ = self.take(),
            4 => self.shelf.list.sort_by_key(|value| value.name),
            5 => self.shelf.list.retain(|value| value.count != 0),
            6 => self.shelf.pairs.reverse(),
            7 => {
                self.shelf.list =
                    self.shelf.list.iter().rev().map(|value| New { ..*value }).collect()
            }
            8..=10 => {
                let value = self.take().unwrap_or(fresh);
                self.add(value);
            }
            11 | 12 => *self.any_value() = self.take().unwrap_or(fresh),
            13 => *self.any_value() = fresh,
            14 => self.shelf.previous = Some(mem::replace(&mut self.shelf.current, fresh)),
            15 => {
                let value = mem::replace(self.any_value(), fresh);
                self.add(value);
            }
            16 => {
                let value = mem::replace(self.any_value(), fresh);
                let other = mem::replace(self.any_value(), value);
                let is_gap = |value: &&mut New| value.name == fresh.name;
                if let Some(gap) = self.shelf.values().into_iter().find(is_gap) {
                    *gap = other;
                }
            }
            17 => self.shelf.list.iter_mut().for_each(|value| value.count += 1),
            18 => {
                let (Event::Shipped(value) | Event::Returned(value)) = self.shelf.events[0];
                self.shelf.events[0] = Event::Returned(value);
            }
            _ => self.shelf.list = vec![fresh],
        }
    }
}

#[test]
fn each_surviving_value_keeps_its_own_field_or_the_turn_is_refused() {
    let mut certain = 0;
    for seed in 0..200 {
        let mut code = OldCode::new(seed);
        for _ in 0..8 {
            let before = code.shelf.clone();
            let stored = encode(&before).unwrap();
            let codec = Codec::of::<Shelf<Old>>();
            let mut preserved =
                Preserved::find(&stored, &|form| codec.recode(form, &stored), codec).unwrap();
            let steps = Vec::from_iter((0..=code.below(3)).map(|_| code.random.below(STEPS)));
            steps.iter().for_each(|step| code.step(*step));

            let known = code.shelf.known();
            let case = format!("seed {seed}, steps {steps:?}: {before:?} to {:?}", code.shelf);
            let written = preserved.write(&|form| codec.recode(form, &known), codec).unwrap();
            assert_eq!(written.read_back, Ok(()));
            if let Some(loss) = written.overwritten {
                assert!(loss.field.ends_with(".mark"), "{loss}; {case}");
                code.shelf = before;
                continue;
            }

            let mut written: Shelf<New> = decode(&written.bytes).unwrap();
            for (written, truth) in written.values().into_iter().zip(code.shelf.values()) {
                assert_eq!(written, truth, "{case}");
            }
            code.shelf = written;
            certain += 1;
        }
    }
    assert!(400 < certain, "only {certain} turns commit");
}
