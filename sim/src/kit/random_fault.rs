//! Random faults of a simulation.

use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::network::topology::Topology;
use crate::plan::dice::{host_below, log_uniform, one_of};
use crate::plan::episode::{Episodes, FaultKind};
use crate::plan::{
    Action, ClientRequest, Fault, Impatience, Plan, ServiceCondition, Step, StoreCondition,
};

/// A fault aimed at a client starts within this time after the client does. A call to an entity
/// takes about half as long.
const AIM_MS: u64 = 16;
/// An overload starts a number of clients in this range, all within `BURST_MS`.
const BURST_RUNS: (u64, u64) = (25, 200);
const BURST_MS: u64 = 100;
/// The longest outage, as a multiple of the duration of the run.
const OUTAGE_FACTOR: u64 = 30;
/// The shortest and the longest time after which an impatient client gives up.
const PATIENCE_MS: (u64, u64) = (1, 1_000);
const HOUR_MS: i64 = 3_600_000;

/// A kind of fault that occurs at random places, for random durations.
///
/// The odds below are those of the default selection. They rise if you select only a few kinds.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum RandomFault {
    /// Links are cut for 0.1 to 60 s, in any [`Topology`].
    Partitions,
    /// A node is killed, or its machine loses its power. It returns within 60 s.
    Crashes,
    /// A node shuts down gracefully, and returns within 30 s.
    Leaves,
    /// A machine freezes for 0.05 to 15 s.
    Freezes,
    /// All links lose or delay frames for a while, one link fails again and again, or the messages
    /// on some links lag 5 to 15 s behind the heartbeats.
    BadLinks,
    /// A wall clock is wrong by up to an hour.
    ClockErrors,
    /// For up to 20 s, the store is down, is slow or loses its answers, for one node or for all.
    StoreFaults,
    /// For up to 30 s, [fakes](crate::Fake) and [servers](crate::Simulation::server) are down, are
    /// slow, lose their answers, or fail at random. In half of the runs, they also fail at random
    /// between these faults. In half, single nodes are cut off from one of them or from a user.
    ServiceFaults,
    /// In one run of five, 25 to 200 clients begin within 100 ms, while the store is slow.
    Overload,
    /// In one run of four, a node keeps running with a persistent fault: it loses one link or all
    /// links, its store connection is broken or slow, or its clock is an hour ahead.
    SickNodes,
    /// In one run of ten, the fakes, the store or a node fail shortly before the last client. The
    /// repair comes up to 30 times the [duration](crate::Simulation::duration) later.
    LongOutages,
    /// In half of the runs, one client in four gives up after 1 ms to 1 s. Either one of its calls
    /// times out, or the whole client is dropped, like an HTTP handler whose connection has closed.
    ImpatientClients,
    /// In one run of three, Ordu's internal tables, pages and batches hold only 1, 2 or 3 entries.
    /// A few clients then cause what otherwise takes a heavy load: for example, an entity forgets a
    /// call, so that its retry fails with `ReplyLost`.
    TinyBounds,
}

impl RandomFault {
    /// Returns all kinds of faults. A later release can add kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        [
            Self::Partitions,
            Self::Crashes,
            Self::Leaves,
            Self::Freezes,
            Self::BadLinks,
            Self::ClockErrors,
            Self::StoreFaults,
            Self::ServiceFaults,
            Self::Overload,
            Self::SickNodes,
            Self::LongOutages,
            Self::ImpatientClients,
            Self::TinyBounds,
        ]
        .into_iter()
    }

    pub(super) fn hits_fakes(self) -> bool {
        matches!(self, Self::ServiceFaults | Self::SickNodes | Self::LongOutages)
    }

    /// Returns the episodes to choose from for this kind. The list is empty for kinds that
    /// `add_scheduled` handles.
    fn episodes(self) -> &'static [FaultKind] {
        match self {
            Self::Partitions => &[FaultKind::Cut],
            Self::Crashes => &[FaultKind::Crash],
            Self::Leaves => &[FaultKind::CleanLeave],
            Self::Freezes => &[FaultKind::Pause],
            Self::BadLinks => &[
                FaultKind::Flap,
                FaultKind::DegradedLinks,
                FaultKind::DegradedLinks,
                FaultKind::BulkLag,
            ],
            Self::ClockErrors => &[FaultKind::WallDrift],
            Self::StoreFaults => &[FaultKind::Store],
            Self::ServiceFaults
            | Self::Overload
            | Self::SickNodes
            | Self::LongOutages
            | Self::ImpatientClients
            | Self::TinyBounds => &[],
        }
    }
}

/// What a program has besides its nodes.
pub(super) struct Inventory<'a> {
    pub(super) has_store: bool,
    /// The names of its fakes and servers.
    pub(super) services: Vec<&'a str>,
    pub(super) users: Vec<&'a str>,
}

impl Inventory<'_> {
    pub(super) fn can_suffer(&self, kind: RandomFault) -> bool {
        let has_outsiders = !self.services.is_empty() || !self.users.is_empty();
        (kind != RandomFault::StoreFaults || self.has_store)
            && (kind != RandomFault::ServiceFaults || has_outsiders)
    }

    /// Returns one of the `faults` that the program can feel.
    fn one_of(&self, faults: &[Fault], random: &mut Random) -> Fault {
        let is_felt = |fault: &&Fault| {
            (self.has_store || !matches!(fault, Fault::Store(..)))
                && (!self.services.is_empty() || !matches!(fault, Fault::Services(_)))
        };
        one_of(&Vec::from_iter(faults.iter().filter(is_felt)), random).clone()
    }
}

/// Generates faults, on average one per `every_ms`, for a `plan` that already has its clients.
///
/// Each run omits some of the kinds, so that the others can have their full effect. Source: Groce
/// et al., "Swarm Testing", ISSTA 2012.
pub(super) fn draw(
    kinds: &[RandomFault],
    every_ms: u64,
    plan: &Plan,
    random: &mut Random,
) -> Vec<Step> {
    let kinds = Vec::from_iter(kinds.iter().filter(|kind| !kind.episodes().is_empty()));
    let mut swarm = Vec::from_iter(kinds.iter().filter(|_| random.below(2) == 0));
    if swarm.is_empty() {
        swarm.extend(&kinds);
    }
    let mut episodes = Episodes::of(&plan.setup);
    let mut at_ms = random.below(2 * every_ms);
    while at_ms < plan.ends_ms && !swarm.is_empty() {
        // A call lasts only a few milliseconds, so a randomly timed fault would usually miss it.
        // Aim two faults in three at the start of the next client.
        let next = plan.steps.iter().map(|step| step.at_ms).find(|next| at_ms <= *next);
        let aimed = next.filter(|_| random.below(3) != 0).map(|ms| ms + random.below(AIM_MS));
        let kind = match one_of(&swarm, random).episodes() {
            [only] => *only,
            several => one_of(several, random),
        };
        episodes.draw(kind, aimed.unwrap_or(at_ms), random);
        at_ms += 1 + random.below(2 * every_ms);
    }
    episodes.take_steps()
}

/// Adds the kinds that have a schedule of their own. The steps of the result are unsorted.
pub(super) fn add_scheduled(
    (kinds, inventory): (&[RandomFault], &Inventory<'_>),
    every_ms: u64,
    plan: Plan,
    random: &mut Random,
) -> Plan {
    if plan.ends_ms == 0 {
        return plan;
    }
    let mut schedule = Schedule { plan, inventory };
    // If only a few kinds are selected, each of them occurs more often.
    let occurs = |kind, one_in: u64, random: &mut Random| {
        kinds.contains(&kind) && random.below(one_in.min(kinds.len() as u64)) == 0
    };
    let ends_ms = schedule.plan.ends_ms;
    if kinds.contains(&RandomFault::ServiceFaults) && !inventory.services.is_empty() {
        schedule.add_service_faults(every_ms, random);
    }
    if occurs(RandomFault::Overload, 5, random) {
        schedule.add_overload(random);
    }
    if occurs(RandomFault::SickNodes, 4, random) {
        schedule.add_sickness(random);
    }
    if occurs(RandomFault::LongOutages, 10, random) {
        schedule.add_outage(random);
    }
    if occurs(RandomFault::ImpatientClients, 2, random) {
        schedule.add_impatience(random);
    }
    if occurs(RandomFault::TinyBounds, 3, random) {
        schedule.plan.setup.tuning.tiny_bounds = Some(random.draw());
    }
    if kinds.contains(&RandomFault::ServiceFaults) && random.below(2) == 0 {
        schedule.add_outside_cuts(every_ms, ends_ms, random);
    }
    schedule.plan
}

/// A plan that gets further faults.
struct Schedule<'a> {
    plan: Plan,
    inventory: &'a Inventory<'a>,
}

impl Schedule<'_> {
    /// Cuts one link at a time, until `ends_ms`.
    fn add_outside_cuts(&mut self, every_ms: u64, ends_ms: u64, random: &mut Random) {
        let Inventory { services, users, .. } = self.inventory;
        let sorts = Vec::from_iter([services, users].into_iter().filter(|names| !names.is_empty()));
        let mut at_ms = random.below(every_ms.saturating_mul(4));
        while at_ms < ends_ms {
            let host = host_below(self.plan.setup.hosts, random);
            let name = one_of(one_of(&sorts, random).as_slice(), random).to_owned();
            self.plan.steps.push(Step::fault(at_ms, Fault::CutOutside(host, name.clone())));
            at_ms += log_uniform((500, 30_000), random);
            self.plan.steps.push(Step::fault(at_ms, Fault::HealOutside(host, name)));
            at_ms += 1 + random.below(every_ms.saturating_mul(4));
        }
    }

    fn add_service_faults(&mut self, every_ms: u64, random: &mut Random) {
        let usual = one_of(&[ServiceCondition::Fine, ServiceCondition::Flaky], random);
        let mut at_ms = 0;
        loop {
            self.plan.steps.push(Step::fault(at_ms, Fault::Services(usual)));
            at_ms += 1 + random.below(every_ms.saturating_mul(4));
            if self.plan.ends_ms <= at_ms {
                return;
            }
            let slow = ServiceCondition::Slow(log_uniform((1_000, 30_000), random));
            let faults =
                [ServiceCondition::Down, ServiceCondition::Mute, ServiceCondition::Flaky, slow];
            self.plan.steps.push(Step::fault(at_ms, Fault::Services(one_of(&faults, random))));
            at_ms += log_uniform((1_000, 30_000), random);
        }
    }

    /// Code takes no virtual time, so only a slow store makes the work pile up.
    fn add_overload(&mut self, random: &mut Random) {
        let clients = Vec::from_iter(self.plan.steps.iter().filter_map(|step| match step.action {
            Action::ClientRequest {
                client_request: ClientRequest::Client { client, .. }, ..
            } => Some(client),
            Action::ClientRequest { .. } | Action::Fault(_) => None,
        }));
        if clients.is_empty() {
            return;
        }
        let at_ms = random.below(self.plan.ends_ms);
        let slow = StoreCondition::Slow(log_uniform((100, 1_400), random));
        let has_store = self.inventory.has_store;
        self.plan.steps.extend(has_store.then(|| Step::fault(at_ms, Fault::Store(None, slow))));
        for _ in 0..log_uniform(BURST_RUNS, random) {
            let run = ClientRequest::Client {
                client: one_of(&clients, random),
                seed: random.draw(),
                impatience: None,
            };
            let host = host_below(self.plan.setup.hosts, random);
            self.plan.steps.push(Step::request(at_ms + random.below(BURST_MS), host, run));
        }
        let end_ms = at_ms + log_uniform((1_000, 15_000), random);
        let fine = Fault::Store(None, StoreCondition::Fine);
        self.plan.steps.extend(has_store.then(|| Step::fault(end_ms, fine)));
    }

    fn add_impatience(&mut self, random: &mut Random) {
        for step in &mut self.plan.steps {
            let Action::ClientRequest { client_request, .. } = &mut step.action else { continue };
            let ClientRequest::Client { impatience, .. } = client_request else { continue };
            let after_ms = log_uniform(PATIENCE_MS, random);
            // Most clients make only one or two calls.
            let earlier_calls = one_of(&[0, 0, 0, 1, 1, 2, 3], random);
            *impatience = match random.below(8) {
                0 => Some(Impatience::TimesOut { earlier_calls, after_ms }),
                1 => Some(Impatience::Cancels { after_ms }),
                _ => None,
            };
        }
    }

    fn add_sickness(&mut self, random: &mut Random) {
        let host = host_below(self.plan.setup.hosts, random);
        let others: Vec<Host> = self.plan.hosts().filter(|other| *other != host).collect();
        let faults = [
            Fault::Cut(Topology::BrokenLink { a: host, b: one_of(&others, random) }),
            Fault::Cut(Topology::Split { left: vec![host], right: others }),
            Fault::Store(Some(host), StoreCondition::Down),
            Fault::Store(Some(host), StoreCondition::Mute),
            Fault::Store(Some(host), StoreCondition::Slow(log_uniform((500, 8_000), random))),
            Fault::WallOffset(host, HOUR_MS),
        ];
        let at_ms = random.below(self.plan.ends_ms) / 2;
        self.add_lasting(at_ms, self.inventory.one_of(&faults, random));
    }

    /// Adds a long outage. It starts late so that few clients run into it, because each of them may
    /// keep retrying until the repair.
    fn add_outage(&mut self, random: &mut Random) {
        let faults = [
            Fault::Services(ServiceCondition::Down),
            Fault::Services(ServiceCondition::Mute),
            Fault::Store(None, StoreCondition::Down),
            Fault::Kill(host_below(self.plan.setup.hosts, random)),
        ];
        let fault = self.inventory.one_of(&faults, random);
        self.add_lasting(self.plan.ends_ms - self.plan.ends_ms / 8, fault);
        self.plan.ends_ms *= 1 + log_uniform((2, OUTAGE_FACTOR), random);
    }

    /// Adds `fault`, and removes the later steps that would end it before the repair.
    fn add_lasting(&mut self, at_ms: u64, fault: Fault) {
        let ends_it = |later: &Fault| match (&fault, later) {
            (Fault::Services(_), Fault::Services(_))
            | (Fault::Store(None, _), Fault::Store(..)) => true,
            (Fault::Store(host, _), Fault::Store(other, _)) => host == other,
            (Fault::Kill(host), Fault::Boot(other))
            | (Fault::WallOffset(host, _), Fault::WallOffset(other, _)) => host == other,
            (_, _) => false,
        };
        self.plan.steps.retain(|step| {
            step.at_ms < at_ms || !matches!(&step.action, Action::Fault(later) if ends_it(later))
        });
        let mut times = vec![at_ms];
        // Later store-wide steps must stay for the other nodes, so reapply this fault after each.
        if matches!(fault, Fault::Store(Some(_), _)) {
            let resets = self.plan.steps.iter().filter(|step| {
                at_ms < step.at_ms && matches!(step.action, Action::Fault(Fault::Store(None, _)))
            });
            times.extend(resets.map(|step| step.at_ms));
        }
        self.plan.steps.extend(times.into_iter().map(|at_ms| Step::fault(at_ms, fault.clone())));
    }
}
