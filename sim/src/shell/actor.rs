//! Model processes for real nodes. Each kind behaves as in the step-driven world.

use std::time::Duration;

use ordu::manual::{Actor as _, Handler, Method, State};
use ordu::{Context, Handle, Later, NodeBuilder, Process, StartError, StopReason};
use serde::{Deserialize, Serialize};

use crate::base::behaviour::{Behaviour, Starting, standard_kinds};
use crate::base::host::Host;
use crate::plan::KINDS;
use crate::shell::ledger::{Ledger, ProcessRecorder};

/// A counter that can also run unsupervised.
pub(crate) type Counter = Actor<0>;

/// Addresses a model process of any kind.
pub(crate) type AnyActor = Actor<{ KINDS.len() }>;

/// The payload of a message that its receiver records twice, as if it had arrived twice. With it, a
/// test can prove that a run detects repeated messages.
pub const RECORDED_TWICE: &[u8] = b"recorded twice";

/// Adds 1 and returns the sum. `number` grows with each message of a sender.
#[derive(Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) sender: Host,
    pub(crate) number: u64,
    pub(crate) payload: Vec<u8>,
}

/// An [`Add`] for all members of a group.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Publication(Add);

/// Stops the process, with a failure if given.
#[derive(Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) failure: Option<String>,
}

/// A model process of the kind `KINDS[KIND]`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Actor<const KIND: usize> {
    #[serde(skip)]
    presence: Option<ProcessRecorder>,
    total: u64,
}

impl<const KIND: usize> ordu::manual::Actor for Actor<KIND> {
    const KIND: &'static str = if KIND < KINDS.len() { KINDS[KIND].0 } else { "" };
    const STATE: Option<State<Self>> = Some(State::new().with_merge(Self::merge));
    const METHODS: &'static [Handler<Self>] =
        &[Handler::of::<Add>(), Handler::of::<Publication>(), Handler::of::<End>()];
    type Env = Ledger;
    type Args = ();
    type Context = Context<Self>;
    type Handle = Handle<Self>;
}

impl<const KIND: usize> Process for Actor<KIND> {
    async fn create((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self { presence: None, total: 0 })
    }

    async fn start(&mut self, context: &mut Context<Self>) -> Result<(), StartError> {
        let behaviour = behaviour_of(Self::KIND);
        let (process, child, ledger) = (context.process_id(), context.child_id(), context.env());
        let mut presence = ledger.begin(process, child, Self::KIND, context.start_reason());
        match &behaviour.start {
            Starting::Takes(delay) => context.sleep(*delay).await,
            Starting::FailsOn(starts) => {
                let start = child.map_or(0, |child| ledger.count_start(child));
                if starts.contains(&start) {
                    return Err(presence.fail_start("not yet"));
                }
            }
            Starting::Never => return Err(presence.fail_start("never")),
            Starting::Ignores => return Err(StartError::ignore()),
            Starting::Hangs => std::future::pending().await,
        }
        presence.run();
        self.presence = Some(presence);
        if let Some((lifetime, failure)) = behaviour.lifetime {
            let end = context.node().handle::<Self>(process).call(End { failure });
            context.send_after(lifetime, end);
        }
        Ok(())
    }

    async fn stop(&mut self, reason: StopReason, context: &mut Context<Self>) {
        self.presence().stop(&reason);
        context.sleep(behaviour_of(Self::KIND).stop).await;
    }
}

impl<const KIND: usize> Actor<KIND> {
    fn presence(&mut self) -> &mut ProcessRecorder {
        self.presence.as_mut().expect("the process has started")
    }

    fn merge(&mut self, other: Self) {
        self.total = self.total.saturating_add(other.total);
    }
}

impl<const KIND: usize> Method<Actor<KIND>> for Add {
    const NAME: &'static str = "add";
    type Reply = u64;

    async fn run(self, actor: &mut Actor<KIND>, _: &mut Context<Actor<KIND>>) -> Later<u64> {
        actor.presence().receive(self.sender, self.number);
        if self.payload == RECORDED_TWICE {
            actor.presence().receive(self.sender, self.number);
        }
        actor.total = actor.total.saturating_add(1);
        Later::now(actor.total)
    }
}

impl<const KIND: usize> Method<Actor<KIND>> for Publication {
    const NAME: &'static str = "";
    type Reply = u64;

    async fn run(self, actor: &mut Actor<KIND>, context: &mut Context<Actor<KIND>>) -> Later<u64> {
        self.0.run(actor, context).await
    }
}

impl<const KIND: usize> Method<Actor<KIND>> for End {
    const NAME: &'static str = "end";
    type Reply = ();

    async fn run(self, actor: &mut Actor<KIND>, context: &mut Context<Actor<KIND>>) -> Later<()> {
        actor.presence().exit(self.failure.clone());
        match self.failure {
            None => context.stop(),
            Some(reason) => context.fail(reason),
        }
        Later::now(())
    }
}

pub(crate) fn add_kinds(builder: NodeBuilder, ledger: &Ledger) -> NodeBuilder {
    builder
        .kind::<Actor<0>>(ledger.clone())
        .kind::<Actor<1>>(ledger.clone())
        .kind::<Actor<2>>(ledger.clone())
        .kind::<Actor<3>>(ledger.clone())
        .kind::<Actor<4>>(ledger.clone())
        .kind::<Actor<5>>(ledger.clone())
        .kind::<Actor<6>>(ledger.clone())
        .kind::<Actor<7>>(ledger.clone())
        .kind::<Actor<8>>(ledger.clone())
}

/// Returns whether processes of `kind` always start, and run until they are stopped.
pub(crate) fn is_steady(kind: &str) -> bool {
    behaviour_of(kind).is_steady()
}

fn behaviour_of(kind: &str) -> Behaviour {
    match kind {
        "fails-later" => Behaviour::fails_on(&[2, 3, 5]),
        "ends-after-8s" => Behaviour::ends_after(Duration::from_secs(8)),
        _ => standard_kinds().remove(kind).expect("plans use only known kinds"),
    }
}
