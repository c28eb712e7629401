//! Children without a merge hook, whose names were given from outside, through one fault after
//! another. All settings are the defaults.

use std::net::Ipv4Addr;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ordu::inspect::MemberStatus;
use ordu::{Node, StartError};
use ordu_launcher::{NodeProcess, Signal, wait_for};
use ordu_tests::harness::namespaces::{Network, PORT};
use serde::{Deserialize, Serialize};

use crate::harness::{NAMES, TIMEOUT, builder, runtime};
use crate::networks::{BEYOND_TIMEOUTS, HOSTS, others};

const PROFILES: usize = 3_000;

static IS_DISK_FULL: AtomicBool = AtomicBool::new(false);

#[derive(Default, Deserialize, Serialize)]
struct Profile {
    version: u64,
}

#[ordu::child(kind = "profile")]
impl Profile {
    #[ordu(start)]
    fn start(&mut self) -> Result<(), StartError> {
        if IS_DISK_FULL.load(Ordering::SeqCst) {
            return Err(StartError::new("the disk is full"));
        }
        Ok(())
    }

    fn set(&mut self, version: u64) {
        self.version = version;
    }

    fn get(&self) -> u64 {
        self.version
    }
}

#[derive(Debug, Deserialize, Serialize)]
enum Request {
    /// Creates all profiles, and gives each a name.
    Create,
    /// Sets the version of every profile whose number is a multiple of it.
    Write(u64),
    /// Answers with the version of each profile.
    Read,
    /// Answers with 1 for each profile that runs on this node, and 0 for each other one.
    Locate,
    /// Fails unless so many members are alive, and agree.
    Converge(usize),
    FillDisk,
    /// Fails unless the health report says that starts fail on this node.
    IsBlamed,
    Leave,
}

type Answer = Result<Vec<u64>, String>;

fn name(number: usize) -> String {
    format!("user/{number}")
}

async fn for_each_profile(act: impl AsyncFn(usize) -> Result<u64, String>) -> Answer {
    stream::iter(0..PROFILES).map(|number| act(number)).buffered(200).try_collect().await
}

async fn answer(node: &Node, request: Request) -> Answer {
    let profile = |number| node.registry().get::<Profile>(name(number));
    let require = |holds: bool| if holds { Ok(Vec::new()) } else { Err("not yet".to_owned()) };
    match request {
        Request::Create => {
            for_each_profile(async |number| {
                let start = node.supervisor().ensure::<Profile>(number.to_string(), ());
                let profile = start.await.map_err(|error| error.to_string())?;
                let register = node.registry().register(name(number), &profile);
                register.await.map(|_| 0).map_err(|error| error.to_string())
            })
            .await
        }
        Request::Write(version) => {
            for_each_profile(async |number| {
                if (number as u64).is_multiple_of(version) {
                    profile(number).set(version).await.map_err(|error| error.to_string())?;
                }
                Ok(0)
            })
            .await
        }
        Request::Read => {
            for_each_profile(async |number| {
                profile(number).get().await.map_err(|it| it.to_string())
            })
            .await
        }
        Request::Locate => {
            for_each_profile(async |number| {
                let holder = node.registry().lookup(name(number)).ok_or("the name is free")?;
                Ok(u64::from(holder.process.node() == node.id()))
            })
            .await
        }
        Request::Converge(count) => {
            let members = node.members();
            let alive = members.iter().filter(|member| member.status == MemberStatus::Alive);
            require(alive.count() == count && node.wait_converged().await.is_ok())
        }
        Request::FillDisk => require(!IS_DISK_FULL.swap(true, Ordering::SeqCst)),
        Request::IsBlamed => {
            require(node.health().await.problems.iter().any(|it| it.code() == "starts-fail"))
        }
        Request::Leave => node.leave().await.map(|()| Vec::new()).map_err(|it| it.to_string()),
    }
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_node() {
    let setup = ordu_launcher::setup::<(String, String, Vec<String>)>();
    let Some((name, ip, seeds)) = setup else { return };
    let runtime = runtime(1);
    let builder = builder(&name, &seeds).listen((Ipv4Addr::UNSPECIFIED, PORT)).advertise(ip);
    let node = runtime.block_on(builder.child::<Profile>(()).start()).unwrap();
    for (request, caller) in ordu_launcher::requests(node.local_addr()) {
        caller.answer(runtime.block_on(answer(&node, request)));
    }
    process::exit(0);
}

struct Service {
    nodes: Vec<NodeProcess>,
    network: Network,
    /// The version of each profile that its users have seen last.
    versions: Vec<u64>,
}

impl Service {
    fn boot(&self, host: usize, seeds: &[usize]) -> NodeProcess {
        let address = |seed: &usize| format!("{}:{PORT}", self.network.ips[*seed]);
        let setup =
            (NAMES[host], &self.network.ips[host], Vec::from_iter(seeds.iter().map(address)));
        let mut command = self.network.test_on(host, "networks::handovers::run_node");
        NodeProcess::start(&mut command, &setup).unwrap()
    }

    fn try_ask(&self, host: usize, request: &Request) -> Answer {
        self.nodes[host].ask(request).wait(TIMEOUT)
    }

    fn ask(&self, host: usize, request: &Request) -> Vec<u64> {
        self.try_ask(host, request).unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    fn wait(&self, host: usize, request: &Request) {
        wait_for(&format!("{request:?}"), TIMEOUT, || self.try_ask(host, request).ok());
    }

    fn write(&mut self, version: u64) {
        self.ask(0, &Request::Write(version));
        self.versions.iter_mut().step_by(version as usize).for_each(|known| *known = version);
    }

    /// Checks that each profile runs, and that each node reaches its last version by its name.
    fn check(&self, after: &str) {
        let begin = Instant::now();
        for host in 0..self.nodes.len() {
            self.wait(host, &Request::Converge(self.nodes.len()));
            self.wait(host, &Request::Locate);
            let versions = self.ask(host, &Request::Read);
            let wrong = versions.iter().zip(&self.versions).filter(|(found, due)| found != due);
            assert_eq!(wrong.count(), 0, "wrong states on host {host} after {after}");
        }
        eprintln!("{:?} after {after}, each profile has its name and state", begin.elapsed());
    }
}

#[test]
fn each_child_keeps_its_name_and_the_state_in_use() {
    let Some(prefix) = Network::prefix() else { return };
    let network = Network::new(&prefix, HOSTS);
    let mut service = Service { nodes: Vec::new(), network, versions: vec![0; PROFILES] };
    for (host, seeds) in [&[][..], &[0], &[0]].into_iter().enumerate() {
        service.nodes.push(service.boot(host, seeds));
    }
    service.wait(0, &Request::Converge(HOSTS));
    service.ask(0, &Request::Create);
    service.write(1);
    service.check("the start");

    for host in 0..HOSTS {
        service.ask(host, &Request::Leave);
        service.nodes[host].process.kill();
        service.nodes[host] = service.boot(host, &others(host));
        service.wait(host, &Request::Converge(HOSTS));
    }
    service.check("a deploy");

    assert!(service.ask(1, &Request::Locate).contains(&1), "the node has no children");
    service.nodes[1].process.signal(Signal::Freeze).unwrap();
    sleep(BEYOND_TIMEOUTS);
    service.write(2);
    service.nodes[1].process.signal(Signal::Thaw).unwrap();
    service.check("a freeze");

    assert!(service.ask(2, &Request::Locate).contains(&1), "the node has no children");
    for other in others(2) {
        service.network.cut(2, other);
        service.network.cut(other, 2);
    }
    sleep(BEYOND_TIMEOUTS);
    service.write(3);
    service.network.heal();
    service.check("a partition");

    // The copies in use have stayed where they were, and rebalancing spreads them again.
    sleep(Duration::from_secs(15));
    service.check("rebalancing");
    service.ask(1, &Request::FillDisk);
    let killed = service.ask(2, &Request::Locate);
    service.nodes.pop();
    for (version, _) in service.versions.iter_mut().zip(killed).filter(|(_, was)| *was == 1) {
        *version = 0;
    }
    service.wait(1, &Request::IsBlamed);
    service.check("a kill beside a node whose starts fail");
}
