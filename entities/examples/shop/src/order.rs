//! The order. Its checkout is one job, whose steps reserve the stock and charge the customer.
//! A cancellation can come at any moment, and undoes both.

use std::time::Duration;

use ordu::{Job, JobId, JobOutcome, JobResult, OrFail, Turn};
use serde::{Deserialize, Serialize};

use crate::customer::Customer;
use crate::payments::Payments;
use crate::stock::{SoldOut, Stock};

const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);

pub(crate) struct OrderEnv {
    pub payments: Box<dyn Payments>,
    /// A checkout that takes longer is cancelled, so that it does not hold its units forever.
    pub checkout_timeout: Duration,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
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
    /// The key under which the service may have charged the customer, unless a refund is running.
    charge: Option<JobId>,
}

#[ordu::entity(kind = "order", env = OrderEnv, history)]
impl Order {
    /// A retry changes nothing. Returns `None` if the order is for another purchase.
    pub(crate) fn place(&mut self, purchase: Purchase, cx: &mut Turn<Self>) -> Option<Status> {
        if self.status != Status::NotPlaced {
            return (self.purchase == purchase).then_some(self.status);
        }
        let checkout = cx.handle().checkout(purchase.clone()).timeout(cx.env().checkout_timeout);
        let checkout = checkout.backoff(FIRST_BACKOFF, LONGEST_BACKOFF);
        cx.start_job("checkout", checkout, cx.handle().checked_out());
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
        cx.cancel_job("checkout");
        self.undo(self.status == Status::Paid, cx);
        Ok(self.status)
    }

    pub(crate) fn status(&self) -> Status {
        self.status
    }

    /// Returns the key of the charge. A retry skips the steps that have finished.
    #[ordu(job)]
    async fn checkout(purchase: Purchase, job: &Job<Self>) -> JobResult<JobId, Status> {
        let stock = job.entity::<Stock>(&purchase.article);
        let reserved = stock.reserve(purchase.units).step("reserve").await;
        let cents = reserved.map_err(|error| error.map_final(|SoldOut| Status::SoldOut))?;

        job.handle().show_charging().every_attempt().await?;
        let charge = job.step("charge", |key| async move {
            let is_accepted = job.env().payments.charge(key, &job.key().to_text(), cents).await?;
            is_accepted.then_some(key).ok_or(Status::Declined).or_fail()
        });
        let charge = charge.await;
        if charge.is_err() {
            stock.put_back(purchase.units).step("put back").await?;
        }
        charge
    }

    fn show_charging(&mut self) {
        self.status = Status::Charging;
    }

    #[ordu(reply)]
    fn checked_out(&mut self, outcome: JobOutcome<JobId, Status>, cx: &mut Turn<Self>) {
        match outcome {
            JobOutcome::Done(charge) => {
                self.charge = Some(charge);
                self.status = Status::Paid;
                if self.is_cancelled {
                    self.undo(true, cx);
                }
            }
            JobOutcome::Failed(status) => self.close(status, cx),
            // `steps` is exact about the stock, but an unlisted charge may still have happened.
            JobOutcome::InDoubt { id, steps, .. } if steps.succeeded("reserve") => {
                self.charge = Some(id.step_key("charge"));
                self.undo(!steps.succeeded("put back"), cx);
            }
            JobOutcome::InDoubt { .. } | JobOutcome::NeverBegan(_) => {
                self.close(Status::Cancelled, cx);
            }
        }
    }

    #[ordu(job)]
    async fn refund(charge: JobId, job: &Job<Self>) -> JobResult<()> {
        Ok(job.env().payments.refund(charge).await?)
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
    /// Puts back the units if the order holds them, and refunds the charge if there is one.
    fn undo(&mut self, holds_units: bool, cx: &mut Turn<Self>) {
        if holds_units {
            cx.send(cx.entity::<Stock>(&self.purchase.article).put_back(self.purchase.units));
        }
        let Some(charge) = self.charge.take() else { return };
        let refund = cx.handle().refund(charge).backoff(FIRST_BACKOFF, LONGEST_BACKOFF);
        cx.start_job("refund", refund, cx.handle().refunded(charge));
        self.status = Status::Refunding;
    }

    fn close(&mut self, status: Status, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Customer>(&self.purchase.customer).closed(cx.key().to_text()));
        self.status = status;
    }
}

#[cfg(test)]
mod tests {
    use ordu::test::{SampleError, Samples};
    use ordu::{FinishedSteps, JobEnd};

    use super::*;
    use crate::payments::HttpPayments;

    fn purchase() -> Purchase {
        Purchase { customer: "ann".into(), article: "tea".into(), units: 2 }
    }

    #[tokio::test]
    async fn checkout_that_is_cancelled_after_a_decline_puts_no_units_back_again() {
        let payments = Box::new(HttpPayments { url: String::new() });
        let env = OrderEnv { payments, checkout_timeout: Duration::from_secs(60) };
        let mut cx = ordu::test::turn::<Order>("1", env).await;
        let mut order =
            Order { purchase: purchase(), status: Status::Charging, ..Order::default() };
        let steps = FinishedSteps::default().with("reserve", &900).unwrap();
        let steps = steps.with("put back", &()).unwrap();

        let outcome = JobOutcome::InDoubt { id: JobId::new(1, 2), cause: JobEnd::Cancelled, steps };
        order.checked_out(outcome, &mut cx);

        assert_eq!(cx.messages(), []);
        assert_eq!(order.status, Status::Refunding);
    }

    #[test]
    fn stored_data_stays_readable() -> Result<(), SampleError> {
        use Status::*;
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
        .job(|order| order.checkout(purchase()))
        .reply_to(|order| order.checked_out(), &JobOutcome::Done(charge))
        .reply_to(|order| order.checked_out(), &JobOutcome::Failed(Declined))
        .job(|order| order.refund(charge))
        .reply_to(|order| order.refunded(charge), &JobOutcome::Done(()))
        .check()
    }
}
