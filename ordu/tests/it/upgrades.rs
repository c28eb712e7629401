//! Children that move between two versions of their code, with callers of both versions.

use ordu::{
    CallError, CallFailure, ChildSpec, Context, Node, Process, Replaces, StartError,
    StartNodeError, State,
};

use crate::cluster::{started, wait_until};

/// Adds numbers, each multiplied by its argument.
struct Old {
    factor: u8,
    total: u32,
}

impl Process for Old {
    const KIND: &'static str = "sum";
    type Args = u8;
    type Message = u32;
    type Reply = u32;

    async fn start(factor: u8, _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self { factor, total: 0 })
    }

    async fn handle(&mut self, more: u32, _: &mut Context<Self>) -> u32 {
        self.total += more * u32::from(self.factor);
        self.total
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.total)
    }
}

/// Like [`Old`], but all numbers are texts, and a message can be any text.
struct New {
    factor: u32,
    total: String,
}

fn number(text: String) -> u32 {
    text.parse().unwrap_or(0)
}

impl Process for New {
    const KIND: &'static str = "sum/2";
    type Args = String;
    type Message = String;
    type Reply = String;

    async fn start(factor: String, _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self { factor: number(factor), total: String::new() })
    }

    async fn handle(&mut self, more: String, _: &mut Context<Self>) -> String {
        self.total = (number(self.total.clone()) + number(more) * self.factor).to_string();
        self.total.clone()
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.total)
    }

    fn replaces() -> Vec<Replaces<Self>> {
        let text = |number: u32| number.to_string();
        let old = Replaces::kind("sum").args(|factor: u8| factor.to_string());
        vec![
            old.state(text, number)
                .messages(text, |text: String| text.parse().ok())
                .replies(text, number),
        ]
    }
}

#[tokio::test]
async fn callers_of_both_versions_reach_a_child_that_moves_between_them() {
    let old = started(Node::builder("old").kind::<Old>()).await;
    let child = old.supervisor("default").ensure("sum", ChildSpec::new::<Old>(&10)).await.unwrap();
    let new = started(Node::builder("new").kind::<New>().seeds([old.local_addr()])).await;
    wait_until("the new code", async || old.set_rollout("sum", 100).await.is_ok()).await;
    let (registry, mut total) = (new.registry("default"), 0);
    for (percent, node) in [(100, &new), (0, &old), (100, &new)] {
        old.set_rollout("sum", percent).await.unwrap();
        wait_until("the move", async || child.process().node() == node.id()).await;
        registry.send::<New>("sum", &"1".into()).await.unwrap();
        assert_eq!(registry.call::<New>("sum", &"2".into()).await, Ok((total + 30).to_string()));
        assert_eq!(child.call(&3).await, Ok(total + 60));
        total += 60;

        let result = registry.call::<New>("sum", &"only for new code".into()).await;
        let is_refused =
            matches!(result, Err(CallError::Failed { failure: CallFailure::OtherKind { .. }, .. }));
        assert_eq!(is_refused, percent == 0, "{result:?}");
        let spec = ChildSpec::new::<New>(&"1".into());
        assert_eq!(new.supervisor("default").ensure("sum", spec).await.unwrap().id(), child.id());
    }
    old.leave().await.unwrap();
    assert_eq!(registry.call::<New>("sum", &"0".into()).await, Ok(total.to_string()));
}

#[tokio::test]
async fn group_message_reaches_a_process_of_the_old_kind() {
    let old = started(Node::builder("old").kind::<Old>()).await;
    let spec = ChildSpec::new::<Old>(&10).stays();
    let child = old.supervisor("default").ensure("sum", spec).await.unwrap();
    let joined = old.groups("default").join("sums", &child.process()).await.unwrap();
    let new = started(Node::builder("new").kind::<New>().seeds([old.local_addr()])).await;
    new.wait_for(&joined).await.unwrap();
    new.registry("default").call::<New>("sum", &"0".into()).await.unwrap();
    let groups = new.groups("default");
    assert_eq!(groups.publish::<New>("sums", &"new".into()).await.unwrap().unreachable, 1);
    assert_eq!(groups.publish::<New>("sums", &"2".into()).await.unwrap().members, 1);
    wait_until("the message", async || child.call(&0).await == Ok(20)).await;
}

#[tokio::test]
async fn node_cannot_have_a_kind_and_its_replacement() {
    let started = Node::builder("a").kind::<Old>().kind::<New>().start().await;
    assert!(matches!(started, Err(StartNodeError::DuplicateKind { kind }) if kind == "sum"));
}
