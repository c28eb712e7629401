//! Copies of states, and drains.

use std::time::Duration;

use ordu::{
    ChildSpec, Context, Copies, CopyError, DrainError, Node, Process, StartError, StartReason,
    State,
};

use crate::cluster::{started, wait_until};

/// A counter that saves its state explicitly when it receives 0.
struct Counter(u64);

impl Process for Counter {
    const KIND: &'static str = "counter";
    type Args = ();
    type Message = u64;
    /// The total, the result of the save, and whether the process started from a copy.
    type Reply = (u64, Option<Result<usize, CopyError>>, bool);

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(0))
    }

    async fn handle(&mut self, more: u64, context: &mut Context<Self>) -> Self::Reply {
        self.0 += more;
        let saved = if more == 0 { Some(context.save_copy(self.state()).await) } else { None };
        let has_failed_over = context.start_reason() == StartReason::FailedOver;
        (self.0, saved, has_failed_over && context.copy_age().is_some())
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.0)
    }
}

/// Returns two nodes. Only the first one receives children.
async fn two_nodes() -> (Node, Node) {
    let a = started(Node::builder("a").kind::<Counter>()).await;
    let b = started(Node::builder("b").kind::<Counter>().seeds([a.local_addr()])).await;
    b.wait_converged().await.unwrap();
    b.wait_for(&a.cordon(b.id()).await.unwrap()).await.unwrap();
    (a, b)
}

#[tokio::test]
async fn each_trigger_saves_the_state() {
    let (a, b) = two_nodes().await;
    let cases = [
        ("reply", Some(Copies::BEFORE_EACH_REPLY), Ok(1), (8, true)),
        ("interval", Some(Copies::every(Duration::ZERO)), Ok(1), (8, true)),
        ("request", Some(Copies::ON_REQUEST), Ok(1), (3, true)),
        ("never", None, Err(CopyError::NoCopies), (1, false)),
    ];
    for (name, copies, saved, _) in cases.clone() {
        let spec = ChildSpec::new::<Counter>(&()).named(name).copies(copies).stays();
        let child = a.supervisor("default").start_child(spec).await.unwrap();
        child.call(&2).await.unwrap();
        assert_eq!(child.call(&0).await, Ok((2, Some(saved), false)), "{name}");
        child.call(&5).await.unwrap();
    }
    b.wait_converged().await.unwrap();
    b.uncordon(b.id()).await.unwrap();
    a.abort().await;
    for (name, .., (total, is_copy)) in cases {
        let registry = b.registry("default");
        let has_moved =
            async || registry.lookup(name).is_some_and(|of| of.process.node() == b.id());
        wait_until("the failover", has_moved).await;
        assert_eq!(registry.call::<Counter>(name, &1).await, Ok((total, None, is_copy)), "{name}");
    }
}

#[tokio::test]
async fn drain_waits_for_a_target_and_can_be_cancelled() {
    let (a, b) = two_nodes().await;
    let child = a.supervisor("default").start_child(ChildSpec::new::<Counter>(&())).await.unwrap();
    child.call(&7).await.unwrap();
    let stuck = a.drain(a.id()).timeout(Duration::from_millis(1)).await;
    assert_eq!(stuck, Err(DrainError::TimedOut { remaining: 1 }));

    a.uncordon(a.id()).await.unwrap();
    let drain = tokio::spawn(a.drain(a.id()).into_future());
    wait_until("the drain", async || a.cordons().await.len() == 2).await;
    a.uncordon(a.id()).await.unwrap();
    assert_eq!(drain.await.unwrap(), Err(DrainError::Cancelled));

    a.uncordon(b.id()).await.unwrap();
    assert_eq!(a.drain(a.id()).await, Ok(()));
    assert_eq!(child.call(&1).await.unwrap().0, 8);
    assert_eq!(child.process().node(), b.id());
}

/// A counter that saves its state in `start`, and ends after each message.
struct Brief(u64);

impl Process for Brief {
    const KIND: &'static str = "brief";
    const COPIES: Option<Copies> = Some(Copies::every(Duration::from_secs(3_600)));
    type Args = ();
    type Message = u64;
    type Reply = u64;

    async fn start((): (), context: &mut Context<Self>) -> Result<Self, StartError> {
        let mut counter = Self(0);
        context.save_copy(counter.state()).await?;
        Ok(counter)
    }

    /// After 0, the process fails, and does not save its state.
    async fn handle(&mut self, more: u64, context: &mut Context<Self>) -> u64 {
        self.0 += more;
        if more == 0 {
            context.fail("zero")
        } else {
            context.stop()
        }
        self.0
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.0)
    }
}

#[tokio::test]
async fn end_of_a_process_saves_its_state_and_the_next_start_keeps_it() {
    let node = started(Node::builder("a").kind::<Brief>()).await;
    let child = node.supervisor("default").start_child(ChildSpec::new::<Brief>(&())).await.unwrap();
    for (more, total) in [(2, 2), (0, 2), (3, 5)] {
        let process = child.process();
        assert_eq!(child.call(&more).await, Ok(total));
        wait_until("the restart", async || child.process() != process).await;
    }
}
