//! Sends a newsletter to many readers, ten emails at a time, and counts the emails.
//!
//! One job makes a step for each reader. Steps are ordinary futures, so `buffer_unordered` or
//! `join_all` runs them concurrently. After a crash, the next attempt skips the recorded steps. At
//! most ten requests are repeated, with the same keys, so nobody gets the email twice.
//!
//! A job can have 4,096 steps. For more readers, start a job for each batch, and add up their
//! outcomes in the reply method.
//!
//! ```sh
//! cargo run -p entity-recipes -- fan-out
//! ```
//!
//! ```text
//! 101 readers: Done(100)
//! ```

use std::collections::BTreeSet;
use std::error::Error;

use async_trait::async_trait;
use futures_util::stream::{self, StreamExt};
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobOutcome, JobResult, Log, Node, OrFail, Turn};
use serde::{Deserialize, Serialize};

type BoxError = Box<dyn Error + Send + Sync>;

#[async_trait]
trait Mailer: Send + Sync {
    /// Sends only one email per `id`. The inner error means that the address does not exist.
    async fn send(&self, id: JobId, to: String) -> Result<Result<(), String>, BoxError>;
}

#[derive(Default, Serialize, Deserialize)]
struct Newsletter {
    is_published: bool,
    /// Gets one entry, with the number of emails that were sent.
    outcomes: Log<JobOutcome<u64>>,
}

#[ordu::entity(kind = "newsletter", env = Box<dyn Mailer>)]
impl Newsletter {
    fn publish(&mut self, readers: BTreeSet<String>, cx: &mut Turn<Self>) {
        if !self.is_published {
            self.is_published = true;
            cx.start_job("mail", cx.handle().mail_all(readers), cx.handle().mailed());
        }
    }

    /// The readers are a set, because each step needs a name of its own. They are an argument, so
    /// that each attempt has the same list. If you load them in the job instead, do so in a step.
    ///
    /// An address that does not exist is the final error of one step, and the others carry on. A
    /// network error makes the whole job back off, so an address that always fails in that way
    /// holds up the rest. If the items must not affect each other, start a job for each.
    #[ordu(job)]
    async fn mail_all(readers: BTreeSet<String>, job: &Job<Self>) -> JobResult<u64> {
        let mail = |to: String| {
            let name = format!("mail {to}");
            job.step(name, move |key| async move { job.env().send(key, to).await?.or_fail() })
        };
        let results: Vec<_> = stream::iter(readers).map(mail).buffer_unordered(10).collect().await;
        Ok(results.iter().filter(|result| result.is_ok()).count() as u64)
    }

    #[ordu(reply)]
    fn mailed(&mut self, outcome: JobOutcome<u64>) {
        self.outcomes.append(outcome);
    }

    fn outcomes(&self) -> &Log<JobOutcome<u64>> {
        &self.outcomes
    }
}

/// Returns `count` good addresses, and a bad one.
fn readers(count: u64) -> BTreeSet<String> {
    (0..count).map(|number| format!("{number}@example.com")).chain(["nobody".into()]).collect()
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Newsletter>(Box::new(Postbox)).start().await?;
    let may = node.entity::<Newsletter>("may");
    may.publish(readers(100)).await?;
    println!("101 readers: {:?}", may.outcomes().wait_for(|_| true).await?);
    Ok(())
}

/// Stands in for your mail service.
struct Postbox;

#[async_trait]
impl Mailer for Postbox {
    async fn send(&self, _: JobId, to: String) -> Result<Result<(), String>, BoxError> {
        Ok(if to.contains('@') { Ok(()) } else { Err("no such address".into()) })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use ordu_sim::{Fake, Moment, Simulation, equal, eventually};

    use super::*;

    #[derive(Clone, Default, PartialEq)]
    struct Sent(BTreeSet<JobId>);

    #[async_trait]
    impl Mailer for Fake<Sent> {
        async fn send(&self, id: JobId, to: String) -> Result<Result<(), String>, BoxError> {
            let answer = Postbox.send(id, to.clone()).await?;
            Ok(self.call(to, move |sent| answer.map(|()| _ = sent.0.insert(id))).await?)
        }
    }

    fn each_reader_once(moment: &Moment<'_>) -> Result<(), String> {
        let mut expected = 0;
        for newsletter in moment.entities::<Newsletter>().values().filter(|it| it.is_published) {
            let last = newsletter.outcomes.latest(1).now_or_never().unwrap().pop();
            equal(last.map(|(_, outcome)| outcome), Some(JobOutcome::Done(15)))?;
            expected += 15;
        }
        equal(moment.fake::<Sent>().0.len(), expected)
    }

    /// To see this test catch a bug, pass `job.id()` to `send` instead of `key`. The service takes
    /// all emails for one, and "each reader has one email" fails.
    #[test]
    fn each_reader_gets_one_email() {
        Simulation::new(3)
            .entity::<Newsletter>(|testbed| Box::new(testbed.fake::<Sent>()))
            .client(Duration::from_secs(5), async |client| {
                let issue = client.below(8).to_string();
                Ok(client.node().entity::<Newsletter>(issue).publish(readers(15)).await?)
            })
            .expect(eventually("each reader has one email", each_reader_once))
            .duration(Duration::from_secs(40))
            .seeds(16)
            .run();
    }
}
