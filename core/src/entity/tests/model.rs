//! An entity that lists tokens, and a store that knows the history of each entity.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::DiscardCause;
use crate::codec::{decode_state, encode};
use crate::entity::store::{Answer, Commit, DueQuery, Key, Operation, Record, Shard};
use crate::entity::{Change, EntityId, EntityRecord, Finished, Outcome, Reply, Shell, Timers};
use crate::types::{Blob, WallTime};
use crate::wire::message::CallFailure;

pub(super) type Tokens = Vec<u64>;

pub(super) struct Model;

impl Shell for Model {
    /// The index of the call.
    type Caller = usize;
    type Context = ();
    type Value = Tokens;
    /// The tokens after the turn.
    type Effect = Tokens;
}

pub(super) fn pack(tokens: &[u64], padding: usize) -> Blob {
    encode(&(tokens, Blob::from(vec![0; padding]))).into()
}

pub(super) fn unpack(state: Option<&Blob>) -> Tokens {
    state.map_or_else(Vec::new, |state| decode_state::<(Tokens, Blob)>(state).unwrap().0)
}

/// What a method or a hook does. It replies with the tokens.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Code {
    pub(super) takes_ms: u64,
    pub(super) steps: Vec<Do>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Do {
    Push(u64),
    /// Leaves the state with so many further bytes.
    Pad(usize),
    PadReply(usize),
    /// Sets the timer with this name and this delay in milliseconds.
    Arm(u64, u64, Code),
    Send,
    Call,
    ReplyLater,
    Sleep,
    Delete,
    Fail,
    Refuse,
    BeLate,
}

pub(super) fn code(steps: impl Into<Vec<Do>>) -> Code {
    Code { takes_ms: 0, steps: steps.into() }
}

pub(super) fn read() -> Code {
    code([])
}

pub(super) fn push(token: u64) -> Code {
    code([Do::Push(token)])
}

impl Code {
    pub(super) fn taking(self, takes_ms: u64) -> Self {
        Self { takes_ms, ..self }
    }

    pub(super) fn calls(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Do::Call))
    }

    pub(super) fn run(
        &self,
        wall: WallTime,
        tokens: &mut Tokens,
        timers: Timers,
    ) -> Outcome<Model> {
        let reply = Reply::Now(pack(tokens, 0));
        let mut turn =
            Finished { change: Change::None, timers, reply, effects: Vec::new(), sleeps: false };
        for step in &self.steps {
            match step {
                Do::Push(token) => {
                    tokens.push(*token);
                    turn.change = Change::State(pack(tokens, 0));
                    turn.reply = Reply::Now(pack(tokens, 0));
                }
                Do::Pad(bytes) => turn.change = Change::State(pack(tokens, *bytes)),
                Do::PadReply(bytes) => turn.reply = Reply::Now(vec![0; *bytes].into()),
                Do::Arm(name, delay, code) => {
                    let due = wall.saturating_add(Duration::from_millis(*delay));
                    turn.timers.set(&alloc::format!("{name}"), due, encode(code).into());
                }
                Do::Send => turn.effects.push(tokens.clone()),
                Do::Call => (),
                Do::ReplyLater => turn.reply = Reply::Later,
                Do::Sleep => turn.sleeps = true,
                Do::Delete => {
                    tokens.clear();
                    turn.change = Change::Delete;
                }
                Do::Fail => return Outcome::Failed(failure()),
                Do::Refuse => return Outcome::Refused(refusal()),
                Do::BeLate => return Outcome::TooLate,
            }
        }
        Outcome::Finished(turn)
    }
}

pub(super) fn failure() -> DiscardCause {
    DiscardCause::Failed { reason: "on demand".into() }
}

pub(super) fn refusal() -> CallFailure {
    CallFailure::UnknownMethod { method: "new".into() }
}

/// One turn in the history of an entity.
#[derive(Clone, Debug)]
pub(super) struct Transition {
    pub(super) entity: EntityId,
    /// The index of its call.
    pub(super) call: Option<usize>,
    /// `None` for a deletion from outside, which reads no tokens.
    pub(super) before: Option<Tokens>,
    pub(super) after: Tokens,
}

#[derive(Default)]
pub(super) struct ModelStore {
    /// The epoch of each shard, and the last sequence in it.
    shards: BTreeMap<Shard, (u64, u64)>,
    pub(super) records: BTreeMap<EntityId, Record>,
    /// The turns of each commit, by its shard, its epoch and its sequence.
    pub(super) staged: BTreeMap<(Shard, u64, u64), Vec<Transition>>,
    history: BTreeMap<EntityId, Vec<Transition>>,
}

impl ModelStore {
    pub(super) fn apply(&mut self, operation: &Operation) -> Answer {
        match operation {
            Operation::Open(shards) => {
                Answer::Open(shards.iter().map(|shard| self.open(shard)).collect())
            }
            Operation::Load(keys) => {
                Answer::Load(keys.iter().map(|(shard, key)| self.load(shard, key)).collect())
            }
            Operation::Commit(commits) => {
                Answer::Commit(commits.iter().map(|commit| self.commit(commit)).collect())
            }
            Operation::Due(queries) => {
                Answer::Due(queries.iter().map(|query| self.due(query)).collect())
            }
        }
    }

    pub(super) fn open(&mut self, shard: &Shard) -> u64 {
        let (epoch, sequence) = self.shards.entry(shard.clone()).or_default();
        *epoch += 1;
        *sequence = 0;
        *epoch
    }

    fn load(&self, shard: &Shard, key: &Key) -> (u64, Option<Blob>) {
        let record = self.records.get(&EntityId { key: key.clone(), shard: shard.clone() });
        (self.shards[shard].0, record.map(|record| record.bytes.clone()))
    }

    /// Also checks that each turn continues from the one before, and that the records follow.
    fn commit(&mut self, Commit { shard, epoch, sequence, writes }: &Commit) -> bool {
        let (current, last) = self.shards.get_mut(shard).unwrap();
        if current != epoch || *sequence <= *last || writes.is_empty() {
            return current == epoch;
        }
        *last = *sequence;
        for turn in self.staged.remove(&(shard.clone(), *epoch, *sequence)).unwrap_or_default() {
            let tokens = self.tokens(&turn.entity);
            assert!(turn.before.as_ref().is_none_or(|before| *before == tokens), "{turn:?} forks");
            self.history.entry(turn.entity.clone()).or_default().push(turn);
        }
        for (key, record) in writes {
            let entity = EntityId { key: key.clone(), shard: shard.clone() };
            let decoded =
                record.as_ref().map(|record| EntityRecord::decode(&record.bytes).unwrap());
            assert_eq!(
                unpack(decoded.as_ref().and_then(EntityRecord::state)),
                self.tokens(&entity)
            );
            match record {
                Some(record) => self.records.insert(entity, record.clone()),
                None => self.records.remove(&entity),
            };
        }
        true
    }

    fn due(&self, query: &DueQuery) -> Vec<(WallTime, Key)> {
        let records = self.records.iter().filter(|(entity, _)| entity.shard == query.shard);
        let mut page: Vec<_> = records
            .filter_map(|(entity, record)| Some((record.due?, entity.key.clone())))
            .filter(|found| found.0 < query.until && query.after.as_ref() < Some(found))
            .collect();
        page.sort();
        page.truncate(query.limit);
        page
    }

    pub(super) fn history(&self, entity: &EntityId) -> &[Transition] {
        self.history.get(entity).map_or(&[], Vec::as_slice)
    }

    pub(super) fn tokens(&self, entity: &EntityId) -> Tokens {
        self.history(entity).last().map(|turn| turn.after.clone()).unwrap_or_default()
    }

    /// Returns whether the entity has had these tokens durably, after its first `turns`.
    pub(super) fn has_had(&self, entity: &EntityId, turns: usize, tokens: &[u64]) -> bool {
        let later = self.history(entity).iter().map(|turn| &turn.after[..]);
        core::iter::once(&[][..]).chain(later).skip(turns).any(|state| state == tokens)
    }
}
