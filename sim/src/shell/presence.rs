//! Tracks which user processes run, independently of what the nodes report.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ordu::ProcessId;

use crate::Host;
use crate::shell::Cluster;

thread_local! {
    /// The running processes. Each simulation has its own thread, and so its own value.
    static RUNNING: RefCell<RunningProcesses> = const { RefCell::new(RunningProcesses::new()) };
}

struct RunningProcesses {
    /// The name of each running process, including those on frozen machines.
    names: BTreeMap<ProcessId, String>,
    /// For each name, the first two processes that ran at the same time.
    duplicates: BTreeMap<String, (ProcessId, ProcessId)>,
}

impl RunningProcesses {
    const fn new() -> Self {
        Self { names: BTreeMap::new(), duplicates: BTreeMap::new() }
    }
}

/// Marks a process as running under a name until it is dropped.
///
/// A process keeps this value in a `#[serde(skip)]` field, from its start hook. The simulation
/// drops everything that runs on a killed machine, so the record is exact.
#[derive(Debug)]
pub struct Presence(ProcessId);

impl Presence {
    /// Records that `process` runs under `name` from now on.
    pub fn new(name: &str, process: &ProcessId) -> Self {
        RUNNING.with_borrow_mut(|present| {
            let duplicate = present.names.iter().find(|(_, theirs)| *theirs == name);
            if let Some((duplicate, _)) = duplicate {
                let duplicates = (duplicate.clone(), process.clone());
                present.duplicates.entry(name.to_owned()).or_insert(duplicates);
            }
            let before = present.names.insert(process.clone(), name.to_owned());
            assert_eq!(before, None, "{process} already has a presence");
        });
        Self(process.clone())
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        // The thread may have destroyed the value at the end of a simulation.
        let _ = RUNNING.try_with(|present| present.borrow_mut().names.remove(&self.0));
    }
}

/// Expectations about a name. Each one counts the processes that keep a [`Presence`].
impl Cluster {
    /// Returns the machine of each process that runs `name`, including frozen machines.
    pub fn running(&self, name: &str) -> Vec<Host> {
        RUNNING.with_borrow(|present| {
            let named = present.names.iter().filter(|(_, theirs)| *theirs == name);
            let host = |process: &ProcessId| Host::of(process.node());
            named
                .map(|(process, _)| host(process).expect("the node id is the name of a host"))
                .collect()
        })
    }

    /// Checks that no two processes have ever run under `name` at the same time.
    ///
    /// No cluster guarantees this through a partition or a long freeze.
    ///
    /// # Panics
    ///
    /// Panics if two processes did.
    #[track_caller]
    pub fn assert_at_most_one(&self, name: &str) {
        RUNNING.with_borrow(|present| {
            if let Some((a, b)) = present.duplicates.get(name) {
                panic!("at_most_one({name:?}): {a} and {b} ran at the same time");
            }
        });
    }

    /// Waits until a process runs under `name`.
    ///
    /// # Panics
    ///
    /// Panics if that takes longer than `within`.
    pub async fn eventually_running(&self, name: &str, within: Duration) {
        let what = format!("eventually_running({name:?})");
        self.until(&what, within, async || !self.running(name).is_empty()).await;
    }

    /// Waits until exactly one process runs under `name`, and every running node finds it by that
    /// name, in the supervisor or the registry `default`.
    ///
    /// # Panics
    ///
    /// Panics if that takes longer than `within`.
    pub async fn eventually_one(&self, name: &str, within: Duration) {
        let what = format!("eventually_one({name:?})");
        let is_one = async || {
            let [runs_on] = self.running(name)[..] else { return false };
            self.up().into_iter().all(|host| {
                let node = self.node(host);
                let process = match node.supervisor("default").lookup(name) {
                    Some(child) => child.process,
                    None => node.registry("default").lookup(name).map(|holder| holder.process),
                };
                process.is_some_and(|process| Host::of(process.node()) == Some(runs_on))
            })
        };
        self.until(&what, within, is_one).await;
    }
}
