//! Deadlines are fair, and a failing call holds back only its own sender.

use ordu::{JobOutcome, JobResult, Turn};
use serde::{Deserialize, Serialize};

use super::{HOUR, SECOND, usual_rig};
use crate::harness::{pass, started};

/// Expires unless it is paid within ten seconds.
#[derive(Default, Serialize, Deserialize)]
struct Order {
    is_paid: Option<bool>,
}

#[ordu::entity(kind = "order")]
impl Order {
    fn place(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("expiry", 10 * SECOND, cx.handle().expire());
    }

    fn pay(&mut self, cx: &mut Turn<Self>) {
        cx.cancel_timer("expiry");
        self.is_paid.get_or_insert(true);
    }

    fn expire(&mut self) {
        self.is_paid.get_or_insert(false);
    }

    fn is_paid(&self) -> Option<bool> {
        self.is_paid
    }
}

#[tokio::test(start_paused = true)]
async fn pause_expires_no_paid_order_and_saves_no_late_one() {
    let rig = usual_rig();
    let node = started(rig.store_node("a").entity::<Order>(())).await;
    let orders = Vec::from_iter((0..100).map(|key| node.entity::<Order>(key.to_string())));
    for order in &orders {
        order.place().await.unwrap();
    }
    node.admin().pause_calls().await.unwrap();
    for half in orders.chunks(50) {
        for order in half {
            order.pay().send().await.unwrap();
        }
        pass(15).await;
    }
    node.admin().resume_calls().await.unwrap();
    pass(5).await;
    for (index, order) in orders.iter().enumerate() {
        assert_eq!(order.is_paid().await, Ok(Some(index < 50)), "order {index}");
    }
}

/// Queues its prompts as messages to itself, which fail until the last answer has ended.
#[derive(Default, Serialize, Deserialize)]
struct Agent {
    is_writing: bool,
    answers: u64,
}

#[ordu::entity(kind = "agent")]
impl Agent {
    fn ask_all(&mut self, prompts: Vec<String>, cx: &mut Turn<Self>) {
        for prompt in prompts {
            cx.send(cx.handle().ask(prompt));
        }
    }

    fn ask(&mut self, prompt: String, cx: &mut Turn<Self>) -> Result<(), String> {
        if std::mem::replace(&mut self.is_writing, true) {
            return Err("the last answer has not ended".into());
        }
        cx.start_job("answer", cx.handle().write(prompt), cx.handle().written());
        Ok(())
    }

    #[ordu(job)]
    async fn write(prompt: String) -> JobResult<String> {
        Ok(prompt)
    }

    #[ordu(reply)]
    fn written(&mut self, _outcome: JobOutcome<String>) {
        self.is_writing = false;
        self.answers += 1;
    }

    fn answers(&self) -> u64 {
        self.answers
    }
}

#[tokio::test(start_paused = true)]
async fn refused_message_holds_back_no_outcome() {
    let agent = ordu::test::entity::<Agent>(()).await;
    agent.ask_all(vec!["plan".into(), "review".into()]).await.unwrap();
    ordu::test::advance(agent.as_handle().node(), HOUR).await;
    assert_eq!(agent.answers().await, Ok(2));
}
