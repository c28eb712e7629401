//! An approval with reminders and a deadline.
//!
//! A manager must approve a purchase. They get a reminder every two days, and the request expires
//! after five. Whatever happens, it ends with one verdict.
//!
//! Waiting for a person is work for an entity and its timers, which need no memory or task in the
//! meantime. Only the emails are jobs. If all nodes are down for days, the timers fire afterwards,
//! and the manager gets one reminder, however many were missed.
//!
//! ```sh
//! cargo run -p entity-recipes -- approval
//! ```
//!
//! ```text
//! laptop: please decide
//! laptop: reminder
//! laptop: Approved
//! yacht: please decide
//! yacht: reminder
//! yacht: reminder
//! yacht: Expired
//! a late approval returns Expired
//! ```

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobResult, Turn};
use serde::{Deserialize, Serialize};

type BoxError = Box<dyn Error + Send + Sync>;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[async_trait]
trait Mailer: Send + Sync {
    /// Sends only one email per `id`, even if the request is retried.
    async fn send(&self, id: JobId, text: String) -> Result<(), BoxError>;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Pending,
    Approved,
    Rejected,
    Expired,
}

#[derive(Default, Serialize, Deserialize)]
struct Request {
    status: Status,
}

#[ordu::entity(kind = "request", env = Box<dyn Mailer>)]
impl Request {
    fn submit(&mut self, interval: Duration, limit: Duration, cx: &mut Turn<Self>) {
        if self.status == Status::New {
            self.status = Status::Pending;
            cx.start_job("ask", cx.handle().mail("please decide".into()), None);
            cx.set_periodic_timer("remind", interval, cx.handle().remind());
            cx.set_timer("expire", limit, cx.handle().decide(Status::Expired));
        }
    }

    fn remind(&mut self, cx: &mut Turn<Self>) {
        // If the previous email is still being retried, this one replaces it.
        cx.cancel_job("ask");
        cx.start_job("ask", cx.handle().mail("reminder".into()), None);
    }

    /// The first verdict wins. Returns the status that holds.
    ///
    /// If a decision must win against the deadline even when both wait through an outage, send it
    /// as a message. Messages keep their order with timers, and direct calls do not.
    fn decide(&mut self, verdict: Status, cx: &mut Turn<Self>) -> Status {
        if self.status == Status::Pending {
            self.status = verdict;
            cx.cancel_timer("remind");
            cx.cancel_timer("expire");
            // A reminder that is already in flight can still arrive after the verdict.
            cx.cancel_job("ask");
            cx.start_job("tell", cx.handle().mail(format!("{verdict:?}")), None);
        }
        self.status
    }

    #[ordu(job)]
    async fn mail(text: String, job: &Job<Self>) -> JobResult<()> {
        Ok(job.env().send(job.id(), format!("{}: {text}", job.key())).await?)
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    // A test node can skip the days. Your service uses `Node::builder`.
    let builder = ordu::test::node().store(MemoryStore::new()).shards(1);
    let node = builder.entity::<Request>(Box::new(Terminal)).start().await?;

    let laptop = node.entity::<Request>("laptop");
    laptop.submit(2 * DAY, 5 * DAY).await?;
    ordu::test::advance(&node, 3 * DAY).await;
    laptop.decide(Status::Approved).await?;
    ordu::test::advance(&node, DAY).await;

    let yacht = node.entity::<Request>("yacht");
    yacht.submit(2 * DAY, 5 * DAY).await?;
    ordu::test::advance(&node, 7 * DAY).await;
    println!("a late approval returns {:?}", yacht.decide(Status::Approved).await?);
    Ok(())
}

/// Stands in for your mail service.
struct Terminal;

#[async_trait]
impl Mailer for Terminal {
    async fn send(&self, _: JobId, text: String) -> Result<(), BoxError> {
        println!("{text}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ordu_sim::{Client, Fake, Moment, Simulation, equal, eventually};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[derive(Clone, Default, PartialEq)]
    struct Inbox(BTreeMap<JobId, String>);

    #[async_trait]
    impl Mailer for Fake<Inbox> {
        async fn send(&self, id: JobId, text: String) -> Result<(), BoxError> {
            Ok(self.call(text.clone(), move |inbox| _ = inbox.0.insert(id, text)).await?)
        }
    }

    async fn manager(client: Client) -> Result<(), Box<dyn Error>> {
        let request = client.node().entity::<Request>(client.id());
        request.submit(4 * SECOND, 10 * SECOND).await?;
        client.sleep(Duration::from_secs(client.below(15))).await;
        request.decide([Status::Approved, Status::Rejected][client.below(2) as usize]).await?;
        Ok(())
    }

    fn one_verdict_each(moment: &Moment<'_>) -> Result<(), String> {
        let mut mailed = Vec::from_iter(moment.fake::<Inbox>().0.into_values());
        mailed.retain(|text| !text.ends_with("please decide") && !text.ends_with("reminder"));
        mailed.sort();
        let mut verdicts = Vec::new();
        for (key, request) in moment.entities::<Request>() {
            if request.status != Status::New {
                verdicts.push(format!("{key}: {:?}", request.status));
            }
        }
        verdicts.sort();
        equal(mailed, verdicts)
    }

    /// To see this test catch a bug, remove the `if` from `decide`. A late decision overturns the
    /// expiry, and "one verdict is mailed" fails.
    #[test]
    fn each_request_ends_with_one_verdict() {
        Simulation::new(3)
            .entity::<Request>(|testbed| Box::new(testbed.fake::<Inbox>()))
            .client(3 * SECOND, manager)
            .expect(eventually("one verdict is mailed", one_verdict_each))
            .duration(40 * SECOND)
            .seeds(16)
            .run();
    }
}
