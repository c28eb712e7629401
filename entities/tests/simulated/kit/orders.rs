//! Entities with messages, replies and jobs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ordu::{Job, JobOutcome, JobResult, Turn};
use ordu_sim::Class;
use ordu_sim::MemoryStorage;
use ordu_sim::{RandomFault, Simulation, eventually, jobs_end, messages_arrive};
use serde::{Deserialize, Serialize};

use crate::disks::RaftDisks;
use crate::kit::{SECOND, assert_fails};

/// The orders that a payment service has charged.
type Charged = Mutex<BTreeSet<String>>;

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    taken: u64,
    delivered: u64,
}

#[ordu::entity(kind = "stock")]
impl Stock {
    fn take(&mut self) -> u64 {
        self.taken += 1;
        self.taken
    }

    fn deliver(&mut self) {
        self.delivered += 1;
    }

    fn count(&self) -> u64 {
        self.taken + self.delivered
    }

    fn burn(&mut self, cx: &mut Turn<Self>) {
        cx.fail("it is wet");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    unit: Option<u64>,
    attempts: u32,
    is_paid: bool,
}

#[ordu::entity(kind = "order", env = Arc<Charged>)]
impl Order {
    fn place(&mut self, seconds: u32, cx: &mut Turn<Self>) {
        cx.ask(cx.entity::<Stock>("all").take(), cx.handle().taken(seconds));
    }

    #[ordu(reply)]
    fn taken(&mut self, seconds: u32, unit: u64, cx: &mut Turn<Self>) {
        self.unit = Some(unit);
        cx.send(cx.handle().forge().ignore_error());
        cx.start_job("pay", cx.handle().charge(seconds), cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(seconds: u32, job: &Job<Self>) -> JobResult<()> {
        job.handle().count_attempt().every_attempt().await?;
        assert!(job.handle().forge().every_attempt().await?.is_err());
        job.delay(seconds * SECOND).await;
        job.env().lock().expect("no job panics").insert(job.key().to_text());
        job.entity::<Stock>("all").deliver().step("deliver").await?;
        Ok(())
    }

    fn count_attempt(&mut self) {
        self.attempts += 1;
    }

    /// Fails halfway, so neither the payment nor the delivery may count.
    fn forge(&mut self, cx: &mut Turn<Self>) -> Result<(), String> {
        self.is_paid = true;
        cx.send(cx.entity::<Stock>("all").deliver());
        Err("the signature is wrong".into())
    }

    #[ordu(reply)]
    fn charged(&mut self, outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        self.is_paid = outcome == JobOutcome::Done(());
        cx.send(cx.entity::<Stock>("all").deliver());
    }

    fn sabotage(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Stock>("all").burn());
    }

    async fn steal(&mut self, cx: &mut Turn<Self>) {
        self.unit = cx.entity::<Stock>("all").take().await.ok();
    }
}

fn shop() -> Simulation {
    Simulation::new(3).entity::<Stock>(|_| ()).entity::<Order>(|testbed| testbed.shared())
}

/// Each run calls `order` a few times, without faults.
fn calm(order: fn(OrderHandle) -> ordu::EntityCall<Order, ()>) -> Simulation {
    let simulation = shop().faults([]).duration(3 * SECOND).seeds(1);
    simulation.client(SECOND, async move |client| {
        Ok(order(client.node().entity::<Order>(client.id())).await?)
    })
}

#[test]
fn messages_replies_and_jobs_raise_no_alarm() {
    assert_books_agree(shop().seeds(16));
}

/// A long outage is left out, because Raft's heartbeats make it slow to simulate.
#[test]
fn expectations_hold_on_the_raft_store() {
    let faults = RandomFault::all().filter(|fault| *fault != RandomFault::LongOutages);
    assert_books_agree(shop().store(|| RaftDisks::new(3, 2)).faults(faults).seeds(8));
}

/// The kit can't look into a store that a user supplies, so it must find out by itself which
/// commits have taken effect.
#[test]
fn expectations_hold_on_a_supplied_store_that_loses_answers() {
    let faults = [RandomFault::StoreFaults, RandomFault::Crashes];
    let simulation = shop().store(MemoryStorage::default).faults(faults);
    assert_books_agree(simulation.fault_interval(2 * SECOND).seeds(16));
}

fn assert_books_agree(shop: Simulation) {
    let simulation = shop.client(SECOND, async |client| {
        let order = client.node().entity::<Order>(client.id());
        let seconds = client.below(5) as u32;
        while order.place(seconds).idempotency_key(client.id()).send().await.is_err() {
            client.sleep(SECOND).await;
        }
        client.node().entity::<Stock>("all").count().await?;
        Ok(())
    });
    let books_agree = eventually("the books agree", |moment| {
        let orders = moment.entities::<Order>();
        let paid = orders.iter().filter(|(_, order)| order.is_paid).map(|(key, _)| key);
        assert!(paid.eq(moment.shared::<Charged>().lock().expect("no job panics").iter()));
        let units = BTreeSet::from_iter(orders.values().filter_map(|order| order.unit));
        let Stock { taken, delivered } = moment.entities().remove("all").unwrap_or_default();
        assert_eq!((units.len() as u64, delivered), (taken, 2 * taken));
        Ok(())
    });
    let summary = simulation.expect(books_agree).duration(20 * SECOND).run();
    assert!(0 < summary.answered(), "{summary}");
}

#[test]
fn final_check_follows_the_end_of_all_jobs() {
    let simulation = calm(|order| order.place(40)).finally(async |clients| {
        assert!(!clients[0].shared::<Charged>().lock().expect("no job panics").is_empty());
        Ok(())
    });
    simulation.run();
}

#[test]
fn long_job_fails_unless_its_limit_allows_it() {
    let within =
        |seconds| calm(|order| order.place(140)).expect(jobs_end().within(seconds * SECOND));
    assert_fails(within(20), Class::Liveness, "the job \"pay\" of order");
    within(150).run();
}

#[test]
fn message_that_keeps_failing_is_named() {
    assert_fails(calm(|order| order.sabotage()), Class::Liveness, "`burn` from order");
    calm(|order| order.sabotage()).expect(messages_arrive().except::<Stock>()).run();
}

#[test]
fn write_that_a_turn_awaits_fails() {
    assert_fails(calm(|order| order.steal()), Class::Safety, "not caused by a fault");
}

#[test]
fn send_that_is_repeated_without_a_key_fails() {
    assert_repeated_send_fails(shop());
}

#[test]
fn repeated_send_also_fails_on_a_supplied_store() {
    assert_repeated_send_fails(shop().store(MemoryStorage::default).without_shrinking());
}

fn assert_repeated_send_fails(shop: Simulation) {
    let simulation = shop.duration(20 * SECOND).seeds(320).client(SECOND, async |client| {
        while client.node().entity::<Stock>("all").deliver().send().await.is_err() {
            client.sleep(SECOND).await;
        }
        Ok(())
    });
    assert_fails(simulation, Class::Safety, "a retried send has changed stock all again");
}
