//! An entity that lists tokens, also as rows, and a store that knows the history of each entity.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::time::Duration;

use ordu_core::internal::decode_state;
use ordu_core::wire::encode;
use ordu_core::{Blob, CallFailure, WallTime};
use serde::{Deserialize, Serialize};

use crate::rollback::RollbackCause;
use crate::rows::{
    DEADLINES, JOBS, MESSAGES, SEND_IDS, STEPS, TIMERS, idempotency_rows, reply_row,
};
use crate::store::{
    Commit, Due, DueQuery, DueRow, Fence, Key, Operation, OperationResult, Page, Read, Row, RowId,
    RowRange, Selection, Shard,
};
use crate::stored_calls::message::inbox_rows;
use crate::tests::stored_calls::{StoredCalls, Traffic, entity_of};
use crate::{
    CallCommand, CallRole, CallView, Collection, EncodedCall, EntityGeneration, EntityId,
    EntityName, EntityRecord, Feed, FeedUpdate, Finished, JobPolicy, Message, NewJob, Repeat,
    Reply, Shell, StateChange, Timer, TurnOutcome,
};

pub(super) type Tokens = Vec<u64>;

pub(super) const COUNTER: u64 = 1 << 40;

pub(super) struct Model;

/// Has the index of a call, or of an attempt.
pub(super) enum Caller {
    Call(usize),
    Report {
        attempt: usize,
        is_last: bool,
    },
    /// The request for the step of an attempt with this number.
    Step {
        attempt: usize,
        number: u16,
    },
}

impl Shell for Model {
    type Caller = Caller;
    type Context = ();
    type Value = Tokens;
    /// The tokens after the turn.
    type Effect = Tokens;

    /// A rule is a number of milliseconds, and its moments are the multiples of that number.
    fn next_moment(rule: &str, after: WallTime) -> Option<WallTime> {
        Some(WallTime::from_millis((after.as_millis() + 1).next_multiple_of(rule.parse().ok()?)))
    }
}

pub(super) fn pack(tokens: &[u64], padding: usize) -> Blob {
    encode(&(tokens, Blob::from(vec![0; padding]))).into()
}

pub(super) fn unpack(state: Option<&Blob>) -> Tokens {
    state.map_or_else(Vec::new, |state| decode_state::<(Tokens, Blob)>(state).unwrap().0)
}

/// Has a row for each token that [`Do::Push`] has added, under its index.
pub(super) fn mirror(generation: EntityGeneration) -> Collection {
    generation.collection(0)
}

/// Returns the collection of a [`Do::Fill`].
pub(super) fn filled(generation: EntityGeneration, id: u64) -> Collection {
    generation.collection(id.saturating_add(1))
}

pub(super) fn all_of(range: RowRange) -> Selection {
    Selection::Range { range, is_reversed: false, limit: usize::MAX }
}

pub(super) fn tokens_in(rows: &[(Blob, Blob)]) -> Tokens {
    rows.iter().map(|(_, bytes)| decode_state(bytes).unwrap()).collect()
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
    /// Increments the token that began as [`COUNTER`], or adds it. So it overwrites a row.
    Count,
    /// Leaves the state with this many further bytes.
    Pad(usize),
    PadReply(usize),
    /// Sets the timer with this name and this delay in milliseconds.
    Arm(u64, u64, Code),
    /// Like `Arm`, with a due time in place of the delay.
    ArmAt(u64, u64, Code),
    /// Like `Arm`, for a timer that repeats.
    ArmRepeating(u64, u64, Repeat, Code),
    Disarm(u64),
    /// Replies with the tokens, and with so much padding that the reply needs a row.
    ReplyAtLength,
    /// Returns an `Err`, which has the tokens from before the turn.
    Err,
    /// Like `Err`, while the world is broken.
    ErrIfBroken,
    /// Marks the stored call that runs this code: its sender doesn't care about an `Err`.
    IgnoreError,
    /// Kills the process while the world is broken.
    Kill,
    /// Reads the rows of the tokens, which must agree with the state.
    ReadRows,
    /// Writes this many rows of this many bytes to a collection.
    Fill {
        id: u64,
        rows: u32,
        bytes: usize,
    },
    Drop {
        id: u64,
    },
    /// Drops the rows of the tokens from this index.
    Truncate(usize),
    /// Replies with the rows of the tokens from this index, or waits for a write.
    Follow(usize),
    /// Sends a message. The sender runs `on_reply` with the reply.
    Tell {
        kind: usize,
        key: u64,
        code: Code,
        on_reply: Option<Code>,
    },
    /// Starts the job with this name.
    Start(u64, JobCode),
    Cancel(u64),
    /// Only makes the code larger.
    Carry(Blob),
    /// Fails while the world is broken.
    Break,
    /// Has an effect that leaves at most once.
    Send,
    Call,
    ReplyLater,
    Sleep,
    Delete,
    Fail,
    Refuse,
    BeLate,
}

/// What a job does.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct JobCode {
    pub(super) takes_ms: u64,
    /// This many attempts fail, and the next one has a result.
    pub(super) failures: u32,
    pub(super) policy: JobPolicy,
    pub(super) on_outcome: Code,
    /// Whether it kills the process while the world is broken.
    pub(super) is_deadly: bool,
    /// All begin at once. An attempt that succeeds waits for them, and one that fails does not.
    pub(super) steps: Vec<StepCode>,
    pub(super) has_no_reply_method: bool,
}

/// A step of a job. Its name is its index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum StepCode {
    /// Records the id of its attempt after this time.
    Work(u64),
    /// Calls the entity with this key.
    Write(u64, Code),
}

pub(super) fn tell(key: u64, code: Code) -> Do {
    Do::Tell { kind: 0, key, code, on_reply: None }
}

pub(super) fn ask(key: u64, code: Code, on_reply: Code) -> Do {
    Do::Tell { kind: 0, key, code, on_reply: Some(on_reply) }
}

pub(super) fn carry(bytes: usize) -> Do {
    Do::Carry(vec![0; bytes].into())
}

/// The world [numbers](super::stored_calls) it later.
pub(super) fn stored(code: &Code) -> EncodedCall {
    let ignores_error = code.steps.iter().any(|step| matches!(step, Do::IgnoreError));
    EncodedCall { message: encode(code).into(), ignores_error, ..EncodedCall::default() }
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

    pub(super) fn reads(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Do::ReadRows))
    }

    pub(super) fn kills(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Do::Kill))
    }

    pub(super) fn run(
        &self,
        generation: EntityGeneration,
        wall: WallTime,
        tokens: &mut Tokens,
        is_broken: bool,
    ) -> TurnOutcome<Model> {
        let before = pack(tokens, 0);
        let mut turn = Finished::replying(before.clone());
        let timer = |name: u64, delay, repeat, code| {
            let due = wall.saturating_add(Duration::from_millis(delay));
            CallCommand::SetTimer(Timer { name: name.to_string(), call: stored(code), due, repeat })
        };
        for step in &self.steps {
            match step {
                Do::Push(token) => set_token(&mut turn, generation, tokens, tokens.len(), *token),
                Do::Count => {
                    let (index, count) = next_count(tokens);
                    set_token(&mut turn, generation, tokens, index, count);
                }
                Do::Pad(bytes) => turn.change = StateChange::State(pack(tokens, *bytes)),
                Do::PadReply(bytes) => turn.reply = Reply::Now(vec![0; *bytes].into()),
                Do::ReplyAtLength => turn.reply = Reply::Now(pack(tokens, 5_000)),
                Do::Arm(name, delay, code) => {
                    turn.commands.push(timer(*name, *delay, Repeat::Never, code));
                }
                Do::ArmAt(name, due, code) => turn.commands.push(CallCommand::SetTimer(Timer {
                    name: name.to_string(),
                    call: stored(code),
                    due: WallTime::from_millis(*due),
                    repeat: Repeat::Never,
                })),
                Do::ArmRepeating(name, delay, repeat, code) => {
                    turn.commands.push(timer(*name, *delay, repeat.clone(), code));
                }
                Do::Disarm(name) => turn.commands.push(CallCommand::CancelTimer(name.to_string())),
                Do::Send => turn.effects.push(tokens.clone()),
                Do::Fill { id, rows, bytes } => {
                    let row = |index: u32| filled(generation, *id).row(&index.to_be_bytes());
                    let content = Some(Blob::from(vec![0; *bytes]));
                    turn.rows.writes.extend((0..*rows).map(|index| (row(index), content.clone())));
                }
                Do::Drop { id } => turn.rows.garbage.push(filled(generation, *id).rows()),
                Do::Truncate(from) => {
                    let rows = mirror(generation);
                    let start = rows.row(&from.to_be_bytes());
                    turn.rows.garbage.push(RowRange { start, ..rows.rows() });
                }
                Do::Follow(from) => {
                    let rows = mirror(generation);
                    let key = |index: usize| rows.row(&index.to_be_bytes());
                    let range = RowRange { start: key(*from), end: key(tokens.len()) };
                    let feed = if range.is_empty() {
                        Feed::Open { message: Blob::default(), end: encode(&tokens.len()).into() }
                    } else {
                        Feed::Read(all_of(range))
                    };
                    turn.reply = Reply::Feed(pack(tokens, 0), feed);
                }
                Do::Tell { kind, key, code, on_reply } => {
                    turn.commands.push(CallCommand::Send(Message {
                        to: EntityName {
                            kind: format!("k{kind}").into(),
                            key: Key::new(key.to_string()),
                        },
                        call: stored(code),
                        reply_to: on_reply.as_ref().map(stored),
                    }))
                }
                Do::Start(name, job) => turn.commands.push(CallCommand::StartJob(NewJob {
                    name: name.to_string(),
                    call: EncodedCall { message: encode(job).into(), ..EncodedCall::default() },
                    reply_to: (!job.has_no_reply_method).then(|| stored(&job.on_outcome)),
                    policy: job.policy,
                })),
                Do::Cancel(name) => turn.commands.push(CallCommand::CancelJob(name.to_string())),
                Do::Call | Do::ReadRows | Do::Carry(_) | Do::IgnoreError | Do::Kill => (),
                Do::Break | Do::ErrIfBroken if !is_broken => (),
                Do::Err | Do::ErrIfBroken => {
                    let only_reads = turn.change == StateChange::None;
                    return TurnOutcome::Erred {
                        reply: before,
                        error: "declined".into(),
                        only_reads,
                    };
                }
                Do::ReplyLater => turn.reply = Reply::Later,
                Do::Sleep => turn.sleeps = true,
                Do::Delete => {
                    tokens.clear();
                    turn.change = StateChange::Delete;
                }
                Do::Fail | Do::Break => return TurnOutcome::Failed(failure()),
                Do::Refuse => return TurnOutcome::Refused(refusal()),
                Do::BeLate => return TurnOutcome::TooLate,
            }
        }
        TurnOutcome::Finished(turn)
    }
}

/// Replaces or appends a token, both in the state and in its row.
fn set_token(
    turn: &mut Finished<Model>,
    generation: EntityGeneration,
    tokens: &mut Tokens,
    index: usize,
    token: u64,
) {
    let row = mirror(generation).row(&index.to_be_bytes());
    turn.rows.writes.push((row, Some(encode(&token).into())));
    match tokens.get_mut(index) {
        Some(old) => *old = token,
        None => tokens.push(token),
    }
    turn.change = StateChange::State(pack(tokens, 0));
    turn.reply = Reply::Now(pack(tokens, 0));
}

/// Returns the index of the counter among `tokens`, and its next value.
fn next_count(tokens: &[u64]) -> (usize, u64) {
    let index = tokens.iter().position(|token| token / COUNTER == 1);
    index.map_or((tokens.len(), COUNTER), |index| (index, tokens[index] + 1))
}

pub(super) fn failure() -> RollbackCause {
    RollbackCause::Failed { reason: "on demand".into() }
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
    pub(super) traffic: Traffic,
}

#[derive(Clone, Default)]
pub(super) struct ModelStore {
    shards: BTreeMap<Shard, Fence>,
    pub(super) records: BTreeMap<EntityId, Row>,
    /// All other rows.
    pub(super) rows: BTreeMap<(EntityId, Blob), Blob>,
    /// The due times of those rows.
    pub(super) due: BTreeMap<(EntityId, Blob), Due>,
    pub(super) calls: StoredCalls,
    /// Whether a test has let the store go back. Otherwise no shard may halt.
    pub(super) has_gone_back: bool,
    /// The turns of each commit, by its shard, its epoch and its sequence.
    pub(super) staged: BTreeMap<(Shard, u64, u64), Vec<Transition>>,
    history: BTreeMap<EntityId, Vec<Transition>>,
}

impl ModelStore {
    pub(super) fn apply(&mut self, operation: &Operation) -> OperationResult {
        match operation {
            Operation::Open(shards, step) => {
                let open =
                    |shard: &Shard| self.shards.entry(shard.clone()).or_default().open(*step);
                OperationResult::Open(shards.iter().map(open).collect())
            }
            Operation::Read(reads) => {
                OperationResult::Read(reads.iter().map(|read| self.read(read)).collect())
            }
            Operation::Commit(commits) => {
                OperationResult::Commit(commits.iter().map(|commit| self.commit(commit)).collect())
            }
            Operation::Due(queries) => {
                OperationResult::Due(queries.iter().map(|query| self.due(query)).collect())
            }
        }
    }

    pub(super) fn open(&mut self, shard: &Shard) -> u64 {
        self.shards.entry(shard.clone()).or_default().open(1)
    }

    fn read(&self, Read { shard, key, rows: selection }: &Read) -> Page {
        let entity = EntityId { key: key.clone(), shard: shard.clone() };
        let rows = match selection {
            Selection::One(row) => {
                let record = self.records.get(&entity).filter(|_| row.is_empty());
                let bytes =
                    record.map(|record| &record.bytes).or(self.rows.get(&(entity, row.clone())));
                Vec::from_iter(bytes.map(|bytes| (row.clone(), bytes.clone())))
            }
            Selection::Range { range, is_reversed: true, .. } => {
                selection.take_page(self.rows_in(&entity, range).rev())
            }
            Selection::Range { range, .. } => selection.take_page(self.rows_in(&entity, range)),
        };
        let fence = self.shards[shard];
        Page { epoch: fence.epoch(), last: fence.last(), rows }
    }

    fn rows_in(
        &self,
        entity: &EntityId,
        range: &RowRange,
    ) -> impl DoubleEndedIterator<Item = (Blob, Blob)> {
        let rows = (entity.clone(), range.start.clone())..(entity.clone(), range.end.clone());
        self.rows.range(rows).map(|((_, row), bytes)| (row.clone(), bytes.clone()))
    }

    /// Also checks that each turn continues from the one before, and that the records follow.
    fn commit(&mut self, commit: &Commit) -> bool {
        let Commit { shard, epoch, sequence, writes, .. } = commit;
        let fence = self.shards.get_mut(shard).unwrap();
        let entity_of = |id: &RowId| entity_of(&id.kind, &id.key, shard.count());
        if fence
            .lacks_rows_for(commit, |id| self.rows.contains_key(&(entity_of(id), id.row.clone())))
        {
            assert!(self.has_gone_back || !fence.accepts(commit), "a message is removed twice");
            return false;
        }
        if !fence.advance(commit) {
            return fence.accepts(commit);
        }
        for turn in self.staged.remove(&(shard.clone(), *epoch, *sequence)).unwrap_or_default() {
            let tokens = self.tokens(&turn.entity);
            assert!(turn.before.as_ref().is_none_or(|before| *before == tokens), "{turn:?} forks");
            self.calls.commit_turn(&turn.entity, &turn.traffic);
            self.history.entry(turn.entity.clone()).or_default().push(turn);
        }
        for (id, row) in writes {
            let is_message = row.is_some() && inbox_rows().contains(&id.row);
            assert!(is_message || entity_of(id).shard == *shard, "no epoch fences {id:?}");
            if !id.is_record() {
                self.write_row(entity_of(id), id, row.as_ref());
            }
        }
        for (id, record) in writes.iter().filter(|(id, _)| id.is_record()) {
            if id.key != shard.own_key() {
                self.check_record(&entity_of(id), record.as_ref());
            }
            match record {
                Some(record) => self.records.insert(entity_of(id), record.clone()),
                None => self.records.remove(&entity_of(id)),
            };
        }
        true
    }

    fn write_row(&mut self, entity: EntityId, id: &RowId, row: Option<&Row>) {
        let place = (entity, id.row.clone());
        self.due.remove(&place);
        let old = self.rows.remove(&place);
        let Some(row) = row else { return };
        if inbox_rows().contains(&id.row) {
            self.calls.write_row(&place.0, id, &row.bytes, old.is_some());
        }
        if id.row[0] == JOBS {
            self.calls.write_job(&id.row, &row.bytes);
        }
        if id.row[0] == STEPS {
            self.calls.write_step(&id.row, &row.bytes);
        }
        self.due.extend(row.due.map(|due| (place.clone(), due)));
        self.rows.insert(place, row.bytes.clone());
    }

    fn check_record(&self, entity: &EntityId, record: Option<&Row>) {
        let Some(record) = record.map(|record| EntityRecord::decode(&record.bytes).unwrap()) else {
            let all = RowRange { start: Blob::default(), end: [u8::MAX].into() };
            // A send writes its idempotency key, and the record learns of it with the message.
            let has_message = self.rows_in(entity, &inbox_rows()).next().is_some();
            for (row, _) in self.rows_in(entity, &all) {
                let needs_no_record =
                    matches!(row[0], MESSAGES | JOBS | DEADLINES | SEND_IDS | STEPS)
                        || has_message && idempotency_rows().contains(&row);
                assert!(needs_no_record, "the row {row:?} outlasts its record");
            }
            return assert_eq!(self.tokens(entity), []);
        };
        self.calls
            .check_timers(entity, self.rows_in(entity, &record.generation().rows_with(TIMERS)));
        let replies = RowRange { start: reply_row(0, 0), end: reply_row(u64::MAX, 0) };
        let mut kept = record.calls().reply_rows();
        kept.sort();
        assert_eq!(Vec::from_iter(self.rows_in(entity, &replies).map(|(row, _)| row)), kept);
        assert_eq!(unpack(record.state()), self.tokens(entity));
        let rows = Vec::from_iter(self.rows_in(entity, &mirror(record.generation()).rows()));
        assert_eq!(tokens_in(&rows), self.tokens(entity), "the rows commit with their record");
    }

    fn due(&self, query: &DueQuery) -> Vec<DueRow> {
        let none = Blob::default();
        let records =
            self.records.iter().filter_map(|(entity, row)| Some((entity, &none, row.due?)));
        let rows = self.due.iter().map(|((entity, row), due)| (entity, row, *due));
        let mut page = Vec::new();
        for (entity, row, due) in records.chain(rows) {
            if due.queue == query.until.queue && entity.shard == query.shard {
                page.push(DueRow { due, key: entity.key.clone(), row: row.clone() });
            }
        }
        page.retain(|found| query.matches(found));
        page.sort();
        page.truncate(query.limit);
        page
    }

    /// Returns all stored calls.
    pub(super) fn views(&self) -> impl Iterator<Item = CallView> {
        let calls = self.rows.iter().filter(|((_, row), _)| CallRole::of(row).is_some());
        calls.map(|((entity, row), bytes)| {
            let name = EntityName { kind: entity.shard.kind().into(), key: entity.key.clone() };
            CallView::decode(name, row.clone(), bytes)
        })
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

/// Returns what a turn tells its feeds: the new tokens, if it has only appended. Each is followed
/// by `padding` bytes.
pub(super) fn feed_updates(
    feeds: &[(u64, Blob)],
    before: &Tokens,
    after: &Tokens,
    padding: usize,
) -> Vec<FeedUpdate> {
    let Some(added) = after.strip_prefix(&before[..]) else { return Vec::new() };
    let entry = |(token, end): (&u64, usize)| {
        (encode(&end).into(), [encode(token), vec![0; padding]].concat().into())
    };
    let entries = Vec::from_iter(added.iter().zip(before.len() + 1..).map(entry));
    let after = Blob::from(encode(&before.len()));
    let update = |feed| FeedUpdate { feed, after: after.clone(), entries: entries.clone() };
    feeds.iter().map(|(feed, _)| update(*feed)).collect()
}
