//! An error that is safe to retry means that no process has handled the call.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu::error::RequestError;
use ordu::{CallError, Context, Node};
use ordu_sim::internal::spawn;
use ordu_sim::{Cluster, Host, N1, N2, N3, Simulation};

use crate::harness::{leave, nodes, script_on_transports};

const CHILDREN: u64 = 6;
const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Default)]
struct History {
    last_call: u64,
    has_ended: bool,
    handled: BTreeSet<u64>,
    errors: BTreeMap<u64, CallError>,
}

thread_local! {
    /// Each simulation has its own thread.
    static HISTORY: RefCell<History> = RefCell::default();
}

/// Records the number of each call, and replies 30 ms later.
#[derive(Default)]
struct Clerk;

#[ordu::child(kind = "clerk", stateless)]
impl Clerk {
    async fn record(&self, call: u64, context: &mut Context<Self>) {
        let is_first = HISTORY.with_borrow_mut(|history| history.handled.insert(call));
        assert!(is_first, "call {call} is handled twice");
        context.sleep(30 * MILLISECOND).await;
    }
}

/// Calls the clerk `number` until `node` refuses a call.
async fn keep_calling(node: Node, number: u64) {
    let clerk = node.supervisor().get::<Clerk>(format!("clerk/{number}"));
    while !HISTORY.with_borrow(|history| history.has_ended) {
        let call = HISTORY.with_borrow_mut(|history| {
            history.last_call += 1;
            history.last_call
        });
        let result = clerk.record(call).await;
        let Err(error) = result else { continue };
        HISTORY.with_borrow_mut(|history| history.errors.insert(call, error.clone()));
        if matches!(error, CallError::Request(_)) {
            return;
        }
        madsim::time::sleep(10 * MILLISECOND).await;
    }
}

fn add_load(cluster: &Cluster, host: Host) {
    for number in 0..CHILDREN {
        spawn(keep_calling(cluster.node(host), number));
    }
}

fn three_nodes() -> Simulation {
    nodes(3, |node| node.child::<Clerk>(()))
}

async fn begin_load(cluster: &Cluster) {
    for number in 0..CHILDREN {
        let name = format!("clerk/{number}");
        cluster.node(N1).supervisor().ensure::<Clerk>(name, ()).await.expect("it starts");
    }
    cluster.wait_converged().await;
    [N1, N2, N3].into_iter().for_each(|host| add_load(cluster, host));
    cluster.sleep(200 * MILLISECOND).await;
}

async fn restart_under_load(cluster: &Cluster, host: Host) {
    cluster.restart(host).await;
    cluster.wait_converged().await;
    add_load(cluster, host);
    cluster.sleep(200 * MILLISECOND).await;
}

/// Ends the load. Returns all errors, after it has checked those that are safe to retry.
fn checked_errors() -> Vec<CallError> {
    HISTORY.with_borrow_mut(|history| {
        history.has_ended = true;
        for (call, error) in &history.errors {
            let is_lie = error.is_safe_to_retry() && history.handled.contains(call);
            assert!(!is_lie, "call {call} was handled, but has failed with: {error}");
        }
        history.errors.values().cloned().collect()
    })
}

#[test]
fn leave_waits_for_its_open_calls_and_refuses_new_ones() {
    script_on_transports(three_nodes(), 4, async |cluster| {
        begin_load(&cluster).await;
        for host in [N1, N2, N3] {
            leave(&cluster, host).await;
            restart_under_load(&cluster, host).await;
        }
        let refused = CallError::from(RequestError::NotReady);
        assert_eq!(checked_errors(), vec![refused; 3 * CHILDREN as usize]);
    });
}

#[test]
fn errors_tell_the_truth_under_aborts_kills_and_splits() {
    script_on_transports(three_nodes(), 4, async |cluster| {
        begin_load(&cluster).await;
        cluster.node(N1).abort().await;
        restart_under_load(&cluster, N1).await;

        cluster.kill(N2);
        restart_under_load(&cluster, N2).await;

        cluster.partition(&[N1, N2], &[N3]);
        cluster.sleep(Duration::from_secs(6)).await;
        cluster.heal();
        cluster.wait_converged().await;
        assert!(checked_errors().contains(&RequestError::Interrupted.into()));
    });
}
