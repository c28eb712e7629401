//! The simulation of an entity that the guide shows.

use ordu_sim::Simulation;
use serde::{Deserialize, Serialize};

use crate::kit::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: Vec<u64>,
}

#[ordu::entity(kind = "cart")]
impl Cart {
    fn add(&mut self, item: u64) -> usize {
        self.items.push(item);
        self.items.len()
    }
}

#[test]
fn cart_survives_all_faults() {
    Simulation::new(3)
        .entity::<Cart>(|_| ())
        .client(SECOND / 2, async |client| {
            let cart = client.node().entity::<Cart>("7");
            let item = client.below(1_000);
            while cart.add(item).idempotency_key(client.id()).await.is_err() {
                client.sleep(SECOND).await;
            }
            Ok(())
        })
        .run();
}
