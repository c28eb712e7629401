//! Draws the everyday requests of a plan: starts, names, groups, metadata and messages.

use ordu_core::internal::Random;
use ordu_core::limits::CHUNK_BYTES_MAX;
use ordu_core::placement::Placement;
use ordu_core::{Replicas, Restart};
use ordu_sim::internal::{ZONE, ZONES, happens, host_below, log_uniform, one_of};

use crate::plan::scale::Scale;
use crate::plan::{ChildAdmin, ClientRequest, ProcessRef, RegistryWrite, Step};

/// The number of names that children contend for.
const CONTENDED_NAMES: u64 = 3;
/// The number of names that running processes contend for.
const ALIASES: u64 = 4;
/// The number of metadata keys, and of groups.
const KEYS: u64 = 3;
/// The number of distinct values for names, group members, and metadata. It is so large that each
/// write has its own value, so a check can tell when an old one returns.
const VALUES: u64 = 1 << 40;

/// The kinds of children, with the weight of each.
const KINDS: [(&str, usize); 13] = [
    ("counter", 6),
    ("register", 5),
    ("cache", 2),
    ("ok", 4),
    ("slow-start", 1),
    ("slow-stop", 2),
    ("crash-after-50ms", 1),
    ("fails-first-3", 1),
    ("fails-later", 2),
    ("ends-after-50ms", 1),
    ("ends-after-8s", 1),
    ("busy", 2),
    ("task", 3),
];

/// The kind of the children that `ChildAdmin::Once` starts.
const ONCE: &str = "counter";

/// Draws the requests of the users of `hosts` machines.
pub(super) fn draw_requests(hosts: u16, scale: &Scale, random: &mut Random) -> Vec<Step> {
    let gap_ms = log_uniform(scale.request_gap_ms, random);
    let mut clients =
        Clients { population: log_uniform(scale.population, random), ..Clients::default() };
    let mut steps = Vec::new();
    let mut at_ms = 0;
    while at_ms < scale.faults_ms {
        let host = host_below(hosts, random);
        let client_request = clients.draw(random);
        steps.push(Step::request(at_ms, host, client_request));
        at_ms += 1 + random.below(2 * gap_ms);
    }
    steps
}

/// The clients of a run, and what they have requested so far.
#[derive(Default)]
struct Clients {
    /// The approximate number of children at a time.
    population: u64,
    children: Vec<u32>,
    /// The children that were started with `ChildAdmin::Once`.
    once: Vec<u32>,
    child: u32,
    processes: u32,
    names: u64,
}

impl Clients {
    fn draw(&mut self, random: &mut Random) -> ClientRequest {
        let alive = u64::try_from(self.children.len()).expect("length in range");
        match random.below(28) {
            25..28 => ClientRequest::ChildAdmin(self.child_admin(random)),
            0..6 if random.below(2 * self.population) < alive => self.terminate(random),
            0..6 => self.start(random),
            6 => self.terminate(random),
            7 => {
                self.processes += 1;
                ClientRequest::Spawn { process: self.processes }
            }
            8..11 => self.register(random),
            11 => ClientRequest::Unregister { name: alias(random) },
            12..15 => ClientRequest::CallName { name: contended(random) },
            15 | 16 => ClientRequest::CallName { name: alias(random) },
            17..21 => self.write(random).map_or_else(|| self.start(random), ClientRequest::Write),
            21 => ClientRequest::Publish { group: group(random) },
            choice => match self.pick(random) {
                Some(child) if choice == 22 => ClientRequest::SendChild { child },
                Some(child) => ClientRequest::CallChild { child },
                None => self.start(random),
            },
        }
    }

    fn pick(&self, random: &mut Random) -> Option<u32> {
        (!self.children.is_empty()).then(|| one_of(&self.children, random))
    }

    fn terminate(&mut self, random: &mut Random) -> ClientRequest {
        let Some(child) = self.pick(random) else { return self.start(random) };
        self.children.retain(|&other| other != child);
        ClientRequest::Terminate { child }
    }

    fn child_admin(&mut self, random: &mut Random) -> ChildAdmin {
        let again = self.once.last().copied().filter(|_| happens(600, random));
        let known = self.pick(random);
        match (random.below(7), again, known) {
            (6, _, _) => {
                let bytes = CHUNK_BYTES_MAX * (1 + random.below(2) as usize);
                let name = happens(500, random).then(|| format!("large-{}", random.below(2)));
                ChildAdmin::Large { child: self.next_child(), bytes, name }
            }
            (0, Some(child), _) => ChildAdmin::Once { child, kind: ONCE.to_owned() },
            (1, _, Some(child)) => ChildAdmin::Restart { child },
            (2, _, Some(child)) => ChildAdmin::Release { child },
            (0..=2, _, _) => {
                let child = self.next_child();
                self.once.push(child);
                ChildAdmin::Once { child, kind: ONCE.to_owned() }
            }
            (4, _, Some(parent)) => {
                let kind = draw_kind(random).to_owned();
                let child = self.next_child();
                let escalates = random.below(2) == 0;
                ChildAdmin::Nested { child, kind, parent, escalates }
            }
            (3..=4, _, _) => {
                let placement = match random.below(4) {
                    0 => Placement::Random,
                    1 => Placement::bounded(120),
                    2 => Placement::spread(),
                    _ => Placement::spread_over(ZONE),
                };
                let kind = draw_kind(random).to_owned();
                ChildAdmin::Placed { child: self.next_child(), kind, placement }
            }
            (_, _, _) => {
                let zone = u16::try_from(random.below(u64::from(ZONES))).expect("value in range");
                let kind = draw_kind(random).to_owned();
                ChildAdmin::InZone { child: self.next_child(), kind, zone }
            }
        }
    }

    fn next_child(&mut self) -> u32 {
        self.child += 1;
        self.children.push(self.child);
        self.child
    }

    /// Returns a random process, supervised or not, if there may be any.
    fn holder(&self, random: &mut Random) -> Option<ProcessRef> {
        if self.processes > 0 && happens(500, random) {
            let process = 1 + random.below(u64::from(self.processes));
            return Some(ProcessRef::Process(u32::try_from(process).expect("value in range")));
        }
        self.pick(random).map(ProcessRef::Child)
    }

    fn register(&mut self, random: &mut Random) -> ClientRequest {
        let replicas = draw_replicas(random);
        match self.holder(random) {
            Some(holder) => ClientRequest::Register { name: alias(random), holder, replicas },
            None => self.start(random),
        }
    }

    fn write(&self, random: &mut Random) -> Option<RegistryWrite> {
        Some(match random.below(4) {
            0 => RegistryWrite::Value { name: alias(random), value: value(random) },
            1 => {
                let key = format!("key-{}", random.below(KEYS));
                let value = happens(700, random).then(|| value(random));
                RegistryWrite::Meta { key, value, replicas: draw_replicas(random) }
            }
            2 => {
                let group = group(random);
                let metadata = value(random);
                RegistryWrite::JoinGroup { group, holder: self.holder(random)?, metadata }
            }
            _ => RegistryWrite::LeaveGroup { group: group(random), holder: self.holder(random)? },
        })
    }

    fn start(&mut self, random: &mut Random) -> ClientRequest {
        let child = self.next_child();
        let kind = draw_kind(random);
        let restart = match (kind, random.below(8)) {
            ("task", 0..4) => Restart::Temporary,
            ("ends-after-50ms" | "ends-after-8s" | "task", _) | (_, 0) => Restart::Transient,
            (_, 1) => Restart::Temporary,
            (_, _) => Restart::Permanent,
        };
        let name = match random.below(4) {
            0 => Some(contended(random)),
            1 => {
                self.names += 1;
                Some(format!("own-{}", self.names))
            }
            _ => None,
        };
        ClientRequest::Start { child, kind: kind.to_owned(), restart, name }
    }
}

fn contended(random: &mut Random) -> String {
    format!("name-{}", random.below(CONTENDED_NAMES))
}

fn alias(random: &mut Random) -> String {
    format!("alias-{}", random.below(ALIASES))
}

fn group(random: &mut Random) -> String {
    format!("group-{}", random.below(KEYS))
}

fn value(random: &mut Random) -> String {
    random.below(VALUES).to_string()
}

pub(super) fn draw_replicas(random: &mut Random) -> Replicas {
    one_of(&[Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All, Replicas::Up], random)
}

fn draw_kind(random: &mut Random) -> &'static str {
    one_of(&KINDS.map(|(kind, weight)| vec![kind; weight]).concat(), random)
}
