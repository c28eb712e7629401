//! Partitions, and how their conflicts are resolved.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::error::CallFailure;
use ordu::inspect::DeletionReason;
use ordu::internal::inspect::ClaimKey;
use ordu::registry::NameEvent;
use ordu::{Context, Node, ProcessId, StopReason};
use ordu_sim::{Cluster, N1, N2};

use crate::transports::{Clerk, on_machines, spawn_idle};

#[ordu::child]
async fn never_stops() {
    pending().await
}

/// Longer than the failure timeout.
const PARTITION_DURATION: Duration = Duration::from_secs(10);

/// The reason why a process was told to stop.
type RecordedReason = Arc<Mutex<Option<StopReason>>>;

#[derive(Default)]
struct Recorder;

#[ordu::child(kind = "recorder", env = RecordedReason, stateless)]
impl Recorder {
    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        *cx.env().lock().unwrap() = Some(reason);
    }

    fn finish(&self, cx: &mut Context<Self>) {
        cx.stop();
    }
}

async fn spawn_recorder(node: &Node) -> (ProcessId, RecordedReason) {
    let reason = RecordedReason::default();
    let recorder = node.spawn::<Recorder>(Arc::clone(&reason), ()).await.unwrap();
    (recorder.as_handle().process_id().unwrap(), reason)
}

/// Partitions two nodes and registers a process on each as `throne`, and under a second name.
async fn register_on_both_sides(cluster: &Cluster) -> [(ProcessId, RecordedReason); 2] {
    let [a, b] = [N1, N2].map(|host| cluster.node(host));
    cluster.partition(&[N1], &[N2]);
    cluster.sleep(PARTITION_DURATION).await;
    let first = spawn_recorder(&a).await;
    // The clocks are synchronized, so the process that registers later is the younger one.
    cluster.sleep(Duration::from_secs(2)).await;
    let second = spawn_recorder(&b).await;
    for (node, (process, _), own) in [(&a, &first, "own/1"), (&b, &second, "own/2")] {
        node.registry_named("carts").unwrap().register("throne", process).value(own).await.unwrap();
        node.registry_named("carts").unwrap().register(own, process).await.unwrap();
    }
    [first, second]
}

/// After a partition, one of two holders keeps a contested name on all nodes, and the other
/// receives the winner in its stop reason. The loser's other names are free, and the winner keeps
/// its own. The older process wins. Subscribers receive the loss of the name.
///
/// Covers B63, B64, B99, B128 in `tests/BEHAVIOURS.md`.
#[test]
fn older_holder_wins_name_conflict() {
    on_machines(async |cluster, [a, b]| {
        let [(winner, spared), (loser, beaten)] = register_on_both_sides(&cluster).await;
        let mut names = b.registry_named("carts").unwrap().subscribe();
        let _ = names.next().await;

        cluster.heal();
        cluster.wait_converged().await;
        for node in [&a, &b] {
            let registry = node.registry_named("carts").unwrap();
            assert_eq!(registry.lookup("throne").unwrap().process, winner);
            assert_eq!(registry.lookup("own/1").unwrap().process, winner);
            assert_eq!(registry.lookup("own/2"), None);
            assert!(registry.names_of(&loser).is_empty());
        }
        assert_eq!(*spared.lock().unwrap(), None, "the winner receives no stop notice");
        let Some(StopReason::Conflict(conflict)) = beaten.lock().unwrap().clone() else {
            panic!("the loser must receive the conflict")
        };
        assert_eq!(conflict.winner, winner);
        let ClaimKey::Name(_, name) = conflict.claim_key else { panic!("expected a name") };
        assert_eq!(name.as_bytes(), b"throne");
        let moved = loop {
            let event = names.next().await.unwrap();
            if let NameEvent::Moved { name, from, holder, reason } = event
                && name.as_bytes() == b"throne"
            {
                break (from, holder.process, reason);
            }
        };
        assert_eq!(moved, (loser, winner, DeletionReason::LostConflict));
    });
}

/// A loser that ignores the stop notice is killed after its grace period.
///
/// Covers B143 in `tests/BEHAVIOURS.md`.
#[test]
fn unresponsive_loser_is_killed_after_grace_period() {
    on_machines(async |cluster, [a, b]| {
        cluster.partition(&[N1], &[N2]);
        cluster.sleep(PARTITION_DURATION).await;
        let first = spawn_idle(&a).await;
        cluster.sleep(Duration::from_secs(2)).await;
        let second = b.spawn::<never_stops>((), ()).await.unwrap().process_id().unwrap();
        a.registry_named("carts").unwrap().register("throne", &first).await.unwrap();
        b.registry_named("carts").unwrap().register("throne", &second).await.unwrap();
        b.registry_named("carts").unwrap().register("own", &second).await.unwrap();
        cluster.heal();
        cluster.wait_converged().await;
        assert_eq!(b.registry_named("carts").unwrap().lookup("throne").unwrap().process, first);
        assert_eq!(a.registry_named("carts").unwrap().lookup("own"), None);
        let sent = b.handle::<Clerk>(&second).add(1).send_at_most_once().await;
        assert_eq!(sent, Err(CallFailure::NoProcess.at(second)), "the loser must have stopped");
    });
}

/// A name stays with the winner, even if the loser ends while the conflict is resolved.
///
/// Covers B144 in `tests/BEHAVIOURS.md`.
#[test]
fn winner_keeps_name_when_loser_ends() {
    on_machines(async |cluster, [a, b]| {
        let [(winner, _), (loser, _)] = register_on_both_sides(&cluster).await;
        cluster.heal();
        // The loser stops at about the same time.
        let _ = b.handle::<Recorder>(&loser).finish().send_at_most_once().await;
        b.registry_named("carts")
            .unwrap()
            .unregister_matching(&loser, |_, _| true)
            .await
            .unwrap_or_default();
        cluster.wait_converged().await;
        for node in [&a, &b] {
            assert_eq!(
                node.registry_named("carts").unwrap().lookup("throne").unwrap().process,
                winner
            );
        }
    });
}
