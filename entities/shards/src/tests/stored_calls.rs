//! What the committed turns have sent and started. It checks each delivery, timer and attempt.
//!
//! The world gives each message and job a number, in place of the name of its method.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use ordu_core::{Blob, WallTime};

use crate::store::{Key, RowId, Shard};
use crate::stored_calls::message::Exchange;
use crate::stored_calls::row::{CallRow, RoleData};
use crate::tests::model::Model;
use crate::{
    Argument, AttemptId, CallCommand, CallRole, Delivery, EncodedCall, EntityGeneration, EntityId,
    JobEnd, JobId, JobRun, Message, Repair, Repeat, Shell, Step, StepState, Timer,
};

/// The sender, if it is an entity, and the receiver.
type Lane = (Option<EntityId>, EntityId);

/// What a turn does to stored calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    pub(super) handled: Option<Delivery>,
    pub(super) reply: Blob,
    /// The timer that it runs, and when that has fired.
    pub(super) fired: Option<(Timer, WallTime)>,
    /// The time of a start hook.
    pub(super) woken_at: Option<WallTime>,
    pub(super) commands: Vec<CallCommand>,
    pub(super) has_erred: bool,
    pub(super) deletes: bool,
    /// The messages that were stored before a deletion from outside began.
    pub(super) follows: Vec<u64>,
}

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Ending {
    Done,
    NeverBegan(JobEnd),
    InDoubt(JobEnd),
}

#[derive(Clone, Debug, Default)]
struct Letter {
    number: u64,
    /// The number of its reply, and the life that has asked.
    question: Option<(u64, u64)>,
    /// The content of a reply.
    answer: Option<Blob>,
    /// The only life of its receiver that it may reach.
    life: Option<u64>,
}

#[derive(Clone, Debug)]
struct Job {
    entity: EntityId,
    life: u64,
    /// `None` until an attempt has begun.
    id: Option<JobId>,
    results: Vec<Blob>,
    ending: Option<Ending>,
}

/// The message of a job's step.
#[derive(Clone, Debug)]
struct Write {
    number: u64,
    /// Set once it has taken effect.
    reply: Option<Blob>,
    /// Whether the outcome of its job has said that it never will.
    is_denied: bool,
}

#[derive(Clone, Default)]
pub(super) struct StoredCalls {
    sender_queues: BTreeMap<Lane, VecDeque<Letter>>,
    sender_queue_of: BTreeMap<u64, Lane>,
    /// How often each entity was deleted.
    lives: BTreeMap<EntityId, u64>,
    /// The number of the message in each row that the store has ever had.
    rows: BTreeMap<RowId, u64>,
    /// The messages that code outside entities wants to send.
    pub(super) from_outside: BTreeSet<u64>,
    /// The messages that an operator wants to discard.
    unwanted: BTreeSet<u64>,
    jobs: BTreeMap<u64, Job>,
    /// The attempts that a committed row has named, each with the steps that its job had by then.
    named: BTreeMap<AttemptId, Vec<String>>,
    /// All steps that the store has ever had, by their rows.
    steps: BTreeMap<Blob, Step>,
    writes: BTreeMap<(JobId, String), Write>,
    /// The entities on which an operator may have ended a job's wait for its writes.
    discarded_jobs: BTreeSet<EntityId>,
    /// The messages that an operator wants to correct.
    corrected: BTreeSet<u64>,
    /// By the number of each reply: the number of its question, and the life that has asked.
    asks: BTreeMap<u64, (u64, u64)>,
    timers: BTreeMap<EntityId, BTreeMap<String, Timer>>,
    /// The timers that an operator may have corrected or discarded, at an unknown moment.
    repaired_timers: BTreeSet<(EntityId, String)>,
    /// It goes back with the store, so a turn that runs again names the same methods.
    pub(super) last_number: u64,
    /// In the order in which the entities have learnt them.
    pub(super) endings: Vec<Ending>,
}

pub(super) fn number_of(call: &EncodedCall) -> u64 {
    call.method.parse().unwrap()
}

fn name_in(row: &[u8]) -> String {
    String::from_utf8_lossy(EntityGeneration::split(row).1).into()
}

pub(super) fn entity_of(kind: &str, key: &Key, shard_count: u32) -> EntityId {
    EntityId { key: key.clone(), shard: Shard::new(kind, key.shard(shard_count), shard_count) }
}

impl StoredCalls {
    pub(super) fn commit_turn(&mut self, entity: &EntityId, traffic: &Traffic) {
        let life = self.life(entity);
        let mut reply = None;
        if let Some(delivery) = &traffic.handled {
            let accepts_error = delivery.wants_reply || delivery.call.ignores_error;
            assert!(accepts_error || !traffic.has_erred, "nobody sees the error of a message");
            reply = self.handle(entity, delivery);
            let number = number_of(&delivery.call);
            if let Some(write) = self.writes.values_mut().find(|write| write.number == number) {
                assert!(!write.is_denied, "write {number} runs, and its job's outcome denies that");
                write.reply = Some(traffic.reply.clone());
            }
        }
        if let Some((timer, at)) = &traffic.fired {
            assert!(timer.call.ignores_error || !traffic.has_erred, "a timer hides its error");
            self.fire(entity, timer, *at);
        }
        for command in &traffic.commands {
            match command {
                CallCommand::Send(message) => self.send(entity, message),
                CallCommand::SetTimer(timer) => {
                    self.set_timer(entity, timer.clone(), traffic.woken_at)
                }
                CallCommand::CancelTimer(name) => drop(self.timers_of(entity).remove(name)),
                CallCommand::StartJob(new) => {
                    let entity = entity.clone();
                    let ending = new.reply_to.is_none().then_some(Ending::Done);
                    let job = Job { entity, life, id: None, results: Vec::new(), ending };
                    self.jobs.insert(number_of(&new.call), job);
                }
                CallCommand::CancelJob(_) => (),
            }
        }
        if let Some((asker, (number, life))) = reply {
            let answer = Some(traffic.reply.clone());
            let letter = Letter { number, question: None, answer, life: Some(life) };
            self.push((Some(entity.clone()), asker), letter);
        }
        if traffic.deletes {
            for number in self.inbox_of(entity) {
                assert!(!traffic.follows.contains(&number), "a deletion overtakes {number}");
            }
            self.lives.insert(entity.clone(), life + 1);
            self.timers.remove(entity);
        }
    }

    fn send(&mut self, entity: &EntityId, Message { to, call, reply_to }: &Message) {
        let life = self.life(entity);
        let number = number_of(call);
        let question = reply_to.as_ref().map(|reply_to| (number_of(reply_to), life));
        self.asks.extend(question.map(|(reply, _)| (reply, (number, life))));
        let receiver = entity_of(&to.kind, &to.key, entity.shard.count());
        let life = (receiver == *entity).then_some(life);
        self.push(
            (Some(entity.clone()), receiver),
            Letter { number, question, answer: None, life },
        );
    }

    /// Returns the messages to `entity` that would outlast its deletion.
    pub(super) fn inbox_of(&self, entity: &EntityId) -> Vec<u64> {
        let sender_queues =
            self.sender_queues.iter().filter(|((_, receiver), _)| receiver == entity);
        let letters = sender_queues.flat_map(|(_, letters)| letters);
        let lasting =
            letters.filter(|letter| letter.life.is_none() && self.must_arrive(letter, entity));
        lasting.map(|letter| letter.number).collect()
    }

    fn timers_of(&mut self, entity: &EntityId) -> &mut BTreeMap<String, Timer> {
        self.timers.entry(entity.clone()).or_default()
    }

    pub(super) fn is_repaired(&self, entity: &EntityId, timer: &str) -> bool {
        self.repaired_timers.contains(&(entity.clone(), timer.into()))
    }

    fn set_timer(&mut self, entity: &EntityId, mut timer: Timer, woken_at: Option<WallTime>) {
        let timers = self.timers_of(entity);
        if let Some(old) = timers.get(&timer.name) {
            let repeats_alike = old.repeat == timer.repeat && old.repeat != Repeat::Never;
            if repeats_alike || Some(old.due) <= woken_at {
                timer.due = old.due;
            }
        }
        timers.insert(timer.name.clone(), timer);
    }

    fn fire(&mut self, entity: &EntityId, timer: &Timer, at: WallTime) {
        let set = self.timers_of(entity).remove(&timer.name).expect("the timer is not set");
        assert!(set == *timer || self.is_repaired(entity, &timer.name), "{timer:?} is not {set:?}");
        assert!(timer.due <= at, "{timer:?} fires early");
        if let Some(due) = timer.repeat.next(timer.due, at, Model::next_moment) {
            self.timers_of(entity).insert(set.name, Timer { due, ..timer.clone() });
        }
    }

    /// Compares the first `rows` of the timers of an entity with what its turns have ordered.
    pub(super) fn check_timers(&self, entity: &EntityId, rows: impl Iterator<Item = (Blob, Blob)>) {
        let stored = rows.map(|(row, bytes)| {
            let CallRow { call, role, .. } = CallRow::decode(&row, &bytes).unwrap();
            let RoleData::Timer { due, repeat } = role else { panic!("{row:?} is no timer") };
            Timer { name: name_in(&row), call, due, repeat }
        });
        let ordered = self.timers.get(entity).into_iter().flat_map(BTreeMap::values).cloned();
        let is_known = |timer: &Timer| !self.is_repaired(entity, &timer.name);
        assert_eq!(
            Vec::from_iter(stored.filter(is_known).take(16)),
            Vec::from_iter(ordered.filter(is_known).take(16))
        );
    }

    fn life(&self, entity: &EntityId) -> u64 {
        self.lives.get(entity).copied().unwrap_or_default()
    }

    fn push(&mut self, sender_queue: Lane, letter: Letter) {
        let number = letter.number;
        assert_eq!(
            self.sender_queue_of.insert(number, sender_queue.clone()),
            None,
            "{number} is sent twice"
        );
        self.sender_queues.entry(sender_queue).or_default().push_back(letter);
    }

    /// Returns the sender and its question, if it waits for a reply.
    fn handle(&mut self, entity: &EntityId, delivery: &Delivery) -> Option<(EntityId, (u64, u64))> {
        let number = number_of(&delivery.call);
        if self.jobs.contains_key(&number) {
            self.end_job(entity, number, delivery.argument.as_ref());
            if let Some(Argument::Unfinished(job)) = &delivery.argument {
                self.check_finished_steps(entity, job.id, &delivery.steps);
            }
            return None;
        }
        let sender_queue =
            self.sender_queue_of.get(&number).expect("no committed turn has sent it").clone();
        assert_eq!(sender_queue.1, *entity, "message {number} reaches another entity");
        let letters = &self.sender_queues[&sender_queue];
        let index = letters.iter().position(|letter| letter.number == number);
        let index = index.unwrap_or_else(|| panic!("message {number} takes effect twice"));
        let overtaken = letters.range(..index).find(|letter| self.must_arrive(letter, entity));
        assert!(overtaken.is_none(), "message {number} overtakes {overtaken:?}");
        let letter =
            self.sender_queues.get_mut(&sender_queue).unwrap().drain(..=index).next_back().unwrap();
        assert!(!self.is_stale(&letter, entity), "message {number} reaches another life");
        if delivery.argument.is_some() || !self.corrected.contains(&number) {
            assert_eq!(delivery.argument, letter.answer.map(Argument::Encoded));
        }
        sender_queue.0.zip(letter.question)
    }

    fn must_arrive(&self, letter: &Letter, receiver: &EntityId) -> bool {
        !self.is_stale(letter, receiver) && !self.unwanted.contains(&letter.number)
    }

    fn is_stale(&self, letter: &Letter, receiver: &EntityId) -> bool {
        letter.life.is_some_and(|life| life != self.life(receiver))
    }

    fn end_job(&mut self, entity: &EntityId, number: u64, outcome: Option<&Argument>) {
        let life = self.life(entity);
        let job = self.jobs.get_mut(&number).unwrap();
        assert_eq!((&job.entity, job.life), (entity, life), "an outcome reaches another life");
        let ending = match outcome {
            None => {
                assert!(self.corrected.contains(&number), "job {number} ends without an outcome");
                Ending::Done
            }
            Some(Argument::Encoded(result)) => {
                assert!(job.results.contains(result), "no attempt has returned this result");
                Ending::Done
            }
            Some(Argument::Unfinished(end)) if end.has_begun => {
                assert_eq!(job.id.unwrap_or(end.id), end.id, "a job changes its id");
                Ending::InDoubt(end.cause.clone())
            }
            Some(Argument::Unfinished(end)) => {
                assert_eq!(job.id, None, "job {number} has begun, and its outcome denies that");
                Ending::NeverBegan(end.cause.clone())
            }
        };
        assert_eq!(job.ending.replace(ending.clone()), None, "job {number} has two outcomes");
        self.endings.push(ending);
    }

    /// Checks that the outcome of a job has all its steps, and is exact about its writes.
    fn check_finished_steps(&mut self, entity: &EntityId, job: JobId, steps: &[Step]) {
        assert_eq!(Vec::from_iter(self.steps_of(job).cloned()), steps);
        if self.discarded_jobs.contains(entity) {
            return;
        }
        for ((_, name), write) in self.writes.iter_mut().filter(|((id, _), _)| *id == job) {
            let state = write.reply.clone().map_or(StepState::Dropped, StepState::Finished);
            assert_eq!(steps.iter().find(|step| step.name == *name).unwrap().state, state);
            write.is_denied = write.reply.is_none();
        }
    }

    fn steps_of(&self, job: JobId) -> impl Iterator<Item = &Step> {
        let rows = Step::rows(job);
        self.steps.range(rows.start..rows.end).map(|(_, step)| step)
    }

    pub(super) fn write_step(&mut self, row: &Blob, bytes: &[u8]) {
        let step = Step::decode(bytes).unwrap();
        if let Some(old) = self.steps.insert(row.clone(), step.clone()) {
            assert_eq!((old.name, old.state), (step.name, StepState::Waiting), "a step changes");
        }
    }

    /// Checks what an attempt has learnt about one of its steps.
    pub(super) fn check_step(&self, job: JobId, name: &str, state: &StepState) {
        let stored = Vec::from_iter(self.steps_of(job).filter(|step| step.name == name));
        assert!(stored.len() <= 1, "two steps have one name: {stored:?}");
        match self.writes.get(&(job, name.into())) {
            Some(Write { reply, .. }) => {
                assert_eq!(*state, reply.clone().map_or(StepState::Dropped, StepState::Finished))
            }
            None => assert_eq!(*state, stored[0].state),
        }
    }

    /// Follows the write of a message. With `exists`, the store has that row.
    pub(super) fn write_row(&mut self, to: &EntityId, id: &RowId, bytes: &[u8], exists: bool) {
        let message = CallRow::decode(&id.row, bytes).unwrap();
        if let Exchange::WriteReply(_) = message.envelope().exchange {
            return;
        }
        let number = number_of(&message.call);
        if let Some(earlier) = self.rows.insert(id.clone(), number) {
            assert_eq!(earlier, number, "two messages have one id");
            return assert!(exists, "the row of message {number} returns");
        }
        if self.from_outside.contains(&number) {
            self.push((None, to.clone()), Letter { number, ..Letter::default() });
        }
        let exchange = &message.envelope().exchange;
        if let Exchange::Write(write) = exchange {
            let new = Write { number, reply: None, is_denied: false };
            let earlier = self.writes.insert((write.job, write.step.name.clone()), new);
            assert!(earlier.is_none(), "a job stores {write:?} twice");
            let job = self.jobs.values().find(|job| job.id == Some(write.job)).unwrap();
            let life = (job.entity == *to).then_some(job.life);
            // Each job is a sender of its own.
            let sender = EntityId { key: Key::new(write.job.to_string()), shard: to.shard.clone() };
            self.push((Some(sender), to.clone()), Letter { number, life, ..Letter::default() });
        }
        if let Some(&(question, life)) = self.asks.get(&number)
            && !matches!(exchange, Exchange::Reply { .. })
        {
            assert!(self.unwanted.contains(&question), "question {question} gets no reply");
            if *exchange == Exchange::OneWay {
                // The replies that operators supply have no order relative to other messages.
                let operator = EntityId { key: to.shard.own_key(), shard: to.shard.clone() };
                let letter = Letter { number, life: Some(life), ..Letter::default() };
                self.push((Some(operator), to.clone()), letter);
            }
            return;
        }
        let is_known = self.is_stored(number) || self.jobs.contains_key(&number);
        assert!(is_known, "no committed turn has sent message {number}");
    }

    pub(super) fn is_stored(&self, number: u64) -> bool {
        self.sender_queue_of.contains_key(&number)
    }

    pub(super) fn is_repaired_message(&self, call: &EncodedCall) -> bool {
        self.unwanted.contains(&number_of(call)) || self.corrected.contains(&number_of(call))
    }

    pub(super) fn allow_repair(&mut self, entity: &EntityId, row: &Blob, repair: &Repair) {
        let message = self.rows.get(&entity.shard.row_id(entity.key.clone(), row.clone()));
        match repair {
            Repair::Restart => return,
            Repair::Correct { .. } => self.corrected.extend(message),
            Repair::Discard => self.unwanted.extend(message),
        }
        if CallRole::of(row) == Some(CallRole::Job) && *repair == Repair::Discard {
            self.discarded_jobs.insert(entity.clone());
        }
        if CallRole::of(row) == Some(CallRole::Timer) {
            self.repaired_timers.insert((entity.clone(), name_in(row)));
        }
    }

    pub(super) fn write_job(&mut self, row: &[u8], bytes: &[u8]) {
        let call = CallRow::decode(row, bytes).unwrap();
        let steps = self.steps_of(call.identity.job_id()).map(|step| step.name.clone()).collect();
        if let Some(run) = call.run() {
            self.named.entry(run.attempt).or_insert(steps);
        }
    }

    pub(super) fn begin_attempt(&mut self, attempt: AttemptId, run: &JobRun) {
        let steps = self.named.get(&attempt).expect("it begins before the commit that names it");
        for name in steps {
            assert!(run.steps.iter().any(|step| step.name == *name), "an attempt lacks {name}");
        }
        for step in run.steps.iter().filter(|step| step.state != StepState::Waiting) {
            self.check_step(run.id, &step.name, &step.state);
        }
        let job = self.jobs.get_mut(&number_of(&run.call)).expect("no committed turn started it");
        assert!(!matches!(job.ending, Some(Ending::NeverBegan(_))), "{job:?} begins after all");
        assert_eq!(*job.id.get_or_insert(run.id), run.id, "a job changes its id");
    }

    pub(super) fn add_result(&mut self, run: &JobRun, result: Blob) {
        self.jobs.get_mut(&number_of(&run.call)).unwrap().results.push(result);
    }

    /// Returns the number of a message or a job that has not reached its entity yet.
    pub(super) fn unsettled(&self) -> Option<u64> {
        let letter = self.sender_queues.iter().find_map(|((_, receiver), letters)| {
            letters.iter().find(|letter| self.must_arrive(letter, receiver))
        });
        let is_open = |job: &Job| job.ending.is_none() && job.life == self.life(&job.entity);
        let job =
            self.jobs.iter().find(|(number, job)| is_open(job) && !self.unwanted.contains(number));
        letter.map(|letter| letter.number).or(job.map(|(number, _)| *number))
    }
}
