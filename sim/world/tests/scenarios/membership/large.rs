//! Clusters that are too large for a table of members in each heartbeat.

#![allow(clippy::print_stdout, reason = "the guide quotes these figures")]

use ordu_core::internal::NodeInternals;

use crate::*;

/// The bytes that an idle node may send in a second: a constant, and a share for each peer.
const IDLE_BYTES: (u64, u64) = (8_000, 200);

/// A cluster with 50 children for each node, which measures the steps of a scenario.
struct Large {
    world: World,
    hosts: Vec<Host>,
    children: usize,
}

impl Large {
    /// Forms a cluster of `ORDU_NODES` nodes, which `.ci/long` sets, and starts its children.
    fn new(seed: u64) -> Self {
        let nodes = std::env::var("ORDU_NODES").map_or(20, |text| text.parse().expect("a number"));
        let usual = |_, config: &mut Config| {
            config.seeds.truncate(3);
            config.kinds.retain(|kind| kind == "ok");
        };
        let world = World::builder(seed, nodes).configure(usual).build();
        let mut cluster = Self { hosts: world.up(), world, children: 0 };
        cluster.step("form", (secs(1), 25), |_| {});
        cluster.step("start children", (secs(1), 25), Self::start_children);
        cluster
    }

    /// Returns whether all running nodes see exactly each other, and each child runs once.
    fn is_whole(&self) -> bool {
        let world = &self.world;
        let up = self.world.up();
        let sees_all = |host: &Host| {
            let members = world.members(*host).values();
            let alive = members.filter(|member| member.status != MemberStatus::Down);
            alive.map(|member| member.status).eq(up.iter().map(|_| MemberStatus::Alive))
        };
        let running = world.runs().iter().filter(|run| run.ended.is_none());
        let children: Vec<_> = running.map(|run| run.child).collect();
        children.len() == self.children
            && BTreeSet::from_iter(children).len() == self.children
            && up.iter().all(sees_all)
    }

    /// Runs `act`, and waits until the cluster is whole. That may take `within`, and `kilobytes`
    /// from each node to each of its peers.
    fn step(&mut self, what: &str, (within, kilobytes): (Duration, u64), act: impl Fn(&mut Self)) {
        let began = self.world.now();
        let before = self.world.sent_bytes();
        act(self);
        while self.world.now().since(began) <= within && !self.is_whole() {
            self.world.run_for(millis(50));
        }
        let took = self.world.now().since(began);
        let nodes = self.hosts.len() as u64;
        let sent = (self.world.sent_bytes() - before) / nodes / 1_000;
        println!("{nodes} nodes {what}: {took:.1?}, {sent} kB from each node");
        assert!(took <= within && sent <= kilobytes * nodes, "{what}");
    }

    fn assert_idle(&mut self) {
        self.world.run_for(secs(4));
        let before = self.world.sent_bytes();
        let runs = self.world.runs().len();
        self.world.run_for(secs(10));
        let sent = (self.world.sent_bytes() - before) / self.world.up().len() as u64 / 10;
        println!("{} nodes idle: {sent} bytes a second from each", self.world.up().len());
        assert!(sent <= IDLE_BYTES.0 + IDLE_BYTES.1 * self.hosts.len() as u64);
        assert_eq!(self.world.runs().len(), runs, "a child has restarted");
    }

    fn start_children(&mut self) {
        self.children = 50 * self.hosts.len();
        let hosts = self.hosts.iter().cycle().take(self.children).enumerate();
        let specs = hosts.map(|(number, host)| (*host, named("ok", &format!("cart/{number}"))));
        start_at_once(&mut self.world, specs);
    }

    fn restart_one_by_one(&mut self) {
        for &host in &self.hosts {
            assert_eq!(self.world.leave(host), Ok(()));
            wait(&mut self.world, SHORT, |world| world.exited(host).is_some());
            self.world.restart(host);
            wait(&mut self.world, LONG, |world| is_ready(world, host));
        }
    }
}

#[test]
fn cluster_fails_and_splits_within_its_budgets() {
    for mut cluster in seeds(1).map(Large::new) {
        cluster.assert_idle();
        let hosts = cluster.hosts.clone();
        let third = &hosts[hosts.len() * 2 / 3..];
        cluster.step("lose a third", (secs(5), 8), |cluster| {
            third.iter().for_each(|host| cluster.world.crash_machine(*host));
        });
        cluster.assert_idle();
        cluster.step("regain it", (secs(1), 25), |cluster| {
            third.iter().for_each(|host| cluster.world.start(*host));
        });

        let (left, right) = hosts.split_at(hosts.len() / 2);
        split(&mut cluster.world, left, right);
        assert_eq!(count_processes(&cluster.world), 2 * cluster.children);
        cluster.step("heal", (secs(10), 50), |cluster| cluster.world.heal());
        cluster.world.run_until_converged(LONG);
    }
}

#[test]
fn cluster_restarts_within_its_budgets() {
    for mut cluster in seeds(1).map(Large::new) {
        let nodes = cluster.hosts.len() as u64;
        cluster.step("restart", (secs(nodes), 10 * nodes), Large::restart_one_by_one);
        cluster.world.run_until_converged(LONG);
    }
}

/// Three heartbeat intervals are the shortest failure timeout. The last node reaches only n1.
#[test]
fn broken_links_restart_nothing() {
    for seed in seeds(16) {
        let hasty = move |_, config: &mut Config| {
            config.failure_timeout = config.heartbeat_interval * [3, 6][seed as usize % 2];
            config.tuning.heartbeat_rows = 16;
        };
        let mut world = World::builder(seed, 16).configure(hasty).joined();
        let children = populate(&mut world, "ok", 48);
        world.cut_link(N2, N3);
        world.cut_one_way(N4, N5);
        world.run_for(LONG);
        let broken = world.links(N1).into_iter().filter(|link| link.broken);
        let observers: Vec<_> = broken.map(|link| link.observer).collect();
        assert_eq!(observers, [N2.id(), N3.id(), N5.id()]);

        if seed % 2 == 1 {
            let hosts = world.up();
            split(&mut world, &hosts[15..], &hosts[1..15]);
        }
        assert_eq!(count_events(&world, |event| matches!(event, Event::MemberDown { .. })), 0);
        assert_eq!(world.runs().len(), children.len());
    }
}

/// A peer gets a table only every 66 s, and each stop of a member voids the older ones.
#[test]
fn journals_of_stopped_members_go_although_members_keep_restarting() {
    let few_tables = |_, config: &mut Config| config.tuning.heartbeat_rows = 1;
    for mut world in clusters_with(8, 12, |builder| builder.configure(few_tables)) {
        start_children(&mut world, "ok", 24);
        for host in [N1, N2, N3, N4] {
            world.restart(host);
            world.run_for(secs(6));
            assert_eq!(world.node(N5).unwrap().journals().count(), 12);
        }
    }
}

/// The members acknowledge the name only to n2, which runs the process. So n1 must ask them.
#[test]
fn forwarded_write_learns_that_all_hold_it() {
    let few_tables = |_, config: &mut Config| config.tuning.heartbeat_rows = 1;
    for mut world in clusters_with(8, 12, |builder| builder.configure(few_tables)) {
        let process = world.spawn(N2);
        let began = world.now();
        assert_eq!(world.register_on(N1, "x", &process, Replicas::All), Ok(()));
        assert!(world.now().since(began) < SHORT);
    }
}
