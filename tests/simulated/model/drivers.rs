//! Drivers, each in the smallest shell that runs counters.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use ordu_core::driver::{self, Access, Driver, Input, Now, Output, Response};
use ordu_core::messages::ReadView;
use ordu_core::{
    Address, Blob, CallId, Config, Event, ExitReason, Node, ProcessEvent, ProcessId, Reply, Start,
    Target, Voters,
};
use ordu_sim::Host;
use ordu_sim::Medium;
use ordu_sim::embedding::{EmbeddedNode, Machine};
use ordu_sim::internal::{BareCluster, Lab, Log};
use ordu_world::model::{Answer, COUNTER, IGNORES, NEVER_STARTS, ProcessStart, Request, host_of};
use ordu_world::scope;
use tokio::sync::Notify;

use super::record::{Entry, parse_args, with_record};
use super::subject::{Nodes, Simulated};
use super::{HOSTS, Settings};
use crate::harness::now;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The message that ends a counter normally. Any other text that is no number makes it fail.
const FINISH: &str = "finish";

thread_local! {
    /// Each simulation has its own thread, so these belong to one simulation.
    static SHELLS: RefCell<BTreeMap<Host, Rc<RefCell<Shell>>>> = RefCell::default();
    static EVENTS: RefCell<Vec<(Host, Event)>> = RefCell::default();
    static BROKEN_HOST: Cell<Option<Host>> = Cell::default();
    /// Wakes the callers after each response.
    static RESPONDED: Rc<Notify> = Rc::default();
}

/// Lets all further starts on `host` fail.
pub(super) fn break_starts_on(host: Host) {
    BROKEN_HOST.set(Some(host));
}

pub(super) struct Drivers(BTreeMap<Host, EmbeddedNode>);

impl Drivers {
    pub(super) fn boot(log: &Log, settings: Settings) -> Simulated<Self> {
        let mut cluster = BareCluster::boot(log, Medium::Tcp, 0, |_, node| node);
        let nodes = HOSTS.map(|host| {
            let log = log.clone();
            let main = move |config, access, machine| {
                run(
                    (host, settings),
                    describe(host, config, settings),
                    access,
                    machine,
                    log.clone(),
                )
            };
            (host, EmbeddedNode::boot_bare(&mut cluster, host, main))
        });
        Simulated::new(cluster, Self(nodes.into()))
    }
}

fn describe(host: Host, mut config: Config, settings: Settings) -> Config {
    let address = |host| Address::new(Lab::address(host).to_string()).unwrap();
    config.seeds = HOSTS.into_iter().filter(|other| *other != host).map(address).collect();
    config.kinds = [COUNTER, IGNORES, NEVER_STARTS].map(String::from).into();
    if host == HOSTS[0] {
        config.versions = vec![(COUNTER.into(), 2)];
    }
    config.rebalance = settings.rebalance;
    if settings.forgets {
        config.forget_after = Duration::from_secs(60);
    }
    config.modes.insert(scope(), settings.mode);
    config.voters = settings.mode.is_exclusive().then(|| Voters::new(HOSTS.map(Host::id)));
    config
}

fn shell_of(host: Host) -> Option<Rc<RefCell<Shell>>> {
    SHELLS.with_borrow(|shells| shells.get(&host).cloned())
}

impl Nodes for Drivers {
    const REPORTS_GAPS: bool = true;

    fn request(
        &self,
        _: &BareCluster,
        host: Host,
        request: Request,
    ) -> LocalBoxFuture<'static, Answer> {
        let is_publication = matches!(request, Request::Publish(..));
        let response = self.0[&host].request(translate(request));
        let responded = RESPONDED.with(Rc::clone);
        let answer = async move {
            let response = loop {
                match response.try_recv() {
                    Ok(response) => break response,
                    Err(_) => responded.notified().await,
                }
            };
            match response {
                Response::Command(reply) => reply.into(),
                Response::Call(sum) => Answer::Sum(sum.map(|sum| text(&sum).parse().unwrap())),
                Response::Sent(sent) if is_publication => Answer::Published(sent),
                Response::Sent(sent) => Answer::Sent(sent.map(drop)),
                Response::Ended(reason) => Answer::Ended(reason),
            }
        };
        answer.boxed_local()
    }

    fn view(&self, _: &BareCluster, host: Host) -> Option<ReadView> {
        Some(shell_of(host)?.borrow().view.clone())
    }

    async fn inspect<T>(&self, _: &BareCluster, host: Host, read: impl FnOnce(&Node) -> T) -> T {
        read(shell_of(host).unwrap().borrow().driver.node())
    }

    fn take_events(&self, _: &BareCluster) -> Vec<(Host, Event)> {
        EVENTS.take()
    }

    fn end_process(&self, _: &BareCluster, process: &ProcessId, failure: Option<&str>) {
        let to = Target::Process(process.clone());
        let payload = failure.unwrap_or(FINISH).into();
        self.0[&host_of(process)].request(driver::Request::Send { to, payload });
    }

    fn exit_reason(&self, _: &BareCluster, host: Host) -> Option<ExitReason> {
        shell_of(host)?.borrow().exit_reason.clone()
    }
}

impl Drop for Drivers {
    fn drop(&mut self) {
        SHELLS.take();
    }
}

fn translate(request: Request) -> driver::Request {
    let payload = |more: u64| Blob::from(more.to_string().as_str());
    match request {
        Request::Command(command, timeout) => driver::Request::Command { command, timeout },
        Request::Call(to, more) => {
            driver::Request::Call { to, payload: payload(more), timeout: CALL_TIMEOUT }
        }
        Request::Send(to, more) => driver::Request::Send { to, payload: payload(more) },
        Request::Publish(group, more) => {
            driver::Request::Publish { scope: scope(), group, payload: payload(more) }
        }
        Request::Monitor(process) => driver::Request::Monitor(process),
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

fn clocks() -> Now {
    Now::new(now(), UNIX_EPOCH.elapsed().unwrap())
}

async fn run(
    (host, settings): (Host, Settings),
    config: Config,
    access: Access,
    mut machine: Machine,
    log: Log,
) {
    let mut driver = Driver::new(config, access, machine.seed(), clocks()).unwrap();
    driver.set_reads(|message| message == b"0");
    let view = ReadView::default();
    let shell = Shell {
        host,
        merges: settings.merges,
        driver,
        view,
        counters: BTreeMap::new(),
        exit_reason: None,
        log,
    };
    let shell = Rc::new(RefCell::new(shell));
    SHELLS.with_borrow_mut(|shells| shells.insert(host, Rc::clone(&shell)));
    machine.listen();
    loop {
        let Some(timeout) = shell.borrow_mut().carry_out(&mut machine) else { return };
        let input = machine.next_input(timeout).await;
        shell.borrow_mut().handle(input);
    }
}

struct Shell {
    host: Host,
    merges: bool,
    driver: Driver<Sender<Response>>,
    view: ReadView,
    counters: BTreeMap<u64, Counter>,
    exit_reason: Option<ExitReason>,
    log: Log,
}

/// Its state is its sum as text, padded with spaces.
struct Counter {
    sum: u64,
    padding: usize,
    entry: Entry,
}

impl Counter {
    fn raise(&mut self, more: u64) {
        self.sum += more;
        self.entry.set_sum(self.sum);
    }

    fn pack(&self) -> Blob {
        Blob::from(format!("{}{}", self.sum, " ".repeat(self.padding)).as_str())
    }

    fn unpack(state: &Blob) -> (u64, usize) {
        let sum = text(state).trim_end();
        (sum.parse().unwrap(), state.len() - sum.len())
    }
}

impl Shell {
    fn handle(&mut self, input: Input<Sender<Response>>) {
        self.driver.handle(clocks(), input);
    }

    /// Carries out all outputs. Returns how long to wait for an input, or `None` after the exit.
    fn carry_out(&mut self, machine: &mut Machine) -> Option<Duration> {
        while let Some(output) = self.driver.poll_output() {
            match output {
                Output::Dial { address, timeout } => machine.dial(address, timeout),
                Output::Send { connection, bytes } => machine.send(connection, bytes),
                Output::Disconnect { connection } => machine.disconnect(connection),
                Output::Start(start) => self.start(&start),
                Output::Deliver { number, payload, call, .. } => {
                    self.deliver(number, &payload, call)
                }
                Output::AwaitCapacity { call, .. } => {
                    self.handle(Input::Answer { call, result: Ok(Blob::default()) });
                }
                Output::Merge { number, state } => {
                    let Some(counter) = self.counters.get_mut(&number) else { continue };
                    if self.merges {
                        counter.raise(Counter::unpack(&state).0);
                    }
                    self.handle(Input::Merged { number, is_merged: self.merges });
                }
                Output::Stop { number, .. } => {
                    let state = self.counters.remove(&number).map(|counter| counter.pack());
                    self.report(number, ProcessEvent::Stopped { state, is_state_lost: false });
                }
                Output::Response { tag, response } => {
                    if let Response::Command(Reply::Spawn(Ok(process))) = &response {
                        self.add_counter(process.clone(), (0, 0));
                    }
                    drop(tag.send(response));
                    RESPONDED.with(|responded| responded.notify_waiters());
                }
                Output::Event(event) => {
                    self.log.note(format_args!("{} {event:?}", self.host));
                    EVENTS.with_borrow_mut(|events| events.push((self.host, event)));
                }
                Output::View(change) => self.view.handle(change),
                Output::Exit(reason) => {
                    self.exit_reason = Some(reason);
                    self.counters.clear();
                    return None;
                }
                Output::Gap { number } => {
                    let member_id = self.driver.node().member_id().unwrap().clone();
                    with_record(|record| record.gaps.push(ProcessId { member_id, number }));
                }
                // A counter does all its work at once, so its lease cannot expire in between.
                Output::Renew { .. } => {}
                Output::Persist { .. } => unreachable!("the voters have no storage"),
            }
        }
        Some(self.driver.poll_timeout()?.since(clocks().time()))
    }

    fn start(&mut self, start: &Start) {
        let event = match start.kind.as_str() {
            IGNORES => ProcessEvent::Ignored,
            NEVER_STARTS => ProcessEvent::StartFailed { reason: "this kind never starts".into() },
            _ if BROKEN_HOST.get() == Some(self.host) => {
                ProcessEvent::StartFailed { reason: "the disk is full".into() }
            }
            _ => {
                let member_id = self.driver.node().member_id().unwrap().clone();
                let process = ProcessId { member_id, number: start.number };
                let state = start.state.as_ref().map(Counter::unpack);
                self.add_counter(process.clone(), state.unwrap_or(parse_args(text(&start.args))));
                let start = ProcessStart { child: start.child, process, reason: start.reason };
                with_record(|record| record.starts.push(start));
                ProcessEvent::Started
            }
        };
        self.report(start.number, event);
    }

    fn add_counter(&mut self, process: ProcessId, (sum, padding): (u64, usize)) {
        let number = process.number;
        self.counters.insert(number, Counter { sum, padding, entry: Entry::new(process, sum) });
    }

    fn deliver(&mut self, number: u64, payload: &[u8], call: Option<CallId>) {
        let Some(counter) = self.counters.get_mut(&number) else { return };
        let Ok(more) = text(payload).parse() else {
            self.counters.remove(&number);
            let failure = (text(payload) != FINISH).then(|| text(payload).to_owned());
            return self.report(number, ProcessEvent::Exited { failure });
        };
        with_record(|record| record.added.insert(more));
        counter.raise(more);
        if let Some(call) = call {
            let result = Ok(counter.sum.to_string().as_str().into());
            self.handle(Input::Answer { call, result });
        }
    }

    fn report(&mut self, number: u64, event: ProcessEvent) {
        self.handle(Input::Process { number, event });
    }
}
