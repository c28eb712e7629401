//! Collections as values in a state, and in the states of other releases.

use std::collections::BTreeMap;

use ordu::{Entity, Log, Node, Upgrade};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Team {
    channels: BTreeMap<String, Log<String>>,
}

#[ordu::entity(kind = "team")]
impl Team {
    fn post(&mut self, channel: String, message: String) {
        self.channels.entry(channel).or_default().append(message);
    }

    fn rename(&mut self, from: String, to: String) {
        let log = self.channels.remove(&from).unwrap();
        self.channels.insert(to, log);
    }

    fn channel(&self, name: String) -> Option<&Log<String>> {
        self.channels.get(&name)
    }
}

#[tokio::test(start_paused = true)]
async fn log_moves_within_its_state_and_its_rows_go_with_it() {
    let rig = Rig::new();
    let team = started(rig.store_node("a").entity::<Team>(())).await.entity::<Team>("7");
    let mut future = team.channel("c".into());
    team.post("a".into(), "moved".into()).await.unwrap();
    team.post("b".into(), "replaced".into()).await.unwrap();
    team.rename("a".into(), "b".into()).await.unwrap();
    assert_eq!(team.channel("b".into()).next().await.unwrap().unwrap().1, "moved");
    pass(1).await;
    assert!(rig.stores_text("moved").await && !rig.stores_text("replaced").await);

    let (entry, _) = tokio::join!(future.next(), team.post("c".into(), "new".into()));
    assert_eq!(entry.unwrap().unwrap().1, "new");
}

#[derive(Default, Serialize, Deserialize)]
struct Plain {
    lines: Vec<String>,
}

#[ordu::entity(kind = "diary")]
impl Plain {
    fn write(&mut self, line: String) {
        self.lines.push(line);
    }
}

/// The same version with a further field.
#[derive(Default, Serialize, Deserialize)]
struct Audited {
    lines: Vec<String>,
    #[serde(default)]
    audit: Log<String>,
}

#[ordu::entity(kind = "diary")]
impl Audited {
    async fn note(&mut self, line: String) -> Vec<String> {
        self.audit.append(line);
        self.audit.latest(9).await.into_iter().map(|(_, line)| line).collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Long {
    lines: Log<String>,
}

#[ordu::entity(kind = "diary", version = 2)]
impl Long {
    fn lines(&self) -> &Log<String> {
        &self.lines
    }
}

impl Upgrade for Long {
    type Previous = Plain;

    fn upgrade(previous: Plain) -> Self {
        Self { lines: previous.lines.into_iter().collect() }
    }

    fn downgrade(&self) -> Option<Plain> {
        None
    }
}

async fn next_release<E: Entity<Env = ()>>(rig: &Rig, old: &Node, name: &str) -> Node {
    old.leave().await.unwrap();
    started(rig.store_node(name).entity::<E>(())).await
}

#[tokio::test(start_paused = true)]
async fn old_code_keeps_the_rows_of_a_log_that_it_does_not_know() {
    let rig = Rig::new();
    let node = started(rig.store_node("a").entity::<Audited>(())).await;
    node.entity::<Audited>("7").note("first".into()).await.unwrap();

    let node = next_release::<Plain>(&rig, &node, "b").await;
    node.entity::<Plain>("7").write("line".into()).await.unwrap();
    pass(5).await;

    let node = next_release::<Audited>(&rig, &node, "c").await;
    assert_eq!(
        node.entity::<Audited>("7").note("second".into()).await.unwrap(),
        ["first", "second"]
    );
}

#[tokio::test(start_paused = true)]
async fn upgrade_turns_a_vector_into_a_log_with_lasting_positions() {
    let rig = Rig::new();
    let node = started(rig.store_node("a").entity::<Plain>(())).await;
    node.entity::<Plain>("7").write("old".into()).await.unwrap();

    let node = next_release::<Long>(&rig, &node, "b").await;
    let first = node.entity::<Long>("7").lines().next().await.unwrap().unwrap();
    assert_eq!(first.1, "old");
    let node = next_release::<Long>(&rig, &node, "c").await;
    assert_eq!(node.entity::<Long>("7").lines().next().await, Some(Ok(first)));
    assert_eq!(rig.rows().await.len(), 2);
}
