//! A rate limiter: one process keeps the limit, but two sides of a split exceed it.

use std::time::Duration;

use ordu_sim::kit::{Expectation, Simulation, always, eventually, eventually_one};
use ordu_sim::plan::Fault;
use ordu_sim::{Model, N1, N2, N3, Topology};

const NAME: &str = "limiter";
const LIMIT: u64 = 5;

/// Allows at most [`LIMIT`] requests.
struct Limiter {
    used: u64,
}

impl Model for Limiter {
    const KIND: &'static str = "limiter";
    type Args = ();
    type Message = ();
    type Reply = bool;

    fn start((): (), state: Option<&[u8]>) -> Result<Self, String> {
        let used = state.map_or(Ok([0; 8]), TryInto::try_into);
        Ok(Self { used: u64::from_le_bytes(used.map_err(|_| "the state must have eight bytes")?) })
    }

    fn handle(&mut self, (): ()) -> bool {
        let is_free = self.used < LIMIT;
        self.used += u64::from(is_free);
        is_free
    }

    fn state(&self) -> Option<Vec<u8>> {
        Some(self.used.to_le_bytes().to_vec())
    }

    /// Adds the requests that the loser allowed.
    fn merge(&mut self, state: &[u8]) {
        let more = u64::from_le_bytes(state.try_into().expect("the state has eight bytes"));
        self.used = self.used.saturating_add(more);
    }
}

fn limiter_simulation() -> Simulation {
    Simulation::new(3).child::<Limiter>(NAME, &()).seeds(5).calls::<Limiter>(
        NAME,
        Duration::from_secs(2),
        |_| (),
    )
}

/// Adds a split that is long enough for each side to declare the other dead.
fn with_split(simulation: Simulation) -> Simulation {
    let cut = Topology::Split { left: vec![N1, N2], right: vec![N3] };
    simulation
        .at(Duration::from_millis(10), Fault::Cut(cut.clone()))
        .at(Duration::from_secs(50), Fault::Restore(cut))
}

fn at_most_the_limit_gets_through() -> Expectation {
    always("at most the limit gets through", |moment| {
        let answered = moment.answered::<Limiter>(NAME);
        let let_through = answered.iter().filter(|((), is_free)| *is_free).count() as u64;
        match let_through <= LIMIT {
            true => Ok(()),
            false => Err(format!("{let_through} requests were allowed")),
        }
    })
}

#[test]
fn single_limiter_keeps_its_limit() {
    limiter_simulation()
        .expect(at_most_the_limit_gets_through())
        .expect(eventually_one(NAME))
        .run();
}

#[test]
#[should_panic(expected = "at most the limit gets through")]
fn limit_is_exceeded_during_split() {
    with_split(limiter_simulation()).expect(at_most_the_limit_gets_through()).shrink_runs(20).run();
}

#[test]
fn merged_limiter_counts_requests_of_both_sides() {
    let everything_counts = eventually("everything that got through counts", |moment| {
        let answered = moment.answered::<Limiter>(NAME);
        let let_through = answered.iter().filter(|((), is_free)| *is_free).count() as u64;
        let used = moment.model::<Limiter>(NAME)?.used;
        match let_through <= used {
            true => Ok(()),
            false => {
                Err(format!("{let_through} requests were allowed, but only {used} are counted"))
            }
        }
    });
    with_split(limiter_simulation()).expect(everything_counts).run();
}
