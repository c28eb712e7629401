//! Tests of the ways in which a process starts and ends.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

#[tokio::test(start_paused = true)]
async fn start_failure_is_reported_once() {
    let from = |state| puppet(OnStart::Succeed, state);
    for (start, expected) in [
        (puppet(OnStart::Fail, None), "no strings"),
        (puppet(OnStart::Panic, None), "it panicked: no legs"),
        (Start { args: encode(&"seven"), ..start() }, "cannot decode the arguments of child"),
        (from(Some("seven".into())), "cannot decode the state of child"),
        (from(state_of("puppet", &"seven")), "cannot decode the state of child"),
        (from(state_of("dragon", &Puppet { total: 7 })), "cannot decode the state of child"),
    ] {
        let mut harness = Harness::new();
        harness.output(Output::Start(start));
        let ProcessEvent::StartFailed { reason } = harness.event().await else { panic!("it runs") };
        assert!(reason.starts_with(expected), "{reason}");
        harness.assert_silent().await;
    }
}

#[tokio::test(start_paused = true)]
async fn start_fails_at_its_deadline() {
    let mut harness = Harness::new();
    harness.output(Output::Start(puppet(OnStart::Hang, None)));
    assert_eq!(harness.call(Do::Add(1)).await, Err(CallFailure::NoProcess));
    let reason = "it did not start within 10s".into();
    assert_eq!(harness.event().await, ProcessEvent::StartFailed { reason });
    harness.assert_at(10);
}

#[tokio::test(start_paused = true)]
async fn unknown_kind_fails_to_start() {
    let mut harness = Harness::new();
    harness.output(Output::Start(Start { kind: "dragon".into(), ..start() }));
    let reason = "this node has no code for kind \"dragon\"".into();
    let input = Input::Process { number: 1, event: ProcessEvent::StartFailed { reason } };
    assert_eq!(std::mem::take(&mut harness.effects.inputs), [input]);
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn hanging_process_is_dropped_after_grace_period() {
    let mut harness = Harness::running(None).await;
    let begun = harness.call(Do::Hang);
    let unread = harness.call(Do::Add(1));
    sleep(60 * SECOND).await;
    assert_eq!(harness.stop(StopReason::Terminated).await, STATE_LOST);
    harness.assert_at(65);
    assert_eq!((begun.await, unread.await), (Err(CallFailure::Ended), Err(CallFailure::NoProcess)));
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn later_stop_can_only_shorten_grace_period() {
    let mut harness = Harness::running(None).await;
    harness.send(Do::Hang);
    sleep(SECOND).await;
    for grace in [5 * SECOND, SECOND, 100 * SECOND] {
        harness.output(Output::Stop {
            number: 1,
            reason: StopReason::NodeDown,
            grace: Some(grace),
        });
    }
    assert_eq!(harness.event().await, STATE_LOST);
    harness.assert_at(2);
}

#[tokio::test(start_paused = true)]
async fn function_has_arguments_and_no_methods_and_its_tasks_end_with_it() {
    static TICKS: AtomicUsize = AtomicUsize::new(0);

    #[ordu::child(kind = "puppet")]
    async fn function(number: u64, cx: Context) {
        cx.spawn(async {
            loop {
                sleep(SECOND).await;
                TICKS.fetch_add(1, Ordering::SeqCst);
            }
        });
        if (number, cx.stopped().await) == (90, StopReason::Terminated) {
            TICKS.fetch_add(100, Ordering::SeqCst);
        }
    }

    let mut harness = Harness::new();
    let code = (kind_of::<function>(()), process_code::<function>());
    harness.effects.kinds.insert("puppet".into(), code);
    harness.output(Output::Start(Start { args: encode(&"ninety"), ..start() }));
    assert_matches!(harness.event().await, ProcessEvent::StartFailed { .. });
    harness.run(Start { args: encode(&90), ..start() }).await;
    let unknown = CallFailure::UnknownMethod { method: "obey".into() };
    assert_eq!(harness.call(Do::Add(1)).await, Err(unknown));
    sleep(7 * SECOND / 2).await;
    assert_eq!(harness.stop(StopReason::Terminated).await, stopped(None));
    harness.assert_silent().await;
    assert_eq!(TICKS.load(Ordering::SeqCst), 103);
}

#[tokio::test(start_paused = true)]
async fn function_fails_by_its_result_unless_it_was_told_to_stop() {
    let function = async |cx: Context| {
        cx.sleep(SECOND).await;
        Err::<(), _>("locked out")
    };
    let mut harness = Harness::of_function(start(), function).await;
    assert_eq!(harness.event().await, exited("locked out"));
    harness.run(start()).await;
    assert_eq!(harness.stop(StopReason::Terminated).await, stopped(None));
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn function_can_fail_without_returning() {
    let function = async |cx: Context| {
        cx.fail("caught");
        pending::<()>().await;
    };
    let mut harness = Harness::of_function(start(), function).await;
    assert_eq!(harness.event().await, exited("caught"));
    harness.assert_silent().await;
}

/// A process that panics in its method, in its stop hook, and again in its destructor.
#[derive(Default)]
struct Bomb;

#[ordu::child(kind = "puppet", stateless)]
impl Bomb {
    fn obey(&self) {
        panic!("first");
    }

    #[ordu(stop)]
    fn stop(&self) {
        self.obey();
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        panic!("second");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_destructor_is_contained_even_during_a_panic() {
    #[ordu::child(env = Bomb)]
    async fn holds_a_bomb() {}

    let mut harness = Harness::new();
    drop(harness.node.spawn::<holds_a_bomb>(Bomb, ()));

    harness.effects.kinds.insert("puppet".into(), (kind_of::<Bomb>(()), process_code::<Bomb>()));
    harness.run(Start { args: encode(&()), ..start() }).await;
    harness.send(());
    assert_eq!(harness.event().await, exited("it panicked: first"));
    harness.run(Start { args: encode(&()), ..start() }).await;
    assert_eq!(harness.stop(StopReason::Terminated).await, stopped(None));
}

#[tokio::test(start_paused = true)]
async fn stopping_node_gives_processes_a_grace_period() {
    let mut harness = Harness::running(state(99)).await;
    harness.node.engine().close();
    harness.effects.stop_all(at(1)).await;
    assert!((at(1)..at(1) + SECOND / 10).contains(&harness.node.runtime().now()));
    harness.effects.finish().await;
    assert_eq!(harness.transport.calls(), [TransportCall::Close]);
}

/// Child 2 hangs, and does not stop.
#[tokio::test(start_paused = true)]
async fn nested_children_stop_before_their_parents() {
    let mut harness = Harness::new();
    let id = |number| ChildId::from_bytes([number as u8; 16]);
    for (number, parent) in [(1_u64, None), (2, Some(1)), (3, Some(1)), (4, Some(3))] {
        let child = id(number);
        let parent = parent.map(id);
        harness.run(Start { number, child, parent, ..puppet(OnStart::Succeed, None) }).await;
    }
    assert!(harness.instance(2).deliver(to_puppet(Do::Hang, None)).is_ok());
    sleep(SECOND).await;
    harness.node.engine().close();

    harness.effects.stop_all(at(2)).await;
    let in_turn = [4, 3, 1].map(|number| [(number, "stops"), (number, "has stopped")]);
    assert_eq!(*harness.stops.lock().unwrap(), in_turn.concat());
    assert!(harness.node.runtime().now() < at(2));
}
