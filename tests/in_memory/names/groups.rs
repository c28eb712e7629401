//! Process groups.

use ordu::error::{RequestError, WriteError};
use ordu::{Blob, Context, Groups, Name, Node, ProcessId};
use tokio::sync::mpsc;

use crate::harness::{Counter, Rig, idle, lone_node, pass, some_process};

fn member(process: &ProcessId, metadata: &str) -> (ProcessId, Blob) {
    (process.clone(), Blob::from(metadata))
}

/// Returns the members of the group `lobby`, with their metadata.
fn lobby(rooms: &Groups) -> Vec<(ProcessId, Blob)> {
    let members = rooms.members("lobby").into_iter();
    members.map(|member| (member.process, member.metadata)).collect()
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Forwards each number to its environment, and ends after a published 0.
#[derive(Default)]
struct Listener;

#[ordu::child(kind = "listener", env = mpsc::UnboundedSender<u64>, stateless)]
impl Listener {
    fn tell(&self, number: u64, cx: &mut Context<Self>) {
        cx.env().send(number).unwrap();
    }

    #[ordu(receive)]
    fn receive(&mut self, number: u64, cx: &mut Context<Self>) {
        self.tell(number, cx);
        if number == 0 {
            cx.stop();
        }
    }
}

async fn listener(node: &Node, tell: mpsc::UnboundedSender<u64>) -> ProcessId {
    node.spawn::<Listener>(tell, ()).await.unwrap().as_handle().process_id().unwrap()
}

#[tokio::test(start_paused = true)]
async fn processes_join_and_leave_groups() {
    let node = lone_node().await;
    let rooms = node.groups_named("rooms").unwrap();
    let a = idle(&node).await;
    let b = idle(&node).await;
    assert_eq!(rooms.members("lobby"), vec![]);
    rooms.join("lobby", &a).metadata("one").await.unwrap();
    rooms.join("lobby", &b).await.unwrap();
    rooms.join("bar", &a).await.unwrap();
    node.groups().join("lobby", &b).await.unwrap();
    assert_eq!(lobby(&rooms), [member(&a, "one"), member(&b, "")]);
    assert_eq!((rooms.count("lobby"), rooms.count("bar"), rooms.count("attic")), (2, 1, 0));
    assert_eq!(rooms.groups_of(&a), vec![name("bar"), name("lobby")]);
    assert_eq!(rooms.names(), vec![name("bar"), name("lobby")]);

    // Joining again replaces the metadata. A process that has left cannot leave again.
    rooms.join("lobby", &a).metadata("two").await.unwrap();
    assert_eq!(lobby(&rooms), [member(&a, "two"), member(&b, "")]);
    rooms.leave("lobby", &b).await.unwrap();
    assert_eq!(lobby(&rooms), [member(&a, "two")]);
    let refused = WriteError::NotHolder { name: name("lobby"), process: b.clone() };
    assert_eq!(rooms.leave("lobby", &b).await, Err(refused));

    let refused = WriteError::NoProcess { process: some_process() };
    assert_eq!(rooms.join("lobby", some_process()).await, Err(refused));
    let bytes = (64 << 10) + 1;
    let max = 64 << 10;
    let refused = RequestError::TooLarge { what: "metadata".into(), bytes, max };
    assert_eq!(rooms.join("lobby", &b).metadata(vec![0; bytes]).await, Err(refused.into()));
    assert_eq!(lobby(&rooms), [member(&a, "two")]);
    assert_eq!(node.registry().count(), 0, "groups do not count as names");
}

/// Each member receives a published message once. Messages from one sender arrive in order. A
/// process that has ended is not in any group.
#[tokio::test(start_paused = true)]
async fn published_message_reaches_all_group_members() {
    let node = lone_node().await;
    let rooms = node.groups_named("rooms").unwrap();
    let (tell, mut told) = mpsc::unbounded_channel();
    let here = listener(&node, tell.clone()).await;
    let there = listener(&node, tell).await;
    let publish = async |group: &str, number: u64| {
        let sent = rooms.publish_at_most_once(group, &number).await.unwrap();
        assert_eq!(sent.unreachable, 0);
        (sent.nodes, sent.members)
    };
    assert_eq!(publish("lobby", 9).await, (0, 0));
    let refused = rooms.publish_at_most_once("lobby", &"x".repeat(3 << 20)).await.unwrap_err();
    assert!(matches!(refused, RequestError::TooLarge { max: 3_141_632, .. }), "{refused}");
    rooms.join("lobby", &here).await.unwrap();
    rooms.join("lobby", &there).await.unwrap();
    rooms.join("bar", &there).await.unwrap();

    for number in [1, 2] {
        assert_eq!(publish("lobby", number).await, (1, 2));
        node.handle::<Listener>(&here).tell(number + 10).send_at_most_once().await.unwrap();
    }
    assert_eq!(publish("bar", 0).await, (1, 1));
    let mut heard = Vec::new();
    for _ in 0..7 {
        heard.push(told.recv().await.unwrap());
    }
    let first = |number| heard.iter().position(|&n| n == number).unwrap();
    assert!(first(1) < first(11) && first(11) < first(12) && first(2) < first(12), "{heard:?}");
    heard.sort_unstable();
    assert_eq!(heard, [0, 1, 1, 2, 2, 11, 12]);

    pass(1).await;
    assert_eq!(lobby(&rooms), [member(&here, "")]);
    assert!(rooms.groups_of(&there).is_empty());
}

#[tokio::test(start_paused = true)]
async fn groups_are_equal_on_every_node() {
    let nodes: [Node; 3] = Rig::new().nodes(|_, node| node.groups("rooms")).await;
    let [a, b, c] = &nodes;
    let child = a.supervisor().start::<Counter>(()).await.unwrap();
    b.wait_converged().await.unwrap();
    b.groups_named("rooms").unwrap().join("lobby", &child).metadata("a child").await.unwrap();
    let mut counters = vec![child.clone()];
    for node in &nodes {
        let counter = node.spawn::<Counter>((), ()).await.unwrap();
        node.groups_named("rooms").unwrap().join("lobby", &counter).await.unwrap();
        counters.push(counter);
    }
    pass(1).await;
    assert!(nodes.iter().all(|node| node.groups_named("rooms").unwrap().count("lobby") == 4));
    assert!(
        lobby(&c.groups_named("rooms").unwrap())
            .contains(&member(&child.as_handle().process_id().unwrap(), "a child"))
    );

    let sent = c.groups_named("rooms").unwrap().publish_at_most_once("lobby", &7).await.unwrap();
    assert_eq!((sent.nodes, sent.members, sent.unreachable), (3, 4, 0));
    pass(1).await;
    for counter in counters {
        assert_eq!(counter.add(0).await, Ok(7));
    }
}
