//! What one call costs, in counts that do not depend on the machine.

use std::env;
use std::time::Duration;

use ordu::Map;
use ordu::store::{Fault, MemoryStore};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::time::Instant;

use crate::harness::{Rig, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Prices {
    cents: Map<u32, u32>,
}

#[ordu::entity(kind = "prices")]
impl Prices {
    async fn set(&mut self, item: u32, cents: u32) {
        self.cents.insert(item, cents).await;
    }

    async fn get(&self, item: u32) -> Option<u32> {
        self.cents.get(&item).await
    }
}

#[test]
fn lone_local_write_keeps_its_number_of_allocations() {
    const CALLS: u64 = 1_000;
    // While another test has a subscriber of `tracing`, all calls of its process create spans.
    const ALONE: &str = "ORDU_TEST_IS_ALONE";
    if env::var_os(ALONE).is_none() {
        let name = "call_cost::lone_local_write_keeps_its_number_of_allocations";
        let output = ordu_launcher::this_test(name).env(ALONE, "1").output().unwrap();
        let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        return assert!(output.status.success() && shown.contains("1 passed"), "{shown}");
    }

    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let tally = runtime.block_on(async {
        let builder = Rig::new().node("a").store(MemoryStore::new());
        let tally = started(builder.entity::<Tally>(())).await.entity::<Tally>("7");
        tally.add().await.unwrap();
        pass(5).await;
        tally
    });
    let calls = async {
        for _ in 0..CALLS {
            tally.add().await.unwrap();
        }
    };
    let allocations = allocation_counter::measure(|| runtime.block_on(calls)).count_total / CALLS;
    assert!(allocations <= 17, "{allocations} allocations");
}

#[tokio::test(start_paused = true)]
async fn read_of_a_map_takes_one_round_trip_to_the_store() {
    let rig = Rig::new();
    let one_way = Duration::from_millis(10);
    let store = MemoryStore::new().with_faults(rig.runtime(), move || Some(Fault::Delay(one_way)));
    let node = started(rig.node("a").store(store).shards(1).entity::<Prices>(())).await;
    let prices = node.entity::<Prices>("shop");
    prices.set(7, 250).await.unwrap();

    let began = Instant::now();
    assert_eq!(prices.get(7).await, Ok(Some(250)));
    assert!((2 * one_way..3 * one_way).contains(&began.elapsed()), "{:?}", began.elapsed());
}
