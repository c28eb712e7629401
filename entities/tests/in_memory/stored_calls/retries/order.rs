//! A race has the same winner in every attempt.

use std::pin::pin;

use futures_util::future::{Either, join, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use ordu::{Job, JobOutcome, JobResult};

use super::{Code, Order, Release, SECOND, code, fail_until, request, write};
use crate::harness::pass;

/// Books the `winner`, and then needs three attempts.
async fn book(job: &Job<Order>, winner: String) -> JobResult<()> {
    request(job, &format!("book {winner}"), 0).await?;
    fail_until(job, 2)
}

async fn requests_of(code: Code) -> Vec<String> {
    let release = Release::place(code).await;
    pass(60).await;
    assert_eq!(release.outcome().await, Some(JobOutcome::Done(())));
    release.requests()
}

#[tokio::test(start_paused = true)]
async fn retry_keeps_the_first_of_several_answers() {
    let requests = requests_of(code!(|job| {
        let couriers = [("van", 3), ("ship", 4), ("bike", 1), ("cart", 2)];
        let offers =
            FuturesUnordered::from_iter(couriers.map(|(name, takes)| request(job, name, takes)));
        let order = Vec::from_iter(offers.collect::<Vec<_>>().await.into_iter().flatten());
        book(job, order.join(" ")).await
    }));
    assert_eq!(requests.await[4..], ["book bike cart van ship"]);
}

#[tokio::test(start_paused = true)]
async fn loser_of_a_select_does_not_begin_again() {
    let requests = requests_of(code!(|job| {
        let winner = tokio::select! {
            biased;
            van = request(job, "van", 3) => van?,
            bike = request(job, "bike", 1) => bike?,
        };
        book(job, winner).await
    }));
    assert_eq!(requests.await, ["van", "bike", "book bike"]);
}

/// Both records are in one commit, and the code polls the later one first.
#[tokio::test(start_paused = true)]
async fn steps_that_finish_together_are_received_in_the_order_of_their_records() {
    let requests = requests_of(code!(|job| {
        let mut van = pin!(job.step("van", async |_| Ok("van".to_owned())));
        let mut bike = pin!(job.step("bike", async |_| Ok("bike".to_owned())));
        assert!(bike.as_mut().now_or_never().is_none() && van.as_mut().now_or_never().is_none());
        job.delay(SECOND).await;
        let (first, second) = select(van, bike).await.factor_first();
        book(job, format!("{} {}", first?, second.await?)).await
    }));
    assert_eq!(requests.await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn writes_keep_their_order_among_each_other_and_among_steps() {
    let requests = requests_of(code!(|job| {
        let offers = FuturesUnordered::from_iter([
            write(job, "van", 4).boxed(),
            request(job, "cart", 2).boxed(),
            write(job, "bike", 1).boxed(),
        ]);
        let order = Vec::from_iter(offers.collect::<Vec<_>>().await.into_iter().flatten());
        book(job, order.join(" ")).await
    }));
    assert_eq!(requests.await, ["cart", "book bike cart van"]);
}

#[tokio::test(start_paused = true)]
async fn sleep_that_has_ended_since_still_loses_and_one_that_has_won_still_wins() {
    async fn race(job: &Job<Order>, name: &str, seconds: u32) -> String {
        let patience = pin!(job.sleep(format!("wait for {name}"), 2 * SECOND));
        match select(pin!(request(job, name, seconds)), patience).await {
            Either::Left((_, patience)) => (name, patience.await).0.into(),
            Either::Right(((), answer)) => ("nobody", answer.await).0.into(),
        }
    }
    let requests = requests_of(code!(|job| {
        let winners = [race(job, "bike", 1).await, race(job, "van", 3).await];
        book(job, winners.join(" ")).await
    }));
    assert_eq!(requests.await, ["bike", "van", "book bike nobody"]);
}

#[tokio::test(start_paused = true)]
async fn release_that_skips_a_step_or_stops_polling_it_does_not_wait_for_it() {
    let next_releases: [Code; 2] = [
        code!(|job| request(job, "van", 3).await.map(drop)),
        code!(|job| {
            let mut bike = pin!(request(job, "bike", 1));
            assert!(bike.as_mut().now_or_never().is_none());
            request(job, "van", 3).await.map(drop)
        }),
    ];
    for next in next_releases {
        let release = Release::place(code!(|job| {
            drop(join(request(job, "van", 3), request(job, "bike", 1)).await);
            Err("a release follows".into())
        }))
        .await;
        pass(5).await;
        let release = release.deploy(next).await;
        pass(30).await;
        assert_eq!(release.outcome().await, Some(JobOutcome::Done(())));
        assert_eq!(release.requests(), ["van", "bike"]);
    }
}

#[tokio::test(start_paused = true)]
async fn code_that_never_comes_to_rest_still_gets_its_results() {
    let requests = requests_of(code!(|job| {
        let busy = std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            std::task::Poll::<()>::Pending
        });
        job.step("bike", async |_| Ok(())).await?;
        if job.attempt() == 1 {
            job.step("van", async |_| Ok(())).await?;
        } else {
            select(busy, pin!(job.step("van", async |_| JobResult::<_>::Ok(())))).await;
        }
        book(job, "van".into()).await
    }));
    assert_eq!(requests.await, ["book van"]);
}
