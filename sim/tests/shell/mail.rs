//! Each message that a mailbox has accepted is handled, returned to its caller, or counted.

use std::time::Duration;

use ordu::{ChildSpec, Context, Process, Restart, StartError, State, StopReason};
use ordu_sim::shell::{Cluster, Log, Medium, simulate};
use ordu_sim::{Host, N1, N2, seeds};
use serde::{Deserialize, Serialize};

use crate::counter::CONVERGENCE_TIMEOUT;

/// Lists the numbers that it receives, and needs 10 ms for each. Its stop takes a second.
struct Slow(Vec<u32>);

#[derive(Serialize, Deserialize)]
enum Message {
    /// The text only takes up space.
    Add(u32, String),
    /// Takes this many seconds. The text only takes up space.
    Sleep(u64, String),
    List,
    End,
}

impl Process for Slow {
    const KIND: &'static str = "slow";
    type Args = ();
    type Message = Message;
    type Reply = Vec<u32>;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(Vec::new()))
    }

    async fn handle(&mut self, message: Message, context: &mut Context<Self>) -> Vec<u32> {
        context.sleep(Duration::from_millis(10)).await;
        match message {
            Message::Add(number, _) => self.0.push(number),
            Message::Sleep(seconds, _) => context.sleep(Duration::from_secs(seconds)).await,
            Message::List => return self.0.clone(),
            Message::End => context.stop(),
        }
        Vec::new()
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.0, |own, other| own.extend(other))
    }

    async fn stop(&mut self, _: StopReason, context: &mut Context<Self>) {
        context.sleep(Duration::from_secs(1)).await;
    }
}

/// Starts the child `slow` on one of two nodes. Also returns this node and the other one.
async fn boot(log: &Log, medium: Medium) -> (Cluster, Host, Host) {
    let cluster = Cluster::boot(log, medium, 2, |_, builder| builder.kind::<Slow>());
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    let spec = ChildSpec::new::<Slow>(&()).named("slow").restart(Restart::Transient);
    let child =
        cluster.node(N1).supervisor("default").start_child(spec).await.expect("the child starts");
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    let is_on_n1 = cluster.node(N1).resolve(&child).is_some_and(|of| *of.node() == N1.id());
    if is_on_n1 { (cluster, N1, N2) } else { (cluster, N2, N1) }
}

/// Fills the mailbox with `count` messages of `bytes` bytes, and lets the node of the child leave.
/// Sends more messages during the move.
async fn move_with_unread_messages(log: Log, medium: Medium, count: u32, bytes: usize) {
    let (mut cluster, source, target) = boot(&log, medium).await;
    let (old, new) = (cluster.node(source), cluster.node(target));
    let add = |number| Message::Add(number, "x".repeat(bytes));
    for number in 0..count {
        old.registry("default").send::<Slow>("slow", &add(number)).await.expect("there is room");
    }
    let registry = new.registry("default");
    let sender = madsim::task::spawn(async move {
        for number in count..count + 20 {
            let message = Message::Add(number, String::new());
            registry.send::<Slow>("slow", &message).wait_for_room().await.expect("it arrives");
        }
    });
    cluster.leave(source).await;
    sender.await.expect("no send fails");

    let list = new.registry("default").call::<Slow>("slow", &Message::List);
    assert_eq!(list.timeout(CONVERGENCE_TIMEOUT).await, Ok(Vec::from_iter(0..count + 20)));
    assert_eq!((old.dropped_messages(), new.dropped_messages()), (0, 0));
}

#[test]
fn unread_messages_move_with_their_child_in_order() {
    for medium in Medium::ALL {
        for seed in seeds(4) {
            simulate(seed, move |log| move_with_unread_messages(log, medium, 1_000, 0));
        }
    }
}

#[test]
fn moving_child_first_handles_the_messages_that_exceed_the_limit_of_a_state() {
    for seed in seeds(1) {
        simulate(seed, |log| move_with_unread_messages(log, Medium::Mem, 30, 700_000));
    }
}

#[test]
fn confirmed_message_to_an_ending_child_is_counted() {
    for seed in seeds(2) {
        simulate(seed, async |log| {
            let (cluster, host, _) = boot(&log, Medium::Tcp).await;
            let registry = cluster.node(host).registry("default");
            for message in [Message::End, Message::Add(1, String::new())] {
                registry.send::<Slow>("slow", &message).wait_for_room().await.unwrap();
            }
            cluster.pass(Duration::from_secs(1)).await;
            assert_eq!(cluster.node(host).dropped_messages(), 1);
        });
    }
}

/// Lets the node of a child with a state leave, while it receives 700 kB for each of `sleeps`. The
/// messages follow the leave by `delay`. Returns how many messages were dropped.
async fn leave_with_large_messages(log: Log, sleeps: Vec<u64>, delay: Option<Duration>) -> u64 {
    let (cluster, source, target) = boot(&log, Medium::Mem).await;
    let (old, new) = (cluster.node(source), cluster.node(target));
    let registry = old.registry("default");
    registry.call::<Slow>("slow", &Message::Add(7, String::new())).await.expect("the child runs");
    let send = async {
        madsim::time::sleep(delay.unwrap_or_default()).await;
        for seconds in sleeps {
            let message = Message::Sleep(seconds, "x".repeat(700_000));
            // A refused message is neither handled nor dropped.
            drop(registry.send::<Slow>("slow", &message).fail_fast().await);
        }
    };
    let left = if delay.is_some() {
        tokio::join!(old.leave().into_future(), send).0
    } else {
        send.await;
        old.leave().await
    };
    let list = new.registry("default").call::<Slow>("slow", &Message::List);
    assert_eq!((left, list.timeout(Duration::from_secs(100)).await), (Ok(()), Ok(vec![7])));
    old.dropped_messages() + new.dropped_messages()
}

/// The excess takes longer than the grace period, and than the timeout of the leave.
#[test]
fn slow_excess_messages_lose_nothing() {
    for seed in seeds(1) {
        simulate(seed, async |log| {
            assert_eq!(leave_with_large_messages(log, vec![3; 36], None).await, 0);
        });
    }
}

#[test]
fn stopping_child_refuses_messages_that_do_not_fit() {
    for seed in seeds(1) {
        simulate(seed, async |log| {
            let delay = Some(Duration::from_millis(500));
            assert_eq!(leave_with_large_messages(log, vec![0; 30], delay).await, 0);
        });
    }
}

/// The first message is handled, the second one hangs, and 23 fit beside the state.
#[test]
fn hanging_excess_message_does_not_cost_the_state() {
    for seed in seeds(1) {
        simulate(seed, async |log| {
            let sleeps = [vec![2, 1_000], vec![0; 28]].concat();
            assert_eq!(leave_with_large_messages(log, sleeps, None).await, 6);
        });
    }
}

/// The frozen node returns while the replacement is in a message of four seconds.
#[test]
fn busy_loser_has_its_whole_grace_period() {
    for seed in seeds(4) {
        simulate(seed, async |log| {
            let (cluster, first, second) = boot(&log, Medium::Mem).await;
            let registry = cluster.node(second).registry("default");
            cluster.pause(first);
            cluster.pass(Duration::from_secs(10)).await;
            registry.call::<Slow>("slow", &Message::Add(7, String::new())).await.unwrap();
            registry.send::<Slow>("slow", &Message::Sleep(4, String::new())).await.unwrap();
            cluster.thaw(first);
            cluster.pass(Duration::from_secs(10)).await;
            assert_eq!(registry.call::<Slow>("slow", &Message::List).await, Ok(vec![7]));
        });
    }
}
