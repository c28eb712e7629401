//! Runs the code of a child for the property tests, outside a cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ordu_core::{Blob, Incarnation, MemberId, Name, NodeId, ProcessId, Time, WallTime};

use crate::builder::sandbox::{finish_as, idle_node};
use crate::builder::test::laws::BrokenLaw;
use crate::encoding::{Data, encode};
use crate::instance::kind::Kind;
use crate::merge::writer::Writer;
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::local::LocalProcess;
use crate::process::Child;
use crate::process::context::{Clock, Context};
use crate::process::state::MergeFn;
use crate::telemetry::observer::{Activity, Fact, Observer, Reading};

/// 2030-01-01 00:00 UTC.
const FIRST_WALL_MS: u64 = 1_893_456_000_000;

/// Has two nodes, `a` and `b`. A side is the index of one of them.
pub(super) struct Merger<P: Child> {
    merge: MergeFn<P>,
    pub(super) kind: Arc<Kind>,
    nodes: [Node; 2],
    members: [MemberId; 2],
    clock: Arc<SetClock>,
}

impl<P: Child + Data> Merger<P> {
    pub(super) fn new(kind: Arc<Kind>) -> Result<Self, BrokenLaw> {
        let missing = || {
            let advice = "has no `#[ordu(merge)]`, and does not derive `ordu::Merge`";
            BrokenLaw(format!("the kind {:?} {advice}", P::KIND))
        };
        let merge = P::STATE.and_then(|state| state.merge).ok_or_else(missing)?;
        let clock = Arc::new(SetClock::default());
        let node = |id| idle_node(&NodeId::new(id).expect("valid name"), Some(clock.clone()));
        let nodes = ["a", "b"].map(node);
        let incarnation = Incarnation { counter: 1, nonce: 1 };
        let members = nodes.each_ref().map(|node| MemberId::new(node.id().clone(), incarnation));
        Ok(Self { merge, kind, nodes, members, clock })
    }

    /// Is for the checks that get no environment.
    pub(super) fn without_env() -> Result<Self, BrokenLaw> {
        Self::new(Kind::new(P::KIND, Vec::new(), ()))
    }

    /// Returns the id of the process with `number` on the node of `side`.
    pub(super) fn process(&self, side: usize, number: u64) -> ProcessId {
        ProcessId { member_id: self.members[side].clone(), number }
    }

    pub(super) fn context(&self, side: usize, number: u64) -> Context<P> {
        let node = self.nodes[side].clone();
        let process = self.process(side, number);
        let name = Name::new("test").expect("valid name");
        Context::new(LocalProcess::detached(node, process, Arc::clone(&self.kind), name))
    }

    pub(super) fn writer(&self, side: usize, number: u64) -> Writer {
        let clock = Clock::new(&self.nodes[side]);
        Writer::new(&self.process(side, number), move || clock.wall_time())
    }

    pub(super) fn set_clock(&self, seconds: u64) {
        self.clock.0.store(seconds, Relaxed);
    }

    pub(super) fn encode(&self, state: &P) -> Result<Blob, String> {
        encode(state).map(Blob::from).map_err(|error| format!("a state cannot travel: {error}"))
    }

    pub(super) fn decode(&self, state: &[u8]) -> Result<P, String> {
        decode_on(&self.nodes[0], state).map_err(|error| format!("a state cannot travel: {error}"))
    }

    /// Returns the state as it arrives on another node.
    pub(super) fn copy(&self, state: &P) -> Result<P, String> {
        self.decode(&self.encode(state)?)
    }

    pub(super) fn merge(&self, winner: &P, loser: &P) -> Result<P, String> {
        let mut winner = self.copy(winner)?;
        self.merge_into(&mut winner, self.copy(loser)?)?;
        self.copy(&winner)
    }

    /// The merge gets a process of its own, because the hook can write, and either side can win.
    pub(super) fn merge_into(&self, winner: &mut P, loser: P) -> Result<(), String> {
        let mut cx = self.context(0, u64::MAX);
        finish_as(cx.writer(), P::KIND, self.merge.run(winner, loser, &mut cx))
    }
}

/// The seconds that the clocks of both nodes show.
#[derive(Default)]
struct SetClock(AtomicU64);

impl Observer for SetClock {
    fn begin(&self, _: Activity) -> usize {
        0
    }

    fn enter(&self, _: Option<usize>) -> Option<usize> {
        None
    }

    fn note(&self, _: Option<usize>, _: Fact) {}

    fn read_clock(&self, _: Reading) -> Reading {
        let ms = self.0.load(Relaxed) * 1_000;
        (Time::from_micros(ms * 1_000), WallTime::from_millis(FIRST_WALL_MS + ms))
    }

    fn read_deployment(&self, _: bool) -> bool {
        true
    }
}
