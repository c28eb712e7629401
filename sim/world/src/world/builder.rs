//! The setup of a world.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::internal::Random;
use ordu_core::placement::Rebalance;
use ordu_core::resolution::Rule;
use ordu_core::{Config, Mode, Node, Time, VoterStore, Voters};
use ordu_sim::internal::Links;
use ordu_sim::{Host, Network};

use crate::base::behaviour::{Behaviour, standard_kinds};
use crate::base::clock::Clock;
use crate::base::machine::MachineMaker;
use crate::base::shorthands::scope;
use crate::base::trace::Listener;
use crate::invariants::checker::Checker;
use crate::state::WorldState;
use crate::state::hosts::HostState;
use crate::state::processes::Processes;
use crate::state::timeline::Timeline;
use crate::world::World;

/// Time for the nodes of a new world to find each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

type Configure = Box<dyn Fn(Host, &mut Config)>;

/// Builds a [`World`].
pub struct WorldBuilder {
    seed: u64,
    hosts: u16,
    absent: BTreeSet<Host>,
    network: Network,
    behaviours: BTreeMap<String, Behaviour>,
    gains_ppm: BTreeMap<Host, i32>,
    changes: Vec<Configure>,
    maker: MachineMaker,
    listener: Option<Listener>,
}

impl WorldBuilder {
    pub(crate) fn new(seed: u64, hosts: u16) -> Self {
        Self {
            seed,
            hosts,
            absent: BTreeSet::new(),
            network: Network::lan(),
            behaviours: standard_kinds(),
            gains_ppm: BTreeMap::new(),
            changes: Vec::new(),
            maker: Box::new(|config, seed, now| Box::new(Node::new(config, seed, now))),
            listener: None,
        }
    }

    /// Sets the delay, loss and duplication of frames on all links. The default is a LAN.
    #[must_use]
    pub fn network(mut self, network: Network) -> Self {
        self.network = network;
        self
    }

    /// Leaves `host` without a node until [`World::start`].
    #[must_use]
    pub fn absent(mut self, host: Host) -> Self {
        self.absent.insert(host);
        self
    }

    /// Adds a kind of process that all nodes can run. Every world has the kinds `ok`, `echo`,
    /// `counter`, `ends-after-50ms`, `crash-after-50ms`, `fails-first-3`, `never-starts`, `hangs`,
    /// `ignores`, `slow-start` (2 s) and `slow-stop` (a counter that takes 3 s).
    #[must_use]
    pub fn kind(mut self, kind: &str, behaviour: Behaviour) -> Self {
        self.behaviours.insert(kind.to_owned(), behaviour);
        self
    }

    /// Removes `kind` from the kinds that the node of `host` can run.
    #[must_use]
    pub fn unsupported(self, host: Host, kind: &str) -> Self {
        let kind = kind.to_owned();
        self.configure(move |of, config| config.kinds.retain(|known| of != host || *known != kind))
    }

    /// Makes the monotonic clock of `host` gain `gain_ppm` microseconds a second, or lose them if
    /// negative.
    #[must_use]
    pub fn clock_gain_ppm(mut self, host: Host, gain_ppm: i32) -> Self {
        self.gains_ppm.insert(host, gain_ppm);
        self
    }

    /// Sets the rule that selects the winner of a conflict; by default, the oldest process wins.
    #[must_use]
    pub fn conflict_rule(self, rule: impl Into<Rule>) -> Self {
        let rule = rule.into();
        self.configure(move |_, config| config.rule = rule.clone())
    }

    /// Runs children under leases that the first `voters` machines grant.
    #[must_use]
    pub fn exclusive(self, voters: u16) -> Self {
        self.configure(move |_, config| {
            config.voters = Some(Voters::new((1..=voters).map(|number| Host::new(number).id())));
            config.voter_store = VoterStore::Empty;
            config.modes.insert(scope(), Mode::Exclusive);
        })
    }

    /// Changes the configuration of every node, after all earlier changes.
    #[must_use]
    pub fn configure(mut self, configure: impl Fn(Host, &mut Config) + 'static) -> Self {
        self.changes.push(Box::new(configure));
        self
    }

    /// Replaces the nodes with other state machines, to test the simulator itself.
    #[must_use]
    pub fn machines(mut self, maker: MachineMaker) -> Self {
        self.maker = maker;
        self
    }

    pub(crate) fn listener(self, listener: Option<Listener>) -> Self {
        Self { listener, ..self }
    }

    /// Starts the nodes and returns the world at time zero.
    pub fn build(mut self) -> World {
        let mut timeline = Timeline::new(self.seed, self.listener.take());
        let all: Vec<Host> = (1..=self.hosts).map(Host::new).collect();
        let hosts =
            all.iter().map(|&host| (host, self.host(host, &all, timeline.random()))).collect();
        let links = Links::new(self.network);
        let processes = Processes::new(self.behaviours);
        let state = WorldState::new(timeline, hosts, links, processes);
        let mut world = World { state, checker: Checker::new(), maker: self.maker };
        for host in all {
            if !self.absent.contains(&host) {
                world.start(host);
            }
        }
        // The initial node starts do not count as faults.
        world.state.timeline.control_count = 0;
        world
    }

    /// Starts the nodes and returns the world once they all know each other.
    ///
    /// # Panics
    ///
    /// Panics if that takes more than ten seconds.
    pub fn joined(self) -> World {
        let mut world = self.build();
        world.form_cluster(JOIN_TIMEOUT);
        world
    }

    fn host(&self, host: Host, all: &[Host], random: &mut Random) -> HostState {
        let mut config = Config::new(host.id(), host.address());
        config.seeds =
            all.iter().filter(|&&seed| seed != host).map(|seed| seed.address()).collect();
        config.kinds = self.behaviours.keys().cloned().collect();
        // Children move only in the tests that ask for it.
        config.rebalance = Rebalance::Passive;
        self.changes.iter().for_each(|change| change(host, &mut config));
        config.check().expect("the configuration is valid");

        // Different origins reveal code that compares the times of different nodes.
        let origin = Time::from_micros(random.below(1 << 40));
        let gain_ppm = self.gains_ppm.get(&host).copied().unwrap_or(0);
        HostState::new(host, config, Clock::new(origin, gain_ppm))
    }
}
