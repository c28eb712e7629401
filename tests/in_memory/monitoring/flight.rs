//! Dumps of the flight recorder, and their replay.

use std::fs;
use std::path::Path;

use ordu::Node;
use ordu::admin::DumpFlightError;
use ordu::config::{FlightRecorder, Payloads};
use ordu_core::flight::{Dump, DumpReason};
use tempfile::tempdir;

use crate::harness::{Rig, idle, isolated_node, wait_until};

/// Returns `None` for a file that is missing or still incomplete.
fn read(path: &Path) -> Option<Dump> {
    Dump::decode(&fs::read(path).ok()?).ok()
}

async fn recording(rig: &Rig, folder: &Path, payloads: Payloads) -> [Node; 2] {
    let recorder = || FlightRecorder::new(folder).payloads(payloads);
    rig.nodes(|_, node| node.flight_recorder(recorder())).await
}

#[tokio::test]
async fn replay_of_requested_dump_restores_the_state() {
    let folder = tempdir().unwrap();
    let [a, b] = recording(&Rig::new(), folder.path(), Payloads::Hashed).await;
    for number in 0..50 {
        a.registry("default").register(format!("name/{number}"), idle(&a).await).await.unwrap();
    }
    b.wait_converged().await.unwrap();
    for (node, name) in [(&a, "a.000001"), (&b, "b.000001"), (&a, "a.000002")] {
        let path = node.admin().dump_flight().await.unwrap();
        assert_eq!(path, folder.path().join(format!("{name}.demand.flight")));
        let dump = read(&path).unwrap();
        assert_eq!((&dump.config.id, dump.reason), (node.id(), DumpReason::Demand));
        assert_eq!(Some(dump.replay().unwrap().state_hash()), dump.state_hash);
    }
    a.abort().await;
    assert!(matches!(a.admin().dump_flight().await, Err(DumpFlightError::Stopped)));
}

#[tokio::test]
async fn conflict_is_dumped_on_both_nodes() {
    let rig = Rig::new();
    let folder = tempdir().unwrap();
    let [a, b] = recording(&rig, folder.path(), Payloads::Kept).await;
    let files = || fs::read_dir(&folder).unwrap().count();
    rig.hub().cut(a.id(), b.id());
    for node in [&a, &b] {
        node.registry("default").register("cart", idle(node).await).await.unwrap();
    }
    assert_eq!(files(), 0, "the nodes are still partitioned");
    rig.hub().heal();
    for node in ["a", "b"] {
        let path = folder.path().join(format!("{node}.000001.conflict.flight"));
        wait_until("a dump", async || read(&path).is_some()).await;
        let dump = read(&path).unwrap();
        let mut has_conflict = false;
        let replayed = dump.replay_with(|_, _, outputs| {
            has_conflict |= outputs.iter().any(|output| format!("{output:?}").contains("Conflict"));
        });
        assert_eq!((dump.reason, has_conflict), (DumpReason::Conflict, true));
        assert_eq!(Some(replayed.unwrap().state_hash()), dump.state_hash);
    }
    b.wait_converged().await.unwrap();
    assert_eq!(files(), 2);
}

#[tokio::test]
async fn dump_fails_without_recorded_inputs() {
    let node = isolated_node().start().await.unwrap();
    assert!(matches!(node.admin().dump_flight().await, Err(DumpFlightError::NoRecorder)));
    node.abort().await;

    // A recorder without space has nothing to dump.
    let recorder = FlightRecorder::new(tempdir().unwrap().path()).max_bytes(0);
    let node = isolated_node().flight_recorder(recorder).start().await.unwrap();
    let error = node.admin().dump_flight().await.unwrap_err();
    assert!(matches!(error, DumpFlightError::NothingRecorded { .. }), "{error:?}");
}
