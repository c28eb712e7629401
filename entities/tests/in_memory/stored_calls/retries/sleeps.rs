//! A sleep ends at the same time in every attempt.

use ordu::JobOutcome;
use tokio::time::timeout;

use super::{Code, Release, SECOND, code, fail_until, request, send};
use crate::harness::pass;
use crate::stored_calls::HOUR;

#[tokio::test(start_paused = true)]
async fn retry_does_not_sleep_through_the_past_again() {
    let release = Release::place(code!(|job| {
        for round in 0..100 {
            request(job, &format!("poll {round}"), 0).await?;
            job.sleep(format!("wait {round}"), 30 * SECOND).await;
        }
        fail_until(job, 2)
    }))
    .await;
    pass(2_995).await;
    assert_eq!((release.outcome().await, release.node.health().await.findings().len()), (None, 0));
    pass(15).await;
    assert_eq!(release.outcome().await, Some(JobOutcome::Done(())));
    assert_eq!(release.requests().len(), 100);
}

#[tokio::test(start_paused = true)]
async fn sleep_that_is_longer_than_the_time_between_deploys_ends_on_time() {
    let code: Code = code!(|job| {
        job.sleep("cooling off", HOUR).await;
        Ok(())
    });
    let mut release = Release::place(code).await;
    let began = tokio::time::Instant::now();
    for _ in 0..5 {
        pass(600).await;
        release = release.deploy(code).await;
    }
    tokio::time::sleep_until(began + HOUR - 5 * SECOND).await;
    assert_eq!(release.outcome().await, None);
    pass(10).await;
    assert_eq!(release.outcome().await, Some(JobOutcome::Done(())));
}

#[tokio::test(start_paused = true)]
async fn dropped_sleep_continues_under_its_name_and_a_delay_begins_anew() {
    let release = Release::place(code!(|job| {
        let rest = || job.sleep("rest", 20 * SECOND);
        if timeout(10 * SECOND, rest()).await.is_err() {
            rest().await;
        }
        job.delay(100 * SECOND).await;
        send(job, "awake", 0).await?;
        fail_until(job, 1)
    }))
    .await;
    for (seconds, requests) in [(119, 0), (2, 1), (95, 1), (10, 2)] {
        pass(seconds).await;
        assert_eq!(release.requests().len(), requests);
    }
}
