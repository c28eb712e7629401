//! The Raft store on a simulated disk for each machine.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ordu_sim::Host;
use ordu_sim::Storage;
use ordu_sim::plan::StoreCondition;
use ordu_store_raft::{Raft, SimulatedDisk};

use crate::harness::up_to;

pub(crate) struct RaftDisks {
    /// The first so many machines have a replica.
    replicas: u16,
    delay_ms_max: u64,
    drives: Mutex<BTreeMap<Host, Drive>>,
    is_formed: AtomicBool,
}

#[derive(Default)]
struct Drive {
    disk: SimulatedDisk,
    usual_delay: Duration,
}

impl RaftDisks {
    /// At each start of a node, its disk draws a delay of up to a fifth of `delay_ms_max`, because
    /// one operation of the store needs several of the disk.
    pub(crate) fn new(replicas: u16, delay_ms_max: u64) -> Self {
        Self { replicas, delay_ms_max, drives: Mutex::default(), is_formed: AtomicBool::new(false) }
    }

    /// Notes that the node on `host` is ready. If it has a replica, the store has formed.
    pub(crate) fn note_ready(&self, host: Host) {
        self.is_formed.fetch_or(host.number() <= self.replicas, Ordering::Relaxed);
    }

    fn drives(&self) -> MutexGuard<'_, BTreeMap<Host, Drive>> {
        self.drives.lock().expect("no holder panics")
    }
}

impl Storage for RaftDisks {
    type Store = Raft;

    fn connect(&self, host: Host) -> Raft {
        let mut drives = self.drives();
        let drive = drives.entry(host).or_default();
        drive.usual_delay = up_to(self.delay_ms_max) / 5;
        drive.disk.set_delay(drive.usual_delay);
        let names = (1..=self.replicas).map(|number| Host::new(number).to_string());
        // Frequent erasures let the faults also meet checkpoints and snapshots.
        Raft::simulated(&drive.disk).replicas(names).erase_every(Duration::from_secs(10))
    }

    fn set_condition(&self, host: Host, condition: StoreCondition) {
        let mut drives = self.drives();
        let Drive { disk, usual_delay } = drives.entry(host).or_default();
        disk.set_full(false);
        disk.set_hanging(false);
        disk.set_delay(*usual_delay);
        match condition {
            StoreCondition::Fine => {}
            StoreCondition::Slow(ms) => disk.set_delay(Duration::from_millis(ms / 2)),
            StoreCondition::Down | StoreCondition::ReadOnly => disk.set_full(true),
            StoreCondition::Mute => disk.set_hanging(true),
            // A simulated disk can't fail at random, so it gets one of its two lasting faults.
            StoreCondition::Flaky(..=50) => disk.set_full(true),
            StoreCondition::Flaky(_) => disk.set_hanging(true),
        }
    }

    fn crash(&self, host: Host) {
        self.drives().entry(host).or_default().disk.crash();
    }

    /// The store promises to survive a lost disk only after it has formed.
    fn erase_disk(&self, host: Host) {
        if self.is_formed.load(Ordering::Relaxed) {
            self.drives().remove(&host);
        }
    }
}
