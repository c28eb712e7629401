//! After a rollback, an entity keeps each new field with its own value, or discards the turn.

use std::assert_matches;
use std::time::Duration;

use ordu::Turn;
use ordu::error::RollbackCause;
use ordu::internal::store::{Commit, Due, Key, Manifest, Row, Shard};
use ordu::store::Store;
use serde::{Deserialize, Serialize};

use crate::harness::pass;
use crate::upgrades::pages::{Deploys, cause};

#[derive(Serialize, Deserialize)]
struct OldLine {
    sku: u64,
    count: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NewLine {
    sku: u64,
    count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gift: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct OldCart {
    lines: Vec<OldLine>,
    saved: Vec<OldLine>,
}

#[ordu::entity(kind = "cart")]
impl OldCart {
    fn double(&mut self, lines: usize) {
        self.lines.iter_mut().take(lines).for_each(|line| line.count *= 2);
    }

    fn save(&mut self) {
        self.saved.push(self.lines.remove(0));
    }

    fn check_out(&mut self, cx: &mut Turn<Self>) {
        let mut lines = std::mem::take(&mut self.lines);
        lines.iter_mut().for_each(|line| line.count += 1);
        cx.send(cx.entity::<Self>("order").put(lines));
        cx.delete();
    }

    fn postpone(&mut self, cx: &mut Turn<Self>) {
        let lines = std::mem::take(&mut self.lines);
        cx.set_timer("later", Duration::from_secs(1), cx.handle().put(lines));
    }

    fn put(&mut self, lines: Vec<OldLine>) {
        self.lines.extend(lines);
    }

    fn expire(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("order").double(0));
        cx.delete();
    }

    fn reverse(&mut self) {
        self.lines.reverse();
    }

    fn fetch(&mut self, from: String, cx: &mut Turn<Self>) {
        cx.ask(cx.entity::<Self>(from).take(), cx.handle().fetched());
    }

    fn park(&mut self, cx: &mut Turn<Self>) {
        cx.ask(cx.entity::<Self>("order").reverse(), cx.handle().unpark(self.take()));
    }

    #[ordu(reply)]
    fn unpark(&mut self, lines: Vec<OldLine>, _reply: ()) {
        self.put(lines);
    }

    fn take(&mut self) -> Vec<OldLine> {
        std::mem::take(&mut self.lines)
    }

    #[ordu(reply)]
    fn fetched(&mut self, lines: Vec<OldLine>) {
        self.put(lines);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewCart {
    lines: Vec<NewLine>,
    saved: Vec<NewLine>,
}

#[ordu::entity(kind = "cart")]
impl NewCart {
    fn add(&mut self, sku: u64) {
        self.lines.push(NewLine { sku, count: 1, gift: Some(sku) });
    }

    fn add_without_gift(&mut self, sku: u64) {
        self.lines.push(NewLine { sku, count: 1, gift: None });
    }

    fn take(&mut self) -> Vec<NewLine> {
        std::mem::take(&mut self.lines)
    }
}

#[tokio::test(start_paused = true)]
async fn turn_that_may_lose_a_new_field_is_discarded_and_reported() {
    let mut deploys = Deploys::new();
    let cart = deploys.next::<NewCart>().await.entity::<NewCart>("7");
    cart.add(1).await.unwrap();
    cart.add(2).await.unwrap();

    let node = deploys.next::<OldCart>().await;
    let cart = node.entity::<OldCart>("7");
    for call in [
        cart.double(1),
        cart.reverse(),
        cart.save(),
        cart.check_out(),
        cart.postpone(),
        cart.park(),
    ] {
        let cause = cause(call.await);
        assert_matches!(cause, RollbackCause::Misread { field, .. } if field == "lines.gift");
    }
    cart.put(vec![OldLine { sku: 9, count: 1 }]).await.unwrap();
    let problems = node.health().await.problems;
    let problem = problems.iter().find(|problem| problem.code() == "misread-data").unwrap();
    assert!(problem.to_string().contains("entity 7 of kind \"cart\" has rolled back"), "{problem}");

    let cart = deploys.next::<NewCart>().await.entity::<NewCart>("7");
    let line = |sku, count| NewLine { sku, count, gift: Some(sku) };
    assert_eq!(
        cart.take().await.unwrap(),
        [line(1, 1), line(2, 1), NewLine { gift: None, ..line(9, 1) }]
    );
    cart.add(3).await.unwrap();
    deploys.next::<OldCart>().await.entity::<OldCart>("7").expire().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn message_waits_if_its_reply_would_lose_a_new_field() {
    let mut deploys = Deploys::new();
    deploys.next::<NewCart>().await.entity::<NewCart>("7").add(1).await.unwrap();

    let node = deploys.next::<OldCart>().await;
    node.entity::<OldCart>("order").fetch("7".into()).await.unwrap();
    pass(5).await;
    let failed = node.admin().stuck_calls();
    assert!(matches!(&failed[..], [message] if message.cause.contains("gift")), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn skipped_field_lets_old_code_move_its_struct() {
    let mut deploys = Deploys::new();
    let cart = deploys.next::<NewCart>().await.entity::<NewCart>("7");
    cart.add_without_gift(1).await.unwrap();
    cart.add_without_gift(2).await.unwrap();

    let node = deploys.next::<OldCart>().await;
    node.entity::<OldCart>("7").save().await.unwrap();
    node.entity::<OldCart>("order").fetch("7".into()).await.unwrap();
    pass(5).await;

    let order = deploys.next::<NewCart>().await.entity::<NewCart>("order");
    assert_eq!(order.take().await.unwrap(), [NewLine { sku: 2, count: 1, gift: None }]);
}

#[derive(Default, Serialize, Deserialize)]
struct RenamedCart;

#[ordu::entity(kind = "basket")]
impl RenamedCart {}

/// A later release could write such a row. It must not hide the stranded calls of other kinds.
async fn add_due_row_that_is_no_call(store: &dyn Store) {
    let manifest = store.prepare(&Manifest { cluster: String::new(), shards: 1, id: 0 }).await;
    let shard = Shard::new("archive", 0, manifest.unwrap().shards);
    let epoch = store.open(std::slice::from_ref(&shard), 1).await.unwrap()[0];
    let id = shard.row_id(Key::from_parts(0, "7".into()), [0xfe].into());
    let row = Row { due: Some(Due { queue: 1, ..Due::default() }), ..Row::plain("?".into()) };
    let commit = Commit::new(shard, epoch, 1, vec![(id, Some(row))]);
    assert_eq!(store.commit(&[commit]).await, Ok(vec![true]));
}

#[tokio::test(start_paused = true)]
async fn health_names_a_timer_whose_method_or_kind_is_gone() {
    let mut deploys = Deploys::new();
    deploys.next::<OldCart>().await.entity::<OldCart>("7").postpone().await.unwrap();
    add_due_row_that_is_no_call(&deploys.store).await;
    let stuck = async |node: ordu::Node| {
        pass(70).await;
        let problems = node.health().await.problems;
        problems.iter().find(|problem| problem.code() == "calls-stuck").map(ToString::to_string)
    };
    assert!(stuck(deploys.next::<NewCart>().await).await.unwrap().contains("put"));
    let text = stuck(deploys.next::<RenamedCart>().await).await.unwrap();
    assert!(text.contains("cart") && text.contains("no member has this kind"), "{text}");
    assert_eq!(stuck(deploys.next::<OldCart>().await).await, None);
}
