//! The steps of one attempt of a job: its own work, its writes to entities, and its sleeps.
//!
//! `ledger` knows which steps are recorded, and which results the code has received. `order` lets
//! it receive them in the same order in every attempt. `requests` talks to the entity's shard.
//!
//! A step whose work must be retried does not return. If it did, a saga could mistake a network
//! error for a refusal, and compensate for a step that the next attempt then completes. The step
//! **parks** instead, and the attempt ends once no other step is running.

mod ledger;
mod order;
mod requests;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Name, WallTime};
use ordu_shards::{EncodedCall, EntityName, JobId, JobReport, JobRun, NewStep, Rerun, StepWork};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, SetOnce};

use crate::encoding::codec::Codec;
use crate::encoding::message::AnyData;
use crate::encoding::{Data, EncodingError, decode_own, encode};
use crate::entity::call::fence::JobFence;
use crate::entity::call::steps::ledger::{Claimed, Ledger, Row, Sort};
use crate::entity::call::steps::order::{Closed, Driver, Order};
use crate::entity::call::steps::requests::Requests;
use crate::node::Node;
use crate::node::decoder::{decode_on, on_node};
use crate::util::locks::lock;

pub(crate) struct Steps {
    job: JobId,
    /// Whether an earlier attempt has stored a step.
    has_past: bool,
    requests: Arc<Requests>,
    ledger: Mutex<Ledger>,
    order: Order,
    state: Mutex<State>,
    /// Tells [`Self::interruption`] that a step has parked or finished.
    changed: Notify,
    ended: SetOnce<()>,
}

/// What decides when the attempt ends.
#[derive(Default)]
struct State {
    running: usize,
    /// Why steps have parked, by the value of `parkings` at that time.
    parked: Map<u64, JobReport>,
    parkings: u64,
    /// The mistake that ends the attempt, whatever its code does next.
    mistake: Option<String>,
    /// A write that the code has dropped, for example after a timeout, may still take effect. So
    /// the job must not go on as if it had failed.
    dropped_write: Option<String>,
    is_cancelled: bool,
}

/// The recorded result of a sleep.
#[derive(Serialize, Deserialize)]
struct Sleep {
    until_ms: u64,
}

/// A step that the code awaits.
struct Claim<'a> {
    steps: &'a Steps,
    name: &'a str,
    start: Claimed,
    /// Whether the attempt waits for this step after another one has parked.
    is_running: bool,
    /// Whether the step has failed, so that the code is not to blame for its end.
    has_failed: bool,
}

/// A step that does its work or stores its result.
pub(crate) struct RunningStep<'a>(Claim<'a>);

/// What an attempt must do for a step.
pub(crate) enum Begun<'a> {
    Recorded(Blob),
    New(RunningStep<'a>),
}

impl From<Closed> for JobReport {
    fn from(_: Closed) -> Self {
        Self::Stopped
    }
}

impl Steps {
    /// Takes the steps out of `run`.
    pub(crate) fn new(
        node: &Node,
        (kind, key): (&'static str, &Name),
        run: &mut JobRun,
        fence: Arc<JobFence>,
    ) -> Self {
        let (node, key) = (node.clone(), key.clone());
        Self {
            job: run.id,
            has_past: !run.steps.is_empty(),
            requests: Arc::new(Requests { node, kind, key, timeout: run.timeout, fence }),
            ledger: Mutex::new(Ledger::new(std::mem::take(&mut run.steps))),
            order: Order::new(),
            state: Mutex::default(),
            changed: Notify::new(),
            ended: SetOnce::new(),
        }
    }

    /// Returns what must poll the code of the attempt. No step finishes without it.
    pub(crate) fn driver(&self) -> Driver<'_> {
        Driver::new(&self.order)
    }

    /// Completes with the report for the attempt, once a step has parked and none is running, or
    /// after a [mistake](Self::abort).
    pub(crate) async fn interruption(&self) -> JobReport {
        loop {
            if let Some(report) = self.mistake() {
                return report;
            }
            let is_idle = lock(&self.state).running == 0;
            if is_idle && let Some(report) = self.parked_report() {
                return report;
            }
            self.changed.notified().await;
        }
    }

    /// Returns the gravest reason for which a step has parked. The longest delay that a service has
    /// asked for must win over an ordinary backoff.
    pub(crate) fn parked_report(&self) -> Option<JobReport> {
        let gravity = |report: &&JobReport| {
            let delay =
                if let JobReport::Postponed(delay, _) = report { Some(*delay) } else { None };
            (matches!(report, JobReport::Broken(_)), delay)
        };
        lock(&self.state).parked.values().max_by_key(gravity).cloned()
    }

    /// Fails the attempt for a mistake in its code. A job that went on could take the mistake for a
    /// refusal, and compensate for it. So no further step begins, and no result counts.
    pub(crate) fn abort(&self, mistake: String) {
        lock(&self.state).mistake.get_or_insert(mistake);
        self.changed.notify_one();
    }

    pub(crate) fn mistake(&self) -> Option<JobReport> {
        let state = lock(&self.state);
        state.mistake.clone().or_else(|| state.dropped_write.clone()).map(JobReport::Failed)
    }

    /// Like [`mistake`](Self::mistake), for code that has returned a final error. That code may
    /// have dropped a write, as `try_join` does, because the job then ends in doubt.
    pub(crate) fn mistake_before_failure(&self) -> Option<JobReport> {
        lock(&self.state).mistake.clone().map(JobReport::Failed)
    }

    /// Returns the name of a step that may have taken effect, although the code lacks its result.
    pub(crate) fn unseen(&self) -> Option<String> {
        lock(&self.ledger).unseen().map(str::to_owned)
    }

    /// Decides what a restart does after the job has returned this encoded final `error`.
    pub(crate) fn rerun(&self, error: &[u8]) -> Rerun {
        lock(&self.ledger).rerun(error)
    }

    /// Lets no new step begin.
    pub(crate) fn cancel(&self) {
        lock(&self.state).is_cancelled = true;
    }

    /// Releases the writes that the attempt has left behind in spawned tasks.
    pub(crate) fn end(&self) {
        self.ended.set(()).ok();
        self.order.close();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.initialized()
    }

    /// Asks for the end of the attempt, and waits for it. A job that drops this future, for example
    /// because another branch of a `select!` has won, goes on.
    pub(crate) async fn park(&self, report: JobReport) {
        struct Parked<'a>(&'a Steps, u64);

        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                lock(&self.0.state).parked.remove(&self.1);
            }
        }

        let _parked = {
            let mut state = lock(&self.state);
            state.parkings += 1;
            let number = state.parkings;
            state.parked.insert(number, report);
            Parked(self, number)
        };
        self.changed.notify_one();
        self.ended.wait().await;
    }

    /// Begins a step whose work the attempt does itself.
    pub(crate) async fn begin<'a>(&'a self, name: &'a str) -> Result<Begun<'a>, JobReport> {
        let claim = self.claim(name, Sort::Work)?;
        Ok(match claim.replay().await? {
            Some(result) => Begun::Recorded(result),
            None => Begun::New(RunningStep(claim)),
        })
    }

    /// Makes a write take effect, unless an earlier attempt has done that. Returns its reply.
    pub(crate) async fn write(
        &self,
        name: &str,
        to: EntityName,
        call: EncodedCall,
    ) -> Result<Blob, JobReport> {
        let mut claim = self.claim(name, Sort::Write)?;
        let reply = claim.write(to, call).await;
        claim.has_failed = reply.is_err();
        reply
    }

    /// Waits until `duration` after the first time that any attempt has got here.
    pub(crate) async fn sleep(&self, name: &str, duration: Duration) -> Result<(), JobReport> {
        let claim = self.claim(name, Sort::Sleep)?;
        if claim.replay().await?.is_some() {
            return Ok(());
        }
        let Requests { node, fence, .. } = &*self.requests;
        let (began, now) = (node.runtime().now(), node.cluster_time());
        let (number, result) = match &claim.start.row {
            Some(row) => (row.number, row.result.clone().unwrap_or_default()),
            None => {
                let sleep = Sleep { until_ms: now.saturating_add(duration).as_millis() };
                let result = Blob::from(encode(&sleep).expect("it has only plain fields"));
                (lock(&self.ledger).add_row(name, 0, Some(result.clone()))?, result)
            }
        };
        let step = claim.step(number, StepWork::Sleep(result.clone()));
        let left = match &claim.start.row {
            Some(_) => {
                let sleep: Sleep = decode_own(&result).map_err(|e| self.undecodable(name, &e))?;
                // The limit guards against a clock that has gone back.
                WallTime::from_millis(sleep.until_ms).since(now).min(duration)
            }
            None => duration,
        };
        if !claim.start.row.as_ref().is_some_and(|row| row.is_earlier) {
            self.requests.store(step.clone()).await.map_err(JobReport::Failed)?;
        }
        if !left.is_zero() {
            let _waiting = fence.wait_on_purpose();
            node.runtime().sleep_until(began + left).await;
        }
        claim.finish_stored(step, &result).await
    }

    /// Decodes the recorded result of the step `name`.
    pub(crate) fn decode<T: Data>(&self, name: &str, result: &[u8]) -> Result<T, JobReport> {
        let node = &self.requests.node;
        let checked = on_node(node, || Codec::of::<T>().check_read(result));
        checked.and_then(|()| decode_on(node, result)).map_err(|e| self.undecodable(name, &e))
    }

    fn undecodable(&self, name: &str, error: &EncodingError) -> JobReport {
        let what = format!("the recorded result of the step {name:?}: {error}");
        let what = self.requests.node.record_undecodable(what);
        JobReport::Failed(format!("cannot decode {what}; deploy a release that can read it"))
    }

    fn claim<'a>(&'a self, name: &'a str, sort: Sort) -> Result<Claim<'a>, JobReport> {
        self.check_mistake()?;
        let start = lock(&self.ledger).claim(name, sort)?;
        // Writes and sleeps go on in the store, so the attempt need not wait for them.
        let is_running = sort == Sort::Work;
        lock(&self.state).running += usize::from(is_running);
        Ok(Claim { steps: self, name, start, is_running, has_failed: false })
    }

    fn check_mistake(&self) -> Result<(), JobReport> {
        self.mistake().map_or(Ok(()), Err)
    }
}

impl Claim<'_> {
    /// Returns the recorded result, once it is its turn. Without a result that has a position, it
    /// returns `None` once the step may go on.
    async fn replay(&self) -> Result<Option<Blob>, JobReport> {
        let steps = self.steps;
        if let Some(Row { position: Some(position), result: Some(result), .. }) = &self.start.row {
            steps.order.turn(*position, None).await?;
            lock(&steps.ledger).receive(self.name, result);
            return Ok(Some(result.clone()));
        }
        if steps.has_past {
            steps.order.after_replay().await?;
            steps.check_mistake()?;
        }
        if self.start.row.is_none() && lock(&steps.state).is_cancelled {
            return Err(JobReport::Stopped);
        }
        Ok(None)
    }

    async fn write(&self, to: EntityName, call: EncodedCall) -> Result<Blob, JobReport> {
        if let Some(reply) = self.replay().await? {
            return Ok(reply);
        }
        let steps = self.steps;
        let (number, reply) = match &self.start.row {
            Some(row) => (row.number, row.result.clone()),
            None => (lock(&steps.ledger).add_row(self.name, call.message.len(), None)?, None),
        };
        let step = self.step(number, StepWork::Write(to, call));
        let reply = match reply {
            Some(reply) => reply,
            None => {
                let reply = steps.requests.write(&step).await?;
                lock(&steps.ledger).add_result(&reply);
                reply
            }
        };
        self.finish_stored(step, &reply).await.map(|()| reply)
    }

    fn step(&self, number: u16, work: StepWork) -> NewStep {
        let (name, within) = (self.name.into(), self.start.within.clone());
        NewStep { job: self.steps.job, number, name, work, position: None, within }
    }

    /// Finishes a write or a sleep. Its position costs a commit, and only matters in a race.
    async fn finish_stored(&self, step: NewStep, result: &[u8]) -> Result<(), JobReport> {
        if !lock(&self.steps.ledger).was_alone(self.start.mark) {
            return self.finish(step, result).await;
        }
        lock(&self.steps.ledger).receive(self.name, result);
        Ok(())
    }

    /// Stores `step` with the next position, and waits for its turn.
    async fn finish(&self, step: NewStep, result: &[u8]) -> Result<(), JobReport> {
        let steps = self.steps;
        let position = lock(&steps.ledger).take_position();
        let requests = Arc::clone(&steps.requests);
        let step = NewStep { position: Some(position), ..step };
        let record = Box::pin(async move { requests.store(step).await.map(|_| position) });
        steps.order.turn(position, Some(record)).await?;
        lock(&steps.ledger).receive(self.name, result);
        Ok(())
    }

    fn stop_running(&mut self) {
        if std::mem::take(&mut self.is_running) {
            lock(&self.steps.state).running -= 1;
            self.steps.changed.notify_one();
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.stop_running();
        if lock(&self.steps.ledger).release(self.name) && !self.has_failed {
            lock(&self.steps.state).dropped_write.get_or_insert(format!(
                "it has dropped its write {:?}, which may still take effect; await writes to the \
                 end, without a timeout, `select!` or `try_join`",
                self.name
            ));
            self.steps.changed.notify_one();
        }
    }
}

impl RunningStep<'_> {
    /// Awaits the work of the step. If that work contains a step that parks, this one stops
    /// counting as running, because the two would otherwise wait for each other.
    pub(crate) async fn run<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> T {
        /// Makes a step the [current](Ledger::current) one, also until a panic.
        struct Outermost<'a>(&'a Steps);

        impl Drop for Outermost<'_> {
            fn drop(&mut self) {
                lock(&self.0.ledger).current = None;
            }
        }

        let Self(claim) = self;
        let steps = claim.steps;
        poll_fn(|context| {
            let _outermost = claim.start.within.is_none().then(|| {
                lock(&steps.ledger).current = Some(claim.name.to_owned());
                Outermost(steps)
            });
            let before = lock(&steps.state).parkings;
            let poll = work.as_mut().poll(context);
            if lock(&steps.state).parkings != before {
                claim.stop_running();
            }
            poll
        })
        .await
    }

    /// Encodes the result of the step.
    pub(crate) fn encode(&self, result: &dyn AnyData) -> Result<Blob, JobReport> {
        let node = &self.0.steps.requests.node;
        let bytes = result.encode_after(Vec::new()).and_then(|bytes| {
            on_node(node, || result.codec().check_written(&bytes)).map(|()| bytes)
        });
        bytes.map(Blob::from).map_err(|error| {
            let name = self.0.name;
            JobReport::Broken(format!("cannot encode the result of its step {name:?}, of {error}"))
        })
    }

    /// Returns once the result is durable, and it is its turn.
    pub(crate) async fn record(self, result: Blob) -> Result<(), JobReport> {
        let Self(claim) = self;
        // The work may have taken the mistake for a result.
        claim.steps.check_mistake()?;
        let number =
            lock(&claim.steps.ledger).add_row(claim.name, result.len(), Some(result.clone()))?;
        claim.finish(claim.step(number, StepWork::Done(result.clone())), &result).await
    }
}
