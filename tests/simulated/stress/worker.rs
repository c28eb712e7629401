//! Processes that count, and that start, fail and stop in different ways.

use std::sync::Arc;
use std::time::Duration;

use ordu::internal::manual::{Handler, Method, State};
use ordu::{Actor, Child, Context, Handle, Later, ProcessId, StartError, StopReason};
use ordu_sim::Host;
use ordu_sim::{Simulation, Testbed};
use serde::{Deserialize, Serialize};

use super::history::SharedHistory;

/// How the processes of one kind behave.
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// How often clients choose the kind, relative to the others.
    pub(super) weight: usize,
    start_ms: u64,
    stop_ms: u64,
    /// The starts of each child that fail, counted from 1.
    failing_starts: &'static [u64],
    /// After how many milliseconds a process ends by itself, and how.
    pub(super) lifetime: Option<(u64, End)>,
}

const PLAIN: Kind =
    Kind { name: "", weight: 1, start_ms: 1, stop_ms: 1, failing_starts: &[], lifetime: None };

pub(super) const KINDS: [Kind; 8] = [
    Kind { name: "counter", weight: 10, ..PLAIN },
    Kind { name: "slow-start", start_ms: 2_000, ..PLAIN },
    Kind { name: "slow-stop", weight: 2, stop_ms: 3_000, ..PLAIN },
    Kind { name: "fails-first", failing_starts: &[1, 2, 3], ..PLAIN },
    Kind { name: "fails-later", weight: 2, failing_starts: &[2, 3, 5], ..PLAIN },
    Kind { name: "crashes-soon", lifetime: Some((50, End::Fail)), ..PLAIN },
    Kind { name: "ends-soon", lifetime: Some((50, End::Finish)), ..PLAIN },
    Kind { name: "ends-later", lifetime: Some((8_000, End::Finish)), ..PLAIN },
];

pub(super) fn add_kinds(simulation: Simulation) -> Simulation {
    simulation
        .child::<Counter>(|testbed| {
            let history = testbed.shared::<SharedHistory>();
            // This closure runs once at each start of a node.
            history.lock().handle_loss(testbed.host());
            history
        })
        .child::<Worker<1>>(Testbed::shared)
        .child::<Worker<2>>(Testbed::shared)
        .child::<Worker<3>>(Testbed::shared)
        .child::<Worker<4>>(Testbed::shared)
        .child::<Worker<5>>(Testbed::shared)
        .child::<Worker<6>>(Testbed::shared)
        .child::<Worker<7>>(Testbed::shared)
}

/// Returns whether the processes of a kind run until they are stopped.
pub(super) fn is_steady(name: &str) -> bool {
    KINDS.iter().any(|kind| kind.name == name && kind.lifetime.is_none())
}

/// A process of the kind `KINDS[KIND]`.
#[derive(Serialize, Deserialize)]
pub(super) struct Worker<const KIND: usize> {
    #[serde(skip)]
    presence: Option<Presence>,
    total: u64,
}

pub(super) type Counter = Worker<0>;

/// Addresses a worker of any kind.
pub(super) type AnyWorker = Worker<{ KINDS.len() }>;

/// Records the end of a process when it is dropped.
struct Presence {
    history: Arc<SharedHistory>,
    process: ProcessId,
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.history.lock().handle_end(&self.process);
    }
}

impl<const KIND: usize> Actor for Worker<KIND> {
    const KIND: &'static str = if KIND < KINDS.len() { KINDS[KIND].name } else { "" };
    const STATE: Option<State<Self>> = Some(State::new().with_merge(Some(Self::merge)));
    const METHODS: &'static [Handler<Self>] = &[
        Handler::of::<Add>(),
        Handler::of::<Publication>(),
        Handler::of::<End>(),
        Handler::of::<SlowWork>(),
    ];
    type Env = Arc<SharedHistory>;
    type Args = ();
    type Context = Context<Self>;
    type Handle = Handle<Self>;
}

impl<const KIND: usize> Child for Worker<KIND> {
    async fn create((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self { presence: None, total: 0 })
    }

    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        let kind = Self::kind();
        let process = cx.process_id();
        let start = cx.env().lock().handle_start(process, cx.child_id(), cx.start_reason());
        self.presence = Some(Presence { history: Arc::clone(cx.env()), process: process.clone() });
        if kind.failing_starts.contains(&start) {
            return Err(StartError::new("not yet"));
        }
        cx.sleep(Duration::from_millis(kind.start_ms)).await;
        cx.env().lock().handle_started(process);
        if let Some((ms, end)) = kind.lifetime {
            cx.send_after(Duration::from_millis(ms), cx.node().handle::<Self>(process).call(end));
        }
        Ok(())
    }

    async fn stop(&mut self, _: StopReason, cx: &mut Context<Self>) {
        cx.env().lock().handle_stop(cx.process_id());
        cx.sleep(Duration::from_millis(Self::kind().stop_ms)).await;
    }
}

impl<const KIND: usize> Worker<KIND> {
    fn kind() -> &'static Kind {
        KINDS.get(KIND).expect("no node runs `AnyWorker`")
    }

    fn merge(&mut self, other: Self) {
        self.total = self.total.saturating_add(other.total);
    }
}

/// Adds 1 and returns the sum. `number` grows with each message.
#[derive(Serialize, Deserialize)]
pub(super) struct Add {
    pub(super) sender: Host,
    pub(super) number: u64,
}

impl<const KIND: usize> Method<Worker<KIND>> for Add {
    const NAME: &'static str = "add";
    type Reply = u64;

    async fn run(self, worker: &mut Worker<KIND>, cx: &mut Context<Worker<KIND>>) -> Later<u64> {
        cx.env().lock().handle_arrival(cx.process_id(), self.sender, self.number);
        worker.total = worker.total.saturating_add(1);
        Later::now(worker.total)
    }
}

/// An [`Add`] for all members of a group.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Publication(Add);

impl<const KIND: usize> Method<Worker<KIND>> for Publication {
    const NAME: &'static str = "";
    type Reply = u64;

    async fn run(self, worker: &mut Worker<KIND>, cx: &mut Context<Worker<KIND>>) -> Later<u64> {
        self.0.run(worker, cx).await
    }
}

/// A method that outlasts the grace period of 5 s, and may then finish the child.
#[derive(Serialize, Deserialize)]
pub(super) struct SlowWork(pub(super) Option<End>);

impl<const KIND: usize> Method<Worker<KIND>> for SlowWork {
    const NAME: &'static str = "slow_work";
    type Reply = ();

    async fn run(self, worker: &mut Worker<KIND>, cx: &mut Context<Worker<KIND>>) -> Later<()> {
        cx.sleep(Duration::from_secs(8)).await;
        match self.0 {
            Some(end) => end.run(worker, cx).await,
            None => Later::now(()),
        }
    }
}

/// Makes the process end by itself.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum End {
    Finish,
    Fail,
}

impl<const KIND: usize> Method<Worker<KIND>> for End {
    const NAME: &'static str = "end";
    type Reply = ();

    async fn run(self, _: &mut Worker<KIND>, cx: &mut Context<Worker<KIND>>) -> Later<()> {
        cx.env().lock().handle_stop(cx.process_id());
        match self {
            Self::Finish => {
                cx.env().lock().handle_finish(cx.child_id());
                cx.stop();
            }
            Self::Fail => cx.fail("it was told to crash"),
        }
        Later::now(())
    }
}
