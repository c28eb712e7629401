//! The promise of entities, under random faults of nodes, links, clocks and the store.

mod history;
mod load;

use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::time::{TimeHandle, sleep};
use ordu::config::{Role, Runtime};
use ordu::store::{Fault, MemoryStore};
use ordu::{Node, NodeBuilder};
use ordu_core::Address;
use ordu_sim::shell::{Lab, Log, MadsimRuntime, replay, simulate, spawn};
use ordu_sim::{Host, seeds};
use ordu_store_raft::{Raft, SimulatedDisk};
use ordu_transport_mem::{Config, Hub, Mem};

use crate::entities::history::{Action, Entry, Event, History, Outcome, Request, Token};
use crate::entities::load::{Load, RECOVERY};

/// Longer than an entity remembers a caller, or the store a deleted entity.
const JUMP_MS_MAX: u64 = 30 * 60_000;

#[derive(Default)]
struct Machine {
    running: Option<(Node, Arc<Load>)>,
    clock_ahead_ms: Arc<AtomicI64>,
    /// How many of four operations of the store have a fault.
    store_faults: u64,
    disk: SimulatedDisk,
}

struct World {
    hub: Hub,
    store: MemoryStore,
    store_delay_ms: u64,
    shards: u32,
    /// How many hosts form a store on their disks; 0 for the store in memory.
    replicas: usize,
    is_formed: AtomicBool,
    /// The last one is a client.
    machines: Vec<Mutex<Machine>>,
    entries: Mutex<Vec<Entry>>,
    log: Log,
}

fn below(end: u64) -> u64 {
    thread_rng().gen_range(0..end)
}

fn up_to(ms: u64) -> Duration {
    Duration::from_micros(below(1_000 * ms))
}

fn host(index: usize) -> Host {
    Host::new(index as u16 + 1)
}

impl World {
    fn machine(&self, index: usize) -> MutexGuard<'_, Machine> {
        self.machines[index].lock().expect("no holder panics")
    }

    fn hosts(&self) -> Range<usize> {
        0..self.machines.len()
    }

    fn add_store(self: &Arc<Self>, builder: NodeBuilder, index: usize) -> NodeBuilder {
        let world = Arc::clone(self);
        let disk = self.machine(index).disk.clone();
        if 0 < self.replicas {
            disk.set_delay(up_to(self.store_delay_ms) / 5);
            let names = (0..self.replicas).map(|index| host(index).id().to_string());
            return builder.store(Raft::simulated(&disk).replicas(names));
        }
        let next_fault = move || Some(world.store_fault(index));
        // An operation of the store outlives the machine that has sent it.
        builder.store(self.store.with_faults(Arc::new(MadsimRuntime::outside()), next_fault))
    }

    /// Sets how many of four operations fail. A disk hangs for an even number, and is full else.
    fn set_store_faults(&self, index: usize, faults: u64) {
        let mut machine = self.machine(index);
        machine.store_faults = faults;
        machine.disk.set_hanging(0 < faults && faults.is_multiple_of(2));
        machine.disk.set_full(faults % 2 == 1);
    }

    fn set_clock_ahead(&self, index: usize, ms: u64) {
        self.machine(index).clock_ahead_ms.store(ms.cast_signed(), Ordering::Relaxed);
    }

    fn store_fault(&self, index: usize) -> Fault {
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
            let clock = || TimeHandle::current().elapsed();
            let sink = move |entry| world.entries.lock().expect("no holder panics").push(entry);
            let load = Load::new(index, Arc::clone(&runtime), clock, sink);
            let own = Address::new(address(index)).expect("the address is valid");
            let config = Config { cluster: "ordu".into(), node: id.clone(), address: own };
            let mem = Mem::bind(&self.hub, Arc::clone(&runtime), config).expect("it is free");
            let builder = Node::builder(id.to_string())
                .seeds((0..client).filter(|seed| *seed != index).map(address))
                .transport(Arc::new(mem))
                .runtime(Arc::clone(&runtime));
            let builder = match index == client {
                true => builder.role(Role::Client),
                false => self.add_store(load.add_entities(builder), index).shards(self.shards),
            };
            let Ok(node) = builder.start().await else { continue };
            self.machine(index).running = Some((node.clone(), Arc::clone(&load)));
            let stopped = async {
                if index < self.replicas && node.wait_ready().await.is_ok() {
                    self.is_formed.store(true, Ordering::Relaxed);
                }
                self.log.note(format!("host {index} stops: {:?}", node.wait_stopped().await));
                self.machine(index).running = None;
                load.stop();
            };
            tokio::join!(load.run(&node, Duration::from_secs(2)), stopped);
        }
    }

    fn kill(&self, lab: &Lab, index: usize) {
        self.machine(index).disk.crash();
        lab.kill(host(index));
        self.hub.kill(&host(index).id());
        self.machine(index).running = None;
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
            3 => {
                let Some((node, _)) = self.machine(index).running.clone() else { return };
                self.log.note(format_args!("host {index}: leave"));
                spawn(node.leave().into_future());
            }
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
    async fn check_recovery(&self) -> Result<(), String> {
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
            if all.len() == self.machines.len() && all.iter().all(is_whole) {
                for (node, load) in all {
                    load.check_recovery(&node).await?;
                }
                return Ok(());
            }
        }
        Err("the nodes do not form one cluster after the faults".into())
    }
}

async fn run(log: Log, has_disks: bool) -> (History, Result<(), String>) {
    let (workers, replicas) = [(3, 3), (3, 3), (5, 5), (5, 3)][below(4) as usize];
    let (workers, replicas) = if has_disks { (workers, replicas) } else { (3, 0) };
    let world = Arc::new(World {
        hub: Hub::new(below(u64::MAX)),
        store: MemoryStore::new(),
        store_delay_ms: [2, 20, 100][below(3) as usize],
        shards: 1 + below(3) as u32,
        replicas,
        is_formed: AtomicBool::new(false),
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
    let end = TimeHandle::current().elapsed() + Duration::from_secs(12);
    let faults = async || {
        while TimeHandle::current().elapsed() < end {
            sleep(up_to(3_000)).await;
            world.disturb(&lab, below(workers + 1) as usize).await;
        }
    };
    tokio::join!(faults(), faults(), faults());
    let recovery = world.check_recovery().await;
    world.hosts().for_each(|index| world.kill(&lab, index));
    (History::new(mem::take(&mut world.entries.lock().expect("no holder panics"))), recovery)
}

#[test]
fn entities_keep_their_promise_under_random_faults() {
    check(100, false);
}

/// A crash loses what was not synced.
#[test]
fn entities_keep_their_promise_on_their_own_disks() {
    check(20, true);
}

#[test]
fn seed_decides_a_run_on_own_disks() {
    for seed in seeds(1) {
        replay(seed, async |log: Log| {
            let (history, _) = run(log.clone(), true).await;
            history.calls().iter().for_each(|call| log.note(format_args!("{call:?}")));
        });
    }
}

fn check(count: u64, has_disks: bool) {
    let mut calls = 0;
    let mut answered = 0;
    for seed in seeds(count) {
        // Porcupine needs threads, which a simulation forbids.
        let ((history, recovery), log) =
            simulate(seed, async |log: Log| (run(log.clone(), has_disks).await, log));
        let violations = [history.violations(), Vec::from_iter(recovery.err())].concat();
        if !violations.is_empty() {
            history.calls().iter().for_each(|call| println!("{call:?}"));
            println!("{}", log.written().join("\n"));
            // This prints the command that replays the seed.
            let () = simulate(seed, async |_| panic!("{violations:#?}"));
        }
        calls += history.calls().len();
        answered += history.calls().iter().filter(|call| call.is_answered()).count();
    }
    println!("{answered} of {calls} calls were answered");
}

/// Each history has one call after another. The call `n` appends the token `n`.
#[test]
fn checker_rejects_each_broken_promise() {
    use Action::{Append, Arm, Delete, Panic, Read};
    use Token::{Armed, Fired, Plain};

    let list = |tokens: &[Token]| Outcome::List(tokens.to_vec());
    let read = |tokens| (Read, list(tokens));
    let lost = |of| (of, Outcome::Unknown(String::new()));
    let append = || (Append, list(&[Plain(0)]));
    let delete = || (Delete, Outcome::Deleted(true));
    for (is_legal, calls) in [
        (true, vec![lost(Append), read(&[]), read(&[Plain(0)]), lost(Delete), read(&[])]),
        (true, vec![lost(Append), lost(Append), delete(), read(&[])]),
        (false, vec![lost(Append), delete(), delete()]),
        (false, vec![append(), read(&[])]),
        (false, vec![append(), append()]),
        (false, vec![append(), read(&[Plain(0), Plain(0)])]),
        (false, vec![append(), delete(), read(&[Plain(0)])]),
        (false, vec![(Append, Outcome::Refused(String::new())), read(&[Plain(0)])]),
        (false, vec![lost(Panic), read(&[Plain(0)])]),
        (false, vec![lost(Arm), read(&[Armed(0), Fired(0), Fired(0)])]),
        (false, vec![lost(Arm), delete(), read(&[Fired(0)])]),
    ] {
        let events = (0..).zip(calls.clone()).flat_map(|(number, (action, outcome))| {
            [Event::Begin(number, Request { key: 0, number, action }), Event::End(number, outcome)]
        });
        let entries = (0..).zip(events).map(|(at, event)| (Duration::from_secs(at), 0, event));
        assert_eq!(History::new(entries.collect()).violations().is_empty(), is_legal, "{calls:?}");
    }
}
