//! Generates a random plan from a seed: the kinds of faults, their rates, and the requests.
//!
//! One kind of fault can hide a bug that another would expose, so enabling all faults in every run
//! would miss bugs. Instead, each seed enables a random subset of the fault kinds, with rates that
//! vary over two orders of magnitude. This finds bugs that need some fault to be absent, as well as
//! those that need several faults together. Source: Groce et al., "Swarm Testing", ISSTA 2012.

use ordu_core::internal::Random;
use ordu_core::quorum::Quorum;
use ordu_core::{Replicas, Restart, Role};
use ordu_sim::internal::{
    Ending, Fate, Tuning, ZONES, around_zero, happens, host_below, log_uniform, one_of, some_hosts,
};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, N2, N3, Network};

use crate::plan::clients::draw_requests;
use crate::plan::directed;
use crate::plan::episode::draw_faults;
use crate::plan::leases::Leases;
use crate::plan::operators::draw_operations;
use crate::plan::scale::{LONG, SMALL, Scale};
use crate::plan::{
    Action, ChildAdmin, ClientRequest, ModelSteps, OperatorRequest, Plan, ProcessRef, Profile,
    ProfileChoice, RegistryWrite, Setup, Step, WorldFault,
};

/// The named children that end and are created again, each with its kind and restart policy.
const RECREATED: [(&str, &str, Restart); 3] = [
    ("life-0", "counter", Restart::Permanent),
    ("life-1", "slow-stop", Restart::Permanent),
    ("life-2", "ends-after-8s", Restart::Transient),
];
/// Where the plan's numbers for the `RECREATED` children and for rival processes begin. All other
/// children and processes have lower numbers.
const RECREATED_FROM: u32 = 1_000_000;
/// The kinds of children that take long to move, and where the plan's numbers for them begin.
const MOVERS: [&str; 4] = ["slow-move", "slow-stop", "busy", "fails-with-state"];
const MOVERS_FROM: u32 = 2_000_000;
/// Where the plan's numbers for sessions begin.
const SESSIONS_FROM: u32 = 3_000_000;

pub(super) fn draw(seed: u64, choice: ProfileChoice) -> Plan {
    let mut random = Random::new(seed ^ 0x0b5e_55ed);
    let profile = choice.profile(seed, &mut random);
    if let Profile::Directed(aim) = profile {
        return directed::plan(seed, aim, random);
    }
    let scale = if profile == Profile::Long { &LONG } else { &SMALL };
    let hosts = one_of(scale.hosts, &mut random);
    let mut setup = draw_setup(hosts, profile, &mut random);
    setup.tuning = setup.tuning.with_random_limits(seed);
    draw_machines(&mut setup, &mut random);
    draw_mode(&mut setup, profile, &mut random);
    let mut steps = draw_faults(&setup, profile, scale, &mut random);
    steps.extend(draw_requests(hosts, scale, &mut random));
    steps.extend(draw_operations(hosts, profile, scale, &mut random));
    let model = draw_model_steps(profile, &mut random);
    let mut drawing = PlanBuilder { setup: &setup, scale, random, steps };
    if setup.leases.is_some() {
        drawing.draw_voter_changes();
    }
    let ending = drawing.draw_ending(profile);
    drawing.draw_generations();
    drawing.draw_rivals();
    drawing.draw_sessions();
    drawing.draw_interrupted_moves();
    let mut steps = drawing.steps;
    steps.retain(|step| step.at_ms < scale.faults_ms);
    steps.sort_by_key(|step| step.at_ms);
    Plan { seed, profile, setup, steps, model, ends_ms: scale.faults_ms, ending }
}

fn draw_model_steps(profile: Profile, random: &mut Random) -> ModelSteps {
    // The model expects prompt answers and a recovery from lost frames, and these two profiles each
    // switch off one of the mechanisms for that.
    if matches!(profile, Profile::PushOnly | Profile::DigestsOnly) {
        return ModelSteps::default();
    }
    // Some faults should also hit a cluster that has only just formed.
    ModelSteps { before: one_of(&[0, 20, 20], random), after: 40 }
}

/// Makes some clusters uneven: with a client, with a witness, or with two versions of the code.
fn draw_machines(setup: &mut Setup, random: &mut Random) {
    if 3 < setup.hosts && happens(600, random) {
        setup.roles.push((Host::new(setup.hosts), Role::Client));
    }
    if happens(100, random) {
        setup.roles.push((Host::new(3), Role::Witness));
    }
    if happens(400, random) {
        setup.upgraded = some_hosts(1 + u16::from(happens(500, random)), setup.hosts, random);
    }
}

fn draw_mode(setup: &mut Setup, profile: Profile, random: &mut Random) {
    let profile = if profile == Profile::Long {
        one_of(&[Profile::Full, Profile::Full, Profile::Leases, Profile::Minorities], random)
    } else {
        profile
    };
    if profile == Profile::Leases {
        let last = Host::new(setup.hosts);
        let counted = setup.hosts - u16::from(!setup.role(last).counts());
        setup.leases = Some(draw_leases(counted, random));
    }
    if profile == Profile::Minorities {
        setup.quorum = Some(if happens(500, random) { Quorum::Voters } else { Quorum::Uniform });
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
    let far_apart = (3 <= hosts && happens(300, random)).then_some((N2, N3));
    Setup { network, gains_ppm, tuning, far_apart, ..Setup::usual(hosts) }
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

struct PlanBuilder<'a> {
    setup: &'a Setup,
    scale: &'a Scale,
    random: Random,
    steps: Vec<Step>,
}

impl PlanBuilder<'_> {
    /// Draws bursts in which several nodes terminate, start and call one named child.
    fn draw_generations(&mut self) {
        let gap_ms = log_uniform(self.scale.burst_gap_ms, &mut self.random);
        let mut at_ms = 0;
        let mut child = RECREATED_FROM;
        let mut started = [const { Vec::new() }; RECREATED.len()];
        while at_ms < self.scale.faults_ms {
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
                self.steps.push(Step::request(at_ms, host, client_request));
                at_ms += log_uniform((1, 500), &mut self.random) - 1;
            }
            at_ms += self.random.below(2 * gap_ms);
        }
    }

    /// Draws two to four processes that register one name at almost the same moment. Each is also
    /// in a group, and counts something at once, so that a loser has something to lose.
    fn draw_rivals(&mut self) {
        let mut process = RECREATED_FROM;
        for round in 0..self.random.below(6) {
            let began_ms = self.random.below(self.scale.faults_ms - 10);
            let name = format!("rival-{round}");
            let spread_ms = one_of(&[1, 10], &mut self.random);
            for _ in 0..2 + self.random.below(3) {
                process += 1;
                let host = self.draw_host();
                let at_ms = began_ms + self.random.below(spread_ms);
                self.steps.push(Step::request(at_ms, host, ClientRequest::Spawn { process }));
                self.draw_holder(at_ms, host, ProcessRef::Process(process), name.clone());
                let call = ClientRequest::CallName { name: name.clone() };
                self.steps.push(Step::request(at_ms, host, call));
            }
        }
    }

    /// Draws named children that stop when they are idle. The user of each stays with one node for
    /// a while, so in a partition one copy is in use, and the other one is idle.
    fn draw_sessions(&mut self) {
        for session in 0..self.random.below(4) as u32 {
            let child = SESSIONS_FROM + session;
            let name = format!("session-{session}");
            let mut host = self.draw_host();
            let mut at_ms = self.random.below(self.scale.faults_ms / 2);
            while at_ms < self.scale.faults_ms {
                let ensure =
                    ClientRequest::start(child, "session", Restart::Transient, Some(&name));
                self.steps.push(Step::request(at_ms, host, ensure));
                for _ in 0..log_uniform((1, 16), &mut self.random) {
                    at_ms += 1 + self.random.below(3_500);
                    self.steps.push(Step::request(at_ms, host, ClientRequest::CallChild { child }));
                    if happens(150, &mut self.random) {
                        let user = format!("user-{session}-{}", self.random.below(2));
                        self.draw_holder(at_ms, host, ProcessRef::Child(child), user);
                    }
                }
                at_ms += self.random.below(6_000);
                if happens(300, &mut self.random) {
                    host = self.draw_host();
                }
            }
        }
    }

    /// Registers `name` for `holder`, and adds that process to a group.
    fn draw_holder(&mut self, at_ms: u64, host: Host, holder: ProcessRef, name: String) {
        let group = format!("holders-{}", self.random.below(2));
        let join = RegistryWrite::JoinGroup { group, holder, metadata: name.clone() };
        let register = ClientRequest::Register { name, holder, replicas: Replicas::default() };
        self.steps.push(Step::request(at_ms, host, register));
        self.steps.push(Step::request(at_ms, host, ClientRequest::Write(join)));
    }

    /// Draws requests and crashes that hit children during their moves, for every third seed. A
    /// move takes only seconds, so steps at random times would rarely fall into one.
    fn draw_interrupted_moves(&mut self) {
        if !happens(333, &mut self.random) {
            return;
        }
        let causes_moves = |step: &&Step| {
            matches!(
                step.action,
                Action::ClientRequest {
                    client_request: ClientRequest::Leave
                        | ClientRequest::Operator(
                            OperatorRequest::Cordon(..) | OperatorRequest::Evict { .. }
                        ),
                    ..
                } | Action::Fault(Fault::Boot(_) | Fault::Restart(_) | Fault::Restore(_))
            )
        };
        let mut times = Vec::from_iter(self.steps.iter().filter(causes_moves).map(|it| it.at_ms));
        times.sort_unstable();
        // At most one round in ten seconds, or a flapping link would fill the plan.
        times.dedup_by_key(|at_ms| *at_ms / 10_000);
        let mut child = MOVERS_FROM;
        for at_ms in times.into_iter().filter(|at_ms| 3_000 <= *at_ms) {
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
        let zone = host.number() % ZONES;
        self.steps.push(match self.random.below(8) {
            0 => admin(ChildAdmin::Restart { child }),
            1 => admin(ChildAdmin::ReplaceArgs { child, kind: kind.to_owned(), zeros }),
            2 => Step::fault(at_ms, WorldFault::CrashChild(child)),
            3 => Step::fault(at_ms, WorldFault::FinishChild(child)),
            4 => admin(ChildAdmin::RequireZone { child, kind: kind.to_owned(), zone }),
            5 | 6 => admin(ChildAdmin::Move { child, to: (zeros > 1).then_some(host) }),
            _ => Step::request(at_ms, host, ClientRequest::Terminate { child }),
        });
        self.steps.push(Step::request(moves_ms + 19_000, host, ClientRequest::Terminate { child }));
    }

    /// Draws changes of the voters, for six in ten seeds.
    fn draw_voter_changes(&mut self) {
        if happens(400, &mut self.random) {
            return;
        }
        let gap_ms = log_uniform(self.scale.voter_gap_ms, &mut self.random);
        let mut at_ms = self.random.below(2 * gap_ms);
        while at_ms < self.scale.faults_ms {
            let host = self.draw_host();
            let voter = self.draw_host();
            let client_request =
                ClientRequest::ChangeVoters { voter, adds: happens(550, &mut self.random) };
            self.steps.push(Step::request(at_ms, host, client_request));
            at_ms += 1 + self.random.below(2 * gap_ms);
        }
    }

    fn draw_host(&mut self) -> Host {
        host_below(self.setup.hosts, &mut self.random)
    }

    /// Chooses the machines that must converge after the faults (all, a majority, all but one, or a
    /// random number of them), and what happens to the others.
    fn draw_ending(&mut self, profile: Profile) -> Ending {
        let all: Vec<Host> = (1..=self.setup.hosts).map(Host::new).collect();
        if profile == Profile::NoFaults {
            return Ending { core: all, others: Fate::Heal };
        }
        let count = match self.random.below(8) {
            0..3 => self.setup.hosts,
            3..6 => self.setup.hosts / 2 + 1,
            6 => self.draw_host().number(),
            _ => self.setup.hosts.saturating_sub(1).max(1),
        };
        let mut core = some_hosts(count, self.setup.hosts, &mut self.random);
        if !core.iter().any(|host| self.setup.role(*host).counts()) {
            // A client cannot be a cluster by itself.
            core.insert(0, all[0]);
        }
        let fates = [Fate::Heal, Fate::Crash, Fate::Cut, Fate::Flap];
        let mut others = one_of(&fates, &mut self.random);
        let needs_others = self.setup.leases.is_some() || self.setup.quorum.is_some();
        if needs_others && others == Fate::Flap {
            // A flapping link makes leases expire, and quorums fail, if a majority depends on it.
            others = Fate::Heal;
        }
        Ending { core, others }
    }
}
