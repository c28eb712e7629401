//! Clients that time out or are dropped, and nodes with tiny internal bounds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu::error::UnknownCause;
use ordu::{EntityError, Turn};
use ordu_sim::{RandomFault, Simulation};
use serde::{Deserialize, Serialize};

use super::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Total(u64);

#[ordu::entity(kind = "total")]
impl Total {
    async fn add(&mut self, amount: u64, takes_ms: u64, cx: &mut Turn<Self>) -> u64 {
        cx.sleep(Duration::from_millis(takes_ms)).await;
        self.0 += amount;
        self.0
    }

    fn get(&self) -> u64 {
        self.0
    }
}

fn totals() -> Simulation {
    Simulation::new(3).entity::<Total>(|_| ()).duration(10 * SECOND).tokio_tick(SECOND)
}

/// The clients set no timeouts and cancel nothing. All of that comes from the random faults.
#[test]
fn mix_of_slow_calls_and_sends_is_linearizable() {
    let simulation = totals().client(SECOND / 12, async |client| {
        let total = client.node().entity::<Total>(client.below(8).to_string());
        for _ in 0..3 {
            let add = total.add(client.below(1 << 40), client.below(300));
            match client.below(3) {
                0 => drop(add.await),
                1 => drop(add.send().await),
                _ => drop(total.get().await),
            }
        }
        Ok(())
    });
    let faults = [RandomFault::ImpatientClients, RandomFault::TinyBounds, RandomFault::Crashes];
    assert_eq!(simulation.faults(faults).seeds(32).run().unjudged_entities(), 0);
}

#[test]
fn impatient_clients_time_out_and_are_dropped() {
    #[derive(Default)]
    struct Counts {
        unfinished: AtomicU64,
        timed_out: AtomicU64,
    }

    let simulation = totals().client(SECOND / 20, async |client| {
        let counts = client.shared::<Counts>();
        counts.unfinished.fetch_add(1, Ordering::Relaxed);
        let result = client.node().entity::<Total>(client.id()).add(1, 1_500).await;
        counts.unfinished.fetch_sub(1, Ordering::Relaxed);
        if let Err(EntityError::Unknown(UnknownCause::TimedOut { .. })) = result {
            counts.timed_out.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    });
    let simulation = simulation.finally(async |clients| {
        let counts = clients[0].shared::<Counts>();
        assert_ne!(counts.unfinished.load(Ordering::Relaxed), 0);
        assert_ne!(counts.timed_out.load(Ordering::Relaxed), 0);
        Ok(())
    });
    simulation.faults([RandomFault::ImpatientClients]).seeds(1).run();
}
