//! Compares a map with a `BTreeMap`, and a log with a `Vec`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use futures_util::future::join_all;
use ordu::collections::PositionError;
use ordu::store::Fault;
use ordu::{EntityError, Log, Map, Position, Turn};
use proptest::collection::vec;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};
use crate::rows::SECOND;

type Key = (i8, String);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Operation {
    Get(Key),
    Insert(Key, u32),
    Remove(Key),
    Extend(Vec<(Key, u32)>),
    Range {
        start: Bound<Key>,
        end: Bound<Key>,
        is_reversed: bool,
        limit: usize,
    },
    /// Visits all entries one by one.
    Walk {
        is_reversed: bool,
    },
    Clear,
    Append {
        value: u32,
        count: usize,
    },
    Read {
        after: u64,
        limit: usize,
    },
    Latest(usize),
    Truncate {
        through: u64,
    },
    KeepLast(u64),
    ReplaceLog,
}

/// What an operation has returned, and the two lengths after it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Seen(Found, u64, u64);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Found {
    Nothing,
    Value(Option<u32>),
    Pairs(Vec<(Key, u32)>),
    Entries(Vec<(u64, u32)>),
    Truncated(u64),
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Ending {
    Commit,
    Fail,
    Sleep,
    Delete,
}

#[derive(Clone, Debug)]
enum Step {
    /// The turns queue up together, so the later ones read what is not yet committed.
    Turns(Vec<(Vec<Operation>, Ending)>),
    StoreDelay(u32),
    Crash,
    Leave,
    Wait,
}

/// Some values are large, so that pages also end by their bytes.
#[derive(Serialize, Deserialize)]
struct Value(u32, String);

fn value(number: u32) -> Value {
    Value(number, "x".repeat(if number.is_multiple_of(16) { 90_000 } else { 0 }))
}

#[derive(Default, Serialize, Deserialize)]
struct Real {
    map: Map<Key, Value>,
    log: Log<Value>,
}

#[ordu::entity(kind = "real")]
impl Real {
    async fn run(&mut self, all: Vec<Operation>, end: Ending, cx: &mut Turn<Self>) -> Vec<Seen> {
        let mut seen = Vec::new();
        for operation in all {
            seen.push(Seen(self.apply(operation).await, self.map.len(), self.log.len()));
        }
        match end {
            Ending::Commit => (),
            Ending::Fail => cx.fail("on demand"),
            Ending::Sleep => cx.go_to_sleep(),
            Ending::Delete => cx.delete(),
        }
        seen
    }
}

impl Real {
    async fn apply(&mut self, operation: Operation) -> Found {
        let Self { map, log } = self;
        let number = |value: Option<Value>| Found::Value(value.map(|value| value.0));
        let pair = |(key, value): (Key, Value)| (key, value.0);
        match operation {
            Operation::Get(key) => return number(map.get(&key).await),
            Operation::Insert(key, new) => return number(map.insert(key, value(new)).await),
            Operation::Remove(key) => return number(map.remove(&key).await),
            Operation::Extend(all) => {
                map.extend(Vec::from_iter(all.into_iter().map(|(key, new)| (key, value(new)))))
                    .await;
            }
            Operation::Range { start, end, is_reversed, limit } => {
                let range = map.range((start, end));
                let range = if is_reversed { range.rev() } else { range };
                return Found::Pairs(range.take(limit).await.into_iter().map(pair).collect());
            }
            Operation::Walk { is_reversed } => {
                let mut range = if is_reversed { map.iter().rev() } else { map.iter() };
                let mut pairs = Vec::new();
                while let Some(entry) = range.next().await {
                    pairs.push(pair(entry));
                }
                return Found::Pairs(pairs);
            }
            Operation::Clear => map.clear(),
            Operation::Append { value: new, count } => {
                log.extend((0..count).map(|index| value(if index == 0 { new } else { 1 })));
            }
            Operation::Read { after, limit } => {
                return entries(log.read(position(log, after), limit).await);
            }
            Operation::Latest(limit) => return entries(Ok(log.latest(limit).await)),
            Operation::Truncate { through } => {
                return entries(log.truncate_through(position(log, through)).map(|()| Vec::new()));
            }
            Operation::KeepLast(count) => log.keep_last(count),
            Operation::ReplaceLog => *log = Log::new(),
        }
        Found::Nothing
    }
}

fn position(log: &Log<Value>, number: u64) -> Position {
    let end = log.end().to_string();
    format!("{}-{number}-0", end.split_once('-').unwrap().0).parse().unwrap()
}

fn entries(result: Result<Vec<(Position, Value)>, PositionError>) -> Found {
    match result {
        Ok(all) => {
            Found::Entries(all.into_iter().map(|(at, value)| (at.number(), value.0)).collect())
        }
        Err(PositionError::Truncated { through }) => Found::Truncated(through.number()),
        Err(PositionError::Unknown) => Found::Unknown,
        Err(error) => panic!("{error}"),
    }
}

#[derive(Clone, Default)]
struct Model {
    map: BTreeMap<Key, u32>,
    /// Also has the truncated entries.
    log: Vec<u32>,
    truncated: u64,
}

impl Model {
    fn run(&mut self, all: &[Operation], end: Ending) -> Option<Vec<Seen>> {
        let mut next = self.clone();
        let mut apply =
            |operation| Seen(next.apply(operation), next.map.len() as u64, next.log_len());
        let seen = Vec::from_iter(all.iter().cloned().map(&mut apply));
        match end {
            Ending::Commit | Ending::Sleep => *self = next,
            Ending::Delete => *self = Self::default(),
            Ending::Fail => return None,
        }
        Some(seen)
    }

    fn log_len(&self) -> u64 {
        self.log.len() as u64 - self.truncated
    }

    fn apply(&mut self, operation: Operation) -> Found {
        let last = self.log.len() as u64;
        match operation {
            Operation::Get(key) => return Found::Value(self.map.get(&key).copied()),
            Operation::Insert(key, new) => return Found::Value(self.map.insert(key, new)),
            Operation::Remove(key) => return Found::Value(self.map.remove(&key)),
            Operation::Extend(all) => self.map.extend(all),
            Operation::Range { start, end, is_reversed, limit } => {
                return self.pairs(&(start, end), is_reversed, limit);
            }
            Operation::Walk { is_reversed } => return self.pairs(&(..), is_reversed, usize::MAX),
            Operation::Clear => self.map.clear(),
            Operation::Append { value, count } => {
                self.log.extend((0..count).map(|index| if index == 0 { value } else { 1 }));
            }
            Operation::Read { after: number, .. } | Operation::Truncate { through: number }
                if last < number =>
            {
                return Found::Unknown;
            }
            Operation::Read { after, .. } if after < self.truncated => {
                return Found::Truncated(self.truncated);
            }
            Operation::Read { after, limit } => return self.entries(after, limit),
            Operation::Latest(limit) => {
                return self.entries(last.saturating_sub(limit as u64).max(self.truncated), limit);
            }
            Operation::Truncate { through } => {
                self.truncated = self.truncated.max(through);
                return Found::Entries(Vec::new());
            }
            Operation::KeepLast(count) => {
                self.truncated = self.truncated.max(last.saturating_sub(count));
            }
            Operation::ReplaceLog => {
                self.log.clear();
                self.truncated = 0;
            }
        }
        Found::Nothing
    }

    fn pairs(&self, keys: &impl RangeBounds<Key>, is_reversed: bool, limit: usize) -> Found {
        let mut pairs = Vec::from_iter(self.map.clone());
        pairs.retain(|(key, _)| keys.contains(key));
        if is_reversed {
            pairs.reverse();
        }
        pairs.truncate(limit);
        Found::Pairs(pairs)
    }

    fn entries(&self, after: u64, limit: usize) -> Found {
        let numbered = (1..).zip(self.log.iter().copied());
        Found::Entries(numbered.skip(after as usize).take(limit).collect())
    }
}

fn key() -> impl Strategy<Value = Key> + Clone {
    let texts = ["", "\0", "a", "a\0", "b", "12345678", "123456789", "é"];
    (-3..4_i8, prop::sample::select(texts.map(String::from).to_vec()))
}

fn operation() -> impl Strategy<Value = Operation> {
    let bound = prop_oneof![
        key().prop_map(Bound::Included),
        key().prop_map(Bound::Excluded),
        Just(Bound::Unbounded)
    ];
    let range = (bound.clone(), bound, any::<bool>(), 0..12_usize);
    let number = || prop_oneof![0..8_u64, 0..200_u64];
    let count = prop_oneof![4 => 1..3_usize, 1 => 60..90_usize];
    prop_oneof![
        3 => key().prop_map(Operation::Get),
        6 => (key(), 0..64_u32).prop_map(|(key, value)| Operation::Insert(key, value)),
        6 => key().prop_map(Operation::Remove),
        2 => vec((key(), 1..16_u32), 0..60).prop_map(Operation::Extend),
        6 => range.prop_map(|(start, end, is_reversed, limit)| {
            Operation::Range { start, end, is_reversed, limit }
        }),
        2 => any::<bool>().prop_map(|is_reversed| Operation::Walk { is_reversed }),
        1 => prop_oneof![Just(Operation::Clear), Just(Operation::ReplaceLog)],
        6 => (0..32_u32, count).prop_map(|(value, count)| Operation::Append { value, count }),
        4 => (number(), 0..100_usize).prop_map(|(after, limit)| Operation::Read { after, limit }),
        1 => (0..9_usize).prop_map(Operation::Latest),
        2 => number().prop_map(|through| Operation::Truncate { through }),
        1 => number().prop_map(Operation::KeepLast),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let ending = prop_oneof![
        16 => Just(Ending::Commit),
        3 => Just(Ending::Fail),
        3 => Just(Ending::Sleep),
        1 => Just(Ending::Delete),
    ];
    prop_oneof![
        12 => vec((vec(operation(), 1..8), ending), 1..5).prop_map(Step::Turns),
        2 => (0..40_u32).prop_map(Step::StoreDelay),
        1 => Just(Step::Crash),
        1 => Just(Step::Leave),
        1 => Just(Step::Wait),
    ]
}

async fn check(mut steps: Vec<Step>) {
    let rig = Rig::new();
    rig.set_fault(Fault::Delay(SECOND / 200));
    let mut node = started(rig.store_node("n").entity::<Real>(())).await;
    let mut model = Model::default();
    let all = [Operation::Walk { is_reversed: false }, Operation::Latest(usize::MAX)];
    steps.extend([Step::Crash, Step::Wait, Step::Turns(vec![(all.to_vec(), Ending::Commit)])]);
    for (index, step) in steps.into_iter().enumerate() {
        match step {
            Step::Turns(turns) => {
                let real = node.entity::<Real>("7");
                let run = |(all, end): &(Vec<_>, _)| {
                    real.run(all.clone(), *end).timeout(60 * SECOND).into_future()
                };
                for (seen, (all, end)) in
                    join_all(turns.iter().map(run)).await.into_iter().zip(&turns)
                {
                    match model.run(all, *end) {
                        Some(expected) => assert_eq!(seen, Ok(expected), "{all:?}"),
                        None => assert_matches!(seen, Err(EntityError::RolledBack { .. })),
                    }
                }
                continue;
            }
            Step::StoreDelay(millis) => {
                rig.set_fault(Fault::Delay(millis * SECOND / 1_000));
                continue;
            }
            Step::Wait => {
                pass(10).await;
                continue;
            }
            Step::Crash => node.abort().await,
            Step::Leave => node.leave().await.unwrap(),
        }
        node = started(rig.store_node(&format!("n{index}")).entity::<Real>(())).await;
    }
    let entries = rig.rows().await.iter().filter(|(id, _)| !id.is_record()).count() as u64;
    assert_eq!(entries, model.map.len() as u64 + model.log_len(), "the store has garbage");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 8))]

    #[test]
    fn map_and_log_agree_with_those_of_std(steps in vec(step(), 1..24)) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(check(steps));
    }
}
