//! Runs a plan of faults on the nodes of a shell, while they call their children.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fmt, mem};

use madsim::time::TimeHandle;
use ordu_conformance::internal::{EXCLUSIVE, Fact, History, Message, key, spec, target, test_app};
use ordu_conformance::{RunningNode as _, TestApp};
use ordu_core::driver::{Request, Response};
use ordu_core::internal::Random;
use ordu_core::{ChildSpec, Command, Config, Mode, Reply, Scope, Time, Voters};

use crate::base::host::{Host, N1};
use crate::base::network::{Links, Network};
use crate::base::verdict::{Breach, Class, Violation};
use crate::embedding::checker::Checker;
use crate::embedding::machines::{Machines, SimulatedNode, address};
use crate::plan::episode::{Episodes, FaultKind};
use crate::plan::interpreter::{Interpreter, Status, Tier};
use crate::plan::{Action, ClientRequest, Fault, Plan};
use crate::shell::Log;

const HOSTS: u16 = 3;
const FAULTS_MS: u64 = 60_000;
/// The faults of each run, which begin at random times.
const EPISODES: [(FaultKind, usize); 5] = [
    (FaultKind::Cut, 4),
    (FaultKind::Flap, 1),
    (FaultKind::Pause, 2),
    (FaultKind::Crash, 1),
    (FaultKind::Leave, 2),
];
const CHILDREN: [&str; 6] =
    ["cart/1", "cart/2", "cart/3", "exclusive/1", "exclusive/2", "exclusive/3"];

const CALL_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after its deadline a response may arrive.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long a cluster without faults may take to do what is asked.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn draw(seed: u64) -> Plan {
    let plan = Plan::new(seed, HOSTS);
    let mut random = Random::new(seed);
    let mut episodes = Episodes::of(&plan.setup);
    for (kind, count) in EPISODES {
        (0..count).for_each(|_| episodes.draw(kind, random.below(FAULTS_MS), &mut random));
    }
    let mut steps = episodes.take_steps();
    steps.retain(|step| step.at_ms < FAULTS_MS && !stops_first_node(&step.action));
    // Madsim cannot reset a connection, so each cut is silent.
    for step in &mut steps {
        if let Action::Fault(Fault::Disconnect(shape)) = &step.action {
            step.action = Action::Fault(Fault::Cut(shape.clone()));
        }
    }
    steps.sort_by_key(|step| step.at_ms);
    Plan { steps, ends_ms: FAULTS_MS, ..plan }
}

fn stops_first_node(action: &Action) -> bool {
    matches!(
        action,
        Action::ClientRequest { host: N1, .. }
            | Action::Fault(Fault::Kill(N1) | Fault::CrashSilently(N1) | Fault::Restart(N1))
    )
}

pub(super) async fn run(plan: &Plan, machines: Machines, log: &Log) -> Result<(), Violation> {
    // Shrinking can produce a plan that stops `n1`. Skip it, because even a correct shell could
    // then lose its children.
    if plan.steps.iter().any(|step| stops_first_node(&step.action)) {
        return Ok(());
    }
    let mut run = EmbeddedRun {
        plan,
        log,
        machines,
        nodes: BTreeMap::new(),
        frozen: BTreeSet::new(),
        links: Links::new(Network::lan()),
        random: Random::new(plan.seed),
        history: History::default(),
        checked_facts: 0,
        checker: Checker::default(),
        calls: Vec::new(),
        origin: Duration::ZERO,
    };
    run.form().await?;
    run.origin = TimeHandle::current().elapsed();
    run.note("the schedule begins");
    Interpreter::run(plan, &mut run).await?;
    run.note("all faults have ended");
    run.converge().await
}

fn call(child: &str, message: &Message) -> Request {
    Request::Call { to: target(child), payload: message.encode(), timeout: REQUEST_TIMEOUT }
}

fn command(command: Command) -> Request {
    Request::Command { command, timeout: REQUEST_TIMEOUT }
}

struct EmbeddedRun<'a> {
    plan: &'a Plan,
    log: &'a Log,
    machines: Machines,
    /// The nodes that run or are frozen.
    nodes: BTreeMap<Host, SimulatedNode>,
    frozen: BTreeSet<Host>,
    links: Links,
    random: Random,
    history: History,
    checked_facts: usize,
    checker: Checker,
    calls: Vec<OpenCall>,
    /// The simulated time from which this run counts, so that its log agrees with the plan.
    origin: Duration,
}

struct OpenCall {
    number: u64,
    caller: Host,
    /// The latest time for the response; `None` once the caller has frozen or stopped.
    deadline: Option<Time>,
    response: Receiver<Response>,
}

impl EmbeddedRun<'_> {
    async fn form(&mut self) -> Result<(), Violation> {
        self.plan.hosts().for_each(|host| self.boot(host));
        for child in CHILDREN {
            let spec = ChildSpec { pinned: false, ..spec(child) };
            self.demand("L6", N1, command(Command::Start { scope: key(child).0, spec })).await?;
        }
        self.converge().await
    }

    async fn converge(&mut self) -> Result<(), Violation> {
        let deadline = self.now() + CONVERGENCE_TIMEOUT;
        loop {
            for host in self.plan.hosts() {
                for child in CHILDREN {
                    self.demand("L6", host, call(child, &Message::Echo("".into()))).await?;
                }
                self.demand("L10", host, command(Command::Converged)).await?;
            }
            match self.checker.check_end(&CHILDREN) {
                Err(_) if self.now() < deadline => (),
                result => return result.map_err(|breach| self.violation(breach)),
            }
        }
    }

    /// Repeats a request until it succeeds. If that takes too long, `promise` is broken.
    async fn demand(
        &mut self,
        promise: &'static str,
        host: Host,
        request: Request,
    ) -> Result<(), Violation> {
        let deadline = self.now() + CONVERGENCE_TIMEOUT;
        let mut pending = self.submit(host, request.clone());
        let mut last = None;
        while self.now() < deadline {
            self.pass(CALL_INTERVAL).await?;
            // A node may still have been leaving when the faults ended.
            for host in self.plan.hosts() {
                if self.status(host) == Status::Dead {
                    self.inject(&Fault::Boot(host));
                }
            }
            match pending.try_recv() {
                Ok(
                    Response::Call(Ok(_))
                    | Response::Command(Reply::Start(Ok(_)) | Reply::Converged(Ok(()))),
                ) => return Ok(()),
                Err(mpsc::TryRecvError::Empty) => (),
                failed => {
                    last = failed.ok();
                    pending = self.submit(host, request.clone());
                }
            }
        }
        let reason = format!("without faults, {host} answers {request:?} with {last:?}");
        Err(self.violation((promise, reason)))
    }

    fn boot(&mut self, host: Host) {
        let mut config = Config::new(host.id(), address(host));
        config.seeds = self.plan.hosts().filter(|_| host != N1).map(address).collect();
        config.may_create_cluster = host == N1;
        config.kinds = vec![TestApp::KIND.into()];
        config.voters = Some(Voters::new(self.plan.hosts().map(Host::id)));
        config.modes = [(Scope::named(EXCLUSIVE), Mode::Exclusive)].into();
        let app = test_app(host.id(), self.history.clone(), madsim::time::advance);
        self.nodes.insert(host, self.machines.boot(host, config, app));
    }

    fn submit(&self, host: Host, request: Request) -> Receiver<Response> {
        let (caller, response) = mpsc::channel();
        self.nodes[&host].request(request, caller);
        response
    }

    fn call_at_random(&mut self) {
        let caller = Host::new(1 + self.random.below(self.plan.setup.hosts.into()) as u16);
        let child = CHILDREN[self.random.below(CHILDREN.len() as u64) as usize];
        if self.status(caller) == Status::Up {
            let one_way = Message::Add(self.checker.begin_send(caller, self.plan.hosts()));
            self.submit(caller, Request::Send { to: target(child), payload: one_way.encode() });
            let number = self.checker.begin_call();
            let response = self.submit(caller, call(child, &Message::Add(number)));
            let deadline = Some(self.now() + REQUEST_TIMEOUT + RESPONSE_DELAY_MAX);
            self.calls.push(OpenCall { number, caller, deadline, response });
        }
    }

    async fn pass(&mut self, duration: Duration) -> Result<(), Violation> {
        madsim::time::sleep(duration).await;
        self.nodes.retain(|_, node| !node.has_stopped());
        self.check_facts().and_then(|()| self.check_calls()).map_err(|found| self.violation(found))
    }

    fn check_facts(&mut self) -> Result<(), Breach> {
        for fact in &self.history.facts()[self.checked_facts..] {
            self.checked_facts += 1;
            if !matches!(fact, Fact::Handled(..)) {
                self.note(fact);
            }
            self.checker.handle_fact(fact)?;
        }
        Ok(())
    }

    fn check_calls(&mut self) -> Result<(), Breach> {
        for mut call in mem::take(&mut self.calls) {
            call.deadline = call.deadline.filter(|_| self.status(call.caller) == Status::Up);
            match call.response.try_recv() {
                Ok(Response::Call(Err(error))) if error.is_safe_to_retry() => {
                    self.checker.handle_refusal(call.number)?;
                }
                Ok(_) => (),
                Err(_) if call.deadline.is_some_and(|deadline| deadline < self.now()) => {
                    return Err(("S46", format!("a call of {} got no response", call.caller)));
                }
                Err(_) => self.calls.push(call),
            }
        }
        Ok(())
    }

    fn handle_crash(&mut self, host: Host) {
        self.nodes.remove(&host);
        self.frozen.remove(&host);
        self.calls.retain(|call| call.caller != host);
        self.checker.handle_crash(&host.id());
    }

    fn note(&self, what: impl fmt::Display) {
        self.log.note_at(self.now().since(Time::ZERO), what);
    }

    fn violation(&self, (promise, reason): Breach) -> Violation {
        // An `L` promise must hold eventually, and all others at every moment.
        let class = if promise.starts_with('L') { Class::Liveness } else { Class::Safety };
        Violation::new(class, promise, reason, self.now())
    }
}

impl Tier for EmbeddedRun<'_> {
    type Request = ClientRequest;

    fn now(&self) -> Time {
        Time::ZERO + (TimeHandle::current().elapsed() - self.origin)
    }

    fn status(&self, host: Host) -> Status {
        match (self.nodes.contains_key(&host), self.frozen.contains(&host)) {
            (true, false) => Status::Up,
            (true, true) => Status::Frozen,
            (false, _) => Status::Dead,
        }
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        while self.now() < at {
            self.call_at_random();
            self.pass(at.since(self.now()).min(CALL_INTERVAL)).await?;
        }
        Ok(())
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "madsim lacks the other faults")]
    fn inject(&mut self, fault: &Fault) {
        let hosts = self.plan.setup.hosts;
        match fault {
            Fault::Boot(host) => self.boot(*host),
            Fault::Kill(host) => {
                self.machines.lab().kill(*host);
                self.handle_crash(*host);
            }
            Fault::CrashSilently(host) => {
                self.machines.lab().pause(*host);
                self.handle_crash(*host);
            }
            Fault::Pause(host) => {
                self.machines.lab().pause(*host);
                self.frozen.insert(*host);
            }
            Fault::Thaw(host) => {
                self.machines.lab().thaw(*host);
                self.frozen.remove(host);
            }
            Fault::Cut(shape) => {
                shape.cuts(hosts).into_iter().for_each(|(from, to)| self.links.cut(from, to));
            }
            Fault::Restore(shape) => {
                shape
                    .cuts(hosts)
                    .into_iter()
                    .for_each(|(from, to)| self.links.remove_cut(from, to));
            }
            _ => return,
        }
        self.note(fault);
        self.machines.set_links(|from, to| self.links.is_cut(from, to));
    }

    fn request(&mut self, host: Host, request: &ClientRequest) {
        assert_eq!(*request, ClientRequest::Leave, "the plan has no other requests");
        self.note(format_args!("{host} leaves"));
        self.submit(host, command(Command::Leave));
    }

    fn repair_links(&mut self) {
        self.links.remove_all_cuts();
        self.machines.set_links(|_, _| false);
    }

    fn repair_host(&mut self, _: Host) {}

    fn isolate(&mut self, _: &[Host], _: &[Host]) {
        unreachable!("each plan ends with a heal");
    }
}
