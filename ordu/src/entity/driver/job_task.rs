//! The task of one attempt of a job, and the signals that the machine gives it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::{Name, Time};
use ordu_shards::{
    AttemptId, EntityId, Input, JobAttempt, JobReport, JobRun, JobVerdict, StepState,
};
use tokio::select;
use tokio::sync::{Notify, SetOnce};
use tracing::Instrument;

use crate::entity::api::job::{JobNotices, JobScope};
use crate::entity::call::fence::JobFence;
use crate::entity::call::route;
use crate::entity::call::steps::Steps;
use crate::entity::driver::ShardDriver;
use crate::entity::execution::job::error_of;
use crate::entity::execution::kind::EntityKind;
use crate::telemetry::drops::Dropped;
use crate::telemetry::log_limiter::counted;
use crate::telemetry::spans;
use crate::util::locks::lock;
use crate::util::panics::{Contained, catch_future};
use crate::util::text::shortened;

/// The backoff before a report is retried.
const REPORT_BACKOFF: Duration = Duration::from_millis(100);

/// A running attempt is listed as stuck once it has made no progress for this long.
const QUIET: Duration = Duration::from_secs(10);

/// Why an entity refuses the calls of an attempt.
const REFUSED: &str = "its entity was deleted, or has started another attempt";

pub(super) struct JobTask {
    attempt: JobAttempt,
    kind: Arc<EntityKind>,
    key: Name,
    /// `None` if the attempt is withdrawn.
    run: Option<Box<JobRun>>,
    signals: Arc<JobSignals>,
}

pub(super) struct JobSignals {
    /// The job is cancelled, or too late.
    stop: SetOnce<()>,
    check: Notify,
    fence: Arc<JobFence>,
    progressed_at: Mutex<Time>,
}

/// Ends the steps of an attempt, however that attempt ends.
struct EndsSteps(Arc<Steps>);

impl Drop for EndsSteps {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl JobSignals {
    pub(super) fn stop(&self) {
        self.stop.set(()).ok();
    }

    pub(super) fn check(&self) {
        self.check.notify_one();
    }

    pub(super) fn end_write(&self, number: u16, state: StepState) {
        self.fence.end_write(number, state);
    }

    /// Returns whether the attempt may be hanging.
    pub(super) fn is_quiet(&self, now: Time) -> bool {
        !self.fence.is_waiting() && QUIET < now.since(*lock(&self.progressed_at))
    }
}

impl JobTask {
    pub(super) fn new(
        driver: &ShardDriver,
        attempt: JobAttempt,
        entity: &EntityId,
        run: Option<Box<JobRun>>,
    ) -> Self {
        let kind = driver.kind(entity.shard.kind());
        let kind = Arc::clone(kind.expect("the node has the kind of each shard"));
        let key = Name::new(entity.key.bytes().clone()).expect("the machine checks each key");
        let signals = Arc::new(JobSignals {
            stop: SetOnce::new(),
            check: Notify::new(),
            fence: Arc::new(JobFence::new(attempt.clone())),
            progressed_at: Mutex::new(driver.node.runtime().now()),
        });
        Self { attempt, kind, key, run, signals }
    }

    pub(super) fn id(&self) -> AttemptId {
        self.attempt.id
    }

    pub(super) fn signals(&self) -> Arc<JobSignals> {
        Arc::clone(&self.signals)
    }

    /// The task ends with its node. The next owner of the shard then begins another attempt.
    pub(super) fn spawn(mut self, driver: &Arc<ShardDriver>) {
        let driver = Arc::clone(driver);
        Arc::clone(driver.node.runtime()).spawn(Box::pin(async move {
            let attempt = async {
                let report = match self.run.take() {
                    Some(run) => self.traced_attempt(&driver, *run).await,
                    None => JobReport::Withdrawn,
                };
                self.report_surely(&driver, report).await;
                driver.handle(Input::JobEnded(self.id()));
            };
            driver.node.until_stopped(attempt).await;
        }));
    }

    async fn traced_attempt(&self, driver: &ShardDriver, run: JobRun) -> JobReport {
        let span =
            spans::job(self.kind.name(), &self.key, &run.call.method, run.attempt, run.call.trace);
        let report = self.attempt(driver, run).instrument(span.clone()).await;
        if let Some(error) = error_of(&report) {
            spans::fail(&span, &error);
        }
        report
    }

    async fn attempt(&self, driver: &ShardDriver, mut run: JobRun) -> JobReport {
        let node = &driver.node;
        let runtime = node.runtime();
        let grace = run.grace;
        let job = run.name.clone();
        let fence = &self.signals.fence;
        let steps = Steps::new(node, (self.kind.name(), &self.key), &mut run, Arc::clone(fence));
        let steps = EndsSteps(Arc::new(steps));
        let timeout = run.timeout;
        let notices = Arc::new(JobNotices::default());
        let mut code = Contained::new(self.kind.run_job()(JobScope {
            node: node.clone(),
            kind: Arc::clone(self.kind.methods()),
            key: self.key.clone(),
            run,
            fence: Arc::clone(fence),
            steps: Arc::clone(&steps.0),
            notices: Arc::clone(&notices),
        }));
        let cancellation = async {
            self.signals.stop.wait().await;
            steps.0.cancel();
            notices.cancel();
            runtime.sleep_until(runtime.now() + grace).await;
        };
        let leave = async {
            let end = *driver.jobs_end.wait().await;
            notices.leave();
            runtime.sleep_until(end).await;
        };
        let stall = async {
            // A step that the job no longer polls can keep a parked one waiting, even on purpose.
            while node.scheduler().until(runtime.now() + timeout, fence.progress()).await.is_some()
                || fence.is_waiting() && steps.0.parked_report().is_none()
            {
                *lock(&self.signals.progressed_at) = runtime.now();
            }
            steps.0.parked_report().unwrap_or_else(|| JobReport::Failed(format!(
                "it made no progress for {timeout:?}; if it needs longer, call `job.progress()` \
                 or set `attempt_timeout`"
            )))
        };
        let (report, cause) = select! {
            biased;
            () = fence.refused() => (JobReport::Obsolete, REFUSED),
            end = catch_future(&mut *code) => {
                let panicked = |text| JobReport::Failed(shortened(&format!("it panicked: {text}")));
                let end = end.unwrap_or_else(panicked);
                // The code can return at once after a refused call, and that result must not count.
                if !fence.is_refused() {
                    return self.judge(driver, &job, end, notices.has_any());
                }
                (JobReport::Obsolete, REFUSED)
            }
            () = self.superseded(driver) => (JobReport::Stopped, "another attempt has begun"),
            report = stall => {
                return self.judge(driver, &job, report, notices.has_any());
            }
            () = cancellation => (JobReport::Stopped, "it did not end within its grace period"),
            () = leave => (JobReport::Stopped, "its node shut down before it finished"),
        };
        node.reporter().record_drop(Dropped::Task, self.kind.name(), &self.key, &cause, 1);
        report
    }

    /// An error does not count as a failure if the attempt was asked to stop.
    fn judge(
        &self,
        driver: &ShardDriver,
        job: &str,
        report: JobReport,
        is_stopping: bool,
    ) -> JobReport {
        if is_stopping && matches!(report, JobReport::Failed(_)) {
            return JobReport::Stopped;
        }
        if let Some(error) = error_of(&report) {
            let limiter = driver.node.reporter().log_limiter();
            let kind = self.kind.name();
            let key = &self.key;
            counted!(limiter, warn, "an attempt of a job has failed", kind, key = %key, job, error);
        }
        report
    }

    /// Asks the entity whenever the machine wants that. Completes if the attempt must end at once.
    async fn superseded(&self, driver: &ShardDriver) {
        loop {
            self.signals.check.notified().await;
            match self.report_surely(driver, JobReport::Running).await {
                JobVerdict::Superseded => return,
                JobVerdict::Stop => self.signals.stop(),
                JobVerdict::Continue => (),
            }
        }
    }

    /// The entity waits for the last report while the node is up, so the task never gives up.
    async fn report_surely(&self, driver: &ShardDriver, report: JobReport) -> JobVerdict {
        let runtime = driver.node.runtime();
        loop {
            if let Some(verdict) = self.report(driver, report.clone()).await {
                return verdict;
            }
            runtime.sleep_until(runtime.now() + REPORT_BACKOFF).await;
        }
    }

    async fn report(&self, driver: &ShardDriver, report: JobReport) -> Option<JobVerdict> {
        // Most jobs wait for long, and the future of a call is large.
        Box::pin(route::report(
            &driver.node,
            self.kind.name(),
            &self.key,
            self.attempt.clone(),
            report,
        ))
        .await
    }
}
