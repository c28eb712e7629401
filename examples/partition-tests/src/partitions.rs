//! Runs the cart on a simulated cluster, while the network splits and machines freeze.

use std::time::Duration;

use ordu_sim::kit::{
    RandomFault, Simulation, at_most_one_per_side, eventually_one, no_answered_message_is_lost,
};
use ordu_sim::{Mark, Model};

use crate::Cart;

const NAME: &str = "cart/7";

impl Model for Cart {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = u64;
    type Reply = usize;

    fn start((): (), state: Option<&[u8]>) -> Result<Self, String> {
        let Some(state) = state else { return Ok(Self::default()) };
        serde_json::from_slice(state).map_err(|error| error.to_string())
    }

    fn handle(&mut self, order: u64) -> usize {
        self.add(order)
    }

    fn state(&self) -> Option<Vec<u8>> {
        Some(serde_json::to_vec(self).expect("numbers can be encoded"))
    }

    fn merge(&mut self, state: &[u8]) {
        let other = serde_json::from_slice(state).expect("a cart has encoded the state");
        self.merge_orders(other);
    }
}

#[test]
fn no_order_is_lost() {
    let summary = Simulation::new(3)
        .child::<Cart>(NAME, &())
        .calls::<Cart>(NAME, Duration::from_secs(1), |random| random.below(1_000_000))
        .random_fault(RandomFault::Partitions, Duration::from_secs(15))
        .random_fault(RandomFault::Freezes, Duration::from_secs(30))
        .expect(at_most_one_per_side(NAME, Duration::from_secs(20)))
        .expect(eventually_one(NAME))
        .expect(no_answered_message_is_lost::<Cart>(NAME, |cart, order| {
            cart.orders.contains(order)
        }))
        .seeds(10)
        .run();

    assert!(summary.marks.count(Mark::Merged) > 0, "no run has merged two carts; use more seeds");
}
