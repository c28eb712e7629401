//! Replays turns on an instance of a user's process, with the recorded clock readings and replies.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, ready};
use std::sync::{Arc, Mutex};

use ordu::internal::{
    Activity, Fact, FailedCall, Observer, Reading, Sandbox, SandboxRows, TurnSeed, Work, idle_node,
};
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Blob, CallError, Name, ProcessId};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::panics::catch;
use crate::kit::client::{SharedValues, Testbed};
use crate::kit::history::TurnRecord;
use crate::kit::oracle::Case;
use crate::shell::MadsimRuntime;

/// An instance outside the cluster. Its errors are phrases for a report, such as "it panics: ...".
pub(super) struct Replica<'a> {
    case: Case<'a>,
    sandbox: Box<dyn Sandbox>,
    rows: SandboxRows,
    prompter: Arc<Prompter>,
    nodes: BTreeMap<Host, ordu::Node>,
}

/// Feeds a replayed turn the clock readings and call results that the original turn saw.
struct Prompter(Mutex<Cues>);

struct Cues {
    readings: VecDeque<Reading>,
    /// The reading to return once `readings` is exhausted.
    last: Reading,
    deployments: VecDeque<bool>,
    outcomes: VecDeque<Option<Result<Blob, FailedCall>>>,
}

impl<'a> Replica<'a> {
    /// Creates a replica with its own environment and no state loaded. Returns `None` if the kind
    /// was only registered through `Simulation::configure`.
    pub(super) fn new(
        case: Case<'a>,
        (kind, name): (&str, Name),
        (host, release, process): (Host, usize, &ProcessId),
    ) -> Option<Self> {
        let code = case.releases[release - 1].kind(kind)?;
        let runtime = MadsimRuntime::current();
        let readings = VecDeque::new();
        let outcomes = VecDeque::new();
        let last = (runtime.now(), runtime.wall());
        let cues = Cues { readings, last, deployments: VecDeque::new(), outcomes };
        let prompter = Arc::new(Prompter(Mutex::new(cues)));
        let node = idle_node(&host.id(), Some(Arc::clone(&prompter) as _));
        let testbed = Testbed::new(host, SharedValues::default());
        let sandbox = code.sandbox((&node, process), name, &testbed);
        let rows = SandboxRows::default();
        Some(Self { case, sandbox, rows, prompter, nodes: [(host, node)].into() })
    }

    /// Lets an entity have these rows.
    pub(super) fn with_rows(mut self, rows: &SandboxRows) -> Self {
        self.rows = rows.clone();
        self.sandbox.begin_turn(rows, TurnSeed::default());
        self
    }

    /// Replaces the value by `state`, or else by a new one from `args`.
    pub(super) fn load(&mut self, state: Option<&Blob>, args: &[u8]) -> Result<(), String> {
        self.run(|sandbox| sandbox.load(state.map(|state| &state[..]), args))
    }

    /// Lets the next calls see the node, the clock and the replies of `turn`.
    pub(super) fn stage(&mut self, turn: &TurnRecord) {
        let observer = || Some(Arc::clone(&self.prompter) as _);
        let node = self.nodes.entry(turn.host);
        let node = node.or_insert_with(|| idle_node(&turn.host.id(), observer()));
        self.sandbox.relocate(node, &turn.process);
        self.sandbox.begin_turn(&self.rows, turn.seed);
        let outcome =
            |call: &usize| self.case.history.calls[*call].outcome.clone().map(|(_, result)| result);
        let mut cues = locked(&self.prompter.0);
        cues.readings = turn.readings.iter().copied().collect();
        cues.deployments = turn.deployments.iter().copied().collect();
        cues.outcomes = turn.calls.iter().map(outcome).collect();
    }

    /// Replays the method of `turn`, and returns its reply unless the reply is deferred.
    pub(super) fn repeat(&mut self, turn: &TurnRecord) -> Result<Option<Blob>, String> {
        let Work::Method { message, missed } = &turn.work else { return Ok(None) };
        self.stage(turn);
        self.run(|sandbox| sandbox.run(message, *missed))
    }

    pub(super) fn state(&mut self) -> Result<Option<Blob>, String> {
        self.run(|sandbox| sandbox.state())
    }

    pub(super) fn run<T>(
        &mut self,
        work: impl FnOnce(&mut dyn Sandbox) -> Result<T, String>,
    ) -> Result<T, String> {
        catch(|| work(&mut *self.sandbox)).map_err(|panic| format!("it panics: {panic}"))?
    }
}

impl Observer for Prompter {
    fn begin(&self, _: Activity) -> usize {
        0
    }

    fn enter(&self, _: Option<usize>) -> Option<usize> {
        None
    }

    fn note(&self, _: Option<usize>, _: Fact) {}

    /// Returns the recorded result of the next call. A call without one lost a race in the original
    /// turn, so it stays pending. A call that the original turn never made fails.
    fn substitute(&self, _: usize) -> Option<BoxFuture<Result<Blob, FailedCall>>> {
        let outcome = locked(&self.0).outcomes.pop_front();
        Some(match outcome.unwrap_or(Some(Err(CallError::NotFound.into()))) {
            Some(outcome) => Box::pin(ready(outcome)),
            None => Box::pin(pending()),
        })
    }

    fn read_clock(&self, _: Reading) -> Reading {
        let cues = &mut *locked(&self.0);
        cues.last = cues.readings.pop_front().unwrap_or(cues.last);
        cues.last
    }

    fn read_deployment(&self, is_deployed: bool) -> bool {
        locked(&self.0).deployments.pop_front().unwrap_or(is_deployed)
    }
}
