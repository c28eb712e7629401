//! The [sequential model](ordu_world::model) on whole nodes and on drivers.
//!
//! A world has only the state machines. These runs put the same steps through the crate `ordu` and
//! through [`Driver`](ordu_core::driver::Driver), with their mailboxes, retries, handshakes and
//! transports. Each run checks a new cluster, injects [random faults](faults), and checks again.

mod drivers;
mod duplicates;
mod faults;
mod handovers;
mod record;
mod scene;
mod subject;
mod whole_nodes;

use ordu_core::Mode;
use ordu_core::placement::Rebalance;
use ordu_core::quorum::Quorum;
use ordu_sim::Medium;
use ordu_sim::internal::CheckResult;
use ordu_sim::internal::{Log, simulate};
use ordu_sim::{Host, N1, N2, N3, seeds};
use ordu_world::model::{Model, Subject};

use self::drivers::Drivers;
use self::subject::{Nodes, Simulated};
use self::whole_nodes::WholeNodes;

const HOSTS: [Host; 3] = [N1, N2, N3];
/// The steps before the faults, and those after them.
const STEPS: u32 = 30;
/// The seeds of each test. Any four consecutive ones cover all modes.
const SEEDS: u64 = 64;

/// The settings in which the runs differ.
#[derive(Clone, Copy, Debug)]
struct Settings {
    mode: Mode,
    rebalance: Rebalance,
    /// Whether the counters of drivers merge states.
    merges: bool,
    /// Whether drivers forget a member after a minute.
    forgets: bool,
}

impl Settings {
    const EVENTUAL: Self =
        Self { mode: Mode::Eventual, rebalance: Rebalance::Passive, merges: true, forgets: false };

    fn of(seed: u64) -> Self {
        let mode = match seed % 4 {
            0 | 1 => Mode::Eventual,
            2 => Mode::Quorum(Quorum::Uniform),
            _ => Mode::Exclusive,
        };
        let rebalance = if seed.is_multiple_of(3) { Rebalance::Passive } else { Rebalance::ACTIVE };
        Self { mode, rebalance, ..Self::EVENTUAL }
    }
}

async fn check(seed: u64, mut cluster: Simulated<impl Nodes>) -> CheckResult {
    cluster.wait_until_repaired().await?;
    let mut model = Model::new(seed, cluster.layout().await);
    model.check(&mut cluster, STEPS).await?;
    cluster.note("the random faults begin");
    faults::run(&mut cluster).await?;
    model.resume(&mut cluster).await?;
    model.check(&mut cluster, STEPS).await?;
    model.clear(&mut cluster).await?;
    model.shut_down(&mut cluster).await
}

fn check_seeds<N: Nodes>(boot: impl Fn(&Log, Settings) -> Simulated<N> + Copy + Send + 'static) {
    for seed in seeds(SEEDS) {
        simulate(seed, move |log| async move {
            let settings = Settings::of(seed);
            if let Err(reason) = check(seed, boot(&log, settings)).await {
                panic!("with {settings:?}: {reason}");
            }
        });
    }
}

#[test]
fn whole_nodes_answer_like_the_model_in_memory() {
    check_seeds(|log, settings| WholeNodes::boot(log, Medium::Mem, settings));
}

#[test]
fn whole_nodes_answer_like_the_model_on_tcp() {
    check_seeds(|log, settings| WholeNodes::boot(log, Medium::Tcp, settings));
}

/// A driver speaks the protocol of the TCP transport, so it has no run in memory.
#[test]
fn drivers_answer_like_the_model() {
    check_seeds(Drivers::boot);
}
