//! A simulated cluster with a store, and random faults of its nodes, links, clocks and store.

use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::time::{TimeHandle, sleep};
use ordu::config::{Role, Runtime};
use ordu::store::{Fault, MemoryStore};
use ordu::{Node, NodeBuilder};
use ordu_core::Address;
use ordu_shards::internal::Bounds;
use ordu_sim::Host;
use ordu_sim::shell::{Lab, Log, MadsimRuntime, spawn};
use ordu_store_raft::{Raft, SimulatedDisk};
use ordu_transport_mem::{Config, Hub, Mem};

use crate::entities::probes::{Echo, Tally};
use crate::entities::workload::{Entry, Load, RECOVERY, Workload};

/// Longer than an entity remembers a caller, or the store a deleted entity.
const JUMP_MS_MAX: u64 = 30 * 60_000;

struct Machine<E> {
    running: Option<(Node, Arc<Load<E>>)>,
    /// A node without an heir stays ready in its leave, until its jobs have ended.
    is_leaving: bool,
    clock_ahead_ms: Arc<AtomicI64>,
    /// How many of four operations of the store have a fault.
    store_faults: u64,
    lasting_store_fault: Option<Fault>,
    disk: SimulatedDisk,
}

impl<E> Default for Machine<E> {
    fn default() -> Self {
        let disk = SimulatedDisk::default();
        Self {
            running: None,
            is_leaving: false,
            clock_ahead_ms: Arc::default(),
            store_faults: 0,
            lasting_store_fault: None,
            disk,
        }
    }
}

/// The callers on its machines record events of the type `E`.
pub(super) struct World<E> {
    hub: Hub,
    store: Mutex<MemoryStore>,
    store_delay_ms: u64,
    shards: AtomicU32,
    /// The longest pause of a caller.
    pause: Duration,
    /// How many hosts form a store on their disks; 0 for the store in memory.
    replicas: usize,
    is_formed: AtomicBool,
    has_probes: bool,
    /// The last one is a client.
    machines: Vec<Mutex<Machine<E>>>,
    entries: Mutex<Vec<Entry<E>>>,
    pub(super) log: Log,
}

pub(super) fn below(end: u64) -> u64 {
    thread_rng().gen_range(0..end)
}

pub(super) fn up_to(ms: u64) -> Duration {
    Duration::from_micros(below(1_000 * ms))
}

pub(super) fn host(index: usize) -> Host {
    Host::new(index as u16 + 1)
}

pub(super) fn now() -> Duration {
    TimeHandle::current().elapsed()
}

impl<E: Send + 'static> World<E>
where
    Load<E>: Workload,
{
    pub(super) async fn boot(log: Log, has_disks: bool, pause: Duration) -> (Arc<Self>, Lab) {
        Self::start(log, has_disks, pause, false).await
    }

    /// The workers also have the kinds [`Tally`] and [`Echo`].
    pub(super) async fn boot_with_probes(
        log: Log,
        has_disks: bool,
        pause: Duration,
    ) -> (Arc<Self>, Lab) {
        Self::start(log, has_disks, pause, true).await
    }

    async fn start(
        log: Log,
        has_disks: bool,
        pause: Duration,
        has_probes: bool,
    ) -> (Arc<Self>, Lab) {
        let (workers, replicas) = [(3, 3), (3, 3), (5, 5), (5, 3)][below(4) as usize];
        let (workers, replicas) = if has_disks { (workers, replicas) } else { (3, 0) };
        let world = Arc::new(Self {
            hub: Hub::new(below(u64::MAX)),
            store: Mutex::default(),
            store_delay_ms: [2, 20, 100][below(3) as usize],
            shards: AtomicU32::new(1 + below(3) as u32),
            pause,
            replicas,
            is_formed: AtomicBool::new(false),
            has_probes,
            machines: (0..=workers).map(|_| Mutex::default()).collect(),
            entries: Mutex::default(),
            log,
        });
        let mut lab = Lab::default();
        world.delay_links();
        for index in world.hosts() {
            let world = Arc::clone(&world);
            lab.boot(host(index), move || Arc::clone(&world).run_machine(index));
        }
        // A new store needs all its nodes, so most runs let it form.
        sleep(up_to(1 + 2_000 * replicas as u64)).await;
        (world, lab)
    }

    /// Begins faults for `duration`, up to three at a time, and waits until they have ended.
    pub(super) async fn disturb_for(&self, lab: &Lab, duration: Duration) {
        let end = now() + duration;
        let faults = async || {
            while now() < end {
                sleep(up_to(3_000)).await;
                self.disturb(lab, below(self.machines.len() as u64) as usize).await;
            }
        };
        tokio::join!(faults(), faults(), faults());
    }

    pub(super) fn finish(&self, lab: &Lab) -> Vec<Entry<E>> {
        self.hosts().for_each(|index| self.kill(lab, index));
        mem::take(&mut self.entries())
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Vec<Entry<E>>> {
        self.entries.lock().expect("no holder panics")
    }

    pub(super) fn has_disks(&self) -> bool {
        0 < self.replicas
    }

    /// Returns the store in memory, without faults. It is empty if the nodes use their disks.
    pub(super) fn store(&self) -> MemoryStore {
        self.store.lock().expect("no holder panics").clone()
    }

    pub(super) fn shards(&self) -> u32 {
        self.shards.load(Ordering::Relaxed)
    }

    /// Applies to the nodes that start from now on.
    pub(super) fn replace_store(&self, store: MemoryStore, shards: u32) {
        *self.store.lock().expect("no holder panics") = store;
        self.shards.store(shards, Ordering::Relaxed);
    }

    pub(super) fn node(&self, index: usize) -> Option<Node> {
        self.machine(index).running.as_ref().map(|(node, _)| node.clone())
    }

    /// The machine then starts its node again.
    pub(super) fn leave(&self, index: usize) {
        let Some(node) = self.node(index) else { return };
        self.log.note(format_args!("host {index}: leave"));
        self.machine(index).is_leaving = true;
        spawn(node.leave().into_future());
    }

    fn machine(&self, index: usize) -> MutexGuard<'_, Machine<E>> {
        self.machines[index].lock().expect("no holder panics")
    }

    pub(super) fn hosts(&self) -> Range<usize> {
        0..self.machines.len()
    }

    fn add_store(self: &Arc<Self>, builder: NodeBuilder, index: usize) -> NodeBuilder {
        let world = Arc::clone(self);
        let disk = self.machine(index).disk.clone();
        if self.has_disks() {
            disk.set_delay(up_to(self.store_delay_ms) / 5);
            let names = (0..self.replicas).map(|index| host(index).id().to_string());
            return builder.store(Raft::simulated(&disk).replicas(names));
        }
        let next_fault = move || Some(world.store_fault(index));
        // An operation of the store outlives the machine that has sent it.
        builder.store(self.store().with_faults(Arc::new(MadsimRuntime::outside()), next_fault))
    }

    /// Sets how many of four operations fail. A disk hangs for an even number, and is full else.
    fn set_store_faults(&self, index: usize, faults: u64) {
        let mut machine = self.machine(index);
        machine.store_faults = faults;
        machine.disk.set_hanging(0 < faults && faults.is_multiple_of(2));
        machine.disk.set_full(faults % 2 == 1);
    }

    pub(super) fn set_clock_ahead(&self, index: usize, ms: u64) {
        self.machine(index).clock_ahead_ms.store(ms.cast_signed(), Ordering::Relaxed);
    }

    /// A disk takes the delay of `fault`, and is full in place of a refusal.
    pub(super) fn set_lasting_store_fault(&self, index: usize, fault: Option<Fault>) {
        let mut machine = self.machine(index);
        machine.lasting_store_fault = fault;
        machine.disk.set_full(matches!(fault, Some(Fault::Refuse | Fault::ReadOnly)));
        let delay = if let Some(Fault::Delay(delay)) = fault { delay } else { Duration::ZERO };
        machine.disk.set_delay(delay);
    }

    fn store_fault(&self, index: usize) -> Fault {
        if let Some(fault) = self.machine(index).lasting_store_fault {
            return fault;
        }
        let delay = up_to([10, 300, 4_000][below(3) as usize]);
        let faults = [Fault::Refuse, Fault::LoseAnswer(delay), Fault::Delay(delay)];
        let is_faulty = below(4) < self.machine(index).store_faults;
        if is_faulty { faults[below(3) as usize] } else { Fault::Delay(up_to(self.store_delay_ms)) }
    }

    /// Starts the node again whenever it has stopped, or has failed to start.
    async fn run_machine(self: Arc<Self>, index: usize) {
        let ahead_ms = Arc::clone(&self.machine(index).clock_ahead_ms);
        let runtime: Arc<dyn Runtime> =
            Arc::new(MadsimRuntime::current().with_wall_offset(ahead_ms));
        let id = host(index).id();
        let address = |index| Lab::address(host(index)).to_string();
        let client = self.machines.len() - 1;
        loop {
            self.hub.kill(&id);
            sleep(up_to(300)).await;
            let world = Arc::clone(&self);
            let sink = move |entry| world.entries().push(entry);
            let load = Load::<E>::new(index, Arc::clone(&runtime), now, sink);
            let own = Address::new(address(index)).expect("the address is valid");
            let config = Config { cluster: "ordu".into(), node: id.clone(), address: own };
            let mem = Mem::bind(&self.hub, Arc::clone(&runtime), config).expect("it is free");
            let builder = Node::builder(id.to_string())
                .seeds((0..client).filter(|seed| *seed != index).map(address))
                .transport(Arc::new(mem))
                .runtime(Arc::clone(&runtime));
            let mut builder = match index == client {
                true => builder.role(Role::Client),
                false => self.add_store(load.add_entities(builder), index).shards(self.shards()),
            };
            if self.has_probes && index != client {
                builder = builder.entity::<Tally>(()).kind::<Echo>(());
            }
            // Probes measure latencies, which hold only for the real bounds.
            if !self.has_probes && below(3) == 0 {
                builder = ordu::internal::with_shard_bounds(builder, Bounds::tiny(below(u64::MAX)));
            }
            let Ok(node) = builder.start().await else { continue };
            self.machine(index).running = Some((node.clone(), Arc::clone(&load)));
            self.machine(index).is_leaving = false;
            let stopped = async {
                if index < self.replicas && node.wait_ready().await.is_ok() {
                    self.is_formed.store(true, Ordering::Relaxed);
                }
                self.log.note(format!("host {index} stops: {:?}", node.wait_stopped().await));
                self.machine(index).running = None;
                load.stop();
            };
            tokio::join!(load.run(&node, self.pause), stopped);
        }
    }

    pub(super) fn kill(&self, lab: &Lab, index: usize) {
        self.machine(index).disk.crash();
        lab.kill(host(index));
        self.hub.kill(&host(index).id());
        self.machine(index).running = None;
    }

    pub(super) fn hub(&self) -> &Hub {
        &self.hub
    }

    pub(super) fn heal_links(&self) {
        self.hub.heal();
        self.delay_links();
    }

    fn delay_links(&self) {
        for (from, to) in self.hosts().flat_map(|from| self.hosts().map(move |to| (from, to))) {
            self.hub.delay(&host(from).id(), &host(to).id(), up_to(20));
        }
    }

    /// Injects one fault at `index`, and ends it after a while.
    async fn disturb(&self, lab: &Lab, index: usize) {
        let id = host(index).id();
        let duration = up_to([500, 7_000, 7_000][below(3) as usize]);
        let last = |what| {
            self.log.note(format_args!("host {index}: {what} for {duration:?}"));
            sleep(duration)
        };
        let hosts = if below(4) == 0 { self.hosts() } else { index..index + 1 };
        let others = self.hosts().filter(|other| *other != index).map(|other| host(other).id());
        match below(10) {
            0..2 => {
                hosts.clone().for_each(|index| self.kill(lab, index));
                last(format!("crash of {hosts:?}")).await;
                hosts.clone().for_each(|index| self.kill(lab, index));
                // The promise ends if a majority loses its disks, so only the first host does.
                if hosts.contains(&0) && self.is_formed.load(Ordering::Relaxed) && below(2) == 0 {
                    self.log.note("host 0: an empty disk");
                    self.machine(0).disk = SimulatedDisk::new();
                }
                hosts.for_each(|index| lab.restart(host(index)));
            }
            2 => {
                lab.pause(host(index));
                last("freeze".into()).await;
                lab.thaw(host(index));
            }
            3 => self.leave(index),
            4..7 => {
                let sort = below(4) as usize;
                let inwards = |hub: &Hub, to: &_, from: &_| hub.cut_one_way(from, to);
                let cut = [Hub::cut, Hub::sever, Hub::cut_one_way, inwards][sort];
                let peers: Vec<_> = others.filter(|_| 0 < below(6)).collect();
                peers.iter().for_each(|peer| cut(&self.hub, &id, peer));
                last(format!("cut {sort} from {peers:?}")).await;
                peers.iter().for_each(|peer| self.hub.heal_between(&id, peer));
                self.delay_links();
            }
            7 => {
                let ahead = below([5_000, JUMP_MS_MAX][below(2) as usize]);
                self.set_clock_ahead(index, ahead);
                self.log.note(format_args!("host {index}: the clock is {ahead} ms ahead"));
            }
            _ => {
                hosts.clone().for_each(|index| self.set_store_faults(index, 1 + below(4)));
                last(format!("faults of the store at {hosts:?}")).await;
                hosts.for_each(|index| self.set_store_faults(index, 0));
            }
        }
    }

    /// Waits until the nodes form one cluster, and checks each of them.
    pub(super) async fn check_recovery(&self) -> Result<(), String> {
        // A timer that a fast clock has set is due by that clock.
        self.hosts().for_each(|index| self.set_clock_ahead(index, JUMP_MS_MAX));
        let is_whole = |(node, _): &(Node, _)| {
            let is_alive = |status| status == ordu::inspect::MemberStatus::Alive;
            node.is_ready()
                && node.members().iter().filter(|of| is_alive(of.status)).count()
                    == self.machines.len()
        };
        for _ in 0..RECOVERY.as_secs() {
            sleep(Duration::from_secs(1)).await;
            let all: Vec<_> =
                self.hosts().flat_map(|of| self.machine(of).running.clone()).collect();
            all.iter().for_each(|(_, load)| load.stop());
            let all_stay = self.hosts().all(|of| !self.machine(of).is_leaving);
            if all_stay && all.len() == self.machines.len() && all.iter().all(is_whole) {
                for (node, load) in all {
                    load.check_recovery(&node).await?;
                }
                return Ok(());
            }
        }
        let mut reason = "the nodes do not form one cluster after the faults".to_owned();
        for node in self.hosts().filter_map(|index| self.node(index)) {
            let members = node.members().into_iter().map(|member| (member.node, member.status));
            let members = Vec::from_iter(members);
            reason += &format!("\n{}: {members:?}, {:?}", node.id(), node.health().await);
        }
        Err(reason)
    }
}
