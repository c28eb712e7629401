//! The example of `docs/src/simulation.md`: a cart with a correct merge, and one that loses items.

use std::time::Duration;

use ordu_sim::kit::{
    Expectation, RandomFault, Simulation, at_most_one, at_most_one_per_side, eventually,
    eventually_one, no_answered_message_is_lost,
};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Mark, Model, N1, N2, N3};

use crate::cart::Items;

const NAME: &str = "cart/7";

/// A cart that keeps the orders of both sides of a split.
struct Cart(Items);

impl Model for Cart {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = u64;
    type Reply = usize;

    fn start((): (), state: Option<&[u8]>) -> Result<Self, String> {
        Ok(Self(Items::from_bytes(state.unwrap_or_default())?))
    }

    fn handle(&mut self, order: u64) -> usize {
        self.0.add(order)
    }

    fn state(&self) -> Option<Vec<u8>> {
        Some(self.0.to_bytes())
    }

    fn merge(&mut self, state: &[u8]) {
        self.0.merge(&Items::from_bytes(state).expect("the state is valid"));
    }
}

/// A cart without a merge: the winner of a conflict drops the orders of the loser.
struct LossyCart(Items);

impl Model for LossyCart {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = u64;
    type Reply = usize;

    fn start((): (), state: Option<&[u8]>) -> Result<Self, String> {
        Ok(Self(Items::from_bytes(state.unwrap_or_default())?))
    }

    fn handle(&mut self, order: u64) -> usize {
        self.0.add(order)
    }

    fn state(&self) -> Option<Vec<u8>> {
        Some(self.0.to_bytes())
    }
}

/// The common interface of both carts.
trait HasItems: Model<Message = u64, Reply = usize, Args = ()> {
    fn items(&self) -> &Items;
}

impl HasItems for Cart {
    fn items(&self) -> &Items {
        &self.0
    }
}

impl HasItems for LossyCart {
    fn items(&self) -> &Items {
        &self.0
    }
}

/// Expects that the remaining cart contains every confirmed order.
fn no_order_is_lost<C: HasItems>() -> Expectation {
    eventually("no order is lost", |moment| {
        let told = moment.answered::<C>(NAME).into_iter().map(|(order, _)| order);
        moment.model::<C>(NAME)?.items().check_contains(told)
    })
}

/// Simulates a cart on three machines, and customers that send orders to each machine.
fn cart_simulation<C: HasItems>() -> Simulation {
    Simulation::new(3)
        .child::<C>(NAME, &())
        .calls::<C>(NAME, Duration::from_secs(1), |chance| chance.draw())
}

#[test]
fn no_order_is_lost_during_splits_and_freezes() {
    let summary = cart_simulation::<Cart>()
        .random_fault(RandomFault::Partitions, Duration::from_secs(15))
        .random_fault(RandomFault::Freezes, Duration::from_secs(30))
        .expect(at_most_one_per_side(NAME, Duration::from_secs(20)))
        .expect(at_most_one(NAME).once_converged())
        .expect(eventually_one(NAME))
        .expect(no_order_is_lost::<Cart>())
        .run();

    // Without merges the test would prove nothing.
    assert!(4 * summary.marks.count(Mark::Merged) > summary.tally.runs, "{summary:?}");
}

#[test]
#[should_panic(expected = "no order is lost")]
fn lossy_merge_is_detected() {
    cart_simulation::<LossyCart>()
        .random_fault(RandomFault::Partitions, Duration::from_secs(15))
        .expect(eventually_one(NAME))
        .expect(no_order_is_lost::<LossyCart>())
        .shrink_runs(20)
        .run();
}

#[test]
fn failure_report_contains_replay_command_and_cause() {
    let simulation = cart_simulation::<LossyCart>()
        .random_fault(RandomFault::Partitions, Duration::from_secs(15))
        .expect(no_order_is_lost::<LossyCart>());
    let found = simulation.check().expect_err("the merge loses orders");
    assert_eq!(found.violation.promise, "no order is lost");
    assert!(found.smallest.breaks_same_promise(&found.violation), "{found}");

    // The shrunk plan has one split, and one order on the losing side.
    let left = found.plan.steps.len();
    assert!(left <= 4 && left * 5 <= found.steps_before, "{found}");
    let text = found.to_string();
    let again = format!("replay with: ORDU_SEED={} cargo test", found.seed);
    for part in [&again, "calls \"cart/7\" with", "all faults are repaired", "is lost"] {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
    let splits = ["Cut(", "Disconnect("];
    assert!(splits.iter().any(|split| text.contains(split)), "no split is in:\n{text}");
}

#[test]
fn cart_survives_repeated_crashes() {
    let summary = cart_simulation::<Cart>()
        .random_fault(RandomFault::Crashes, Duration::from_secs(15))
        .expect(at_most_one(NAME).once_converged())
        .expect(eventually_one(NAME).within(Duration::from_secs(30)))
        .run();
    assert!(4 * summary.marks.count(Mark::FailedOver) > summary.tally.runs, "{summary:?}");
}

#[test]
fn cart_keeps_its_orders_through_freezes_but_not_through_crashes() {
    let keeps_orders = |begin: fn(Host) -> Fault, end: fn(Host) -> Fault| {
        let mut simulation = cart_simulation::<Cart>().seeds(4).shrink_runs(0);
        for (host, at) in [(N1, 10), (N2, 25), (N3, 40)] {
            simulation = simulation.at(Duration::from_secs(at), begin(host));
            simulation = simulation.at(Duration::from_secs(at + 8), end(host));
        }
        let contains = |cart: &Cart, order: &u64| cart.items().0.contains(order);
        simulation.expect(no_answered_message_is_lost(NAME, contains)).check().is_ok()
    };
    assert!(keeps_orders(Fault::Pause, Fault::Thaw));
    assert!(!keeps_orders(Fault::CrashSilently, Fault::Boot));
}
