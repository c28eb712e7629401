//! The machines that a socket can reach, and what the network does between them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ordu_core::internal::Random;

use crate::base::network::{Network, happens};
use crate::plan::ServiceCondition;
use crate::plan::dice::log_uniform;

/// Without a delay, a loop that retries a connection to its own machine would stop the clock.
const LOOPBACK_DELAY: Duration = Duration::from_micros(100);
/// The range of the one-way latency of a connection to a machine outside the cluster.
const OUTSIDE_MS: (u64, u64) = (1, 50);
/// The time that a stalled segment takes to arrive.
const STALL_MS: (u64, u64) = (1_000, 30_000);
/// The shortest time after which TCP sends a lost segment again.
pub(super) const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);

/// What an address stands for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    Node,
    /// A server outside the cluster, which the faults of outside services hit.
    Server,
    /// A user, or the script.
    Visitor,
    /// Leads to a node that is in service.
    Balancer,
}

pub(crate) struct Routes {
    places: BTreeMap<Ipv4Addr, (String, Role)>,
    /// The directions between nodes in which nothing passes.
    pub(crate) cuts: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
    /// The nodes that are cut off from a machine outside the cluster, with its name.
    pub(crate) outside_cuts: BTreeSet<(Ipv4Addr, String)>,
    /// The machines that are frozen, or have no power.
    pub(crate) silent: BTreeSet<Ipv4Addr>,
    /// The nodes to which a load balancer sends new connections.
    pub(crate) in_service: BTreeSet<Ipv4Addr>,
    pub(crate) network: Network,
    pub(crate) services: ServiceCondition,
    /// Separate from madsim's generator, so that sockets don't change the order of tasks.
    random: Random,
}

/// What an outside service does with a segment that has reached it, or that it has sent.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Fate {
    Passes,
    Resets,
    /// From now on, nothing passes on this connection, as after a firewall has forgotten it.
    Vanishes,
}

impl Routes {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            places: BTreeMap::new(),
            cuts: BTreeSet::new(),
            outside_cuts: BTreeSet::new(),
            silent: BTreeSet::new(),
            in_service: BTreeSet::new(),
            network: Network::lan(),
            services: ServiceCondition::Fine,
            random: Random::new(seed),
        }
    }

    pub(crate) fn add(&mut self, ip: Ipv4Addr, name: &str, role: Role) {
        self.places.insert(ip, (name.to_owned(), role));
    }

    pub(super) fn resolve(&self, name: &str) -> Option<Ipv4Addr> {
        let name = name.strip_suffix('.').unwrap_or(name);
        let mut places = self.places.iter();
        let found = places.find(|(_, (own, _))| own.eq_ignore_ascii_case(name)).map(|(ip, _)| *ip);
        found.or(name.eq_ignore_ascii_case("localhost").then_some(Ipv4Addr::LOCALHOST))
    }

    pub(super) fn name(&self, ip: Ipv4Addr) -> String {
        self.places.get(&ip).map_or_else(|| ip.to_string(), |(name, _)| name.clone())
    }

    pub(super) fn role(&self, ip: Ipv4Addr) -> Option<Role> {
        self.places.get(&ip).map(|(_, role)| *role)
    }

    pub(super) fn passes(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        let is_cut_off = |node, other| {
            !self.outside_cuts.is_empty() && self.outside_cuts.contains(&(node, self.name(other)))
        };
        !self.silent.contains(&from)
            && !self.silent.contains(&to)
            && !self.cuts.contains(&(from, to))
            && !is_cut_off(from, to)
            && !is_cut_off(to, from)
    }

    pub(super) fn pick(&mut self, among: &[Ipv4Addr]) -> Option<Ipv4Addr> {
        let count = u64::try_from(among.len()).ok().filter(|count| 0 < *count)?;
        Some(among[self.random.below(count) as usize])
    }

    /// Draws the one-way latency that a new connection has in addition to that of the network.
    pub(super) fn draw_distance(&mut self, from: Ipv4Addr, to: Ipv4Addr) -> Duration {
        if from == to || [from, to].map(|ip| self.role(ip)) == [Some(Role::Node); 2] {
            return Duration::ZERO;
        }
        Duration::from_millis(log_uniform(OUTSIDE_MS, &mut self.random))
    }

    /// Draws how long one segment travels, without the distance of its connection.
    pub(super) fn draw_delay(&mut self, from: Ipv4Addr, to: Ipv4Addr) -> Duration {
        if from == to {
            return LOOPBACK_DELAY;
        }
        let Network { delay, jitter, loss_per_mille, .. } = self.network;
        let jitter = Duration::from_micros(self.random.below(jitter.as_micros() as u64 + 1));
        let is_lost = happens(loss_per_mille, &mut self.random);
        let extra_ms = match self.condition(from, to) {
            ServiceCondition::Slow(ms) => self.random.below(ms / 2 + 1),
            ServiceCondition::Flaky if self.random.below(16) == 0 => {
                log_uniform(STALL_MS, &mut self.random)
            }
            ServiceCondition::Fine
            | ServiceCondition::Down
            | ServiceCondition::Mute
            | ServiceCondition::Flaky => 0,
        };
        delay + jitter + RETRANSMISSION_MIN * u32::from(is_lost) + Duration::from_millis(extra_ms)
    }

    /// Decides the fate of an attempt to connect, or of bytes.
    pub(super) fn draw_fate(&mut self, from: Ipv4Addr, to: Ipv4Addr) -> Fate {
        let is_answer = self.role(from) == Some(Role::Server);
        match self.condition(from, to) {
            ServiceCondition::Down => Fate::Resets,
            ServiceCondition::Mute if is_answer => Fate::Resets,
            ServiceCondition::Flaky => match self.random.below(32) {
                0 => Fate::Vanishes,
                1..=3 => Fate::Resets,
                _ => Fate::Passes,
            },
            ServiceCondition::Fine | ServiceCondition::Slow(_) | ServiceCondition::Mute => {
                Fate::Passes
            }
        }
    }

    fn condition(&self, from: Ipv4Addr, to: Ipv4Addr) -> ServiceCondition {
        let is_server = |ip| self.role(ip) == Some(Role::Server);
        if is_server(from) == is_server(to) { ServiceCondition::Fine } else { self.services }
    }
}
