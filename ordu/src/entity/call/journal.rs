//! The steps of one attempt of a job: which are recorded, which run, and which have failed.
//!
//! A step whose work must be retried does not return. If it did, a saga could mistake a network
//! error for a refusal, and compensate for a step that the next attempt then completes. The step
//! **parks** instead, and the attempt ends once no other step is running.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Name};
use ordu_shards::{
    Action, EncodedCall, EntityName, JobId, JobReport, JobRun, NewStep, STEPS_MAX,
    STORED_BYTES_MAX, Step, StepState, StepWork,
};
use tokio::sync::{Notify, SetOnce};

use crate::call::options::CallOptions;
use crate::encoding::codec::Codec;
use crate::encoding::message::AnyData;
use crate::encoding::{Data, EncodingError};
use crate::entity::call::fence::JobFence;
use crate::entity::call::route::{self, Query};
use crate::node::Node;
use crate::node::decoder::{decode_on, on_node};
use crate::node::operation::TIMEOUT;
use crate::util::locks::lock;

const NAME_BYTES_MAX: usize = 256;

/// The limit on all results of a job, because each attempt has them in memory.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// The bounds on the time after which an attempt asks again for the reply to a write. That only
/// matters if its shard has moved, since the shard notifies an attempt on its own node.
const POLL_MIN: Duration = Duration::from_millis(200);
const POLL_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Journal {
    node: Node,
    kind: &'static str,
    key: Name,
    job: JobId,
    /// How long a request may take. The work is done by then, so giving up early gains nothing.
    timeout: Duration,
    fence: Arc<JobFence>,
    state: Mutex<State>,
    /// Tells [`Self::interruption`] that a step has parked or finished.
    changed: Notify,
    ended: SetOnce<()>,
}

#[derive(Default)]
struct State {
    /// The steps of earlier attempts that this one has not reached yet.
    earlier: Map<String, Earlier>,
    /// The names of the steps that this attempt runs or has finished.
    used: Set<String>,
    next_number: u16,
    result_bytes: usize,
    running: usize,
    /// The steps that have begun, and will need a number.
    unnumbered: usize,
    /// Why steps have parked, by the value of `parkings` at that time.
    parked: Map<u64, JobReport>,
    parkings: u64,
    /// The mistake that ends the attempt, whatever its code does next.
    mistake: Option<String>,
}

struct Earlier {
    number: u16,
    is_write: bool,
    /// Only a write can lack it.
    result: Option<Blob>,
}

/// A write without a reply. If the job drops it, for example after a timeout, it may still take
/// effect, so the job must not go on as if it had failed.
struct OpenWrite<'a> {
    journal: &'a Journal,
    name: &'a str,
}

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        self.journal.abort(format!(
            "it has dropped its write {:?}, which may still take effect; await writes to the end, \
             without a timeout, `select!` or `try_join`",
            self.name
        ));
    }
}

/// A step that does its work or stores its result.
pub(crate) struct RunningStep<'a> {
    journal: &'a Journal,
    name: &'a str,
    is_counted: bool,
    /// Until its record may be stored, a step that is dropped leaves its name for another try.
    keeps_name: bool,
}

/// What an attempt must do for a step.
pub(crate) enum Begun<'a> {
    Recorded(Blob),
    New(RunningStep<'a>),
}

impl Journal {
    /// Takes the steps out of `run`.
    pub(crate) fn new(
        node: &Node,
        (kind, key): (&'static str, &Name),
        run: &mut JobRun,
        fence: Arc<JobFence>,
    ) -> Self {
        let mut state = State::default();
        for Step { number, name, receiver, state: progress, .. } in run.steps.drain(..) {
            let result =
                if let StepState::Finished(result) = progress { Some(result) } else { None };
            state.next_number = state.next_number.max(number.saturating_add(1));
            state.result_bytes += result.as_ref().map_or(0, |result| result.len());
            state.earlier.insert(name, Earlier { number, is_write: receiver.is_some(), result });
        }
        Self {
            node: node.clone(),
            kind,
            key: key.clone(),
            job: run.id,
            timeout: run.timeout,
            fence,
            state: Mutex::new(state),
            changed: Notify::new(),
            ended: SetOnce::new(),
        }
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
        lock(&self.state).mistake.clone().map(JobReport::Failed)
    }

    /// Releases the writes that the attempt has left behind in spawned tasks.
    pub(crate) fn end(&self) {
        self.ended.set(()).ok();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.initialized()
    }

    /// Asks for the end of the attempt, and waits for it. A job that drops this future, for example
    /// because another branch of a `select!` has won, goes on.
    pub(crate) async fn park(&self, report: JobReport) {
        struct Parked<'a>(&'a Journal, u64);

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
    pub(crate) fn begin<'a>(&'a self, name: &'a str) -> Result<Begun<'a>, JobReport> {
        let mut state = lock(&self.state);
        match state.claim(name, false)? {
            Some(step) => Ok(Begun::Recorded(step.result.expect("only a write can be unfinished"))),
            None => {
                state.running += 1;
                state.unnumbered += 1;
                let step = RunningStep { journal: self, name, is_counted: true, keeps_name: false };
                Ok(Begun::New(step))
            }
        }
    }

    /// Makes a write take effect, unless an earlier attempt has done that. Returns its reply.
    pub(crate) async fn write(
        &self,
        name: &str,
        to: EntityName,
        call: EncodedCall,
    ) -> Result<Blob, JobReport> {
        let earlier = lock(&self.state).claim(name, true)?;
        let number = match earlier {
            Some(Earlier { result: Some(reply), .. }) => return Ok(reply),
            Some(step) => step.number,
            None => lock(&self.state).add(name, &call.message)?,
        };
        let step =
            NewStep { job: self.job, number, name: name.into(), work: StepWork::Write(to, call) };
        let open = OpenWrite { journal: self, name };
        let reply = self.await_reply(step).await;
        std::mem::forget(open);
        reply
    }

    async fn await_reply(&self, step: NewStep) -> Result<Blob, JobReport> {
        let (number, name) = (step.number, &step.name);
        let mut notice = self.fence.expect_write(number);
        let mut state = self.request(step.clone()).await?;
        let _waiting = self.fence.wait_on_purpose();
        let mut delay = POLL_MIN;
        loop {
            match state {
                StepState::Finished(reply) => {
                    lock(&self.state).result_bytes += reply.len();
                    return Ok(reply);
                }
                StepState::Dropped => {
                    return Err(JobReport::Broken(format!("its write {name:?} was discarded")));
                }
                StepState::Waiting => (),
            }
            let until = self.node.runtime().now() + delay;
            delay = POLL_MAX.min(2 * delay);
            state = match self.node.scheduler().until(until, &mut notice).await {
                Some(state) => state.expect("the fence keeps the sender"),
                None => self.request(step.clone()).await?,
            };
        }
    }

    /// Decodes the recorded result of the step `name`.
    pub(crate) fn decode<T: Data>(&self, name: &str, result: &[u8]) -> Result<T, JobReport> {
        let checked = on_node(&self.node, || Codec::of::<T>().check_read(result));
        checked.and_then(|()| decode_on(&self.node, result)).map_err(|e| self.undecodable(name, &e))
    }

    fn undecodable(&self, name: &str, error: &EncodingError) -> JobReport {
        let what = format!("the recorded result of the step {name:?}: {error}");
        let what = self.node.record_undecodable(what);
        JobReport::Failed(format!("cannot decode {what}; deploy a release that can read it"))
    }

    /// Stores `step`, unless it exists, and returns its state.
    async fn request(&self, step: NewStep) -> Result<StepState, JobReport> {
        let name = step.name.clone();
        let failed = |error: &dyn std::fmt::Display| {
            JobReport::Failed(format!("cannot store the step {name:?}: {error}"))
        };
        let options = CallOptions::for_job(&self.node, self.timeout);
        let query = Query::Fenced(Action::Step(Box::new(step)), Arc::clone(&self.fence));
        // A transport may lose a frame and keep its session. Without a retry, the job would then
        // wait for its whole timeout. The interval doubles, so that a slow store can still reply.
        let mut interval = TIMEOUT;
        let reply = loop {
            let request =
                route::request(&self.node, self.kind.into(), &self.key, query.clone(), &options);
            let retry_at = self.node.runtime().now() + interval;
            // Most jobs wait for long, and the future of a call is large.
            match self.node.scheduler().until(retry_at, Box::pin(request)).await {
                Some(reply) => break reply.map_err(|error| failed(&error))?,
                None => interval *= 2,
            }
        };
        ordu_core::internal::decode_state(&reply).map_err(|error| failed(&error))
    }
}

impl State {
    /// Reserves a name, and returns the step that an earlier attempt has given this name.
    fn claim(&mut self, name: &str, is_write: bool) -> Result<Option<Earlier>, JobReport> {
        if let Some(mistake) = &self.mistake {
            return Err(JobReport::Failed(mistake.clone()));
        }
        if NAME_BYTES_MAX < name.len() {
            return Err(JobReport::Broken(format!(
                "the name of a step has {} bytes, over the limit of {NAME_BYTES_MAX}",
                name.len()
            )));
        }
        if self.used.contains(&name.to_owned()) {
            return Err(JobReport::Failed(format!(
                "it has two steps named {name:?}; in a loop, add the item or its index to the name"
            )));
        }
        match self.earlier.get(name) {
            Some(step) if step.is_write != is_write => {
                return Err(JobReport::Failed(format!(
                    "its step {name:?} was recorded by a release in which it {} a write to an \
                     entity; use another name for another sort of step",
                    if is_write { "was not" } else { "was" }
                )));
            }
            Some(_) => (),
            // Refuse it now, and not after its work is done.
            None if usize::from(STEPS_MAX) <= usize::from(self.next_number) + self.unnumbered
                || RESULT_BYTES_MAX < self.result_bytes =>
            {
                return Err(too_many(name));
            }
            None => (),
        }
        self.used.insert(name.to_owned());
        Ok(self.earlier.remove(name))
    }

    /// Returns the number for a new step with this result or these arguments.
    fn add(&mut self, name: &str, content: &[u8]) -> Result<u16, JobReport> {
        if STORED_BYTES_MAX < content.len() {
            return Err(JobReport::Broken(format!(
                "its step {name:?} has {} bytes, over the limit of {STORED_BYTES_MAX}; store large \
                 values elsewhere, and record their keys",
                content.len()
            )));
        }
        if RESULT_BYTES_MAX < self.result_bytes {
            return Err(too_many(name));
        }
        self.next_number += 1;
        Ok(self.next_number - 1)
    }
}

fn too_many(name: &str) -> JobReport {
    JobReport::Broken(format!(
        "its step {name:?} is over the limit of {STEPS_MAX} steps with {RESULT_BYTES_MAX} bytes of \
         results; split the work into several jobs"
    ))
}

impl RunningStep<'_> {
    /// Awaits the work of the step. If that work contains a step that parks, this one stops
    /// counting as running, because the two would otherwise wait for each other.
    pub(crate) async fn run<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> T {
        let journal = self.journal;
        poll_fn(|context| {
            let before = lock(&journal.state).parkings;
            let poll = work.as_mut().poll(context);
            if lock(&journal.state).parkings != before {
                self.uncount();
            }
            poll
        })
        .await
    }

    /// Encodes the result of the step.
    pub(crate) fn encode(&self, result: &dyn AnyData) -> Result<Blob, JobReport> {
        let node = &self.journal.node;
        let bytes = result.encode_after(Vec::new()).and_then(|bytes| {
            on_node(node, || result.codec().check_written(&bytes)).map(|()| bytes)
        });
        bytes.map(Blob::from).map_err(|error| {
            let name = self.name;
            JobReport::Broken(format!("cannot encode the result of its step {name:?}, of {error}"))
        })
    }

    /// Returns once the result is durable.
    pub(crate) async fn record(mut self, result: Blob) -> Result<(), JobReport> {
        let (journal, name) = (self.journal, self.name);
        // The work may have taken the mistake for a result.
        if let Some(report) = journal.mistake() {
            return Err(report);
        }
        self.keeps_name = true;
        let number = {
            let mut state = lock(&journal.state);
            state.unnumbered -= 1;
            state.result_bytes += result.len();
            state.add(name, &result)?
        };
        let work = StepWork::Done(result);
        journal.request(NewStep { job: journal.job, number, name: name.into(), work }).await?;
        Ok(())
    }

    fn uncount(&mut self) {
        if std::mem::take(&mut self.is_counted) {
            lock(&self.journal.state).running -= 1;
            self.journal.changed.notify_one();
        }
    }
}

impl Drop for RunningStep<'_> {
    fn drop(&mut self) {
        self.uncount();
        if !self.keeps_name {
            let mut state = lock(&self.journal.state);
            state.unnumbered -= 1;
            state.used.remove(self.name);
        }
    }
}
