//! Runs the code of a job for one attempt.

use std::pin::pin;
use std::sync::Arc;

use ordu_core::transport::BoxFuture;
use ordu_shards::{JobReport, REPLY_BYTES_MAX};

use crate::encoding::message::{AnyData, Message};
use crate::entity::api::Entity;
use crate::entity::api::job::{Job, JobScope};
use crate::entity::execution::turn::shortened;
use crate::instance::current::{Aside, Caller, run_as};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::telemetry::observer::{Activity, Fact};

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
            JobReport::Failed(error) | JobReport::Refused(error) | JobReport::Broken(error) => {
                watch.note(|| Fact::Returned(Err(error.clone())));
            }
            JobReport::Running | JobReport::Stopped | JobReport::Withdrawn => (),
        }
        report
    })
}

fn attempt<E: Entity>(scope: JobScope) -> BoxFuture<JobReport> {
    Box::pin(async move {
        let message = Message::Encoded(scope.run.call.message.clone().into());
        let caller = Caller::aside(Aside::Job(Arc::default()));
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
        match run_as(caller, pin!(attempt)).await {
            Ok(outcome) => encode_outcome(job.node(), &*outcome),
            Err(reason) => JobReport::Failed(shortened(&reason)),
        }
    })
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
