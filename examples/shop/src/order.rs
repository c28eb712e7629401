//! The order. It reserves stock by a message, and charges the customer in a job.
//! A cancellation can come at any moment, and undoes both.

use std::time::Duration;

use ordu::{Job, JobId, JobOutcome, JobResult, OrFail, Turn};
use serde::{Deserialize, Serialize};

use crate::customer::Customer;
use crate::payments::Payments;
use crate::stock::{SoldOut, Stock};

/// How long an order holds its units while the payment service fails.
const PAYMENT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Purchase {
    pub customer: String,
    pub article: String,
    pub units: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    #[default]
    NotPlaced,
    Reserving,
    Charging,
    Paid,
    Refunding,
    /// The refund has no result, for example because an operator has stopped it.
    RefundInDoubt,
    // The others close the order. It then holds neither units nor money.
    Cancelled,
    SoldOut,
    Declined,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Order {
    pub purchase: Purchase,
    status: Status,
    is_cancelled: bool,
    /// The id under which the service may have charged the customer, unless a refund is running.
    charge: Option<JobId>,
}

#[ordu::entity(kind = "order", env = Box<dyn Payments>)]
impl Order {
    /// A retry changes nothing. Returns `None` if the order is for another purchase.
    pub(crate) fn place(&mut self, purchase: Purchase, cx: &mut Turn<Self>) -> Option<Status> {
        if self.status != Status::NotPlaced {
            return (self.purchase == purchase).then_some(self.status);
        }
        let stock = cx.entity::<Stock>(&purchase.article);
        cx.ask(stock.reserve(purchase.units), cx.handle().reserved());
        cx.send(cx.entity::<Customer>(&purchase.customer).opened(cx.key().to_text()));
        self.purchase = purchase;
        self.status = Status::Reserving;
        Some(self.status)
    }

    /// The `Err` rolls the turn back, so a request for an unknown order does not create one.
    pub(crate) fn cancel(&mut self, cx: &mut Turn<Self>) -> Result<Status, String> {
        if self.status == Status::NotPlaced {
            return Err("the order does not exist".into());
        }
        self.is_cancelled = true;
        cx.cancel_job("charge");
        self.start_refund(cx);
        Ok(self.status)
    }

    pub(crate) fn status(&self) -> Status {
        self.status
    }

    #[ordu(reply)]
    fn reserved(&mut self, cents: Result<u64, SoldOut>, cx: &mut Turn<Self>) {
        match cents {
            Err(SoldOut) => self.close(Status::SoldOut, cx),
            Ok(_) if self.is_cancelled => self.close(Status::Cancelled, cx),
            Ok(cents) => {
                let charge = cx.handle().charge(cents).backoff(FIRST_PAUSE, LONGEST_PAUSE);
                cx.start_job("charge", charge.timeout(PAYMENT_TIMEOUT), cx.handle().charged());
                self.status = Status::Charging;
            }
        }
    }

    /// Each attempt has the same id, so the service charges once.
    #[ordu(job)]
    async fn charge(cents: u64, job: &Job<Self>) -> JobResult<JobId> {
        let is_accepted = job.env().charge(job.id(), &job.key().to_text(), cents).await?;
        is_accepted.then(|| job.id()).ok_or("declined".to_owned()).or_fail()
    }

    #[ordu(reply)]
    fn charged(&mut self, outcome: JobOutcome<JobId>, cx: &mut Turn<Self>) {
        match outcome {
            JobOutcome::Done(id) if !self.is_cancelled => {
                self.charge = Some(id);
                self.status = Status::Paid;
            }
            JobOutcome::Done(id) | JobOutcome::InDoubt { id, .. } => {
                self.charge = Some(id);
                self.start_refund(cx);
            }
            JobOutcome::Failed(_) => self.close(Status::Declined, cx),
            JobOutcome::NeverBegan(_) => self.close(Status::Cancelled, cx),
        }
    }

    #[ordu(job)]
    async fn refund(charge: JobId, job: &Job<Self>) -> JobResult<()> {
        Ok(job.env().refund(charge).await?)
    }

    #[ordu(reply)]
    fn refunded(&mut self, charge: JobId, outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        if outcome == JobOutcome::Done(()) {
            self.close(Status::Cancelled, cx);
        } else {
            // The next cancellation starts another refund.
            self.charge = Some(charge);
            self.status = Status::RefundInDoubt;
        }
    }
}

impl Order {
    fn start_refund(&mut self, cx: &mut Turn<Self>) {
        let Some(charge) = self.charge.take() else { return };
        let refund = cx.handle().refund(charge).backoff(FIRST_PAUSE, LONGEST_PAUSE);
        cx.start_job("refund", refund, cx.handle().refunded(charge));
        self.status = Status::Refunding;
    }

    fn close(&mut self, status: Status, cx: &mut Turn<Self>) {
        let Purchase { customer, article, units } = &self.purchase;
        if status != Status::SoldOut {
            cx.send(cx.entity::<Stock>(article).put_back(*units));
        }
        cx.send(cx.entity::<Customer>(customer).closed(cx.key().to_text()));
        self.status = status;
    }
}

#[cfg(test)]
mod tests {
    use ordu::store::MemoryStore;
    use ordu::test::{SampleError, Samples};
    use tokio::time::sleep;

    use super::*;
    use crate::payments::HttpPayments;

    #[tokio::test(start_paused = true)]
    async fn order_that_is_cancelled_before_its_reservation_puts_the_units_back() {
        let builder = ordu::test::node().store(MemoryStore::new()).shards(1);
        let builder = builder.entity::<Stock>(()).entity::<Customer>(());
        let payments = Box::new(HttpPayments { url: String::new() });
        let node = builder.entity::<Order>(payments).start().await.unwrap();
        let stock = node.entity::<Stock>("tea");
        stock.deliver(5, 450).await.unwrap();

        let order = node.entity::<Order>("1");
        let purchase = |units| Purchase { customer: "ann".into(), article: "tea".into(), units };
        let replies = tokio::join!(biased; order.place(purchase(2)), order.cancel());
        assert_eq!(replies, (Ok(Some(Status::Reserving)), Ok(Ok(Status::Reserving))));
        sleep(Duration::from_secs(10)).await;

        assert_eq!(order.place(purchase(2)).await, Ok(Some(Status::Cancelled)));
        assert_eq!(order.place(purchase(3)).await, Ok(None));
        assert_eq!(stock.units().await, Ok(5));
        assert_eq!(node.entity::<Customer>("ann").open_orders().await, Ok(Vec::new()));
    }

    #[tokio::test]
    async fn declined_payment_puts_the_units_back() {
        let payments = Box::new(HttpPayments { url: String::new() });
        let mut cx = ordu::test::turn::<Order>("1", payments).await;
        let purchase = Purchase { customer: "ann".into(), article: "tea".into(), units: 2 };
        let mut order = Order { purchase, status: Status::Charging, ..Order::default() };

        order.charged(JobOutcome::Failed("declined".into()), &mut cx);

        let put_back = cx.entity::<Stock>("tea").put_back(2);
        let closed = cx.entity::<Customer>("ann").closed("1".into());
        assert_eq!(cx.messages(), [put_back.into(), closed.into()]);
    }

    #[test]
    fn stored_data_stays_readable() -> Result<(), SampleError> {
        use Status::*;
        let purchase = || Purchase { customer: "ann".into(), article: "tea".into(), units: 2 };
        let charge = JobId::new(1, 2);
        [
            NotPlaced,
            Reserving,
            Charging,
            Paid,
            Refunding,
            RefundInDoubt,
            Cancelled,
            SoldOut,
            Declined,
        ]
        .into_iter()
        .map(|status| Order {
            purchase: purchase(),
            status,
            is_cancelled: false,
            charge: Some(charge),
        })
        .fold(Samples::of_entity("samples/order.txt"), Samples::state)
        .entity_call(|order| order.place(purchase()), &Some(Reserving))
        .reply_to(|order| order.reserved(), &Ok(500))
        .reply_to(|order| order.reserved(), &Err(super::SoldOut))
        .job(|order| order.charge(500))
        .reply_to(|order| order.charged(), &JobOutcome::Done(charge))
        .job(|order| order.refund(charge))
        .reply_to(|order| order.refunded(charge), &JobOutcome::Done(()))
        .check()
    }
}
