//! The nodes of one check, and the steps that the checks share.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fmt, mem};

use ordu_core::driver::{Request, Response};
use ordu_core::{
    Address, CallError, Command, Config, Event, Mode, NodeId, Obligation, Reply, Scope,
    StartedChild, VoterStore, Voters,
};

use crate::app::{TestApp, test_app};
use crate::harness::{Harness, RunningNode as _};
use crate::history::{EXCLUSIVE, Fact, History, KIND, Message, key, spec, target};

pub(crate) const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// How long each step may take.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An obligation that a shell has missed. `Debug` prints the same text as `Display`, so that a
/// failed test is readable.
#[derive(Clone, Eq, PartialEq)]
pub struct ContractViolation {
    obligation: Obligation,
    observation: String,
}

impl ContractViolation {
    pub(crate) fn new(obligation: Obligation, observation: impl Into<String>) -> Self {
        Self { obligation, observation: observation.into() }
    }

    /// Returns the obligation.
    pub const fn obligation(&self) -> Obligation {
        self.obligation
    }
}

impl fmt::Display for ContractViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the shell violates the obligation {}: {}", self.obligation, self.observation)
    }
}

impl fmt::Debug for ContractViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for ContractViolation {}

pub(crate) type Checked<T = ()> = Result<T, ContractViolation>;

pub(crate) fn id(node: &str) -> NodeId {
    NodeId::new(node).expect("the name is valid")
}

/// Nodes by their names. Node `a` is the only voter. Dropping the cluster kills its nodes.
pub(crate) struct Cluster<'h, H: Harness> {
    harness: &'h mut H,
    history: History,
    nodes: BTreeMap<&'static str, (H::Node, Address)>,
    dead_seed: Option<Address>,
    failure_timeout: Duration,
    /// The sum of all waits.
    waited: Duration,
}

impl<'h, H: Harness> Cluster<'h, H> {
    pub(crate) fn new(harness: &'h mut H) -> Self {
        Self {
            harness,
            history: History::default(),
            nodes: BTreeMap::new(),
            dead_seed: None,
            failure_timeout: FAILURE_TIMEOUT,
            waited: Duration::ZERO,
        }
    }

    pub(crate) fn harness(&mut self) -> &mut H {
        self.harness
    }

    pub(crate) const fn history(&self) -> &History {
        &self.history
    }

    pub(crate) const fn waited(&self) -> Duration {
        self.waited
    }

    /// Keeps later nodes from noticing a silent peer within a step.
    pub(crate) fn extend_failure_timeout(&mut self) {
        self.failure_timeout = 4 * STEP_TIMEOUT;
    }

    /// Gives later nodes a seed at which nothing listens.
    pub(crate) fn add_dead_seed(&mut self) {
        self.dead_seed = Some(self.harness.unused_address());
    }

    /// Starts a node, with the running ones as its seeds.
    pub(crate) fn boot(&mut self, node: &'static str) -> TestApp {
        let running = self.nodes.values().map(|(_, address)| address);
        let mut config =
            Config::new(id(node), Address::new("unset").expect("the address is valid"));
        config.seeds = running.chain(&self.dead_seed).cloned().collect();
        config.may_create_cluster = self.nodes.is_empty();
        config.kinds = vec![KIND.into()];
        config.heartbeat_interval = FAILURE_TIMEOUT / 10;
        config.failure_timeout = self.failure_timeout;
        config.start_timeout = 3 * FAILURE_TIMEOUT;
        config.voters = Some(Voters { lease: LEASE, ..Voters::new([id("a")]) });
        config.voter_store = VoterStore::Empty;
        config.modes = [(Scope::named(EXCLUSIVE), Mode::Exclusive)].into();
        let app = test_app(id(node), self.history.clone(), H::block);
        self.nodes.insert(node, self.harness.start(config, app.clone()));
        app
    }

    /// Starts a node, and waits until it is ready.
    pub(crate) async fn join(&mut self, node: &'static str) -> Checked<TestApp> {
        let app = self.boot(node);
        if self.nodes.len() == 1 {
            self.ready(node, Obligation::Event, "a node without seeds did not report `Ready`")
                .await?;
        } else {
            let observation = "a second node did not join; dials fail, or bytes do not arrive";
            self.ready(node, Obligation::Send, observation).await?;
        }
        Ok(app)
    }

    pub(crate) async fn ready(
        &mut self,
        node: &str,
        obligation: Obligation,
        otherwise: &str,
    ) -> Checked {
        let is_ready = |event: &Event| matches!(event, Event::Ready { .. });
        self.until(obligation, otherwise, |cluster| cluster.history.has_event(node, is_ready)).await
    }

    pub(crate) fn kill(&mut self, node: &str) {
        if let Some((node, _)) = self.nodes.remove(node) {
            node.kill();
        }
    }

    /// Waits, and then fails if a driver has reported an unmet obligation.
    pub(crate) async fn sleep(&mut self, duration: Duration) -> Checked {
        self.harness.sleep(duration).await;
        self.waited += duration;
        for fact in &*self.history.facts() {
            if let Fact::Event(node, event) = fact
                && let Event::ContractViolated { obligation, detail } = &**event
            {
                return Err(ContractViolation::new(
                    *obligation,
                    format!("on node {node}, {detail}"),
                ));
            }
        }
        Ok(())
    }

    /// Waits until `holds`. If that takes too long, the shell has missed `obligation`.
    pub(crate) async fn until(
        &mut self,
        obligation: Obligation,
        otherwise: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Checked {
        let deadline = self.waited + STEP_TIMEOUT;
        while !holds(self) {
            if deadline <= self.waited {
                return Err(ContractViolation::new(obligation, otherwise));
            }
            self.sleep(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    pub(crate) fn submit(&self, node: &str, request: Request) -> Receiver<Response> {
        let (caller, response) = mpsc::channel();
        self.nodes[node].0.request(request, caller);
        response
    }

    pub(crate) async fn response(&mut self, pending: Receiver<Response>) -> Checked<Response> {
        let mut response = None;
        let has_arrived = |_: &mut Self| {
            response = pending.try_recv().ok();
            response.is_some()
        };
        self.until(Obligation::Response, "a request got no response", has_arrived).await?;
        Ok(response.expect("the wait has ended"))
    }

    pub(crate) async fn command(&mut self, node: &str, command: Command) -> Checked<Reply> {
        self.command_within(node, command, REQUEST_TIMEOUT).await
    }

    pub(crate) async fn command_within(
        &mut self,
        node: &str,
        command: Command,
        timeout: Duration,
    ) -> Checked<Reply> {
        let pending = self.submit(node, Request::Command { command, timeout });
        let response = self.response(pending).await?;
        let Response::Command(reply) = response else {
            return Err(ContractViolation::new(
                Obligation::Response,
                format!("a command got {response:?}"),
            ));
        };
        Ok(reply)
    }

    pub(crate) async fn try_start(&mut self, node: &str, child: &str) -> Checked<Reply> {
        self.command(node, Command::Start { scope: key(child).0, spec: spec(child) }).await
    }

    pub(crate) async fn start(&mut self, node: &str, child: &str) -> Checked<StartedChild> {
        let reply = self.try_start(node, child).await?;
        let Reply::Start(Ok(started)) = reply else {
            return Err(ContractViolation::new(
                Obligation::Start,
                format!("a start got {reply:?}"),
            ));
        };
        if self.history.runs(child).is_empty() {
            let observation = "the shell reported `Started`, but no process has these arguments";
            return Err(ContractViolation::new(Obligation::Start, observation));
        }
        Ok(started)
    }

    pub(crate) fn send(&self, node: &str, child: &str, message: &Message) {
        self.submit(node, Request::Send { to: target(child), payload: message.encode() });
    }

    /// Calls a child until it replies. A right reply is the message itself.
    pub(crate) async fn call(&mut self, node: &str, child: &str, message: &Message) -> Checked {
        let deadline = self.waited + STEP_TIMEOUT;
        let payload = message.encode();
        let timeout = REQUEST_TIMEOUT;
        let request = Request::Call { to: target(child), payload: payload.clone(), timeout };
        loop {
            let observation = match self.response(self.submit(node, request.clone())).await? {
                Response::Call(Ok(reply)) if *reply == *payload => return Ok(()),
                Response::Call(Err(CallError::TimedOut { .. })) => "a call got no answer".into(),
                Response::Call(Err(_)) if self.waited < deadline => {
                    self.sleep(POLL_INTERVAL).await?;
                    continue;
                }
                Response::Call(Err(error)) => format!("a call failed: {error}"),
                Response::Call(Ok(_))
                | Response::Command(_)
                | Response::Sent(_)
                | Response::Ended(_) => "a caller did not get the reply of the process".into(),
            };
            return Err(ContractViolation::new(Obligation::Deliver, observation));
        }
    }
}

impl<H: Harness> Drop for Cluster<'_, H> {
    fn drop(&mut self) {
        for (node, _) in mem::take(&mut self.nodes).into_values() {
            node.kill();
        }
        self.harness.heal();
    }
}
