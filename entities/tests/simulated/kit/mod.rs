//! The kit finds the bugs of entities that its expectations name, and accuses no correct one.

mod bugs;
mod fakes;
mod guide;
mod impatience;
mod orders;
mod ordinary;
mod rooms;
mod sagas;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu::Turn;
use ordu_sim::{Class, Fault, N1, N2, N3, Simulation, deterministic};
use serde::{Deserialize, Serialize};

use crate::harness::{assert_contains, assert_fails, under};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct DurableCart(BTreeSet<u64>);

#[ordu::entity(kind = "cart")]
impl DurableCart {
    fn add(&mut self, item: u64) {
        self.0.insert(item);
    }
}

#[test]
fn finished_runs_drop_their_nodes() {
    #[derive(Default, Serialize, Deserialize)]
    struct Idle;

    #[ordu::entity(kind = "idle", env = Arc<()>)]
    impl Idle {
        fn ping(&self) {}
    }

    let env = Arc::new(());
    let shared = Arc::downgrade(&env);
    let simulation = Simulation::new(3).entity::<Idle>(move |_| Arc::clone(&env));
    let simulation = simulation
        .client(SECOND, async |client| Ok(client.node().entity::<Idle>("7").ping().await?));
    simulation.duration(20 * SECOND).seeds(1).run();
    assert_eq!(shared.strong_count(), 0);
}

#[test]
fn reused_id_and_missing_method_fail() {
    let reused = Simulation::new(2).entity::<DurableCart>(|_| ()).client(SECOND, async |client| {
        Ok(client
            .node()
            .entity::<DurableCart>("7")
            .add(client.below(100))
            .idempotency_key("same")
            .await?)
    });
    assert_fails(reused.duration(5 * SECOND).faults([]), Class::Safety, "not caused by a fault");

    #[derive(Default, Serialize, Deserialize)]
    struct Renamed;

    #[ordu::entity(kind = "room")]
    impl Renamed {
        fn throw(&self) {}
    }
    assert_fails(rooms(|room| room.roll()).entity::<Renamed>(|_| ()), Class::Safety, "roll");
}

static OUTSIDE: AtomicU64 = AtomicU64::new(0);

/// Uses all that a turn can learn from outside.
#[derive(Default, Serialize, Deserialize)]
struct Room {
    wakes: u64,
    guests: HashSet<u64>,
    last: Option<(String, u64)>,
    #[serde(skip)]
    count: usize,
}

#[ordu::entity(kind = "room")]
impl Room {
    #[ordu(start)]
    fn count_guests(&mut self) {
        self.wakes += 1;
        self.count = self.guests.len();
    }

    #[ordu(stop)]
    fn forget_last(&mut self) {
        self.last = None;
    }

    async fn enter(&mut self, guest: u64, cx: &mut Turn<Self>) -> Option<usize> {
        cx.sleep(Duration::from_millis(5)).await;
        self.last = Some((cx.node().id().to_string(), cx.wall_time().as_millis()));
        self.count += usize::from(self.guests.insert(guest));
        cx.set_timer("close", 7 * SECOND, cx.handle().close());
        let others = cx.entity::<Self>("lobby").guests().await.ok();
        others.map(|others| self.count + others.len())
    }

    fn guests(&self) -> HashSet<u64> {
        self.guests.clone()
    }

    fn close(&mut self, cx: &mut Turn<Self>) {
        cx.delete();
    }

    fn roll(&mut self) -> u64 {
        std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0)
    }

    fn count_outside(&mut self) -> u64 {
        OUTSIDE.fetch_add(1, Ordering::Relaxed)
    }

    fn explode(&self) {
        panic!("boom");
    }
}

fn rooms(
    call: impl Fn(RoomHandle) -> ordu::EntityCall<Room, u64> + Send + Sync + 'static,
) -> Simulation {
    let simulation = Simulation::new(2).entity::<Room>(|_| ()).duration(3 * SECOND).faults([]);
    simulation.seeds(1).client(SECOND / 2, async move |client| {
        call(client.node().entity::<Room>("1")).await?;
        Ok(())
    })
}

#[test]
fn entity_with_hooks_clocks_calls_and_a_cache_is_linearizable() {
    let config = ordu::EntityConfig::new().sleep_after(2 * SECOND);
    let simulation = Simulation::new(3).entity_with::<Room>(|_| (), config);
    let simulation = simulation.client(SECOND / 3, async |client| {
        let room = client.node().entity::<Room>(client.below(3).to_string());
        match client.below(10) {
            0 => drop(room.as_handle().delete().await?),
            1..5 => drop(room.guests().await?),
            _ => drop(room.enter(client.below(20)).await?),
        }
        Ok(())
    });
    let summary = simulation.seeds(24).run();
    assert!(0 < summary.restarts() && 0 < summary.failed(), "{summary}");
    assert_eq!(summary.unjudged_entities(), 0);
}

#[test]
fn statics_are_reported_with_the_first_difference() {
    assert!(0 < rooms(|room| room.roll()).run().unjudged_entities());
    assert_fails(
        rooms(|room| room.count_outside()),
        Class::NonDeterminism,
        "count_outside() -> 0\n  second run:",
    );
    rooms(|room| room.count_outside()).without(deterministic()).run();
}

#[test]
fn panics_of_processes_and_of_clients_fail() {
    let simulation = || rooms(|room| room.roll());
    let of_process = simulation()
        .client(SECOND, async |client| Ok(client.node().entity::<Room>("2").explode().await?));
    assert_fails(of_process, Class::Panic, "boom (");
    assert_fails(simulation().client(SECOND, async |_| panic!("oops")), Class::Panic, "oops");
}

#[test]
fn run_without_a_hit_is_reported() {
    let quiet = Simulation::new(3).entity::<DurableCart>(|_| ()).client(SECOND, async |client| {
        Ok(client.node().entity::<DurableCart>(client.below(9).to_string()).add(1).await?)
    });
    let quiet = under(quiet.seeds(1), [(1, Fault::WallOffset(N1, 5))]);
    assert!(
        quiet.check().expect("it passes").to_string().ends_with("faults had no effect in any run")
    );
    let kills = under(quiet, [N1, N2, N3].map(|host| (30, Fault::Restart(host))));
    assert_eq!(kills.run().unharmed_runs(), 0);
}

#[test]
#[should_panic(expected = "no call was answered, so nothing was tested")]
fn simulation_without_an_answer_fails() {
    let simulation =
        Simulation::new(2).duration(3 * SECOND).seeds(1).client(SECOND, async |client| {
            Ok(client.node().entity::<DurableCart>("of no kind").add(1).await?)
        });
    simulation.run();
}
