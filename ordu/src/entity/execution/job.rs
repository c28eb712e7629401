//! Runs the code of a job for one attempt.

use std::pin::pin;
use std::sync::Arc;

use ordu_core::Blob;
use ordu_core::transport::BoxFuture;
use ordu_shards::{FinalError, JobEnd, JobReport, REPLY_BYTES_MAX};
use tokio::select;

use crate::encoding::message::{AnyData, Message};
use crate::encoding::parts::{NIL, Parts, describe, split};
use crate::entity::api::Entity;
use crate::entity::api::job::{AnyOutcome, Job, JobScope};
use crate::entity::call::job_error::JobResult;
use crate::entity::call::steps::Steps;
use crate::entity::redaction::arguments::ArgumentMarks;
use crate::entity::redaction::marker::without_secrets;
use crate::instance::current::{Aside, Caller, run_as};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::telemetry::observer::{Activity, Fact};
use crate::util::text::shortened;

/// The largest result. It leaves room in a request for the key of its entity.
const RESULT_BYTES_MAX: usize = REPLY_BYTES_MAX - 2_048;

/// [`run`] for one type.
pub(crate) type JobFn = fn(JobScope) -> BoxFuture<JobReport>;

pub(crate) fn run<E: Entity>(scope: JobScope) -> BoxFuture<JobReport> {
    if scope.node.observer().is_some() {
        run_observed(scope, attempt::<E>, E::KIND)
    } else {
        attempt::<E>(scope)
    }
}

fn run_observed(scope: JobScope, attempt: JobFn, kind: &str) -> BoxFuture<JobReport> {
    let watch = scope.node.watch(|| {
        Some(Activity::Attempt {
            entity: (kind.to_owned(), scope.key.clone()),
            job: scope.run.id.to_string(),
            number: scope.run.attempt,
            message: scope.run.call.message.clone(),
        })
    });
    let attempt = watch.around(attempt(scope));
    Box::pin(async move {
        let report = attempt.await;
        if let JobReport::Finished(result) | JobReport::FinishedWithError(result) = &report {
            watch.note(|| Fact::Returned(Ok(result.clone())));
        } else if let JobReport::Postponed(_, reason) = &report {
            watch.note(|| Fact::Returned(Err(reason.clone())));
        } else if let Some(error) = error_of(&report) {
            watch.note(|| Fact::Returned(Err(error)));
        }
        report
    })
}

fn attempt<E: Entity>(scope: JobScope) -> BoxFuture<JobReport> {
    Box::pin(async move {
        let message = Message::Encoded(scope.run.call.message.clone().into());
        let steps = Arc::clone(&scope.steps);
        let has_reply_method = scope.run.has_reply_method;
        let caller = Caller::aside(Aside::Job(Arc::clone(&steps) as _));
        let (name, offset) = message.header().map_or(("", 0), |((_, name), at)| (name, at));
        let Some(handler) = E::JOBS.iter().find(|handler| handler.name == name) else {
            return JobReport::Refused(format!("this release has no job {name:?}"));
        };
        let job = Job::<E>::new(scope);
        let attempt = match (handler.begin)(message.into_arguments(offset), &job) {
            Ok(attempt) => attempt,
            Err(error) => {
                let known = handler.arguments.field_names();
                let error = ArgumentMarks { marked: handler.redacted, known }.redact(error);
                let what = format!("the arguments for the job {:?}: {error}", handler.name);
                let what = job.node().record_undecodable(what);
                return JobReport::Refused(format!("cannot decode {what}"));
            }
        };
        let mut driver = steps.driver();
        let result = {
            let mut attempt = attempt;
            let running = pin!(driver.run(attempt.as_mut()));
            // The code goes first, so that a step which follows another keeps the attempt running.
            select! {
                biased;
                result = run_as(caller, running) => result,
                report = steps.interruption() => return report,
            }
        };
        match result {
            Ok(result) => {
                driver.finish().await;
                conclude(job.node(), &steps, result, has_reply_method)
            }
            Err(error) => JobReport::Failed(error),
        }
    })
}

/// Returns what an attempt reports after its code has returned.
fn conclude(
    node: &Node,
    steps: &Steps,
    result: JobResult<AnyOutcome, AnyOutcome>,
    has_reply_method: bool,
) -> JobReport {
    match result.map_err(|error| error.into_final("")) {
        Err(Err(retry)) => steps.mistake().unwrap_or(retry),
        Ok(outcome) => steps.mistake().unwrap_or_else(|| match has_reply_method {
            true => encode_outcome(node, &*outcome, JobReport::Finished),
            false => JobReport::Finished(Blob::default()),
        }),
        Err(Ok(failure)) => match (steps.mistake_before_failure(), steps.unseen()) {
            (Some(report), _) => report,
            (None, None) if has_reply_method => {
                encode_outcome(node, &*failure, JobReport::FinishedWithError)
            }
            (None, unseen) => give_up(steps, &*failure, unseen),
        },
    }
}

/// Reports a [`JobOutcome::Failed`](crate::JobOutcome::Failed) that the entity does not get. Its
/// error need not have `Display`, so the text comes from its encoding.
fn give_up(steps: &Steps, failure: &dyn AnyData, unseen: Option<String>) -> JobReport {
    let bytes = failure.encode_after(Vec::new()).unwrap_or_default();
    let encoded = match split(&bytes) {
        Parts::Map(variant) => variant.first().map_or(NIL, |(_, error)| *error),
        Parts::List(_) | Parts::Scalar => NIL,
    };
    let error = shortened(&describe(&without_secrets(encoded)));
    let cause = match unseen {
        Some(step) => JobEnd::UnseenStep { step, error },
        None => JobEnd::Broken { reason: format!("it has failed: {error}") },
    };
    JobReport::GaveUp(Box::new(FinalError { cause, rerun: steps.rerun(encoded) }))
}

/// Returns the text for logs and spans if `report` is about a failure.
pub(crate) fn error_of(report: &JobReport) -> Option<String> {
    match report {
        JobReport::Failed(error) | JobReport::Refused(error) | JobReport::Broken(error) => {
            Some(error.clone())
        }
        JobReport::GaveUp(error) => Some(error.cause.to_string()),
        JobReport::Running
        | JobReport::Finished(_)
        | JobReport::FinishedWithError(_)
        | JobReport::Postponed(..)
        | JobReport::Stopped
        | JobReport::Withdrawn
        | JobReport::Obsolete => None,
    }
}

fn encode_outcome(node: &Node, outcome: &dyn AnyData, report: fn(Blob) -> JobReport) -> JobReport {
    let check =
        |bytes: Vec<u8>| on_node(node, || outcome.codec().check_written(&bytes)).map(|()| bytes);
    match outcome.encode_after(Vec::new()).and_then(check) {
        Ok(bytes) if bytes.len() <= RESULT_BYTES_MAX => report(bytes.into()),
        Ok(bytes) => JobReport::Broken(format!(
            "its result has {} bytes, over the limit of {RESULT_BYTES_MAX}; let the job store it \
             in parts",
            bytes.len()
        )),
        Err(error) => JobReport::Broken(format!("cannot encode its result, of {error}")),
    }
}
