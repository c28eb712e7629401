//! `Failed` means that the code has seen each step, and no effect vanishes with its entity.

use std::pin::pin;

use futures_util::future::{select, try_join};
use ordu::{JobEnd, JobOutcome};

use super::{Code, Release, SECOND, code, fail_until, refusal, request, write};
use crate::harness::pass;

/// Returns the unseen step that the outcome names, and the finished steps.
async fn doubt(release: &Release) -> (String, Vec<String>) {
    match release.outcome().await {
        Some(JobOutcome::InDoubt { cause: JobEnd::UnseenStep { step, .. }, steps, .. }) => {
            (step, steps.names().map(String::from).collect())
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn job_does_not_fail_over_an_unseen_write() {
    let release = Release::place(code!(|job| {
        try_join(write(job, "empty", 0), write(job, "full", 2)).await.map(drop)
    }))
    .await;
    pass(10).await;
    assert_eq!(doubt(&release).await, ("full".into(), vec!["empty".into(), "full".into()]));
    assert_eq!(release.order("full").cents().await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn added_check_does_not_strand_a_recorded_charge() {
    let release = Release::place(code!(|job| {
        write(job, "charge", 0).await?;
        Err("the carrier does not respond".into())
    }))
    .await;
    pass(10).await;
    let release = release.deploy(code!(|job| refusal(job, "check").await)).await;
    pass(60).await;
    assert_eq!(doubt(&release).await, ("charge".into(), vec!["charge".into(), "check".into()]));
}

#[tokio::test(start_paused = true)]
async fn step_that_was_dropped_in_any_attempt_leaves_a_doubt() {
    let release = Release::place(code!(|job| {
        select(pin!(request(job, "charge", 5)), pin!(job.sleep("patience", SECOND))).await;
        fail_until(job, 1)?;
        refusal(job, "label").await
    }))
    .await;
    pass(10).await;
    assert_eq!(doubt(&release).await, ("charge".into(), vec!["label".into()]));
    assert_eq!(release.requests(), ["charge", "label"]);
}

/// It has a step within a step, a dropped sleep, and a step that was dropped and then repeated.
#[tokio::test(start_paused = true)]
async fn saga_that_has_seen_all_its_steps_fails_plainly() {
    let release = Release::place(code!(|job| {
        job.step("pay", async |_| write(job, "wallet", 0).await).await?;
        select(pin!(request(job, "pack", 1)), pin!(job.sleep("patience", 5 * SECOND))).await;
        if tokio::time::timeout(SECOND, request(job, "weigh", 2)).await.is_err() {
            request(job, "weigh", 2).await?;
        }
        let label = refusal(job, "label").await;
        request(job, "refund", 0).await?;
        fail_until(job, 1).and(label)
    }))
    .await;
    pass(20).await;
    assert_eq!(release.outcome().await, Some(JobOutcome::Failed("label".into())));
}

/// Runs a job whose entity is deleted after 10 s. Returns the steps of the job if it stays.
async fn steps_after_deletion(code: Code, has_reply_method: bool) -> Option<Vec<String>> {
    let release = Release::start(code).await;
    let order = release.order("1");
    let place = if has_reply_method { order.place(u32::MAX) } else { order.place_without_reply() };
    place.await.unwrap();
    pass(10).await;
    order.as_handle().delete().await.unwrap();
    pass(120).await;

    let admin = release.node.admin().entities("order");
    let stuck = release.node.admin().stuck_calls();
    let job = admin.read("1").await.unwrap().calls.pop();
    assert_eq!(stuck.len(), usize::from(job.is_some()));
    let job = job?;
    assert!(stuck[0].cause.contains("its entity was deleted"), "{stuck:?}");
    let key = "1".try_into().unwrap();
    let steps = admin.steps(&key, job.job_id.unwrap()).await.unwrap();
    assert!(admin.restart_call("1", &job.id).await.is_err());
    assert_eq!(admin.discard_call("1", &job.id).await, Ok(true));
    pass(5).await;
    assert!(admin.read("1").await.unwrap().is_absent());
    assert_eq!(admin.steps(&key, job.job_id.unwrap()).await, Ok(vec![]));
    Some(steps.into_iter().filter(|step| !step.is_sleep).map(|step| step.name).collect())
}

#[tokio::test(start_paused = true)]
async fn deletion_hides_no_half_done_job() {
    let writes: Code = code!(|job| {
        write(job, "withdraw", 0).await?;
        job.sleep("check", 60 * SECOND).await;
        job.handle().add(0, 0).step("status").await
    });
    let reads: Code = code!(|job| {
        request(job, "withdraw", 60).await?;
        Ok(job.handle().cents().await.map(drop)?)
    });
    for has_reply_method in [false, true] {
        assert_eq!(
            steps_after_deletion(writes, has_reply_method).await.unwrap(),
            ["withdraw", "status"]
        );
        assert_eq!(steps_after_deletion(reads, has_reply_method).await.unwrap(), ["withdraw"]);
    }
    // The reply method would have refunded after either outcome.
    let fails: Code = code!(|job| {
        request(job, "withdraw", 60).await?;
        refusal(job, "label").await
    });
    let is_in_doubt: Code = code!(|job| {
        request(job, "withdraw", 60).await?;
        try_join(request(job, "pack", 5), refusal(job, "label")).await.map(drop)
    });
    for code in [fails, is_in_doubt] {
        assert_eq!(steps_after_deletion(code, true).await.unwrap(), ["withdraw", "label"]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_finishes_well_or_has_had_no_effect_leaves_nothing_after_a_deletion() {
    let finishes: Code = code!(|job| request(job, "withdraw", 60).await.map(drop));
    let stays_at_home: Code = code!(|job| {
        job.handle().add(1, 0).step("begun").await?;
        job.sleep("check", 60 * SECOND).await;
        job.handle().add(1, 0).step("status").await
    });
    for (code, has_reply_method) in
        [finishes, stays_at_home].into_iter().flat_map(|code| [(code, false), (code, true)])
    {
        assert_eq!(steps_after_deletion(code, has_reply_method).await, None);
    }
}
