//! Tests that pass outputs to [`Effects`], and check what the processes send to the node.

mod leases;
mod messages;
mod runs;
mod states;

use std::any::Any;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Mutex;

use futures_util::FutureExt as _;
use ordu_core::internal::message::Message::Join;
use ordu_core::transport::Lane;
use ordu_core::{CallFailure, wire};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::*;
use crate::encoding::decode;
use crate::engine::mail::Mail;
use crate::instance::current::Waiting;
use crate::instance::delivery::{Delivery, ReplyCell};
use crate::instance::kind::Kind;
use crate::node::testing::{
    SECOND, TestTransport, TransportCall, assert_at, at, envelope, message, process, start,
    test_node,
};
use crate::process::context::Context;
use crate::process::runner::{ProcessFn, process_code, run_function};
use crate::process::{StartError, Termination, kind_of};

const STATE_LOST: ProcessEvent = ProcessEvent::Stopped { state: None, is_state_lost: true };

/// The begin and the end of the stop hook of each [`Puppet`], with the number of its process.
type Stops = Arc<Mutex<Vec<(u64, &'static str)>>>;

/// A process that executes the commands in its messages.
#[derive(Serialize, Deserialize)]
struct Puppet {
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum Do {
    Add(u64),
    Panic,
    Hang,
    Stop,
    Fail,
    LoseLease,
}

#[derive(Serialize, Deserialize)]
enum OnStart {
    Succeed,
    Fail,
    Hang,
    Panic,
}

#[ordu::child(kind = "puppet", env = Stops)]
impl Puppet {
    fn new(_: OnStart) -> Self {
        Self { total: 0 }
    }

    /// Follows the arguments even if the puppet has received a state.
    #[ordu(start)]
    async fn start(&self, cx: &Context<Self>) -> Result<(), StartError> {
        match decode(&instance_of(cx).args())? {
            OnStart::Succeed => Ok(()),
            OnStart::Fail => Err(StartError::new("no strings")),
            OnStart::Hang => pending().await,
            OnStart::Panic => panic!("no legs"),
        }
    }

    async fn obey(&mut self, command: Do, cx: &Context<Self>) -> u64 {
        match command {
            Do::Add(more) => self.total += more,
            Do::Panic => panic!("cut string"),
            Do::Hang => pending().await,
            Do::Stop => cx.stop(),
            Do::Fail => cx.fail("bored"),
            Do::LoseLease => instance_of(cx).stop(StopReason::LeaseExpired, Some(Time::ZERO)),
        }
        self.total
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        assert_ne!(other.total, 13, "planned");
        self.total += other.total;
    }

    /// Takes 100 ms. Panics if the total is 13, and hangs if it is 99.
    #[ordu(stop)]
    async fn stop(&self, cx: &Context<Self>) {
        let log = |what| cx.env().lock().unwrap().push((cx.process_id().number, what));
        log("stops");
        assert!(self.total != 13, "unlucky");
        sleep(if self.total == 99 { 3_600 * SECOND } else { SECOND / 10 }).await;
        log("has stopped");
    }
}

fn instance_of(cx: &Context<Puppet>) -> Arc<Instance> {
    cx.node().processes().get(cx.process_id().number).unwrap()
}

fn encode(value: &impl Serialize) -> Blob {
    crate::encoding::encode(value).unwrap().into()
}

/// Returns the start of a [`Puppet`] as process 1.
fn puppet(how: OnStart, state: Option<Blob>) -> Start {
    Start { args: encode(&how), state, ..start() }
}

fn to_puppet(command: impl Serialize, reply: Option<ReplyCell>) -> Delivery {
    Delivery::new(message("puppet", "obey", &BTreeMap::from([("command", command)])), reply)
}

fn state(total: u64) -> Option<Blob> {
    state_of("puppet", &Puppet { total })
}

fn state_of(kind: &str, value: &impl Serialize) -> Option<Blob> {
    Some(wire::encode(&(1_u8, vec![(1_u32, encode(value))], kind)).into())
}

fn stopped(state: Option<Blob>) -> ProcessEvent {
    ProcessEvent::Stopped { state, is_state_lost: false }
}

fn exited(failure: &str) -> ProcessEvent {
    ProcessEvent::Exited { failure: Some(failure.into()) }
}

/// The [`Effects`] of a node without a state machine. The test reads the mails to the node.
struct Harness {
    effects: Effects,
    node: Node,
    transport: Arc<TestTransport>,
    stops: Stops,
}

impl Harness {
    fn new() -> Self {
        let (node, transport) = test_node();
        let stops = Stops::default();
        let code = (kind_of::<Puppet>(Arc::clone(&stops)), process_code::<Puppet>());
        let kinds = Kinds::from_iter([("puppet".into(), code)]);
        let watchdog = Watchdog::start(Set::new(), Arc::clone(node.runtime())).unwrap();
        let mut effects = Effects::new(node.clone(), kinds, None, watchdog);
        effects.publish_event(at(0), Event::Joined { member_id: process(1).member_id });
        Self { effects, node, transport, stops }
    }

    /// Returns a harness in which a [`Puppet`] has started from `state`, as process 1.
    async fn running(state: Option<Blob>) -> Self {
        let mut harness = Self::new();
        harness.run(puppet(OnStart::Succeed, state)).await;
        harness
    }

    /// Returns a harness in which `function` has started in place of the puppet.
    async fn of_function<F: Future<Output: Termination> + Send + 'static>(
        start: Start,
        function: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Self {
        let mut harness = Self::new();
        let function = Arc::new(function);
        let code: Arc<ProcessFn> = Arc::new(move |local| {
            let function = Arc::clone(&function);
            Box::pin(run_function(local, move |cx| function(cx)))
        });
        harness.effects.kinds.insert("puppet".into(), (Kind::new("puppet", Vec::new(), ()), code));
        harness.run(start).await;
        harness
    }

    fn output(&mut self, output: Output) {
        self.effects.carry_out(self.node.runtime().now(), output);
    }

    async fn run(&mut self, start: Start) {
        let number = start.number;
        self.output(Output::Start(start));
        assert_eq!(self.next_event().await, (number, ProcessEvent::Started));
    }

    /// Tells process 1 to stop as a node would, with a grace of 5 s, and returns its last event.
    async fn stop(&mut self, reason: StopReason) -> ProcessEvent {
        let grace = (!reason.is_planned_move()).then_some(5 * SECOND);
        self.output(Output::Stop { number: 1, reason, grace });
        self.event().await
    }

    /// Like [`Harness::stop`], but returns what the process hands over.
    async fn hand_over(&mut self, reason: StopReason) -> Option<Blob> {
        let ProcessEvent::Stopped { state, .. } = self.stop(reason).await else {
            panic!("no stop")
        };
        state
    }

    fn instance(&self, number: u64) -> Arc<Instance> {
        self.node.processes().get(number).unwrap()
    }

    fn send(&self, command: impl Serialize) {
        assert!(self.instance(1).deliver(to_puppet(command, None)).is_ok());
    }

    /// Calls process 1 at once.
    fn call(&self, command: Do) -> impl Future<Output = Result<u64, CallFailure>> + use<> {
        let (reply, answered) = ReplyCell::local(Waiting::new(Vec::new(), at(3_600), None));
        if let Err(rejected) = self.instance(1).deliver(to_puppet(command, Some(reply))) {
            rejected.1.refuse(rejected.0);
        }
        answered.map(|answer| {
            let reply: Box<dyn Any> = answer.unwrap().map_err(|failed| failed.0)?;
            Ok(*reply.downcast().unwrap())
        })
    }

    /// Returns the next event, which process 1 must have reported.
    async fn event(&mut self) -> ProcessEvent {
        let (number, event) = self.next_event().await;
        assert_eq!(number, 1, "{event:?}");
        event
    }

    async fn is_merged(&mut self) -> bool {
        let Mail::Input(Input::Merged { number: 1, is_merged }) = self.node.engine().next().await
        else {
            panic!("the mail is no answer to a merge")
        };
        is_merged
    }

    async fn next_event(&mut self) -> (u64, ProcessEvent) {
        let Mail::Input(Input::Process { number, event }) = self.node.engine().next().await else {
            panic!("the mail is no event of a process")
        };
        assert!(self.effects.accept_event(number, &event));
        (number, event)
    }

    fn assert_at(&self, second: u32) {
        assert_at(&**self.node.runtime(), second);
    }

    /// Checks that the node receives no input for ten minutes.
    async fn assert_silent(&self) {
        sleep(600 * SECOND).await;
        assert!(self.node.engine().next().now_or_never().is_none(), "unexpected event");
        assert_eq!(self.effects.inputs, []);
    }
}

#[tokio::test(start_paused = true)]
async fn reply_is_sent_to_its_caller_unless_that_is_gone() {
    let mut harness = Harness::new();
    let (answer, answered) = oneshot::channel();
    let ids = [answer, oneshot::channel().0].map(|to| harness.effects.expect_reply(None, to));
    for request_id in ids.into_iter().rev() {
        harness.output(Output::Reply { request_id, reply: Reply::Converged(Ok(())) });
    }
    assert_eq!(answered.await, Ok(Reply::Converged(Ok(()))));
}

#[tokio::test(start_paused = true)]
async fn envelopes_are_encoded_and_sent_unchanged() {
    let mut harness = Harness::new();
    for (peer, heartbeat) in [("b", 5), ("c", 5), ("b", 6)] {
        let to = NodeId::new(peer).unwrap();
        let envelope = envelope(heartbeat, Join);
        let sent = TransportCall::Send(to.clone(), Lane::Control, encode_frame(&envelope).into());
        harness.output(Output::Send { to, envelope });
        assert_eq!(harness.transport.calls(), [sent]);
    }
}
