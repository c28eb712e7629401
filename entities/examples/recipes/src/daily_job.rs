//! Mails one sales report every morning at six, Berlin time.
//!
//! No sale may be missing or appear in two reports, even if all nodes are down at six. One entity
//! has a schedule, which needs the Cargo feature `cron`. Each time the schedule fires, the entity
//! decides which period the report covers, and starts a job to mail it. After an outage of several
//! days, the timer fires once, and that report covers all of them.
//!
//! A sale can be timestamped just before six, but commit just after. Your code that reads the sales
//! must wait for such transactions, or no report will include them.
//!
//! This schedule fires every two seconds, until you press Ctrl-C. Your ids will be different.
//!
//! ```sh
//! SCHEDULE='*/2 * * * * *' cargo run -p entity-recipes -- daily-job
//! ```
//!
//! ```text
//! report 1 is mailed with the id d9183ab7-da5a-47f4-bae4-bb5a36a32e57
//! report 2 is mailed with the id 03a869f8-5ea3-4ffe-b773-c6603158eecf
//! ```

use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobResult, Node, Schedule, Turn, WallTime};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

type BoxError = Box<dyn Error + Send + Sync>;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Report {
    number: u64,
    /// The report covers the sales in this period.
    period: Range<WallTime>,
}

#[async_trait]
trait Mailer: Send + Sync {
    /// Sends only one email per `id`, even if the request is retried.
    async fn send(&self, id: JobId, report: Report) -> Result<(), BoxError>;
}

#[derive(Default, Serialize, Deserialize)]
struct Reporter {
    last_number: u64,
    covered_until: WallTime,
}

#[ordu::entity(kind = "reporter", env = Box<dyn Mailer>)]
impl Reporter {
    /// Setting the same schedule again changes nothing, so a restart neither adds nor skips a
    /// report.
    fn plan(&mut self, schedule: Schedule, cx: &mut Turn<Self>) {
        cx.set_schedule("daily", &schedule, cx.handle().begin());
    }

    fn begin(&mut self, cx: &mut Turn<Self>) {
        // Use `max` because the clock can jump backwards.
        let period = self.covered_until..cx.wall_time().max(self.covered_until);
        self.covered_until = period.end;
        self.last_number += 1;
        let report = Report { number: self.last_number, period };
        // Each report has a job name of its own, so reports can arrive in any order. With one name,
        // this turn would be rolled back and retried until the previous job has ended.
        let name = format!("report {}", report.number);
        cx.start_job(&name, cx.handle().mail(report), None);
    }

    /// After a crash, the job is retried with the same period and the same id. A mail service
    /// without idempotency keys can then send the report twice.
    #[ordu(job)]
    async fn mail(report: Report, job: &Job<Self>) -> JobResult<()> {
        Ok(timeout(10 * SECOND, job.env().send(job.id(), report)).await??)
    }
}

/// Every node calls this at startup. The timeout is long because the cluster may still be forming.
async fn plan_reports(node: &Node, cron: &str) -> Result<(), Box<dyn Error>> {
    let schedule = Schedule::cron(cron, "Europe/Berlin")?;
    Ok(node.entity::<Reporter>("sales").plan(schedule).timeout(300 * SECOND).await?)
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Reporter>(Box::new(Terminal)).start().await?;
    let cron = std::env::var("SCHEDULE").unwrap_or("0 6 * * *".into());
    plan_reports(&node, &cron).await?;
    Ok(node.leave_on_signal()?.await?)
}

/// Stands in for your mail service.
struct Terminal;

#[async_trait]
impl Mailer for Terminal {
    async fn send(&self, id: JobId, report: Report) -> Result<(), BoxError> {
        println!("report {} is mailed with the id {id}", report.number);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ordu_sim::{Fake, Moment, Simulation, equal, eventually};

    use super::*;

    /// Report every 20 s instead of daily, so that faults hit several reports in one run.
    const CRON: &str = "*/20 * * * * *";

    #[derive(Clone, Default, PartialEq)]
    struct Inbox(BTreeMap<JobId, Report>);

    #[async_trait]
    impl Mailer for Fake<Inbox> {
        async fn send(&self, id: JobId, report: Report) -> Result<(), BoxError> {
            let what = format!("mail report {}", report.number);
            Ok(self.call(what, move |inbox| _ = inbox.0.entry(id).or_insert(report)).await?)
        }
    }

    fn periods_join(moment: &Moment<'_>) -> Result<(), String> {
        let mut reports = Vec::from_iter(moment.fake::<Inbox>().0.into_values());
        reports.sort_by_key(|report| report.number);
        let mut covered_until = WallTime::default();
        for report in reports {
            equal(report.period.start, covered_until)?;
            covered_until = report.period.end;
        }
        equal(covered_until, moment.entities::<Reporter>()["sales"].covered_until)
    }

    /// To see this test catch a bug, remove the line that sets `covered_until`. All reports then
    /// begin at the same time, and "the periods join" fails.
    #[test]
    fn reports_cover_all_time_once() {
        Simulation::new(3)
            .entity::<Reporter>(|testbed| Box::new(testbed.fake::<Inbox>()))
            .on_start(async |client| plan_reports(client.node(), CRON).await)
            // These calls race with the timer, and overload the entity.
            .client(5 * SECOND, async |client| plan_reports(client.node(), CRON).await)
            .expect(eventually("the periods join", periods_join))
            // Once the faults have ended, the cluster must send another report.
            .finally(async |clients| {
                let count = || clients[0].fake::<Inbox>().state().0.len();
                let before = count();
                while count() == before {
                    clients[0].sleep(SECOND).await;
                }
                Ok(())
            })
            .duration(40 * SECOND)
            .seeds(16)
            .run();
    }
}
