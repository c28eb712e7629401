//! Exclusive children, when their holders and voters fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use ordu::admin::ChangeVotersError;
use ordu::config::{VoterFile, VoterStorage, Voters};
use ordu::placement::Rebalance;
use ordu::{Context, Event, Node, NodeBuilder, ProcessId, SupervisorConfig};
use tempfile::{TempDir, tempdir};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::harness::{Rig, cluster, node_id, pass, started};

/// The process of a child, and its fencing token.
type Holder = (ProcessId, u64);

/// A file for a voter. Virtual time stands still during a blocking task, and so waits for the disk.
struct Disk(VoterFile);

#[async_trait]
impl VoterStorage for Disk {
    async fn load(&self) -> io::Result<Option<Vec<u8>>> {
        let file = self.0.clone();
        spawn_blocking(move || Handle::current().block_on(file.load())).await?
    }

    async fn save(&self, record: &[u8]) -> io::Result<()> {
        let file = self.0.clone();
        let record = record.to_vec();
        spawn_blocking(move || Handle::current().block_on(file.save(&record))).await?
    }
}

/// Each poll of a child, in order.
type Polls = Arc<Mutex<Vec<(u32, Holder)>>>;

#[ordu::child(env = Polls)]
async fn ledger(child: u32, cx: Context<Self>) {
    let holder = (cx.process_id().clone(), cx.fencing_token().unwrap().as_u64());
    loop {
        cx.env().lock().unwrap().push((child, holder.clone()));
        cx.sleep(Duration::from_millis(50)).await;
    }
}

struct Bank {
    rig: Rig,
    voters: &'static [&'static str],
    disks: TempDir,
    polls: Polls,
}

impl Bank {
    fn new(voters: &'static [&'static str]) -> Self {
        Self { rig: Rig::new(), voters, disks: tempdir().unwrap(), polls: Arc::default() }
    }

    fn node(&self, name: &str) -> NodeBuilder {
        let voters = Voters::new(self.voters.iter().copied().map(node_id));
        self.rig
            .node(name)
            .child::<ledger>(Arc::clone(&self.polls))
            .voters(voters)
            .voter_storage(Disk(VoterFile::new(self.disks.path().join(name))))
            .supervisor(SupervisorConfig::exclusive("pay"))
            .rebalance(Rebalance::Passive)
    }

    async fn start<const N: usize>(&self, children: u32) -> [Node; N] {
        let nodes: [Node; N] = cluster(|name| self.node(name)).await;
        pass(10).await;
        for child in 0..children {
            nodes[0].supervisor_named("pay").unwrap().start::<ledger>(child).await.unwrap();
        }
        nodes
    }

    /// Returns the children that run after `seconds`. Checks that each process so far has had a
    /// higher token than the one before it, which has not run since.
    async fn holders_after(&self, seconds: u64) -> BTreeMap<u32, Holder> {
        pass(seconds).await;
        let seen = self.polls.lock().unwrap().len();
        pass(1).await;
        let (polls, mut last) = (self.polls.lock().unwrap(), BTreeMap::new());
        for (child, holder) in &*polls {
            let before = last.insert(child, holder).unwrap_or(holder);
            assert!(before == holder || before.1 < holder.1, "{before:?}, then {holder:?}");
        }
        polls[seen..].iter().cloned().collect()
    }

    /// Returns the node that runs the only child after `seconds`.
    async fn holder_after<'a>(&self, seconds: u64, nodes: &'a [Node]) -> &'a Node {
        let holders = self.holders_after(seconds).await;
        nodes.iter().find(|node| node.id() == holders[&0].0.node()).unwrap()
    }
}

/// The holder receives no notice that its lease has expired, so it relies on its own clock.
#[tokio::test(start_paused = true)]
async fn partitioned_or_stopped_holder_is_replaced() {
    let bank = Bank::new(&["a", "b", "c"]);
    let nodes: [Node; 3] = bank.start(1).await;
    let mut holder = bank.holder_after(0, &nodes).await;
    for _ in 0..3 {
        let old = holder.id();
        let mut events = holder.events();
        nodes.iter().for_each(|peer| bank.rig.hub().cut(old, peer.id()));
        assert_ne!(bank.holder_after(20, &nodes).await.id(), old);
        let mut events = std::iter::from_fn(|| events.next().now_or_never().flatten());
        assert!(events.any(|event| matches!(event, Ok(Event::LeaseExpired(_)))));
        bank.rig.hub().heal();
        holder = bank.holder_after(20, &nodes).await;
    }
    holder.abort().await;
    assert_ne!(bank.holder_after(20, &nodes).await.id(), holder.id());
}

/// The next holder does not wait for the expiry of a released lease.
#[tokio::test(start_paused = true)]
async fn leaving_holder_releases_its_lease() {
    let bank = Bank::new(&["a", "b", "c"]);
    let nodes: [Node; 3] = bank.start(0).await;
    nodes[0]
        .supervisor_named("pay")
        .unwrap()
        .start::<ledger>(0)
        .grace(Duration::from_secs(1))
        .await
        .unwrap();
    let holder = bank.holder_after(0, &nodes).await;
    let (left, next) = tokio::join!(holder.leave().into_future(), bank.holder_after(2, &nodes));
    assert!(left.is_ok() && next.id() != holder.id(), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn children_stop_until_majority_returns() {
    let bank = Bank::new(&["a", "b", "c"]);
    let [_a, b, c] = bank.start(6).await;
    tokio::join!(b.abort(), c.abort());
    assert_eq!(bank.holders_after(10).await, BTreeMap::new());
    let polls = bank.polls.lock().unwrap().len();
    pass(30).await;
    assert_eq!(bank.polls.lock().unwrap().len(), polls);

    // One restarted voter restores the majority, although it has lost its earlier promises.
    started(bank.node("b").seeds(["a"])).await;
    assert_eq!(bank.holders_after(20).await.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn lost_voter_can_be_replaced() {
    let bank = Bank::new(&["a", "b", "c"]);
    let [a, b, c, d] = bank.start(4).await;
    c.abort().await;
    assert_eq!(bank.holders_after(20).await.len(), 4);
    let added = a.admin().add_voter(d.id()).await.unwrap();
    assert_eq!((added.epoch, added.nodes.len()), (2, 4));
    let removed = d.admin().remove_voter(c.id()).await.unwrap();
    assert!(removed.nodes.iter().eq([a.id(), b.id(), d.id()]));

    // The new voter counts: two of three voters remain when another one stops.
    a.abort().await;
    assert_eq!(bank.holders_after(30).await.len(), 4);

    // The node is configured with the first voter set, and reads the current one from its store.
    let a = started(bank.node("a").seeds(["b"])).await;
    for node in [&a, &b] {
        assert_eq!(node.admin().remove_voter(c.id()).await.unwrap(), removed);
    }
    assert_eq!(b.supervisor_named("pay").unwrap().quorum().await.unwrap().voter_set, Some(removed));
}

/// Both ends of the link still reach a majority.
#[tokio::test(start_paused = true)]
async fn broken_link_restarts_no_children() {
    async fn check<const N: usize>() {
        let bank = Bank::new(&["a", "b", "c", "d", "e"][..N]);
        let nodes: [Node; N] = bank.start(24).await;
        let before = bank.holders_after(0).await;
        assert_eq!(before.len(), 24);
        bank.rig.hub().cut(nodes[0].id(), nodes[1].id());
        assert_eq!(bank.holders_after(25).await, before);
        bank.rig.hub().heal();
        assert_eq!(bank.holders_after(10).await, before);
    }
    check::<3>().await;
    check::<5>().await;
}

#[tokio::test(start_paused = true)]
async fn removal_of_a_misspelt_voter_is_refused() {
    let bank = Bank::new(&["a", "b", "c"]);
    let [a, _, _] = bank.start(0).await;
    let node = node_id("C");
    let voters = ["a", "b", "c"].map(node_id).to_vec();
    let removal = a.admin().remove_voter(&node).await;
    assert_eq!(removal, Err(ChangeVotersError::NotVoter { node, voters }));
}
