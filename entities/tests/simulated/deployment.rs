//! Runs a workload on each machine of a simulated [`BareCluster`], on either store.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use madsim::time::sleep;
use ordu::config::Role;
use ordu::inspect::MemberStatus;
use ordu::store::MemoryStore;
use ordu::{Node, NodeBuilder};
use ordu_entity_tests::probes::{Echo, Tally};
use ordu_entity_tests::{Entry, Load, RECOVERY, Workload};
use ordu_shards::internal::Bounds;
use ordu_sim::Host;
use ordu_sim::internal::{BareCluster, Lab, Log, Machine};
use ordu_sim::{MemoryStorage, Storage};

use crate::disks::RaftDisks;
use crate::harness::{below, now, one_of, up_to};
use crate::plans::JUMP_MS_MAX;

pub(super) struct Setup {
    /// Whether the nodes use the Raft store, instead of the one in memory.
    pub(super) has_disks: bool,
    /// Whether the workers also have the kinds [`Tally`] and [`Echo`].
    pub(super) has_probes: bool,
    /// The longest pause of a caller.
    pub(super) pause: Duration,
}

/// The node of each machine that has one, with its callers.
type Running<E> = BTreeMap<Host, (Node, Arc<Load<E>>)>;

/// The program of all machines. Its callers record events of the type `E`.
pub(super) struct Deployment<E> {
    setup: Setup,
    /// The first so many machines are workers, and the last one is a client.
    workers: u16,
    memory: MemoryStorage,
    disks: Option<Arc<RaftDisks>>,
    shards: AtomicU32,
    running: Mutex<Running<E>>,
    entries: Mutex<Vec<Entry<E>>>,
    log: Log,
}

/// Forgets a node when it stops, or when its machine is killed.
struct Registration<'a, E> {
    running: &'a Mutex<Running<E>>,
    load: &'a Arc<Load<E>>,
}

impl<E> Drop for Registration<'_, E> {
    fn drop(&mut self) {
        let mut running = self.running.lock().expect("no holder panics");
        running.retain(|_, (_, load)| !Arc::ptr_eq(load, self.load));
    }
}

impl<E: Send + 'static> Deployment<E>
where
    Load<E>: Workload,
{
    pub(super) async fn boot(log: Log, setup: Setup) -> (Arc<Self>, BareCluster) {
        let (workers, replicas) =
            if setup.has_disks { one_of(&[(3, 3), (3, 3), (5, 5), (5, 3)]) } else { (3, 0) };
        let delay_ms = one_of(&[2, 20, 100]);
        let deployment = Arc::new(Self {
            workers,
            memory: MemoryStorage::with_random_delays(Duration::from_millis(delay_ms)),
            disks: setup.has_disks.then(|| Arc::new(RaftDisks::new(replicas, delay_ms))),
            setup,
            shards: AtomicU32::new(1 + below(3) as u32),
            running: Mutex::default(),
            entries: Mutex::default(),
            log,
        });
        if deployment.shards() == 3 {
            // Messages between shards then arrive after their commits.
            deployment.memory.replace(MemoryStore::with_servers(2));
        }
        let storage: Arc<dyn Storage> = match &deployment.disks {
            Some(disks) => disks.clone(),
            None => Arc::new(deployment.memory.clone()),
        };
        let program = Arc::clone(&deployment);
        let main = move |machine| Arc::clone(&program).main(machine);
        let mut cluster = BareCluster::boot_programs(&deployment.log, workers + 1, storage, main);
        cluster.randomize_delays(Duration::from_millis(20));
        // A new store needs all its nodes, so most runs let it form.
        sleep(up_to(1 + 2_000 * u64::from(replicas))).await;
        (deployment, cluster)
    }

    /// Kills all machines, and returns what their callers have recorded.
    pub(super) fn finish(&self, mut cluster: BareCluster) -> Vec<Entry<E>> {
        cluster.hosts().into_iter().for_each(|host| cluster.kill(host));
        mem::take(&mut self.entries())
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Vec<Entry<E>>> {
        self.entries.lock().expect("no holder panics")
    }

    pub(super) fn has_disks(&self) -> bool {
        self.setup.has_disks
    }

    /// Returns the store in memory, without faults. It is empty if the nodes use their disks.
    pub(super) fn store(&self) -> MemoryStore {
        self.memory.content()
    }

    pub(super) fn shards(&self) -> u32 {
        self.shards.load(Ordering::Relaxed)
    }

    /// Applies to the nodes that start from now on.
    pub(super) fn replace_store(&self, store: MemoryStore, shards: u32) {
        self.memory.replace(store);
        self.shards.store(shards, Ordering::Relaxed);
    }

    /// Picks a random machine, and returns its node if it has one.
    pub(super) fn random_node(&self) -> Option<Node> {
        let host = Host::new(1 + below(u64::from(self.workers) + 1) as u16);
        self.running().get(&host).map(|(node, _)| node.clone())
    }

    fn running(&self) -> MutexGuard<'_, Running<E>> {
        self.running.lock().expect("no holder panics")
    }

    /// Starts the node again whenever it has stopped, or has failed to start.
    async fn main(self: Arc<Self>, machine: Machine) {
        let host = machine.host();
        loop {
            sleep(up_to(300)).await;
            let deployment = Arc::clone(&self);
            let sink = move |entry| deployment.entries().push(entry);
            let load = Load::<E>::new(usize::from(host.number() - 1), machine.runtime(), now, sink);
            let builder = self.configure(machine.builder().await, host, &load);
            let Ok(node) = builder.start().await else { continue };
            machine.set_node(&node);
            let stopped = async {
                self.running().insert(host, (node.clone(), Arc::clone(&load)));
                let _registration = Registration { running: &self.running, load: &load };
                if let Some(disks) = &self.disks
                    && node.wait_ready().await.is_ok()
                {
                    disks.note_ready(host);
                }
                self.log.note(format!("{host} stops: {:?}", node.wait_stopped().await));
                load.stop();
            };
            tokio::join!(load.run(&node, self.setup.pause), stopped);
        }
    }

    fn configure(&self, mut builder: NodeBuilder, host: Host, load: &Arc<Load<E>>) -> NodeBuilder {
        let seeds = (1..=self.workers).map(Host::new).filter(|seed| *seed != host);
        builder = builder.seeds(seeds.map(|seed| Lab::address(seed).to_string()));
        // Probes measure latencies, which hold only for the real bounds.
        if !self.setup.has_probes && below(3) == 0 {
            builder = ordu::internal::with_shard_bounds(builder, Bounds::tiny(below(u64::MAX)));
        }
        if self.workers < host.number() {
            return builder.role(Role::Client);
        }
        builder = load.add_entities(builder).shards(self.shards());
        if self.setup.has_probes {
            builder = builder.entity::<Tally>(()).child::<Echo>(());
        }
        match &self.disks {
            Some(disks) => builder.store(disks.connect(host)),
            None => builder.store(self.memory.connect(host)),
        }
    }

    /// Waits until the nodes form one cluster, and checks each of them.
    pub(super) async fn check_recovery(&self, cluster: &BareCluster) -> Result<(), String> {
        let hosts = cluster.hosts();
        // A timer that a fast clock has set is due by that clock.
        for &host in &hosts {
            cluster.set_wall_offset_ms(host, JUMP_MS_MAX.cast_signed());
        }
        let is_whole = |(node, _): &(Node, _)| {
            let members = node.members().into_iter();
            let alive = members.filter(|member| member.status == MemberStatus::Alive);
            node.is_ready() && alive.count() == hosts.len()
        };
        for _ in 0..RECOVERY.as_secs() {
            sleep(Duration::from_secs(1)).await;
            let all = self.running().clone();
            all.values().for_each(|(_, load)| load.stop());
            // A node without an heir stays ready in its leave, until its jobs have ended.
            let all_stay = hosts.iter().all(|&host| !cluster.is_leaving(host));
            if all_stay && all.len() == hosts.len() && all.values().all(is_whole) {
                for (node, load) in all.values() {
                    load.check_recovery(node).await?;
                }
                return Ok(());
            }
        }
        let mut reason = "the nodes do not form one cluster after the faults".to_owned();
        let all = self.running().clone();
        for (node, _) in all.values() {
            let members = node.members().into_iter().map(|member| (member.node, member.status));
            let members = Vec::from_iter(members);
            reason += &format!("\n{}: {members:?}, {:?}", node.id(), node.health().await);
        }
        Err(reason)
    }
}
