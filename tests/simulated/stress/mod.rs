//! Random requests to complete nodes, under the hardest faults of the kit.
//!
//! Processes record their own starts and ends, so no check relies on what a node reports about
//! them. A violation begins with the code of its promise, which `ordu-world list` describes.
//!
//! | promise | where it is checked |
//! |---|---|
//! | All nodes show the same children and names. | `consistent_views()` |
//! | Starts, messages, errors and reports of ends match what has happened. | `history`, at once |
//! | A request ends by its deadline. | `clients`, at each reply |
//! | The cluster converges, children run, names are held, and monitors end. | `check_end` |

mod clients;
mod history;
mod worker;

use std::error::Error;
use std::time::Duration;

use ordu::Node;
use ordu_sim::Medium;
use ordu_sim::{
    Client, Simulation, always, at_most_one_per_side, consistent_views, lossless_merges,
};

use self::history::SharedHistory;
use self::worker::{Add, Counter, add_kinds, is_steady};

const SECOND: Duration = Duration::from_secs(1);
/// A cut connection may take ten seconds of it to recover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(130);

fn simulation(medium: Medium) -> Simulation {
    add_kinds(Simulation::new(5))
        .medium(medium)
        .tokio_tick(SECOND)
        // A merge adds the counts, and a winner that keeps failing merges no loser.
        .without(lossless_merges())
        .without(at_most_one_per_side())
        .expect(consistent_views())
        .expect(always("each promise", |moment| {
            let history = moment.shared::<SharedHistory>();
            let mut history = history.lock();
            history.handle_nodes(&moment.nodes());
            history.verdict()
        }))
        .finally(async move |clients| check_end(&clients, medium).await)
}

fn run_under_stress(medium: Medium) {
    simulation(medium)
        .client(SECOND, clients::request)
        .client(10 * SECOND, clients::send_series)
        .stress()
        .duration(280 * SECOND)
        .seeds(10)
        .run();
}

#[test]
fn clusters_converge_after_random_faults_in_memory() {
    run_under_stress(Medium::Mem);
}

#[test]
fn clusters_converge_after_random_faults_on_tcp() {
    run_under_stress(Medium::Tcp);
}

/// A restart repairs a wrong view, so faults can hide one.
#[test]
fn views_stay_right_without_faults() {
    simulation(Medium::Mem)
        .client(SECOND, clients::request)
        .faults([])
        .duration(120 * SECOND)
        .seeds(2)
        .run();
}

#[test]
fn repeated_message_is_detected() {
    for medium in Medium::ALL {
        let simulation = simulation(medium).client(SECOND / 2, async |client| {
            let counter = client.node().supervisor().start::<Counter>(()).await?;
            for _ in 0..2 {
                counter.call(Add { sender: client.host(), number: 1 }).await?;
            }
            Ok(())
        });
        let failure = simulation.duration(2 * SECOND).faults([]).seeds(1).check().unwrap_err();
        assert!(failure.violation().reason.starts_with("S45"), "{failure}");
    }
}

/// Checks the repaired cluster with the children that never come to rest, and then without them.
async fn check_end(clients: &[Client], medium: Medium) -> Result<(), Box<dyn Error>> {
    let first = &clients[0];
    let history = first.shared::<SharedHistory>();
    wait_for_promises(first, medium).await?;

    let supervisor = first.node().supervisor();
    for child in supervisor.children().iter().filter(|child| !is_steady(&child.kind)) {
        history.lock().allow_end(child.id);
        // The child may have ended by itself.
        _ = supervisor.child(child.id).terminate().await;
    }
    wait_for_promises(first, medium).await?;

    for client in clients {
        let converged = client.node().wait_converged().timeout(CONVERGENCE_TIMEOUT).await;
        converged.map_err(|error| format!("L10: {} has not converged: {error}", client.host()))?;
    }
    first.sleep(15 * SECOND).await;
    Ok(check_promises(first.node(), &history, medium).await?)
}

async fn wait_for_promises(client: &Client, medium: Medium) -> Result<(), String> {
    let history = client.shared::<SharedHistory>();
    let began = madsim::time::Instant::now();
    loop {
        let result = check_promises(client.node(), &history, medium).await;
        if result.is_ok() || CONVERGENCE_TIMEOUT <= began.elapsed() {
            return result;
        }
        client.sleep(SECOND / 4).await;
    }
}

async fn check_promises(
    node: &Node,
    history: &SharedHistory,
    medium: Medium,
) -> Result<(), String> {
    let supervisor = node.supervisor();
    for child in supervisor.children() {
        if child.process.is_none() && is_steady(&child.kind) {
            // Without an owner, no node has room for the child or meets its requirements.
            let explanation = supervisor.explain(child.id).await;
            if !explanation.is_ok_and(|explanation| explanation.owner.is_none()) {
                return Err(format!("L8: {child:?} does not run"));
            }
        }
    }
    let history = history.lock();
    history.check_children(node)?;
    history.check_names(node)?;
    match medium {
        Medium::Tcp => history.check_monitors(),
        // The frame that reports the end can be lost.
        Medium::Mem => Ok(()),
    }
}
