//! Test environment for unit tests: tokio's clock, and a transport that records its calls.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::internal::relay::Relay;
use ordu_core::transport::{BoxFuture, Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::{
    Address, Blob, ChildId, Config, Envelope, FencingToken, Holder, Incarnation, Lease, MemberId,
    NodeId, ProcessId, Scope, Start, StartReason, Time, WallTime, wire,
};
use tokio::time::Instant;

use crate::encoding::encode_onto;
use crate::encoding::message::Message;
use crate::instance::Instance;
use crate::instance::kind::Kind;
use crate::links::Links;
use crate::links::sessions::Sessions;
use crate::node::scopes::Domains;
use crate::node::{Node, NodeSetup};
use crate::telemetry::callbacks::CallbackPanics;
use crate::telemetry::log_limiter::LogLimiter;
use crate::util::locks::lock;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A runtime with tokio's tasks and timers, and the clock `now`.
struct TestRuntime<F> {
    now: F,
}

/// Returns a runtime on tokio's clock, which begins [`at`] second 0.
pub(crate) fn test_runtime() -> Arc<dyn Runtime> {
    let origin = Instant::now();
    Arc::new(TestRuntime { now: move || at(0) + origin.elapsed() })
}

/// Returns a runtime that stands [`at`] second 0, and a function that moves it to any time.
pub(crate) fn manual_clock() -> (Arc<dyn Runtime>, impl Fn(Time) + Send + 'static) {
    let time = Arc::new(AtomicU64::new(at(0).as_micros()));
    let shown = Arc::clone(&time);
    let now = move || Time::from_micros(shown.load(Ordering::SeqCst));
    (Arc::new(TestRuntime { now }), move |to: Time| time.store(to.as_micros(), Ordering::SeqCst))
}

/// The clocks of tests do not begin at zero, because that time stands for the past.
pub(crate) fn at(second: u32) -> Time {
    Time::ZERO + (3_600 + second) * SECOND
}

#[track_caller]
pub(crate) fn assert_at(runtime: &dyn Runtime, second: u32) {
    let now = runtime.now();
    let expected = at(second);
    assert!((expected..expected + SECOND / 100).contains(&now), "{now} instead of {expected}");
}

impl<F: Fn() -> Time + Send + Sync + 'static> Runtime for TestRuntime<F> {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        (self.now)()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.now().as_micros() / 1_000)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep(at.since(self.now())))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum TransportCall {
    Dial(Address),
    HangUp(Address),
    Disconnect(NodeId),
    Send(NodeId, Lane, Blob),
    Close,
}

#[derive(Default)]
pub(crate) struct TestTransport {
    calls: Mutex<Vec<TransportCall>>,
    is_full: AtomicBool,
}

impl TestTransport {
    /// Takes the recorded calls.
    pub(crate) fn calls(&self) -> Vec<TransportCall> {
        std::mem::take(&mut lock(&self.calls))
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
    }

    fn record(&self, call: TransportCall) {
        lock(&self.calls).push(call);
    }
}

#[async_trait]
impl Transport for TestTransport {
    fn local_address(&self) -> Address {
        Address::new("test:1").unwrap()
    }

    fn dial(&self, address: &Address) {
        self.record(TransportCall::Dial(address.clone()));
    }

    fn hang_up(&self, address: &Address) {
        self.record(TransportCall::HangUp(address.clone()));
    }

    fn disconnect(&self, peer: &NodeId) {
        self.record(TransportCall::Disconnect(peer.clone()));
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err(SendError::QueueFull { peer: peer.clone() });
        }
        self.record(TransportCall::Send(peer.clone(), lane, frame));
        Ok(())
    }

    async fn next(&self) -> Option<TransportEvent> {
        std::future::pending().await
    }

    async fn close(&self) {
        self.record(TransportCall::Close);
    }
}

pub(crate) fn process(number: u64) -> ProcessId {
    let incarnation = Incarnation { counter: 1, nonce: 2 };
    ProcessId { member_id: MemberId::new(NodeId::new("a").unwrap(), incarnation), number }
}

pub(crate) fn holder(number: u64, value: &str) -> Holder {
    Holder::new(process(number), Blob::from(value))
}

/// Returns a node without a state machine, so that the test can read the mails in its engine.
pub(crate) fn test_node() -> (Node, Arc<TestTransport>) {
    let runtime = test_runtime();
    let transport = Arc::new(TestTransport::default());
    let config = Config::new(NodeId::new("a").unwrap(), transport.local_address());
    let setup = NodeSetup {
        cluster: String::new(),
        address: config.address.clone().into(),
        domains: Domains::default(),
        tcp: Weak::new(),
        mailbox_capacity: 8,
        always_encodes: false,
        observer: None,
        callback_panics: CallbackPanics::default(),
        log_limiter: LogLimiter::default(),
    };
    let sessions = Sessions::new(transport.clone(), Arc::clone(&runtime), Relay::new(&config, 0));
    let links = Links::new(config.id.clone(), Arc::clone(&runtime), sessions, false);
    (Node::new(&config, [&runtime, &runtime], links, setup), transport)
}

pub(crate) fn envelope(heartbeat: u64, message: ordu_core::internal::message::Message) -> Envelope {
    Envelope { incarnation: Incarnation { counter: 3, nonce: 4 }, heartbeat, to: None, message }
}

pub(crate) fn start() -> Start {
    Start {
        restart: ordu_core::Restart::Permanent,
        grace: 5 * SECOND,
        number: 1,
        scope: Scope::named("default"),
        child: ChildId::from_bytes([3; 16]),
        generation: ordu_core::Generation::default(),
        claimed: ordu_core::Stamp::default(),
        parent: None,
        kind: "puppet".into(),
        args: Blob::default(),
        reason: StartReason::Fresh,
        state: None,
        timeout: Duration::from_secs(10),
        lease: None,
    }
}

pub(crate) fn kind() -> Arc<Kind> {
    Kind::new("puppet", vec!["m"], ())
}

pub(crate) fn message(kind: &str, method: &str, arguments: &impl serde::Serialize) -> Message {
    let mut bytes = wire::encode(&(kind, method));
    encode_onto(arguments, &mut bytes).unwrap();
    Message::Encoded(Blob::from(bytes).into())
}

pub(crate) fn lease(until: Time) -> Option<Lease> {
    Some(Lease { token: FencingToken::from_u64(77), until })
}

/// Returns a process of [`kind`] that is starting. Its mailbox holds `room` messages.
pub(crate) fn instance(runtime: &Arc<dyn Runtime>, room: usize, start: Start) -> Arc<Instance> {
    Instance::new(
        Arc::clone(runtime),
        Arc::default(),
        room,
        process(start.number),
        kind(),
        Some(start),
        None,
    )
}

/// Returns process 1, which has an hour for its start, and a lease until `until`.
pub(crate) fn leased(runtime: &Arc<dyn Runtime>, until: Time) -> Arc<Instance> {
    instance(runtime, 1, Start { timeout: 3_600 * SECOND, lease: lease(until), ..start() })
}
