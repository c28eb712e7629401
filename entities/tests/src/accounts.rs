//! A bank: accounts that pay each other and one slow shop, and that close and open again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ordu::admin::EntityAdminError;
use ordu::admin::history::{self, Cause, Change, Entry};
use ordu::{EntityError, Job, JobEnd, JobError, JobOutcome, JobResult, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};

use super::books::{Bank, Books, Cheque, Event, OUTSIDE, SHOP, Series};
use super::{RECOVERY, Workload};

type Load = super::Load<Event>;

/// Only these accounts close.
const CUSTOMERS: [&str; 4] = ["ann", "bob", "cyd", "dee"];

/// The account that sends the payments of a rush.
const WHOLESALER: &str = "wholesaler";

/// The account whose jobs wire money between the others. It never closes, so it gets each outcome.
const BROKER: &str = "broker";

/// The broker books its fee once for each outcome, so the total also shows a wire that runs twice
/// as a whole.
const FEE: i64 = 1;

/// What the shop needs for one payment.
const SERVICE_TIME: Duration = Duration::from_millis(50);

/// A rush sends this multiple of what the shop can handle.
const OVERLOAD: u64 = 5;

/// A message and a job can each pause for a minute.
pub const SETTLEMENT: Duration = Duration::from_secs(120);

#[derive(Default, Deserialize, Serialize)]
struct Account {
    books: Books,
}

#[derive(Deserialize, Serialize)]
struct Payment {
    from: String,
    life: u64,
    number: u64,
    amount: i64,
    /// Decides whether the receiver pays back, and whether its turn can fail.
    dice: u64,
}

#[ordu::entity(kind = "account", env = Arc<Load>, history = 200)]
impl Account {
    fn books(&self) -> Books {
        self.books.clone()
    }

    /// Some payments fail halfway, after they have withdrawn money and sent it.
    fn pay(&mut self, to: String, dice: u64, cx: &mut Turn<Self>) -> Result<(), String> {
        for _ in 0..=dice % 3 {
            self.transfer(&to, dice, cx);
        }
        if dice.is_multiple_of(13) {
            cx.fail("on demand");
        }
        if dice.is_multiple_of(7) {
            self.books.balance -= 1;
            return Err("on demand".into());
        }
        Ok(())
    }

    fn pay_for_receipt(&mut self, to: String, dice: u64, cx: &mut Turn<Self>) {
        let payment = self.withdraw(&to, dice, cx);
        self.books.asked.entry(to.clone()).or_default().push_back(payment.number);
        let reply_to = cx.handle().receipt(to.clone(), payment.life);
        cx.ask(account(cx.node(), &to).deposit(payment), reply_to);
    }

    async fn deposit(&mut self, payment: Payment, cx: &mut Turn<Self>) -> u64 {
        let Payment { from, life, number, amount, dice } = payment;
        if cx.key().as_bytes() == SHOP.as_bytes() {
            cx.sleep(SERVICE_TIME).await;
        }
        self.books.balance += amount;
        let series = Series { life, first: number, end: number + 1 };
        series.append_to(self.books.received.entry(from.clone()).or_default());
        if dice % 4 == 1 {
            self.transfer(&from, dice + 1, cx);
        }
        // The later payments of the sender must wait behind one that fails.
        if dice % 17 == 1 && !cx.env().is_stopped() && cx.env().below(2) == 0 {
            cx.fail("on demand");
        }
        number
    }

    /// A deposit that can return an error halfway. Nobody waits for it, so it must be retried.
    async fn credit(&mut self, payment: Payment, cx: &mut Turn<Self>) -> Result<(), String> {
        let may_fail = payment.dice % 17 == 2;
        self.deposit(payment, cx).await;
        if may_fail && !cx.env().is_stopped() && cx.env().below(2) == 0 {
            return Err("on demand".into());
        }
        Ok(())
    }

    #[ordu(reply)]
    fn receipt(&mut self, from: String, life: u64, number: u64) {
        let expected = self.books.asked.entry(from.clone()).or_default().pop_front();
        self.books.receipts += 1;
        if (self.books.life, expected) != (Some(life), Some(number)) {
            let mistake = format!("the receipt {number} of {from} came in place of {expected:?}");
            self.books.mistakes.push(mistake);
        }
    }

    fn write_cheque(&mut self, to: String, id: u64, cx: &mut Turn<Self>) {
        let amount = amount_of(id);
        self.books.balance -= amount;
        self.books.cheques.insert(id, Cheque { amount, is_cancelled: false });
        let job = cx.handle().clear(id).grace(Duration::from_millis(500));
        cx.start_job(&id.to_string(), job, cx.handle().cleared(to, id));
    }

    fn cancel_cheque(&mut self, cx: &mut Turn<Self>) {
        if let Some((id, cheque)) = self.books.cheques.iter_mut().next() {
            cheque.is_cancelled = true;
            cx.cancel_job(&id.to_string());
        }
    }

    #[ordu(job)]
    async fn clear(id: u64, job: &Job<Self>) -> JobResult<u64, u64> {
        job.env().record(Event::Began(id));
        job.delay(Duration::from_millis(id % 3_001)).await;
        if id.is_multiple_of(2) {
            job.handle().endorse(id).every_attempt().await?;
        }
        if id.is_multiple_of(3) && job.attempt() == 1 {
            return Err(JobError::Retry("on demand".into()));
        }
        if id.is_multiple_of(5) { Err(JobError::Final(id)) } else { Ok(id) }
    }

    fn endorse(&mut self, id: u64) {
        if !self.books.cheques.contains_key(&id) {
            self.books.mistakes.push(format!("the job of cheque {id} has called after its end"));
        }
    }

    #[ordu(reply)]
    fn cleared(&mut self, to: String, id: u64, outcome: JobOutcome<u64, u64>, cx: &mut Turn<Self>) {
        let cheque = self.books.cheques.remove(&id);
        let is_right = cheque.as_ref().is_some_and(|cheque| match &outcome {
            JobOutcome::Done(own) => *own == id && !id.is_multiple_of(5),
            JobOutcome::Failed(own) => *own == id && id.is_multiple_of(5),
            JobOutcome::InDoubt { cause, .. } | JobOutcome::NeverBegan(cause) => {
                cheque.is_cancelled && *cause == JobEnd::Cancelled
            }
        });
        if !is_right {
            self.books.mistakes.push(format!("cheque {id} was {cheque:?}, and got {outcome:?}"));
        }
        self.books.outcomes += 1;
        self.books.balance += amount_of(id);
        match outcome {
            JobOutcome::Done(_) => self.transfer(&to, id, cx),
            JobOutcome::NeverBegan(_) => self.books.never_began.push(id),
            JobOutcome::Failed(_) | JobOutcome::InDoubt { .. } => (),
        }
    }

    /// Half of the wires are cancelled, at any point of their work.
    fn order_wire(&mut self, from: String, to: String, id: u64, cx: &mut Turn<Self>) {
        let name = id.to_string();
        let is_cancelled = id.is_multiple_of(2);
        self.books.cheques.insert(id, Cheque { amount: 0, is_cancelled });
        let job = cx.handle().wire(from.clone(), to, id).backoff(SERVICE_TIME, 4 * SERVICE_TIME);
        let job = job.grace(Duration::from_millis(id % 11));
        cx.start_job(&name, job, cx.handle().wired(from, id));
        if is_cancelled {
            cx.set_timer(&name, Duration::from_millis(id % 401), cx.handle().cancel_wire(id));
        }
    }

    fn cancel_wire(&mut self, id: u64, cx: &mut Turn<Self>) {
        cx.cancel_job(&id.to_string());
    }

    /// A saga, some of whose attempts fail after their writes.
    #[ordu(job)]
    async fn wire(from: String, to: String, id: u64, job: &Job<Self>) -> JobResult<()> {
        job.env().record(Event::Began(id));
        let payer = job.entity::<Self>(from);
        let amount = amount_of(id);
        payer.try_book(-amount - FEE).step("debit").await?;
        if id.is_multiple_of(3) && job.attempt() == 1 {
            return Err(JobError::Retry("on demand".into()));
        }
        let credit = job.entity::<Self>(to).try_book(amount).step("credit").await;
        if credit.is_err() {
            payer.book(amount + FEE).step("refund").await?;
        }
        if id % 5 < 2 && job.attempt() <= 2 {
            return Err(JobError::Retry("on demand".into()));
        }
        credit
    }

    /// The delay lets a cancellation arrive while a write is on its way.
    async fn book(&mut self, amount: i64, cx: &mut Turn<Self>) {
        cx.sleep(SERVICE_TIME).await;
        self.books.balance += amount;
    }

    /// Refuses at random, so a retry that ignored a recorded refusal would get another result.
    async fn try_book(&mut self, amount: i64, cx: &mut Turn<Self>) -> Result<(), String> {
        self.book(amount, cx).await;
        if cx.env().below(5) == 0 { Err("on demand".into()) } else { Ok(()) }
    }

    /// Trusts the outcome, so the total is wrong if the outcome misreports a write.
    #[ordu(reply)]
    fn wired(&mut self, from: String, id: u64, outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        let cheque = self.books.cheques.remove(&id);
        let is_right = cheque.as_ref().is_some_and(|cheque| match &outcome {
            JobOutcome::Done(()) | JobOutcome::Failed(_) => true,
            JobOutcome::InDoubt { cause, .. } | JobOutcome::NeverBegan(cause) => {
                cheque.is_cancelled && *cause == JobEnd::Cancelled
            }
        });
        if !is_right {
            self.books.mistakes.push(format!("wire {id} was {cheque:?}, and got {outcome:?}"));
        }
        self.books.wires += 1;
        match outcome {
            JobOutcome::Done(()) => self.books.balance += FEE,
            JobOutcome::Failed(_) => (),
            JobOutcome::NeverBegan(_) => self.books.never_began.push(id),
            JobOutcome::InDoubt { steps, .. } => {
                if steps.succeeded("credit") {
                    self.books.balance += FEE;
                } else if steps.succeeded("debit") && !steps.succeeded("refund") {
                    self.books.undone_wires += 1;
                    cx.send(account(cx.node(), &from).book(amount_of(id) + FEE));
                }
            }
        }
    }

    /// The last payment and the books leave in the commit that deletes their sender.
    fn close(&mut self, heir: String, dice: u64, cx: &mut Turn<Self>) {
        self.transfer(&heir, dice, cx);
        cx.send(archive(cx.node()).file(cx.key().to_text(), self.books.clone()));
        cx.delete();
    }

    /// The first payments give the shop a backlog at once.
    fn begin_rush(&mut self, payments: u64, cx: &mut Turn<Self>) {
        self.books.rush = payments;
        cx.set_periodic_timer("rush", SERVICE_TIME, cx.handle().continue_rush());
        self.send_rush(5 * OVERLOAD, cx);
    }

    fn continue_rush(&mut self, cx: &mut Turn<Self>) {
        self.send_rush(OVERLOAD * (1 + cx.missed_periods()), cx);
    }
}

impl Account {
    fn withdraw(&mut self, to: &str, dice: u64, cx: &Turn<Self>) -> Payment {
        let life = *self.books.life.get_or_insert_with(|| cx.env().below(u64::MAX));
        let sent = self.books.sent.entry(to.to_owned()).or_default();
        let number = std::mem::replace(sent, *sent + 1);
        let amount = amount_of(dice);
        self.books.balance -= amount;
        Payment { from: cx.key().to_text(), life, number, amount, dice }
    }

    fn transfer(&mut self, to: &str, dice: u64, cx: &mut Turn<Self>) {
        let payment = self.withdraw(to, dice, cx);
        cx.send(account(cx.node(), to).credit(payment));
    }

    fn send_rush(&mut self, payments: u64, cx: &mut Turn<Self>) {
        for _ in 0..payments.min(self.books.rush) {
            self.books.rush -= 1;
            self.transfer(SHOP, 0, cx);
        }
        if self.books.rush == 0 {
            cx.cancel_timer("rush");
        }
    }
}

/// The books of all lives that have ended.
#[derive(Default, Deserialize, Serialize)]
struct Archive {
    closed: Bank,
}

#[ordu::entity(kind = "archive")]
impl Archive {
    fn file(&mut self, account: String, books: Books) {
        self.closed.0.entry(account).or_default().push(books);
    }

    fn closed(&self) -> Bank {
        self.closed.clone()
    }
}

fn amount_of(dice: u64) -> i64 {
    1 + (dice % 99).cast_signed()
}

fn account(node: &Node, key: &str) -> AccountHandle {
    node.entity::<Account>(key)
}

fn archive(node: &Node) -> ArchiveHandle {
    node.entity::<Archive>("all")
}

/// Sends so many `payments` to the shop, five times as fast as it handles them.
/// A retry with the same `id` adds none.
pub async fn rush(node: &Node, id: u64, payments: u64) -> Result<(), EntityError> {
    account(node, WHOLESALER).begin_rush(payments).idempotency_key(id.to_string()).await
}

/// Sends a payment without money from outside all entities.
async fn tip(node: &Node, from: &str, number: u64) -> Result<(), EntityError> {
    let payment = Payment { from: from.to_owned(), life: 0, number, amount: 0, dice: 0 };
    account(node, SHOP).deposit(payment).send().await
}

async fn read_bank(node: &Node) -> Result<Bank, EntityError> {
    let mut bank = archive(node).closed().timeout(RECOVERY).await?;
    for key in CUSTOMERS.into_iter().chain([SHOP, WHOLESALER, BROKER]) {
        let books = account(node, key).books().timeout(RECOVERY).await?;
        bank.0.entry(key.to_owned()).or_default().push(books);
    }
    Ok(bank)
}

/// The bank must be at rest, so that each history belongs to the last books of its account.
async fn check_histories(node: &Node, bank: &Bank) -> Result<(), String> {
    let admin = node.admin().entities("account").timeout(RECOVERY);
    for key in CUSTOMERS.into_iter().chain([SHOP, WHOLESALER, BROKER]) {
        let mut entries = Vec::<Entry>::new();
        loop {
            let page = admin.history(key, entries.first().map(|first| first.number), 64).await;
            match page {
                Ok(page) if page.is_empty() => break,
                Ok(page) => drop(entries.splice(..0, page)),
                // This node is a client. Each node checks the recovery, so another one reads them.
                Err(EntityAdminError::NoStore) => return Ok(()),
                Err(error) => return Err(format!("the history of {key}: {error}")),
            }
        }
        let books = bank.0[key].last().expect("each account was read");
        check_history(&entries, books.balance)
            .map_err(|reason| format!("in the history of {key}, {reason}: {entries:?}"))?;
    }
    Ok(())
}

/// Each change of the balance begins where the last one has ended, so a turn that is missing,
/// repeated, out of order or rolled back breaks the chain. Each job ends once, before its outcome.
fn check_history(entries: &[Entry], last_balance: i64) -> Result<(), String> {
    let is_whole = entries.first().is_none_or(|first| first.number == 1);
    let mut balance = is_whole.then_some(0);
    let mut ended_jobs = BTreeSet::new();
    for (entry, number) in entries.iter().zip(entries.first().map_or(1, |first| first.number)..) {
        let mut is_right = entry.number == number;
        for change in &entry.changes {
            if let Change::Field { path, old: Some(old), new: Some(new) } = change
                && path == "books.balance"
            {
                is_right &= balance.is_none() || old.decode() == balance;
                balance = new.decode();
            }
        }
        match (&entry.cause, &entry.event) {
            (Cause::Job(name), history::Event::JobEnded(_)) => is_right &= ended_jobs.insert(name),
            (Cause::Job(name), history::Event::Turn(method)) => {
                let is_outcome = method == "cleared" || method == "wired";
                is_right &= !is_outcome || ended_jobs.remove(name) || !is_whole;
            }
            (_, _) => (),
        }
        if !is_right {
            return Err(format!("entry {number} does not follow from the earlier ones"));
        }
    }
    match balance.is_none_or(|balance| balance == last_balance) && ended_jobs.is_empty() {
        true => Ok(()),
        false => {
            Err(format!("the end does not fit the balance {last_balance}, or lacks an outcome"))
        }
    }
}

impl Workload for Load {
    fn add_entities(self: &Arc<Self>, builder: NodeBuilder) -> NodeBuilder {
        let config = self.draw_config().max_concurrent_jobs([2, 1_024][self.below(2) as usize]);
        builder.entity_with::<Account>(Arc::clone(self), config).entity::<Archive>(())
    }

    async fn run(&self, node: &Node, pause: Duration) {
        tokio::join!(self.run_customer(node, pause), self.run_customer(node, pause));
    }

    /// The reads of an audit are not atomic, so two audits in a row must find the same books.
    async fn check_recovery(&self, node: &Node) -> Result<(), String> {
        let mut deadline = self.runtime.now() + SETTLEMENT;
        let mut marker = None;
        let mut previous: Option<Bank> = None;
        loop {
            if marker.is_none() {
                let began = (self.clock)();
                let from = self.draw_outsider();
                marker = tip(node, &from, 0).await.ok().map(|()| (began, from));
            }
            let bank = read_bank(node).await.map_err(|error| format!("an audit fails: {error}"))?;
            let differences = bank.differences();
            if let Some((began, from)) = &marker
                && !bank.received(from, SHOP).is_empty()
                && differences.is_empty()
                && previous.as_ref() == Some(&bank)
            {
                check_histories(node, &bank).await?;
                self.record(Event::Audit(*began, bank));
                return Ok(());
            }
            // With tiny bounds and a slow store, the shop can need most of that time for the rush
            // alone. So the deadline waits for as long as it makes progress.
            if previous.is_some_and(|previous| {
                previous.received(WHOLESALER, SHOP) != bank.received(WHOLESALER, SHOP)
            }) {
                deadline = deadline.max(self.runtime.now() + RECOVERY);
            }
            if deadline < self.runtime.now() {
                return Err(format!("the bank does not settle: {differences:#?}, {marker:?}"));
            }
            previous = Some(bank);
            self.sleep(Duration::from_secs(1)).await;
        }
    }
}

impl Load {
    async fn run_customer(&self, node: &Node, pause: Duration) {
        let mut outsider = self.draw_outsider();
        let mut tips = 0;
        while !self.is_stopped() {
            self.sleep(pause * self.below(1_000) as u32 / 1_000).await;
            if 0 < self.below(12) {
                // The books must be right with each outcome of a call.
                drop(self.call(node).await);
            } else if tip(node, &outsider, tips).await.is_ok() {
                tips += 1;
                self.record(Event::Stored(outsider.clone(), tips));
            } else {
                // The failed send can still take effect, also after a later one.
                outsider = self.draw_outsider();
                tips = 0;
            }
        }
    }

    async fn call(&self, node: &Node) -> Result<(), EntityError> {
        let count = CUSTOMERS.len() as u64;
        let payer = self.below(count);
        // A deletion drops an entity's messages to itself, so an account that can close pays only
        // others.
        let payee = CUSTOMERS[((payer + 1 + self.below(count - 1)) % count) as usize];
        let from = account(node, CUSTOMERS[payer as usize]);
        let to = (if self.below(10) == 0 { SHOP } else { payee }).to_owned();
        let dice = self.below(1 << 48);
        match self.below(13) {
            0..4 => from.pay(to, dice).await.map(drop),
            4..8 => from.pay_for_receipt(to, dice).await,
            8..10 => from.write_cheque(to, dice).await,
            10 => from.cancel_cheque().await,
            11 => {
                // The broker also wires its own money.
                let payer = if self.below(8) == 0 { BROKER } else { CUSTOMERS[payer as usize] };
                account(node, BROKER).order_wire(payer.to_owned(), to, dice).await
            }
            _ => from.close(to, dice).await,
        }
    }

    fn draw_outsider(&self) -> String {
        format!("{OUTSIDE}{}", self.below(1 << 48))
    }
}
