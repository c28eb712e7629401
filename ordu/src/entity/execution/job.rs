//! Runs the code of a job for one attempt.

use std::pin::pin;
use std::sync::Arc;

use ordu_core::Blob;
use ordu_core::transport::BoxFuture;
use ordu_shards::{JobReport, REPLY_BYTES_MAX};
use tokio::select;

use crate::encoding::message::{AnyData, Message};
use crate::encoding::parts::{Parts, describe, split};
use crate::entity::api::Entity;
use crate::entity::api::job::{Job, JobScope};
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
        match &report {
            JobReport::Finished(result) => watch.note(|| Fact::Returned(Ok(result.clone()))),
            JobReport::Failed(error)
            | JobReport::Postponed(_, error)
            | JobReport::Refused(error)
            | JobReport::Broken(error) => {
                watch.note(|| Fact::Returned(Err(error.clone())));
            }
            JobReport::Running
            | JobReport::Stopped
            | JobReport::Obsolete
            | JobReport::Withdrawn => (),
        }
        report
    })
}

fn attempt<E: Entity>(scope: JobScope) -> BoxFuture<JobReport> {
    Box::pin(async move {
        let message = Message::Encoded(scope.run.call.message.clone().into());
        let journal = Arc::clone(&scope.journal);
        let has_reply_method = scope.run.has_reply_method;
        let caller = Caller::aside(Aside::Job(Arc::clone(&journal) as _));
        let (name, offset) = message.header().map_or(("", 0), |((_, name), at)| (name, at));
        let Some(handler) = E::JOBS.iter().find(|handler| handler.name == name) else {
            return JobReport::Refused(format!("this release has no job {name:?}"));
        };
        let job = Job::<E>::new(scope);
        let checked =
            on_node(job.node(), || handler.arguments.check_read(&message.bytes()[offset..]));
        let attempt =
            match checked.and_then(|()| (handler.begin)(message.into_arguments(offset), &job)) {
                Ok(attempt) => attempt,
                Err(error) => {
                    let what = format!("the arguments for the job {:?}: {error}", handler.name);
                    let what = job.node().record_undecodable(what);
                    return JobReport::Refused(format!("cannot decode {what}"));
                }
            };
        let attempt = pin!(attempt);
        // The code goes first, so that a step which follows another keeps the attempt running.
        let result = select! {
            biased;
            result = run_as(caller, attempt) => result,
            report = journal.interruption() => return report,
        };
        if let Some(report) = journal.mistake() {
            return report;
        }
        match result.map_err(|error| error.into_final("")) {
            Err(Err(report)) => report,
            Ok(outcome) | Err(Ok(outcome)) if has_reply_method => {
                encode_outcome(job.node(), &*outcome)
            }
            Ok(_) => JobReport::Finished(Blob::default()),
            Err(Ok(failure)) => JobReport::Broken(shortened(&describe_failure(&*failure))),
        }
    })
}

/// Describes a [`JobOutcome::Failed`](crate::JobOutcome::Failed), whose error need not have
/// `Display`.
fn describe_failure(outcome: &dyn AnyData) -> String {
    let bytes = outcome.encode_after(Vec::new()).unwrap_or_default();
    let Parts::Map(variant) = split(&bytes) else { return "it has failed".into() };
    format!(
        "it has failed: {}",
        String::from_iter(variant.iter().map(|(_, error)| describe(error)))
    )
}

fn encode_outcome(node: &Node, outcome: &dyn AnyData) -> JobReport {
    let check =
        |bytes: Vec<u8>| on_node(node, || outcome.codec().check_written(&bytes)).map(|()| bytes);
    match outcome.encode_after(Vec::new()).and_then(check) {
        Ok(bytes) if bytes.len() <= RESULT_BYTES_MAX => JobReport::Finished(bytes.into()),
        Ok(bytes) => JobReport::Broken(format!(
            "its result has {} bytes, over the limit of {RESULT_BYTES_MAX}; let the job store it \
             in parts",
            bytes.len()
        )),
        Err(error) => JobReport::Broken(format!("cannot encode its result, of {error}")),
    }
}
