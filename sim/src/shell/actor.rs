//! Model processes for real nodes. Each kind behaves as in the step-driven world.

use std::time::Duration;

use ordu::{Context, Messages, NodeBuilder, Process, StartError, State, StopReason};
use serde::{Deserialize, Serialize};

use crate::Host;
use crate::behaviour::{Behaviour, Starting, standard_kinds};
use crate::shell::ledger::{Ledger, ProcessRecorder};

/// The kinds that plans for the shell start.
const KINDS: [&str; 9] = [
    "counter",
    "ok",
    "slow-start",
    "slow-stop",
    "crash-after-50ms",
    "fails-first-3",
    "fails-later",
    "ends-after-50ms",
    "ends-after-8s",
];

/// A counter that can also run unsupervised.
pub(crate) type Counter = Actor<0>;

/// Describes the messages of a model process of any kind.
pub(crate) type AnyActor = Messages<Message, u64>;

/// The payload of a message that its receiver records twice, as if it had arrived twice. With it, a
/// test can prove that a run detects repeated messages.
pub const RECORDED_TWICE: &[u8] = b"recorded twice";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Adds 1 and returns the sum. `number` grows with each message of a sender.
    Add { sender: Host, number: u64, payload: Vec<u8> },
    /// Stops the process, with a failure if given.
    End(Option<String>),
}

/// A model process of the kind `KINDS[KIND]`.
pub(crate) struct Actor<const KIND: usize> {
    presence: ProcessRecorder,
    behaviour: Behaviour,
    total: u64,
}

impl<const KIND: usize> Process for Actor<KIND> {
    const KIND: &'static str = KINDS[KIND];
    type Args = u64;
    type Message = Message;
    type Reply = u64;

    async fn start(args: u64, context: &mut Context<Self>) -> Result<Self, StartError> {
        let behaviour = behaviour_of(Self::KIND);
        let process = context.process_id().clone();
        let child = context.child_id();
        let ledger = Ledger::current();
        let mut presence = ledger.begin(&process, child, Self::KIND, context.start_reason());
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
        if let Some((lifetime, failure)) = behaviour.lifetime.clone() {
            let (node, clock) = (context.node().clone(), context.clock());
            context.spawn(async move {
                clock.sleep(lifetime).await;
                // If the node has stopped, the process has ended already.
                let _ = node.send::<Self>(&process, &Message::End(failure)).await;
            });
        }
        Ok(Self { presence, behaviour, total: args })
    }

    async fn handle(&mut self, message: Message, context: &mut Context<Self>) -> u64 {
        match message {
            Message::Add { sender, number, payload } => {
                self.presence.receive(sender, number);
                if payload == RECORDED_TWICE {
                    self.presence.receive(sender, number);
                }
                self.total = self.total.saturating_add(1);
            }
            Message::End(failure) => {
                self.presence.exit(failure.clone());
                match failure {
                    None => context.stop(),
                    Some(reason) => context.fail(reason),
                }
            }
        }
        self.total
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.total, |total, other| *total = total.saturating_add(other))
    }

    async fn stop(&mut self, reason: StopReason, context: &mut Context<Self>) {
        self.presence.stop(&reason);
        context.sleep(self.behaviour.stop).await;
    }
}

/// Registers all kinds with a node.
pub(crate) fn add_kinds(builder: NodeBuilder) -> NodeBuilder {
    builder
        .kind::<Actor<0>>()
        .kind::<Actor<1>>()
        .kind::<Actor<2>>()
        .kind::<Actor<3>>()
        .kind::<Actor<4>>()
        .kind::<Actor<5>>()
        .kind::<Actor<6>>()
        .kind::<Actor<7>>()
        .kind::<Actor<8>>()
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
