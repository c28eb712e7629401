//! Copies of states, and drains.

use std::time::Duration;

use ordu::admin::DrainError;
use ordu::{Context, Copies, CopyError, Node, StartError, StartReason};

use crate::cluster::{started, wait_until};

/// A counter that can save its state explicitly.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[ordu::process(kind = "counter")]
impl Counter {
    /// Returns the total, and whether the process started from a copy.
    fn add(&mut self, more: u64, cx: &mut Context<Self>) -> (u64, bool) {
        self.0 += more;
        (self.0, cx.start_reason() == StartReason::FailedOver && cx.copy_age().is_some())
    }

    async fn save(&self, cx: &mut Context<Self>) -> Result<usize, CopyError> {
        cx.save_copy(self).await
    }
}

/// Returns two nodes. Only the first one receives children.
async fn two_nodes() -> (Node, Node) {
    let a = started(Node::builder("a").kind::<Counter>(())).await;
    let b = started(Node::builder("b").kind::<Counter>(()).seeds([a.local_addr()])).await;
    b.wait_converged().await.unwrap();
    b.wait_for(&a.admin().cordon(b.id()).await.unwrap()).await.unwrap();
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
        let start = a.supervisor("default").ensure::<Counter>(name, ());
        let child = start.copies(copies).stays().await.unwrap();
        assert_eq!(child.add(2).await, Ok((2, false)), "{name}");
        assert_eq!(child.save().await, Ok(saved), "{name}");
        child.add(5).await.unwrap();
    }
    b.wait_converged().await.unwrap();
    b.admin().uncordon(b.id()).await.unwrap();
    a.abort().await;
    for (name, .., (total, is_copy)) in cases {
        let child = b.supervisor("default").get::<Counter>(name);
        let has_moved = async || child.process_id().is_some_and(|of| of.node() == b.id());
        wait_until("the failover", has_moved).await;
        assert_eq!(child.add(1).await, Ok((total, is_copy)), "{name}");
    }
}

#[tokio::test]
async fn drain_waits_for_a_target_and_can_be_cancelled() {
    let (a, b) = two_nodes().await;
    let child = a.supervisor("default").start::<Counter>(()).await.unwrap();
    child.add(7).await.unwrap();
    let stuck = a.admin().drain(a.id()).timeout(Duration::from_millis(1)).await;
    assert_eq!(stuck, Err(DrainError::TimedOut { remaining: 1 }));

    a.admin().uncordon(a.id()).await.unwrap();
    let drain = tokio::spawn(a.admin().drain(a.id()).into_future());
    wait_until("the drain", async || a.admin().cordons().await.len() == 2).await;
    a.admin().uncordon(a.id()).await.unwrap();
    assert_eq!(drain.await.unwrap(), Err(DrainError::Cancelled));

    a.admin().uncordon(b.id()).await.unwrap();
    assert_eq!(a.admin().drain(a.id()).await, Ok(()));
    assert_eq!(child.add(1).await.unwrap().0, 8);
    assert_eq!(child.process_id().unwrap().node(), b.id());
}

/// A counter that saves its state in `start`, and ends after each message.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Brief(u64);

#[ordu::process(kind = "brief", copies = Copies::every(Duration::from_secs(3_600)))]
impl Brief {
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        cx.save_copy(self).await?;
        Ok(())
    }

    /// After 0, the process fails, and does not save its state.
    fn add(&mut self, more: u64, cx: &mut Context<Self>) -> u64 {
        self.0 += more;
        if more == 0 {
            cx.fail("zero")
        } else {
            cx.stop()
        }
        self.0
    }
}

#[tokio::test]
async fn end_of_a_process_saves_its_state_and_the_next_start_keeps_it() {
    let node = started(Node::builder("a").kind::<Brief>(())).await;
    let child = node.supervisor("default").start::<Brief>(()).await.unwrap();
    for (more, total) in [(2, 2), (0, 2), (3, 5)] {
        let process = child.process_id().unwrap();
        assert_eq!(child.add(more).await, Ok(total));
        wait_until("the restart", async || child.process_id().is_some_and(|of| of != process))
            .await;
    }
}
