//! Timers move with their child, and each fires once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder, StartReason, StopReason, Timer};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::harness::{pass, started};

const SECOND: Duration = Duration::from_secs(1);

/// What has rung, and in which second of the test.
#[derive(Clone)]
struct Rings(Instant, Arc<Mutex<Vec<(String, u64)>>>);

impl Rings {
    fn of(&self, label: &str) -> Vec<u64> {
        let all = self.1.lock().unwrap();
        all.iter().filter(|(own, _)| own == label).map(|(_, second)| *second).collect()
    }

    fn add(&self, label: &str) {
        self.1.lock().unwrap().push((label.to_owned(), self.0.elapsed().as_secs()));
    }
}

/// What an alarm does at each start.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
enum Habit {
    #[default]
    Nothing,
    /// Sets a timer whose arguments differ each time, and another only the first time.
    Deadline,
    Chain,
    /// Begins the chain with a message instead of a timer.
    ChainByMessage,
    Periodic,
    /// Polls with another method after its first move, as a new release might.
    OtherMethod,
    Held,
    /// `new` sends itself messages for the same methods as the start.
    BacklogOfNew,
    /// Only the first start sends itself messages.
    BacklogOfStart,
    SlowStop,
}

#[derive(Default, Deserialize, Serialize)]
struct Alarm {
    habit: Habit,
    starts: u64,
    #[serde(skip)]
    held: Option<Timer>,
}

#[ordu::child(kind = "alarm", env = Rings)]
impl Alarm {
    async fn new(habit: Habit, cx: &mut Context<Self>) -> Self {
        if let Habit::BacklogOfNew = habit {
            let own = cx.handle();
            own.repeat(own.clone(), 40 * SECOND).send_at_most_once().await.unwrap();
            own.dawdle(20 * SECOND).send_at_most_once().await.unwrap();
            own.ring("job".into()).send_at_most_once().await.unwrap();
        }
        cx.send_after(70 * SECOND, cx.handle().ring("of new".into()));
        Self { habit, ..Self::default() }
    }

    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) {
        self.starts += 1;
        let own = cx.handle();
        let is_first = cx.start_reason() == StartReason::Fresh;
        match self.habit {
            Habit::Nothing | Habit::SlowStop => (),
            Habit::Deadline => {
                cx.send_after(40 * SECOND, own.expire(self.starts));
                is_first.then(|| cx.send_after(50 * SECOND, own.ring("first".into())));
            }
            Habit::Chain => drop(cx.send_after(10 * SECOND, own.poll(self.starts))),
            Habit::ChainByMessage => own.poll(0).send_at_most_once().await.unwrap(),
            Habit::Periodic => drop(cx.send_every(30 * SECOND, own.ring("tick".into()))),
            Habit::OtherMethod if is_first => drop(cx.send_every(30 * SECOND, own.expire(0))),
            Habit::OtherMethod => drop(cx.send_every(30 * SECOND, own.ring("tick".into()))),
            Habit::Held => self.held = Some(cx.send_after(40 * SECOND, own.ring("held".into()))),
            Habit::BacklogOfNew => {
                own.ring("hello".into()).send_at_most_once().await.unwrap();
                cx.send_every(30 * SECOND, own.expire(0));
            }
            Habit::BacklogOfStart if is_first => {
                own.dawdle(20 * SECOND).send_at_most_once().await.unwrap();
                own.ring("first".into()).send_at_most_once().await.unwrap();
            }
            Habit::BacklogOfStart => (),
        }
    }

    #[ordu(stop)]
    async fn stop(&mut self, _reason: StopReason) {
        if let Habit::SlowStop = self.habit {
            sleep(4 * SECOND).await;
        }
    }

    fn ring(&mut self, label: String, cx: &mut Context<Self>) {
        cx.env().add(&label);
    }

    fn expire(&mut self, _start: u64, cx: &mut Context<Self>) {
        cx.env().add("expire");
    }

    fn poll(&mut self, round: u64, cx: &mut Context<Self>) {
        cx.env().add("poll");
        cx.send_after(10 * SECOND, cx.handle().poll(round + 100));
    }

    fn set(&mut self, to: AlarmHandle, delay: Duration, cx: &mut Context<Self>) {
        cx.send_after(delay, to.ring("set".into()));
    }

    fn repeat(&mut self, to: AlarmHandle, period: Duration, cx: &mut Context<Self>) {
        cx.send_every(period, to.ring("repeat".into()));
    }

    fn retry_tick(&mut self, cx: &mut Context<Self>) {
        cx.send_after(10 * SECOND, cx.handle().ring("tick".into()));
    }

    /// Sends itself a message after more timers have fired than its mailbox has room for.
    async fn flood(&mut self, cx: &mut Context<Self>) -> bool {
        (0..3_000).for_each(|_| self.set(cx.handle(), SECOND, cx));
        sleep(2 * SECOND).await;
        cx.handle().cancel().send_at_most_once().await.is_ok()
    }

    fn hold(&mut self, cx: &mut Context<Self>) {
        self.held = Some(cx.send_after(40 * SECOND, cx.handle().ring("held".into())));
    }

    fn cancel(&mut self) {
        self.held.iter().for_each(Timer::cancel);
    }

    async fn dawdle(&mut self, duration: Duration) {
        sleep(duration).await;
    }
}

#[derive(Default)]
struct Poller;

#[ordu::child(kind = "poller", env = Rings, stateless)]
impl Poller {
    fn new(cx: &mut Context<Self>) -> Self {
        cx.send_after(10 * SECOND, cx.handle().poll());
        Self
    }

    fn poll(&mut self, cx: &mut Context<Self>) {
        cx.env().add("poll");
        cx.send_after(10 * SECOND, cx.handle().poll());
    }
}

async fn two_nodes(network: &Network) -> ([Node; 2], Rings) {
    let rings = Rings(Instant::now(), Arc::default());
    let kinds =
        |node: NodeBuilder| node.child::<Alarm>(rings.clone()).child::<Poller>(rings.clone());
    let nodes = network.cluster(["a", "b"], kinds).await;
    assert!(rings.0.elapsed() < SECOND / 2, "the seconds count from the start of the nodes");
    (nodes, rings)
}

async fn move_away(handle: &ordu::Handle<impl Sized>, nodes: &[Node; 2]) {
    let host = handle.process_id().unwrap().node().clone();
    handle.move_to(nodes.iter().map(Node::id).find(|id| **id != host).unwrap()).await.unwrap();
}

/// Moves an alarm after 15 s and after 25 s, and returns what has rung after 99 s.
async fn moved_twice(habit: Habit) -> Rings {
    let network = Network::new();
    let (nodes, rings) = two_nodes(&network).await;
    let alarm = nodes[0].supervisor().ensure::<Alarm>("alarm", habit).await.unwrap();
    for seconds in [15, 10] {
        pass(seconds).await;
        // The timers that are due in this second fire first.
        sleep(SECOND / 10).await;
        move_away(alarm.as_handle(), &nodes).await;
    }
    pass(74).await;
    assert_eq!(rings.of("of new"), [70], "`new` does not run again, so its timer stays");
    assert!(nodes.iter().all(|node| node.stats().dropped_messages == 0));
    rings
}

#[tokio::test(start_paused = true)]
async fn timer_of_a_start_replaces_its_predecessor_and_no_other() {
    let rings = moved_twice(Habit::Deadline).await;
    assert_eq!((rings.of("expire"), rings.of("first")), (vec![65], vec![50]));
}

#[tokio::test(start_paused = true)]
async fn chain_of_timers_stays_one_chain() {
    assert_eq!(moved_twice(Habit::Chain).await.of("poll"), [10, 25, 35, 45, 55, 65, 75, 85, 95]);
    let polls = moved_twice(Habit::ChainByMessage).await.of("poll");
    assert!(polls.ends_with(&[25, 35, 45, 55, 65, 75, 85, 95]), "{polls:?}");
}

#[tokio::test(start_paused = true)]
async fn periodic_timer_keeps_its_rhythm_unless_another_replaces_it() {
    assert_eq!(moved_twice(Habit::Periodic).await.of("tick"), [30, 60, 90]);
    let rings = moved_twice(Habit::OtherMethod).await;
    assert_eq!((rings.of("expire"), rings.of("tick")), (Vec::<u64>::new(), vec![45, 75]));
}

#[tokio::test(start_paused = true)]
async fn held_timer_stays_behind_and_can_be_cancelled() {
    assert_eq!(moved_twice(Habit::Held).await.of("held"), [65]);

    let network = Network::new();
    let (nodes, rings) = two_nodes(&network).await;
    let alarm = nodes[0].supervisor().ensure::<Alarm>("alarm", Habit::Nothing).await.unwrap();
    alarm.hold().await.unwrap();
    move_away(alarm.as_handle(), &nodes).await;
    alarm.hold().await.unwrap();
    alarm.cancel().await.unwrap();
    pass(60).await;
    assert_eq!(rings.of("held"), [0; 0]);
}

/// The timer fires while the move waits for a slow method.
#[tokio::test(start_paused = true)]
async fn timer_that_has_fired_is_read_once() {
    for (habit, label, expected) in
        [(Habit::Nothing, "set", vec![12]), (Habit::Chain, "poll", vec![22, 32])]
    {
        let network = Network::new();
        let (nodes, rings) = two_nodes(&network).await;
        let alarm = nodes[0].supervisor().ensure::<Alarm>("alarm", habit).await.unwrap();
        alarm.set(alarm.clone(), 10 * SECOND).await.unwrap();
        alarm.dawdle(12 * SECOND).deliver_at_most_once().await.unwrap();
        pass(1).await;
        move_away(alarm.as_handle(), &nodes).await;
        pass(25).await;
        assert_eq!(rings.of(label), expected);
    }
}

/// Both children move while the timers fire, over links that are slow enough to have messages in
/// flight.
#[tokio::test(start_paused = true)]
async fn timers_for_another_child_fire_once() {
    let network = Network::new();
    let (nodes, rings) = two_nodes(&network).await;
    let [a, b] = &nodes;
    let ensure = |name| a.supervisor().ensure::<Alarm>(name, Habit::Nothing);
    let (sender, receiver) = (ensure("from").await.unwrap(), ensure("to").await.unwrap());
    for number in 0..300 {
        sender.set(receiver.clone(), SECOND + number * SECOND / 100).await.unwrap();
    }
    network.hub().delay(a.id(), b.id(), SECOND / 50);
    network.hub().delay(b.id(), a.id(), SECOND / 50);
    pass(1).await;
    for _ in 0..5 {
        move_away(sender.as_handle(), &nodes).await;
        tokio::join!(
            move_away(sender.as_handle(), &nodes),
            move_away(receiver.as_handle(), &nodes)
        );
    }
    pass(10).await;
    assert_eq!(rings.of("set").len(), 300);
}

#[tokio::test(start_paused = true)]
async fn stateless_child_keeps_one_chain_and_has_no_state_to_lose() {
    let network = Network::new();
    let (nodes, rings) = two_nodes(&network).await;
    let poller = nodes[0].supervisor().ensure::<Poller>("poller", ()).await.unwrap();
    pass(15).await;
    move_away(poller.as_handle(), &nodes).await;
    pass(29).await;
    assert_eq!(rings.of("poll"), [10, 25, 35]);
    for node in nodes {
        assert_eq!((node.leave().await, node.stats().totals.lost_states), (Ok(()), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn restart_ends_the_timers() {
    let rings = Rings(Instant::now(), Arc::default());
    let node = started(ordu::test::node().child::<Alarm>(rings.clone())).await;
    let alarm = node.supervisor().ensure::<Alarm>("alarm", Habit::Nothing).await.unwrap();
    alarm.set(alarm.clone(), 20 * SECOND).await.unwrap();
    pass(10).await;
    alarm.as_handle().restart().await.unwrap();
    pass(90).await;
    assert_eq!((rings.of("set"), rings.of("of new")), (Vec::<u64>::new(), vec![80]));
}

async fn one_alarm(network: &Network, habit: Habit) -> (AlarmHandle, [Node; 2], Rings) {
    let (nodes, rings) = two_nodes(network).await;
    (nodes[0].supervisor().ensure::<Alarm>("alarm", habit).await.unwrap(), nodes, rings)
}

#[tokio::test(start_paused = true)]
async fn start_replaces_nothing_that_new_has_sent() {
    let network = Network::new();
    let (alarm, nodes, rings) = one_alarm(&network, Habit::BacklogOfNew).await;
    pass(1).await;
    move_away(alarm.as_handle(), &nodes).await;
    pass(70).await;
    assert_eq!((rings.of("job"), rings.of("hello")), (vec![20], vec![20]));
    assert_eq!(rings.of("repeat"), [40, 80]);
}

#[tokio::test(start_paused = true)]
async fn unread_messages_of_a_start_keep_their_place() {
    let network = Network::new();
    let (alarm, nodes, rings) = one_alarm(&network, Habit::BacklogOfStart).await;
    alarm.ring("second".into()).deliver_at_most_once().await.unwrap();
    move_away(alarm.as_handle(), &nodes).await;
    pass(1).await;
    assert_eq!(*rings.1.lock().unwrap(), [("first".into(), 20), ("second".into(), 20)]);
}

#[tokio::test(start_paused = true)]
async fn periodic_timer_does_not_replace_a_retry_of_its_call() {
    let network = Network::new();
    let (alarm, nodes, rings) = one_alarm(&network, Habit::Periodic).await;
    alarm.retry_tick().await.unwrap();
    move_away(alarm.as_handle(), &nodes).await;
    pass(40).await;
    assert_eq!(rings.of("tick"), [10, 30]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_timer_is_skipped_in_the_mailbox() {
    let network = Network::new();
    let (alarm, _nodes, rings) = one_alarm(&network, Habit::Held).await;
    alarm.dawdle(45 * SECOND).deliver_at_most_once().await.unwrap();
    alarm.cancel().deliver_at_most_once().await.unwrap();
    pass(60).await;
    assert_eq!(rings.of("held"), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn fired_timers_take_no_room_in_the_mailbox() {
    let network = Network::new();
    let (alarm, _nodes, rings) = one_alarm(&network, Habit::Nothing).await;
    assert_eq!(alarm.flood().await, Ok(true));
    pass(1).await;
    assert_eq!(rings.of("set").len(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn tick_that_waits_for_a_moving_child_moves_with_its_owner() {
    let network = Network::new();
    let (owner, nodes, rings) = one_alarm(&network, Habit::Nothing).await;
    let busy = nodes[0].supervisor().ensure::<Alarm>("busy", Habit::SlowStop).await.unwrap();
    owner.repeat(busy.clone(), 20 * SECOND).await.unwrap();
    pass(18).await;
    tokio::join!(move_away(busy.as_handle(), &nodes), async {
        pass(3).await;
        move_away(owner.as_handle(), &nodes).await;
    });
    pass(5).await;
    assert_eq!(rings.of("repeat"), [22]);
}
