//! The order in which a replica makes its files durable.
//!
//! After a power loss, POSIX lets a directory keep any of its unsynced changes. The file systems of
//! our other tests keep them in order, so only the system calls can show a missing sync.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use ordu::Node;
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};

use crate::harness::{TIMEOUT, runtime};

const FOLDER: &str = "ORDU_TRACED_FOLDER";

#[derive(Default, Deserialize, Serialize)]
struct Note(String);

#[ordu::entity(kind = "note")]
impl Note {
    fn write(&mut self, text: String) {
        self.0 = text;
    }
}

/// Creates a store, and opens it again. It does nothing when it runs as an ordinary test.
#[test]
fn run_replica() {
    let Some(folder) = env::var_os(FOLDER) else { return };
    runtime(1).block_on(async {
        for text in ["first", "second"] {
            let builder = Node::builder("a").store(Raft::new(&folder).replicas(["a"]));
            let node = builder.shards(1).entity::<Note>(()).start().await.unwrap();
            node.entity::<Note>("1").write(text.to_owned()).timeout(TIMEOUT).await.unwrap();
            node.leave().await.unwrap();
        }
    });
}

#[test]
fn no_manifest_is_renamed_before_the_names_that_it_may_list_are_synced() {
    let folder = tempfile::tempdir().unwrap();
    let trace = folder.path().join("trace");
    let data = folder.path().canonicalize().unwrap().join("data");
    let mut strace = Command::new("strace");
    strace.args(["-f", "-y", "-z", "-e", "trace=openat,/^mkdir,/^rename,fsync", "-o"]).arg(&trace);
    strace.arg(env::current_exe().unwrap()).args(["--exact", "sync_order::run_replica"]);
    let Ok(status) = strace.env(FOLDER, &data).status() else {
        return eprintln!("SKIPPED: the order of syncs was not tested: install strace");
    };
    assert!(status.success());

    let store = data.join("store");
    let mut created = BTreeSet::<PathBuf>::new();
    let mut unsynced = BTreeSet::<PathBuf>::new();
    for line in fs::read_to_string(trace).unwrap().lines() {
        let quoted = Vec::from_iter(line.split('"').skip(1).step_by(2).map(Path::new));
        if line.contains("fsync(") && line.contains(&format!("<{}>", store.display())) {
            unsynced.clear();
        } else if quoted.first().is_none_or(|path| path.parent() != Some(&store)) {
            continue;
        } else if line.contains(" rename") {
            unsynced.remove(quoted[0]);
            assert!(unsynced.is_empty(), "{unsynced:?} can be missing after {line}");
            created.insert(quoted[1].to_owned());
        } else if (line.contains("O_CREAT") || line.contains(" mkdir"))
            && created.insert(quoted[0].to_owned())
        {
            unsynced.insert(quoted[0].to_owned());
        }
    }
    let segments = created.iter().filter(|path| path.to_string_lossy().contains("/segment-"));
    assert!(2 <= segments.count(), "the trace shows only {created:?}");
}
