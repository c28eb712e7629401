//! What `max_attempts` counts, and what a cancellation still lets happen.

use ordu::{JobEnd, JobOutcome};

use super::{Code, Release, SECOND, code, fail_until, request, send, write};
use crate::harness::pass;

async fn end_with_limit(max_attempts: u32, code: Code) -> (Option<JobEnd>, usize) {
    let release = Release::start(code).await;
    release.order("1").place(max_attempts).await.unwrap();
    pass(300).await;
    let end = match release.outcome().await {
        Some(JobOutcome::Done(())) => None,
        Some(JobOutcome::InDoubt { cause, .. }) => Some(cause),
        other => panic!("{other:?}"),
    };
    (end, release.requests().len())
}

#[tokio::test(start_paused = true)]
async fn job_that_makes_progress_keeps_its_attempts() {
    let each_page_fails_twice: Code = code!(|job| {
        for page in 1..=5 {
            job.step(format!("page {page}"), async |_| fail_until(job, 2 * page)).await?;
        }
        Ok(())
    });
    assert_eq!(end_with_limit(3, each_page_fails_twice).await.0, None);
    assert!(end_with_limit(2, each_page_fails_twice).await.0.is_some());
}

#[tokio::test(start_paused = true)]
async fn attempt_that_finishes_a_step_counts_and_a_sleep_is_no_progress() {
    let code: Code = code!(|job| {
        write(job, "charge", 0).await?;
        job.sleep(format!("backoff {}", job.attempt()), SECOND).await;
        send(job, "label", 0).await?;
        fail_until(job, u32::MAX)
    });
    for limit in [1, 3] {
        let end = Some(JobEnd::OutOfAttempts { error: "connection reset".into() });
        assert_eq!(end_with_limit(limit, code).await, (end, limit as usize));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_job_finishes_its_step_and_begins_no_other() {
    let requests: Code = code!(|job| {
        request(job, "check", 2).await?;
        request(job, "charge", 2).await.map(drop)
    });
    let writes: Code = code!(|job| {
        request(job, "check", 2).await?;
        write(job, "charge", 0).await.map(drop)
    });
    let has_no_further_step: Code = code!(|job| request(job, "check", 2).await.map(drop));
    for (code, is_done) in [(requests, false), (writes, false), (has_no_further_step, true)] {
        let release = Release::place(code).await;
        pass(1).await;
        release.order("1").cancel().await.unwrap();
        // That is less than the grace period.
        pass(2).await;
        match release.outcome().await {
            Some(JobOutcome::Done(())) if is_done => (),
            Some(JobOutcome::InDoubt { cause: JobEnd::Cancelled, steps, .. }) if !is_done => {
                assert!(steps.names().eq(["check"]));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(release.requests(), ["check"]);
        assert_eq!(release.order("charge").cents().await, Ok(0));
    }
}
