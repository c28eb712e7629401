//! Implements `Tier` for a world, so that the interpreter can run plans on it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ordu_core::{Blob, CausalToken, ChildId, Command, ProcessId, Reply, Target, Time};
use ordu_sim::internal::{Interpreter, Status, Tier, zone_label};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Violation};

use crate::base::behaviour::{Behaviour, Replies};
use crate::base::pace::Pace;
use crate::base::shorthands::scope;
use crate::base::trace::Listener;
use crate::model::COUNTER;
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
    /// The other requests that are waiting for a reply.
    others: Vec<RequestHandle>,
    last_token: Option<CausalToken>,
    /// The number of messages so far. Each adds its own number to a counter, so that the checks can
    /// tell messages apart.
    messages: u64,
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
            .kind("session", Behaviour::session(Duration::from_secs(4)))
            .kind("slow-move", Behaviour::counter().starting_in(SLOW).stopping_in(SLOW))
            .kind("fails-with-state", Behaviour { replies: Replies::Count, ..fails_later })
            .configure(move |host, config| {
                let (key, zone) = zone_label(host);
                config.labels.insert(key, zone).expect("a zone is a valid label");
                config.role = setup.role(host);
                if setup.upgraded.contains(&host) {
                    config.versions = vec![(COUNTER.to_owned(), 2)];
                }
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
        if let Some(hosts) = plan.setup.far_apart {
            world.set_far_apart(hosts);
        }
        if let Some(leases) = plan.setup.leases {
            world.set_disk_latency(Duration::from_millis(leases.disk_ms));
        }
        Self {
            world,
            children: BTreeMap::new(),
            processes: BTreeMap::new(),
            starts: Vec::new(),
            others: Vec::new(),
            last_token: None,
            messages: 0,
        }
    }

    /// Waits until the nodes have found each other.
    pub(crate) fn form_cluster(&mut self, plan: &Plan) {
        self.world.form_cluster(FORMATION_TIMEOUT);
        if plan.profile == Profile::DigestsOnly {
            self.world.note(None, "all deltas that nobody has requested are lost");
        }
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
        let payload = self.next_payload();
        self.world.begin_call(host, target, Blob::from(payload.as_str()));
    }

    fn next_payload(&mut self) -> String {
        self.messages += 1;
        self.messages.to_string()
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
            _ => self.others.push(self.world.request(host, command)),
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
        self.world.run_for(at.since(self.world.now()));
        self.others.retain(|&request| {
            if let Some(Reply::Write(Ok(token))) = self.world.reply(request) {
                self.last_token = Some(token.clone());
            }
            self.world.requests.is_open(request)
        });
        self.starts.retain(|&(number, request)| {
            if let Some(Reply::Start(Ok(started))) = self.world.reply(request) {
                self.children.insert(number, started.child);
            }
            self.world.reply(request).is_none()
        });
        Ok(())
    }

    fn inject(&mut self, fault: &Fault) {
        self.world.inject(fault);
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the other requests are commands")]
    fn request(&mut self, host: Host, request: &ClientRequest) {
        match request {
            ClientRequest::Publish { group } => {
                let payload = self.next_payload();
                drop(self.world.publish(host, group, &payload));
            }
            ClientRequest::SendChild { child } => {
                let Some(child) = self.child(*child) else { return };
                let payload = self.next_payload();
                drop(self.world.send(host, Target::Child(scope(), child), &payload));
            }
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

    fn last_token(&self) -> Option<CausalToken> {
        self.last_token.clone()
    }
}

/// Runs a future to completion with a single poll. That is enough because a world lets its time
/// pass within a call, and so never returns `Pending`.
pub(crate) fn at_once<T>(work: impl Future<Output = T>) -> T {
    let Poll::Ready(output) = pin!(work).poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("a world never waits")
    };
    output
}
