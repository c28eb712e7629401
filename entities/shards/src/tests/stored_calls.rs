//! What the committed turns have sent and started. It checks each delivery and each attempt.
//!
//! The world gives each stored call a number, in place of the name of its method.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use ordu_core::Blob;

use crate::store::{Key, RowId, Shard};
use crate::stored_calls::jobs::Jobs;
use crate::stored_calls::message::Envelope;
use crate::{
    Argument, AttemptId, Delivery, EntityId, JobEnd, JobId, JobRun, JobVerdict, Message, StoredCall,
};

/// The sender, if it is an entity, and the receiver.
type Lane = (Option<EntityId>, EntityId);

/// What a turn does to stored calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    pub(super) handled: Option<Delivery>,
    pub(super) reply: Blob,
    pub(super) messages: Vec<Message>,
    /// The numbers of the jobs that it starts.
    pub(super) jobs: Vec<u64>,
    pub(super) deletes: bool,
}

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Ending {
    Done,
    NeverBegan(JobEnd),
    InDoubt(JobEnd),
}

#[derive(Clone, Debug)]
struct Letter {
    number: u64,
    /// The number of its reply, and the life that has asked.
    question: Option<(u64, u64)>,
    /// For a reply, its content and the life that has asked.
    answer: Option<(Blob, u64)>,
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

#[derive(Clone, Default)]
pub(super) struct StoredCalls {
    lanes: BTreeMap<Lane, VecDeque<Letter>>,
    lane_of: BTreeMap<u64, Lane>,
    /// How often each entity was deleted.
    lives: BTreeMap<EntityId, u64>,
    /// The number of the message in each row that the store has ever had.
    rows: BTreeMap<RowId, u64>,
    /// The messages that code outside entities wants to send.
    pub(super) from_outside: BTreeSet<u64>,
    /// The messages that an operator wants to discard.
    unwanted: BTreeSet<u64>,
    jobs: BTreeMap<u64, Job>,
    /// The jobs in each committed version of a record.
    job_records: BTreeMap<EntityId, Vec<Jobs>>,
    /// In the order in which the entities have learnt them.
    pub(super) endings: Vec<Ending>,
}

pub(super) fn number_of(call: &StoredCall) -> u64 {
    call.method.parse().unwrap()
}

pub(super) fn entity_of(kind: &str, key: &Key, shard_count: u32) -> EntityId {
    EntityId { key: key.clone(), shard: Shard::new(kind, key.shard(shard_count), shard_count) }
}

impl StoredCalls {
    pub(super) fn commit_turn(&mut self, entity: &EntityId, traffic: &Traffic) {
        let life = self.life(entity);
        let reply = traffic.handled.as_ref().and_then(|delivery| self.handle(entity, delivery));
        for Message { to, call, reply_to } in &traffic.messages {
            let question = reply_to.as_ref().map(|reply_to| (number_of(reply_to), life));
            let receiver = entity_of(&to.kind, &to.key, entity.shard.count());
            let letter = Letter { number: number_of(call), question, answer: None };
            self.push((Some(entity.clone()), receiver), letter);
        }
        if let Some((asker, (number, life))) = reply {
            let letter =
                Letter { number, question: None, answer: Some((traffic.reply.clone(), life)) };
            self.push((Some(entity.clone()), asker), letter);
        }
        for number in &traffic.jobs {
            let entity = entity.clone();
            let job = Job { entity, life, id: None, results: Vec::new(), ending: None };
            self.jobs.insert(*number, job);
        }
        if traffic.deletes {
            self.lives.insert(entity.clone(), life + 1);
        }
    }

    fn life(&self, entity: &EntityId) -> u64 {
        self.lives.get(entity).copied().unwrap_or_default()
    }

    fn push(&mut self, lane: Lane, letter: Letter) {
        let number = letter.number;
        assert_eq!(self.lane_of.insert(number, lane.clone()), None, "{number} is sent twice");
        self.lanes.entry(lane).or_default().push_back(letter);
    }

    /// Returns the sender and its question, if it waits for a reply.
    fn handle(&mut self, entity: &EntityId, delivery: &Delivery) -> Option<(EntityId, (u64, u64))> {
        let number = number_of(&delivery.call);
        if self.jobs.contains_key(&number) {
            self.end_job(entity, number, delivery.argument.as_ref().unwrap());
            return None;
        }
        let lane = self.lane_of.get(&number).expect("no committed turn has sent it").clone();
        assert_eq!(lane.1, *entity, "message {number} reaches another entity");
        let letters = &self.lanes[&lane];
        let index = letters.iter().position(|letter| letter.number == number);
        let index = index.unwrap_or_else(|| panic!("message {number} takes effect twice"));
        let overtaken = letters.range(..index).find(|letter| self.must_arrive(letter, entity));
        assert!(overtaken.is_none(), "message {number} overtakes {overtaken:?}");
        let letter = self.lanes.get_mut(&lane).unwrap().drain(..=index).next_back().unwrap();
        let argument = letter.answer.map(|(reply, life)| {
            assert_eq!(life, self.life(entity), "reply {number} reaches another life");
            Argument::Encoded(reply)
        });
        assert_eq!(delivery.argument, argument);
        lane.0.zip(letter.question)
    }

    fn must_arrive(&self, letter: &Letter, receiver: &EntityId) -> bool {
        let is_stale = letter.answer.as_ref().is_some_and(|(_, life)| *life != self.life(receiver));
        !is_stale && !self.unwanted.contains(&letter.number)
    }

    fn end_job(&mut self, entity: &EntityId, number: u64, outcome: &Argument) {
        let life = self.life(entity);
        let job = self.jobs.get_mut(&number).unwrap();
        assert_eq!((&job.entity, job.life), (entity, life), "an outcome reaches another life");
        let ending = match outcome {
            Argument::Encoded(result) => {
                assert!(job.results.contains(result), "no attempt has returned this result");
                Ending::Done
            }
            Argument::Unfinished(end) if end.has_begun => {
                assert_eq!(job.id.unwrap_or(end.id), end.id, "a job changes its id");
                Ending::InDoubt(end.cause.clone())
            }
            Argument::Unfinished(end) => {
                assert_eq!(job.id, None, "job {number} has begun, and its outcome denies that");
                Ending::NeverBegan(end.cause.clone())
            }
        };
        assert_eq!(job.ending.replace(ending.clone()), None, "job {number} has two outcomes");
        self.endings.push(ending);
    }

    /// Follows the write of a message. With `exists`, the store has that row.
    pub(super) fn write_row(&mut self, to: &EntityId, id: &RowId, bytes: &[u8], exists: bool) {
        let number = number_of(&Envelope::decode(bytes).unwrap().delivery(id.row.clone()).call);
        if let Some(earlier) = self.rows.insert(id.clone(), number) {
            assert_eq!(earlier, number, "two messages have one id");
            return assert!(exists, "the row of message {number} returns");
        }
        if self.from_outside.contains(&number) {
            self.push((None, to.clone()), Letter { number, question: None, answer: None });
        }
        let is_known = self.is_stored(number) || self.jobs.contains_key(&number);
        assert!(is_known, "no committed turn has sent message {number}");
    }

    pub(super) fn is_stored(&self, number: u64) -> bool {
        self.lane_of.contains_key(&number)
    }

    pub(super) fn allow_loss(&mut self, row: &RowId) {
        self.unwanted.extend(self.rows.get(row));
    }

    pub(super) fn write_jobs(&mut self, entity: &EntityId, jobs: &Jobs) {
        if !jobs.is_empty() {
            self.job_records.entry(entity.clone()).or_default().push(jobs.clone());
        }
    }

    pub(super) fn begin_attempt(&mut self, entity: &EntityId, attempt: AttemptId, run: &JobRun) {
        let mut records = self.job_records.get(entity).into_iter().flatten().rev();
        let is_named = records.any(|jobs| jobs.verdict(attempt) != JobVerdict::Superseded);
        assert!(is_named, "{attempt:?} begins before the commit that names it");
        let job = self.jobs.get_mut(&number_of(&run.call)).expect("no committed turn started it");
        assert!(!matches!(job.ending, Some(Ending::NeverBegan(_))), "{job:?} begins after all");
        assert_eq!(*job.id.get_or_insert(run.id), run.id, "a job changes its id");
    }

    pub(super) fn add_result(&mut self, run: &JobRun, result: Blob) {
        self.jobs.get_mut(&number_of(&run.call)).unwrap().results.push(result);
    }

    /// Returns the number of a message or a job that has not reached its entity yet.
    pub(super) fn unsettled(&self) -> Option<u64> {
        let letter = self.lanes.iter().find_map(|((_, receiver), letters)| {
            letters.iter().find(|letter| self.must_arrive(letter, receiver))
        });
        let is_open = |job: &Job| job.ending.is_none() && job.life == self.life(&job.entity);
        let job =
            self.jobs.iter().find(|(number, job)| is_open(job) && !self.unwanted.contains(number));
        letter.map(|letter| letter.number).or(job.map(|(number, _)| *number))
    }
}
