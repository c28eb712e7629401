use futures_util::FutureExt as _;
use ordu_core::MemberStatus::{Alive, Down, Suspect};
use ordu_core::internal::relay::Relay;
use ordu_core::{Address, Config, ProcessEvent};

use ordu_core::MemberStatus;

use super::*;
use crate::node::layer::Thread;
use crate::node::local::LocalProcess;
use crate::node::testing::TransportCall::{self, Disconnect};
use crate::node::testing::{SECOND, TestTransport, kind, process, test_node, test_runtime};
use crate::node::{Node, dispatch};

/// A node without a state machine, which has a session with another one.
struct Side {
    node: Node,
    transport: Arc<TestTransport>,
}

/// Returns the name that each side uses for the other one.
fn peer() -> NodeId {
    process(1).node().clone()
}

fn show(links: &Links, status: MemberStatus) {
    let mut view = MemberView::new(peer(), process(1).member_id.incarnation(), status);
    view.address = Address::new("peer:1").ok();
    links.handle_member(&peer(), Some(&view));
}

impl Side {
    fn new() -> Self {
        let (node, transport) = test_node();
        node.identity().set_incarnation(&process(1).member_id);
        // Without a state machine, nothing would handle the end of a process.
        node.engine().close();
        show(node.links(), Alive);
        node.links().handle_connected(&peer());
        Self { node, transport }
    }

    fn links(&self) -> &Links {
        self.node.links()
    }

    fn call(&self) -> Sent<Open<RemoteReply>> {
        let info = CallInfo { remaining: SECOND, ..CallInfo::default() };
        self.links().to(&process(1))?.call(&process(1), &info, AnswerWhen::Handled, b"m")
    }

    fn monitor(&self) -> Sent<Open<EndReason>> {
        self.links().to(&process(1))?.monitor(&process(1))
    }

    /// Starts process 1. The returned future ends it.
    fn start(&self) -> impl Future<Output = ()> {
        let local = LocalProcess::new(self.node.clone(), process(1), kind(), None);
        self.node.processes().insert(local.instance());
        local.run(Box::pin(async { ProcessEvent::Exited { failure: None } }))
    }

    /// Passes all sent frames to `to`.
    fn flush(&self, to: &Self) {
        for sent in self.transport.calls() {
            let TransportCall::Send(_, Lane::Bulk, frame) = sent else { panic!("{sent:?}") };
            dispatch::handle_frame(&to.node, &peer(), &frame, Thread::OfNode).unwrap();
        }
    }
}

fn result<T>(open: &mut Open<T>) -> T {
    (&mut open.result).now_or_never().expect("there is a result").unwrap()
}

#[tokio::test]
async fn failed_and_dropped_calls_leave_nothing_behind() {
    let a = Side::new();
    a.transport.set_full(true);
    assert!(a.call().unwrap().is_none());
    a.transport.set_full(false);
    drop(a.call());
    let mut lost = a.call().unwrap().unwrap();
    a.links().handle_disconnected(&peer());
    assert_eq!(result(&mut lost).unwrap_err(), CallFailure::Ended);
    assert!(matches!(a.call(), Err(CallError::Unreachable { .. })));

    // The link to a former member is removed once it is not used.
    let link = a.links().get(&peer()).unwrap();
    assert!(lock(&link.state).peer.is_idle());
    a.links().handle_member(&peer(), None);
    assert!(a.links().get(&peer()).is_some());
    drop((link, lost));
    a.links().handle_disconnected(&peer());
    assert!(a.links().get(&peer()).is_none());
}

#[tokio::test]
async fn calls_of_earlier_incarnations_fail() {
    let a = Side::new();
    let mut call = a.call().unwrap().unwrap();
    let mut incarnation = process(1).member_id.incarnation();
    incarnation.counter += 1;
    let later = MemberView::new(peer(), incarnation, Alive);
    a.links().handle_member(&peer(), Some(&later));
    assert_eq!(result(&mut call).unwrap_err(), CallFailure::Ended);
    let refused = a.call().map(|_| ()).unwrap_err();
    assert_eq!(refused, CallFailure::NoProcess.at(process(1)));
    a.links().handle_disconnected(&peer());
    assert_eq!(a.call().map(drop), Err(refused), "the error does not depend on a session");
}

#[tokio::test]
async fn monitors_report_the_end_of_a_process() {
    let a = Side::new();
    let b = Side::new();
    let mut early = a.monitor().unwrap().unwrap();
    a.flush(&b);
    b.flush(&a);
    assert_eq!(result(&mut early), EndReason::Unknown);

    let end = b.start();
    let mut monitors: Vec<_> = (0..3).map(|_| a.monitor().unwrap().unwrap()).collect();
    drop(monitors.remove(1));
    a.flush(&b);
    // The monitors continue in the next session.
    for side in [&a, &b] {
        side.links().handle_disconnected(&peer());
        side.links().handle_connected(&peer());
    }
    a.flush(&b);
    end.await;
    assert_eq!(b.transport.calls().len(), 2, "each monitor gets one report");

    show(a.links(), Down);
    let reasons: Vec<_> = monitors.iter_mut().map(result).collect();
    assert_eq!(reasons, [EndReason::NodeDown, EndReason::NodeDown]);
    assert!(a.monitor().is_err());
}

/// If the report of an end is lost, the next session must renew the monitor.
#[tokio::test]
async fn session_ends_if_the_end_of_a_process_cannot_be_reported() {
    let a = Side::new();
    let b = Side::new();
    let _monitor = a.monitor().unwrap().unwrap();
    let end = b.start();
    a.flush(&b);
    b.transport.set_full(true);
    end.await;
    assert_eq!(b.transport.calls(), [Disconnect(peer())]);
}

#[test]
fn message_waits_for_a_session_unless_the_peer_is_down() {
    let links_of = |me: NodeId| {
        let relay = Relay::new(&Config::new(me.clone(), Address::new("me:1").unwrap()), 0);
        let sessions = Sessions::new(Arc::new(TestTransport::default()), test_runtime(), relay);
        Links::new(me, test_runtime(), sessions, true)
    };
    let own = links_of(peer());
    show(&own, Alive);
    let to_itself = own.to(&process(1)).and_then(|link| link.cast(&process(1), b"m"));
    assert!(to_itself.is_err(), "a node awaits no session with itself, whatever its address");

    let links = links_of(NodeId::new("other").unwrap());
    show(&links, Suspect);
    let cast = || links.to(&process(1))?.cast(&process(1), b"m");
    assert_eq!(cast(), Ok(None));

    links.handle_connected(&peer());
    assert_eq!(cast(), Ok(Some(true)));
    links.handle_disconnected(&peer());
    assert_eq!(cast(), Ok(None));
    show(&links, Down);
    assert!(matches!(cast(), Err(CallError::Unreachable { .. })));
}
