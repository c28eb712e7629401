//! Generates a random plan from a seed: the kinds of faults, their rates, and the requests.
//!
//! One kind of fault can hide a bug that another would expose, so enabling all faults in every run
//! would miss bugs. Instead, each seed enables a random subset of the fault kinds, with rates that
//! vary over two orders of magnitude. This finds bugs that need some fault to be absent, as well as
//! those that need several faults together. Source: Groce et al., "Swarm Testing", ISSTA 2012.

use ordu_core::internal::Random;
use ordu_core::placement::Placement;
use ordu_core::quorum::Quorum;
use ordu_core::{Replicas, Restart};
use ordu_sim::internal::{
    Ending, Fate, Tuning, ZONE, ZONES, around_zero, happens, host_below, log_uniform, one_of,
    some_hosts,
};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network};

use crate::plan::directed::{self, Aim};
use crate::plan::episode::draw_faults;
use crate::plan::leases::Leases;
use crate::plan::{
    Action, ChildAdmin, ClientRequest, Plan, ProcessRef, Profile, RegistryWrite, Setup, Step,
    WorldFault,
};

/// How long a run injects faults. A whole run takes about ten minutes of virtual time.
const FAULTS_MS: u64 = 8 * 60 * 1_000;
/// The shortest and the longest mean time between two requests.
const REQUEST_GAP_MS: (u64, u64) = (300, 5_000);
/// The shortest and the longest mean time between two changes of the voters.
const CHANGE_GAP_MS: (u64, u64) = (1_000, 100_000);
/// The number of names that children contend for.
const CONTENDED_NAMES: u64 = 3;
/// The number of names that running processes contend for.
const ALIASES: u64 = 4;
/// The number of metadata keys, and of groups.
const KEYS: u64 = 3;
/// The number of distinct values for names, group members, and metadata.
const VALUES: u64 = 1_000;

/// The kinds of children, with the weight of each.
const KINDS: [(&str, usize); 11] = [
    ("counter", 6),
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

/// The named children that end and are created again, each with its kind and restart policy.
const RECREATED: [(&str, &str, Restart); 3] = [
    ("life-0", "counter", Restart::Permanent),
    ("life-1", "slow-stop", Restart::Permanent),
    ("life-2", "ends-after-8s", Restart::Transient),
];
/// Where the plan's numbers for the `RECREATED` children and for rival processes begin. All other
/// children and processes have lower numbers.
const RECREATED_FROM: u32 = 1_000_000;
/// The range of the mean time between two bursts of requests for the `RECREATED` children.
const BURST_GAP_MS: (u64, u64) = (2_000, 30_000);
/// The kinds of children that take long to move, and where the plan's numbers for them begin.
const MOVERS: [&str; 4] = ["slow-move", "slow-stop", "busy", "fails-with-state"];
const MOVERS_FROM: u32 = 2_000_000;
/// The kind of the children that `ChildAdmin::Once` starts.
const ONCE: &str = "counter";

pub(super) fn draw(seed: u64, profile: Option<Profile>) -> Plan {
    let mut random = Random::new(seed ^ 0x0b5e_55ed);
    let profile = profile.unwrap_or_else(|| draw_profile(&mut random));
    if let Profile::Directed(aim) = profile {
        return directed::plan(seed, aim, random);
    }
    let hosts = one_of(&[3, 4, 5, 6, 7], &mut random);
    let mut setup = draw_setup(hosts, profile, &mut random);
    setup.tuning = setup.tuning.with_random_limits(seed);
    if profile == Profile::Leases {
        setup.leases = Some(draw_leases(hosts, &mut random));
    }
    if profile == Profile::Minorities {
        setup.quorum =
            Some(if happens(500, &mut random) { Quorum::Voters } else { Quorum::Uniform });
    }
    let mut steps = draw_faults(&setup, profile, FAULTS_MS, &mut random);
    steps.extend(draw_requests(hosts, FAULTS_MS, &mut random));
    let mut drawing = PlanBuilder { hosts, profile, random, steps };
    if profile == Profile::Leases {
        drawing.draw_voter_changes();
    }
    let ending = drawing.draw_ending();
    drawing.draw_generations();
    drawing.draw_rivals();
    drawing.draw_interrupted_moves();
    let mut steps = drawing.steps;
    steps.sort_by_key(|step| step.at_ms);
    Plan { profile, setup, steps, ends_ms: FAULTS_MS, ending, ..Plan::new(seed, 0) }
}

fn draw_profile(random: &mut Random) -> Profile {
    match random.below(100) {
        0..50 => Profile::Full,
        50..54 => Profile::Minorities,
        54..62 => Profile::Leases,
        62..88 => Profile::Directed(one_of(&Aim::ALL, random)),
        88..92 => Profile::EdgeTiming,
        92..95 => Profile::PushOnly,
        95..98 => Profile::DigestsOnly,
        _ => Profile::NoFaults,
    }
}

fn draw_setup(hosts: u16, profile: Profile, random: &mut Random) -> Setup {
    let network = match (profile, random.below(8)) {
        (Profile::NoFaults, _) => Network::lan(),
        (Profile::PushOnly, 0..4) | (_, 0..3) => Network::lan(),
        (Profile::PushOnly, _) | (_, 3) => Network::wan(),
        (_, 4) => Network::lossy(),
        (_, 5) => Network::wild(),
        (_, _) => draw_network(random),
    };
    let gain = |random: &mut Random| match random.below(4) {
        0 => -10_000,
        1 => 10_000,
        _ => around_zero(10_000, random),
    };
    let gains_ppm = (0..hosts).map(|_| gain(random)).collect();
    let tuning = draw_tuning(profile, random);
    Setup { network, gains_ppm, tuning, ..Setup::usual(hosts) }
}

fn draw_leases(hosts: u16, random: &mut Random) -> Leases {
    let voters = one_of(&[1, 2, 3, 3, 4, 5, hosts], random).min(hosts);
    let lease_ms = one_of(&[2_500, 5_000, 5_000], random);
    let disk_ms = one_of(&[1, 10, 10, 100, 600, 1_500], random);
    Leases { voters, lease_ms, disk_ms, ..Leases::usual() }
}

/// Draws a link with a random subset of faults.
fn draw_network(random: &mut Random) -> Network {
    let preset = |random: &mut Random| one_of(Network::presets(), random).1();
    let a = preset(random);
    let b = preset(random);
    let loss = if happens(500, random) { random.below(400) } else { 0 };
    let repeat = if happens(500, random) { random.below(500) } else { 0 };
    Network {
        loss_per_mille: loss,
        repeat_per_mille: repeat,
        withheld_per_mille: b.withheld_per_mille,
        reset_per_mille: b.reset_per_mille,
        in_order: a.in_order && b.in_order,
        ..a
    }
}

fn draw_tuning(profile: Profile, random: &mut Random) -> Tuning {
    let failure_timeout_ms = one_of(&[1_500, 3_000, 3_000, 6_000], random);
    let thrice = failure_timeout_ms / 3;
    let heartbeat_interval_ms = if happens(200, random) { thrice } else { failure_timeout_ms / 6 };
    let digest_interval_ms = if profile == Profile::PushOnly {
        24 * 60 * 60 * 1_000
    } else {
        one_of(&[500, 1_000, 1_000, 5_000], random)
    };
    Tuning {
        failure_timeout_ms,
        heartbeat_interval_ms,
        digest_interval_ms,
        starts_at_once: one_of(&[1, 3, 1_000], random),
        conflict_grace_ms: one_of(&[50, 1_000, 5_000], random),
        backoff_max_ms: one_of(&[1_000, 30_000], random),
        ..Tuning::usual()
    }
}

struct PlanBuilder {
    hosts: u16,
    profile: Profile,
    random: Random,
    steps: Vec<Step>,
}

impl PlanBuilder {
    /// Draws bursts in which several nodes terminate, start and call one named child.
    fn draw_generations(&mut self) {
        let gap_ms = log_uniform(BURST_GAP_MS, &mut self.random);
        let mut at_ms = 0;
        let mut child = RECREATED_FROM;
        let mut started = [const { Vec::new() }; RECREATED.len()];
        while at_ms < FAULTS_MS {
            let place = one_of(&[0, 0, 1, 2], &mut self.random);
            let (name, kind, restart) = RECREATED[place];
            let started = &mut started[place];
            for _ in 0..2 + self.random.below(4) {
                let client_request = match self.random.below(4) {
                    0 if !started.is_empty() => {
                        ClientRequest::Terminate { child: one_of(started, &mut self.random) }
                    }
                    1 => ClientRequest::CallName { name: name.to_owned() },
                    _ => {
                        child += 1;
                        started.push(child);
                        ClientRequest::start(child, kind, restart, Some(name))
                    }
                };
                let host = self.draw_host();
                self.steps.push(Step::request(at_ms.min(FAULTS_MS - 1), host, client_request));
                at_ms += log_uniform((1, 500), &mut self.random) - 1;
            }
            at_ms += self.random.below(2 * gap_ms);
        }
    }

    /// Draws pairs of processes that register one name at almost the same moment.
    fn draw_rivals(&mut self) {
        for pair in 0..self.random.below(6) as u32 {
            let began_ms = self.random.below(FAULTS_MS - 10);
            for process in [0, 1].map(|place| RECREATED_FROM + 2 * pair + place) {
                let host = self.draw_host();
                let at_ms = began_ms + self.random.below(10);
                let name = format!("rival-{pair}");
                let holder = ProcessRef::Process(process);
                let register =
                    ClientRequest::Register { name, holder, replicas: Replicas::default() };
                self.steps.push(Step::request(at_ms, host, ClientRequest::Spawn { process }));
                self.steps.push(Step::request(at_ms, host, register));
            }
        }
    }

    /// Draws requests and crashes that hit children during their moves, for one in four seeds. A
    /// move takes only seconds, so steps at random times would rarely fall into one.
    fn draw_interrupted_moves(&mut self) {
        if !happens(250, &mut self.random) {
            return;
        }
        let causes_moves = |step: &&Step| {
            matches!(
                step.action,
                Action::ClientRequest { client_request: ClientRequest::Leave, .. }
                    | Action::Fault(Fault::Boot(_) | Fault::Restart(_) | Fault::Restore(_))
            )
        };
        let mut times = Vec::from_iter(self.steps.iter().filter(causes_moves).map(|it| it.at_ms));
        times.sort_unstable();
        // At most one round in ten seconds, or a flapping link would fill the plan.
        times.dedup_by_key(|at_ms| *at_ms / 10_000);
        let mut child = MOVERS_FROM;
        for at_ms in times.into_iter().filter(|at_ms| (3_000..FAULTS_MS - 20_000).contains(at_ms)) {
            for kind in MOVERS {
                child += 1;
                self.draw_mover(child, kind, at_ms);
            }
        }
    }

    /// Draws the life of a child that may have to move at `moves_ms`.
    fn draw_mover(&mut self, child: u32, kind: &str, moves_ms: u64) {
        let restarts = [Restart::Permanent, Restart::Permanent, Restart::Temporary];
        let start = ClientRequest::start(child, kind, one_of(&restarts, &mut self.random), None);
        let host = self.draw_host();
        self.steps.push(Step::request(moves_ms - 3_000, host, start));
        self.steps.push(Step::request(moves_ms, host, ClientRequest::CallChild { child }));

        let at_ms = moves_ms + log_uniform((1, 12_000), &mut self.random);
        let host = self.draw_host();
        let admin = |request| Step::request(at_ms, host, ClientRequest::ChildAdmin(request));
        let zeros = 1 + self.random.below(3) as usize;
        self.steps.push(match self.random.below(5) {
            0 => admin(ChildAdmin::Restart { child }),
            1 => admin(ChildAdmin::ReplaceArgs { child, kind: kind.to_owned(), zeros }),
            2 => Step::fault(at_ms, WorldFault::CrashChild(child)),
            3 => Step::fault(at_ms, WorldFault::FinishChild(child)),
            _ => Step::request(at_ms, host, ClientRequest::Terminate { child }),
        });
        self.steps.push(Step::request(moves_ms + 19_000, host, ClientRequest::Terminate { child }));
    }

    /// Draws changes of the voters, for six in ten seeds.
    fn draw_voter_changes(&mut self) {
        if happens(400, &mut self.random) {
            return;
        }
        let gap_ms = log_uniform(CHANGE_GAP_MS, &mut self.random);
        let mut at_ms = self.random.below(2 * gap_ms);
        while at_ms < FAULTS_MS {
            let host = self.draw_host();
            let voter = self.draw_host();
            let client_request =
                ClientRequest::ChangeVoters { voter, adds: happens(550, &mut self.random) };
            self.steps.push(Step::request(at_ms, host, client_request));
            at_ms += 1 + self.random.below(2 * gap_ms);
        }
    }

    fn draw_host(&mut self) -> Host {
        host_below(self.hosts, &mut self.random)
    }

    /// Chooses the machines that must converge after the faults (all, a majority, all but one, or a
    /// random number of them), and what happens to the others.
    fn draw_ending(&mut self) -> Ending {
        let all: Vec<Host> = (1..=self.hosts).map(Host::new).collect();
        if self.profile == Profile::NoFaults {
            return Ending { core: all, others: Fate::Heal };
        }
        let count = match self.random.below(8) {
            0..3 => self.hosts,
            3..6 => self.hosts / 2 + 1,
            6 => self.draw_host().number(),
            _ => self.hosts.saturating_sub(1).max(1),
        };
        let core = some_hosts(count, self.hosts, &mut self.random);
        let fates = [Fate::Heal, Fate::Crash, Fate::Cut, Fate::Flap];
        let mut others = one_of(&fates, &mut self.random);
        let needs_others = matches!(self.profile, Profile::Leases | Profile::Minorities);
        if needs_others && others == Fate::Flap {
            // A flapping link makes leases expire, and quorums fail, if a majority depends on it.
            others = Fate::Heal;
        }
        Ending { core, others }
    }
}

/// Draws the requests of the users of `hosts` machines, until `until_ms`.
fn draw_requests(hosts: u16, until_ms: u64, random: &mut Random) -> Vec<Step> {
    let gap_ms = log_uniform(REQUEST_GAP_MS, random);
    let mut clients = Clients { population: log_uniform((3, 50), random), ..Clients::default() };
    let mut steps = Vec::new();
    let mut at_ms = 0;
    while at_ms < until_ms {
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
            _ => match self.pick(random) {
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
        match (random.below(6), again, known) {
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

fn draw_replicas(random: &mut Random) -> Replicas {
    one_of(&[Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All], random)
}

fn draw_kind(random: &mut Random) -> &'static str {
    one_of(&KINDS.map(|(kind, weight)| vec![kind; weight]).concat(), random)
}
