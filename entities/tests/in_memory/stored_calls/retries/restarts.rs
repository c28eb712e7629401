//! An operator restarts a job that has failed for good.

use futures_util::future::join;
use ordu::admin::EntityAdminError;
use ordu::{Job, JobError, JobResult};

use super::{Code, Order, Release, code, refusal, request, send};
use crate::harness::pass;

/// The carrier refuses the first request, because of a wrong setting.
async fn label(job: &Job<Order>) -> JobResult<()> {
    job.step("label", async |_| {
        send(job, "label", 0).await?;
        let requests = job.env().requests.lock().unwrap();
        match requests.iter().filter(|request| *request == "label").count() {
            1 => Err(JobError::Final("unknown sender".into())),
            _ => Ok(()),
        }
    })
    .await
}

/// Returns the requests that the restart causes. The job must succeed with them.
async fn restart(code: Code) -> Result<Vec<String>, EntityAdminError> {
    let release = Release::start(code).await;
    release.order("1").place_without_reply().await.unwrap();
    pass(60).await;
    let before = release.requests().len();
    let admin = release.node.admin();
    let call = admin.stuck_calls().remove(0);
    assert!(admin.entities("order").restart_call(call.key, &call.id).await?);
    pass(60).await;
    assert_eq!(admin.stuck_calls(), []);
    Ok(release.requests().split_off(before))
}

#[tokio::test(start_paused = true)]
async fn restart_runs_the_failed_step_and_no_other() {
    let jobs: [Code; 4] = [
        code!(|job| request(job, "charge", 0).await.and(label(job).await)),
        // The job lives with the first error, and rewords the second.
        code!(|job| {
            refusal(job, "gift wrap").await.ok();
            label(job).await.map_err(|error| error.map_final(|text| format!("no label: {text}")))
        }),
        code!(|job| {
            let later = async { request(job, "pack", 1).await.ok() };
            join(later, label(job)).await.1
        }),
        code!(|job| {
            job.step("ship", async |_| request(job, "pack", 0).await.and(label(job).await)).await
        }),
    ];
    for code in jobs {
        assert_eq!(restart(code).await.unwrap(), ["label"]);
    }
}

#[tokio::test(start_paused = true)]
async fn restart_is_refused_if_the_job_may_have_compensated() {
    let jobs: [Code; 2] = [
        code!(|job| {
            let label = label(job).await.map_err(|error| error.map_final(|_| "no label".into()));
            request(job, "refund", 0).await.and(label)
        }),
        code!(|job| {
            let label = label(job).await;
            refusal(job, "refund").await.ok();
            label
        }),
    ];
    for code in jobs {
        let error = restart(code).await.unwrap_err().to_string();
        assert!(error.contains("after the error of its step \"label\""), "{error}");
    }
}
