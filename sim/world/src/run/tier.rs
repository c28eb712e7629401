//! Implements `Tier` for a world, so that the interpreter can run plans on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::{Blob, ChildId, Command, ProcessId, Reply, Target, Time};
use ordu_sim::internal::{Interpreter, Status, Tier, zone_label};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Violation};

use crate::base::behaviour::{Behaviour, Replies};
use crate::base::network::tampering::TamperedMessage;
use crate::base::pace::Pace;
use crate::base::shorthands::scope;
use crate::base::trace::Listener;
use crate::plan::commands::Directory;
use crate::plan::{Action, ClientRequest, Plan, ProcessRef, Profile, WorldFault};
use crate::run::digests::digests_only_maker;
use crate::state::requests::RequestHandle;
use crate::world::World;

/// How long the nodes may take to find each other.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A world, and the ids that it has given to the children and processes of a plan. A broken
/// promise panics.
pub(crate) struct PlanRun {
    pub(crate) world: World,
    children: BTreeMap<u32, ChildId>,
    processes: BTreeMap<u32, ProcessId>,
    /// The start requests that are waiting for a reply, each with the child's number in the plan.
    starts: Vec<(u32, RequestHandle)>,
    /// The faults for individual messages, and when to arm them. `None` once they are armed.
    tampers: Option<(Time, Vec<TamperedMessage>)>,
}

impl PlanRun {
    pub(crate) fn new(plan: &Plan, listener: Option<Listener>) -> Self {
        let setup = plan.setup.clone();
        const SLOW: Duration = Duration::from_secs(2);
        let fails_later = Behaviour::fails_on(&[2, 3, 5]);
        let mut builder = World::builder(plan.seed, plan.setup.hosts)
            .listener(listener)
            .kind("fails-later", fails_later.clone())
            .kind("ends-after-8s", Behaviour::ends_after(Duration::from_secs(8)))
            // Models a process whose methods outlast the grace period of 5 s.
            .kind("busy", Behaviour::counter().stopping_in(Duration::from_secs(7)))
            // Models a task that ignores stop requests, and so can finish during a move.
            .kind("task", Behaviour::ends_after(Duration::from_secs(12)).stopping_in(Duration::MAX))
            .kind("slow-move", Behaviour::counter().starting_in(SLOW).stopping_in(SLOW))
            .kind("fails-with-state", Behaviour { replies: Replies::Count, ..fails_later })
            .configure(move |host, config| {
                let (key, zone) = zone_label(host);
                config.labels.insert(key, zone).expect("a zone is a valid label");
                setup.configure(config);
            });
        for (host, &gain_ppm) in plan.hosts().zip(&plan.setup.gains_ppm) {
            builder = builder.clock_gain_ppm(host, gain_ppm);
        }
        for (host, kind) in &plan.setup.unsupported {
            builder = builder.unsupported(*host, kind);
        }
        if plan.profile == Profile::DigestsOnly {
            builder = builder.machines(digests_only_maker());
        }
        let mut world = builder.build();
        if let Some(leases) = plan.setup.leases {
            world.set_disk_latency(Duration::from_millis(leases.disk_ms));
        }
        let children = BTreeMap::new();
        let processes = BTreeMap::new();
        Self { world, children, processes, starts: Vec::new(), tampers: None }
    }

    /// Waits until the nodes have found each other. All times in `plan` count from that moment.
    pub(crate) fn form_cluster(&mut self, plan: &Plan) {
        self.world.form_cluster(FORMATION_TIMEOUT);
        let armed_at = self.world.now() + Duration::from_millis(plan.tampers_ms);
        self.tampers = Some((armed_at, plan.tampers.clone()));
    }

    /// Executes the steps of `plan` and its ending. Returns the machines that must converge.
    pub(crate) async fn execute(&mut self, plan: &Plan) -> Result<BTreeSet<Host>, Violation> {
        let mut interpreter =
            Interpreter::begin(plan.setup.hosts, plan.setup.network.clone(), self);
        for step in &plan.steps {
            interpreter.pass_until(step.at_ms, self).await?;
            match &step.action {
                Action::ClientRequest { host, client_request } => {
                    Interpreter::request(*host, client_request, self);
                }
                Action::Fault(fault) => interpreter.inject(fault, self),
                Action::WorldFault(fault) => self.inject_world_fault(*fault),
            }
        }
        interpreter.finish(plan.ends_ms, &plan.ending, self).await
    }

    fn inject_world_fault(&mut self, fault: WorldFault) {
        let world = &mut self.world;
        match fault {
            WorldFault::HalfOpen(a, b) => world.half_open(a, b),
            WorldFault::Byzantine(host, to, byzantine) => world.byzantine(host, to, byzantine),
            WorldFault::ClockGain(host, gain_ppm) => world.set_clock_gain_ppm(host, gain_ppm),
            WorldFault::SetPace(host, pace) => world.set_pace(host, pace),
            WorldFault::CrashChild(child) => self.end_child(child, Some("it was told to crash")),
            WorldFault::FinishChild(child) => self.end_child(child, None),
        }
    }

    /// Calls a process, and monitors it from then on.
    fn call(&mut self, host: Host, target: Target) {
        if let Some(process) = self.world.view(host).process(&target) {
            self.world.monitor(host, &process);
        }
        self.world.begin_call(host, target, Blob::from("1"));
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "no other command needs care")]
    fn send(&mut self, host: Host, command: Command, number: u32) {
        match command {
            Command::Start { .. } => self.starts.push((number, self.world.request(host, command))),
            // Before it joins, a node has no incarnation that could own a process.
            Command::Spawn { .. } if !self.world.members(host).contains_key(&host.id()) => {}
            Command::Spawn { .. } => {
                let request = self.world.request(host, command);
                if let Some(Reply::Spawn(Ok(id))) = self.world.reply(request) {
                    self.processes.insert(number, id.clone());
                }
            }
            Command::ChangeVoters { .. } => {
                self.world.request_within(host, command, VOTER_CHANGE_TIMEOUT);
            }
            _ => drop(self.world.request(host, command)),
        }
    }

    fn end_child(&mut self, child: u32, failure: Option<&str>) {
        if let Some(process) = self.child(child).and_then(|child| self.world.process_of(child)) {
            self.world.end_process(&process, failure);
        }
    }
}

impl Tier for PlanRun {
    type Request = ClientRequest;

    fn now(&self) -> Time {
        self.world.now()
    }

    fn status(&self, host: Host) -> Status {
        match (self.world.host(host).is_paused(), self.world.host(host).has_node()) {
            (true, _) => Status::Frozen,
            (false, true) => Status::Up,
            (false, false) => Status::Dead,
        }
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        if let Some((armed_at, tampers)) = self.tampers.take_if(|(armed_at, _)| *armed_at <= at) {
            self.world.run_tampered(armed_at);
            self.world.tamper(&tampers);
        }
        self.world.run_tampered(at);
        self.starts.retain(|&(number, request)| {
            if let Some(Reply::Start(Ok(started))) = self.world.reply(request) {
                self.children.insert(number, started.child);
            }
            self.world.reply(request).is_none()
        });
        Ok(())
    }

    fn inject(&mut self, fault: &Fault) {
        let world = &mut self.world;
        match fault {
            Fault::Kill(host) => world.kill(*host),
            Fault::CrashSilently(host) => world.crash_machine(*host),
            Fault::Boot(host) => world.start(*host),
            Fault::Pause(host) => world.pause(*host),
            Fault::Thaw(host) => world.thaw(*host),
            Fault::Cut(shape) => world.shape(shape),
            Fault::Restore(shape) => world.unshape(shape),
            Fault::Heal(a, b) => world.heal_link(*a, *b),
            Fault::SetNetwork(network) => world.set_network(network.clone()),
            Fault::BreakSession(a, b) => world.break_session(*a, *b),
            Fault::BulkLag(a, b, ms) => world.set_bulk_lag(*a, *b, Duration::from_millis(*ms)),
            Fault::WallOffset(host, offset_ms) => world.set_wall_offset_ms(*host, *offset_ms),
            // A world does not simulate stores, deployments or outside services.
            Fault::Store(..) | Fault::EraseDisk(_) | Fault::Deploy(..) | Fault::Services(_) => {}
            Fault::Restart(_) | Fault::Disconnect(_) | Fault::ResetNetwork => {
                unreachable!("{fault:?} consists of other faults")
            }
            // The enum is not exhaustive outside its crate.
            _ => unreachable!("a world does not know the fault {fault:?}"),
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the other requests are commands")]
    fn request(&mut self, host: Host, request: &ClientRequest) {
        match request {
            ClientRequest::Publish { group } => drop(self.world.publish(host, group, "1")),
            ClientRequest::CallName { name } => self.call(host, self.world.target(host, name)),
            ClientRequest::CallChild { child } => {
                let Some(child) = self.child(*child) else { return };
                self.call(host, Target::Child(scope(), child));
            }
            _ => {
                let Some((command, number)) = request.command(host, self) else { return };
                self.send(host, command, number);
            }
        }
    }

    fn repair_links(&mut self) {
        self.world.repair_links();
    }

    fn repair_host(&mut self, host: Host) {
        self.world.set_pace(host, Pace::full());
        self.world.set_wall_offset_ms(host, 0);
    }

    fn isolate(&mut self, core: &[Host], others: &[Host]) {
        self.world.partition(core, others);
        self.world.give_up_others(core);
    }
}

impl Directory for PlanRun {
    fn child(&self, number: u32) -> Option<ChildId> {
        self.children.get(&number).copied()
    }

    fn process(&self, host: Host, process: ProcessRef) -> Option<ProcessId> {
        match process {
            ProcessRef::Process(number) => self.processes.get(&number).cloned(),
            ProcessRef::Child(number) => {
                self.world.children(host).get(&self.child(number)?)?.process.clone()
            }
        }
    }

    fn holder(&self, host: Host, name: &str) -> Option<(ProcessId, Blob)> {
        let holder = self.world.lookup(host, name)?;
        Some((holder.process.clone(), holder.value.clone()))
    }
}
