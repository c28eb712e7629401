//! What a live document needs: values of one size limit, and commits that reach their subscribers.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ordu::collections::{Limit, PositionError};
use ordu::config::Role;
use ordu::{Blob, Log, LogSubscriber, Map, Node, Position, SubscribeError};
use ordu_shards::STORED_BYTES_MAX;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Rig, cluster, codes, pass, started};
use crate::rows::SECOND;

/// The longest bytes whose encoding is within the limit.
const LARGEST: usize = STORED_BYTES_MAX - 5;

#[derive(Default, Serialize, Deserialize)]
struct Document {
    text: String,
    edits: Log<Blob>,
    files: Map<u32, Blob>,
    /// Whether each user may still read.
    readers: BTreeMap<String, bool>,
}

#[ordu::entity(kind = "document")]
impl Document {
    fn edit(&mut self, edit: Blob) -> Position {
        self.edits.append(edit)
    }

    fn edit_and_compact(&mut self, edit: Blob) {
        self.edits.append(edit);
        self.compact();
    }

    fn compact(&mut self) {
        self.edits.keep_last(0);
    }

    fn close(&mut self, cx: &mut ordu::Turn<Self>) {
        cx.delete();
    }

    async fn render(&self) {
        sleep(3 * SECOND).await;
    }

    fn edits(&self) -> &Log<Blob> {
        &self.edits
    }

    fn edits_for(&self, user: String) -> Option<&Log<Blob>> {
        self.readers[&user].then_some(&self.edits)
    }

    fn set_readers(&mut self, readers: BTreeMap<String, bool>) {
        self.readers = readers;
    }

    fn write(&mut self, text: String) {
        self.text = text;
    }

    fn text(&self) -> String {
        self.text.clone()
    }

    async fn attach(&mut self, number: u32, file: Blob) {
        self.files.insert(number, file).await;
    }

    async fn page(&self, after: Position, bytes: usize) -> Vec<(Position, Blob)> {
        self.edits.read(after, Limit::bytes(bytes)).await.unwrap()
    }

    /// Returns the numbers in a page of the newest edits, and in one of the first files.
    async fn numbers(&self, entries: usize, bytes: usize) -> (Vec<u64>, Vec<u32>) {
        let limit = Limit::from(entries).with_bytes(bytes);
        let edits = self.edits.latest(limit).await.into_iter().map(|(at, _)| at.number());
        let files = self.files.range(..).take(limit).await.into_iter().map(|(number, _)| number);
        (edits.collect(), files.collect())
    }
}

fn bytes(length: usize) -> Blob {
    Vec::from_iter((0..=255).cycle().take(length)).into()
}

/// Returns a document, as a node sees it that is 25 ms away from its owner.
async fn remote_document() -> (Rig, [Node; 2], DocumentHandle) {
    let rig = Rig::new();
    let owner = started(rig.store_node("a").entity::<Document>(())).await;
    let client = started(rig.node("client").role(Role::Client).seeds(["a"])).await;
    rig.hub().delay(owner.id(), client.id(), SECOND / 40);
    rig.hub().delay(client.id(), owner.id(), SECOND / 40);
    let document = client.entity::<Document>("7");
    (rig, [owner, client], document)
}

async fn caught_up(mut edits: LogSubscriber<Blob>) -> LogSubscriber<Blob> {
    while let Ok(edit) = timeout(SECOND, edits.next()).await {
        edit.unwrap().unwrap();
    }
    edits
}

async fn next(edits: &mut LogSubscriber<Blob>) -> Result<Blob, SubscribeError> {
    let next = timeout(60 * SECOND, edits.next()).await.expect("something comes");
    next.expect("the stream goes on").map(|(_, edit)| edit)
}

#[tokio::test(start_paused = true)]
async fn largest_value_comes_and_goes_in_one_piece() {
    let (_rig, _nodes, document) = remote_document().await;
    let mut live = caught_up(document.edits()).await;
    let small = bytes(250_000);
    for edit in [&small, &bytes(LARGEST)] {
        document.edit(edit.clone()).await.unwrap();
        assert_eq!(next(&mut live).await.as_ref(), Ok(edit));
    }
    let mut stored = document.edits();
    assert_eq!([next(&mut stored).await, next(&mut stored).await], [Ok(small), Ok(bytes(LARGEST))]);
    assert!(document.edit(bytes(LARGEST + 1)).await.unwrap_err().is_permanent());
    assert!(document.edit(bytes(2 * LARGEST)).await.unwrap_err().is_permanent());

    let text = "x".repeat(STORED_BYTES_MAX - 300);
    document.write(text.clone()).await.unwrap();
    assert!(document.text().await == Ok(text));
    assert!(document.write("x".repeat(STORED_BYTES_MAX)).await.unwrap_err().is_permanent());
}

/// Together, they exceed both the queue of the session and the replies that may wait for it.
#[tokio::test(start_paused = true)]
async fn many_large_replies_wait_for_the_connection() {
    let (_rig, nodes, document) = remote_document().await;
    document.write("x".repeat(2_000_000)).await.unwrap();
    for text in join_all((0..30).map(|_| document.text().into_future())).await {
        assert_eq!(text.map(|text| text.len()), Ok(2_000_000));
    }
    assert_eq!(codes(&nodes[1]).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn page_ends_before_the_entry_that_exceeds_its_bytes() {
    let (_rig, _nodes, document) = remote_document().await;
    for (number, length) in (1..).zip([10, 300_000, 300_000, LARGEST, 300_000, 10]) {
        document.edit(bytes(length)).await.unwrap();
        document.attach(number, bytes(length)).await.unwrap();
    }
    let mut pages = Vec::new();
    let mut after = Position::START;
    while let page @ [.., (last, _)] = &document.page(after, 1_000_000).await.unwrap()[..] {
        pages.push(page.len());
        after = *last;
    }
    assert_eq!(pages, [3, 1, 2]);
    assert_eq!(document.numbers(9, 400_000).await, Ok((vec![5, 6], vec![1, 2])));
    assert_eq!(document.numbers(9, 0).await, Ok((vec![6], vec![1])));
    assert_eq!(document.numbers(1, 400_000).await, Ok((vec![6], vec![1])));
    assert_eq!(document.numbers(0, 400_000).await, Ok((vec![], vec![])));
}

#[tokio::test(start_paused = true)]
async fn texts_of_positions_sort_like_their_entries() {
    let (_rig, _nodes, document) = remote_document().await;
    let mut texts = vec![Position::START.to_string()];
    for _ in 0..101 {
        texts.push(document.edit(bytes(1)).await.unwrap().to_string());
    }
    assert!(texts.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn entry_arrives_with_the_reply_to_its_writer() {
    let (_rig, _nodes, document) = remote_document().await;
    let mut edits = caught_up(document.edits()).await;
    for length in 0..5 {
        let began = Instant::now();
        let (entry, reply) = tokio::join!(
            async { next(&mut edits).await.map(|edit| (edit, began.elapsed())) },
            async { document.edit(bytes(length)).await.map(|_| began.elapsed()) },
        );
        assert_eq!(entry, Ok((bytes(length), reply.unwrap())));
    }
}

#[tokio::test(start_paused = true)]
async fn entries_wait_for_no_later_turn_and_outlast_a_compaction() {
    let (_rig, _nodes, document) = remote_document().await;
    let mut edits = caught_up(document.edits()).await;
    let began = Instant::now();
    let read = async {
        for length in [1, 400_000, 3] {
            assert_eq!(next(&mut edits).await, Ok(bytes(length)));
        }
        assert!(began.elapsed() < SECOND);
    };
    let (first, second, third, ..) = tokio::join!(
        document.edit_and_compact(bytes(1)),
        document.edit(bytes(400_000)),
        document.edit(bytes(3)),
        document.compact(),
        document.render(),
        read,
    );
    first.and(second).and(third).unwrap();

    // The subscriber is busy for a moment, and then the log is quiet for a long time.
    document.edit_and_compact(bytes(1_000_000)).await.unwrap();
    document.edit_and_compact(bytes(5)).await.unwrap();
    pass(2).await;
    assert_eq!([next(&mut edits).await, next(&mut edits).await], [1_000_000, 5].map(bytes).map(Ok));
    for _ in 0..1_000 {
        document.edit_and_compact(bytes(6)).await.unwrap();
        assert_eq!(next(&mut edits).await, Ok(bytes(6)));
    }
}

#[tokio::test(start_paused = true)]
async fn any_subscriber_hears_of_a_deletion() {
    for entries in [0, 2] {
        let (_rig, _nodes, document) = remote_document().await;
        let mut early = caught_up(document.edits()).await;
        document.compact().await.unwrap();
        let mut subscribers =
            [caught_up(document.edits()).await, caught_up(document.edits()).await];
        assert!(timeout(SECOND, early.next()).await.is_err());
        for _ in 0..entries {
            document.edit(bytes(1)).await.unwrap();
        }
        assert_eq!(document.as_handle().delete().await, Ok(true));
        // This edit belongs to a new document under the same key.
        document.edit(bytes(7)).await.unwrap();
        assert_eq!(next(&mut document.edits()).await, Ok(bytes(7)));
        for edits in subscribers.iter_mut().chain([&mut early]) {
            for _ in 0..entries {
                assert_eq!(next(edits).await, Ok(bytes(1)));
            }
            assert_eq!(next(edits).await, Err(SubscribeError::Deleted));
            pass(100).await;
        }
    }
}

/// The subscriber's node hears of the entity only after it is gone.
#[tokio::test(start_paused = true)]
async fn short_life_shows_its_entry_and_its_deletion() {
    let (rig, _nodes, document) = remote_document().await;
    let mut edits = caught_up(document.edits()).await;
    // Both turns wait behind the commit of another entity, and so share the next one.
    rig.set_fault(ordu::store::Fault::Delay(SECOND / 10));
    let other = document.as_handle().node().entity::<Document>("8");
    tokio::spawn(other.compact().into_future());
    let (edit, close) = tokio::join!(biased; document.edit(bytes(1)), document.close());
    edit.and(close).unwrap();
    pass(5).await;
    assert_eq!(next(&mut edits).await, Ok(bytes(1)));
    assert_eq!(next(&mut edits).await, Err(SubscribeError::Deleted));
}

#[tokio::test(start_paused = true)]
async fn failover_hides_no_deletion_and_invents_none() {
    let rig = Rig::new();
    let nodes: [Node; 2] = cluster(|name| rig.store_node(name).entity::<Document>(())).await;
    let client = started(rig.node("client").role(Role::Client).seeds(["a", "b"])).await;
    let keys = ["kept", "deleted"];
    let mut subscribers = Vec::new();
    for key in keys {
        client.entity::<Document>(key).compact().await.unwrap();
        subscribers.push(caught_up(client.entity::<Document>(key).edits()).await);
    }
    let owner = client.admin().entities("document").locate("deleted").await.unwrap().node;
    let [owner, other] = if *nodes[0].id() == owner { [0, 1] } else { [1, 0] }.map(|at| &nodes[at]);
    rig.hub().delay_bulk(client.id(), other.id(), 20 * SECOND);
    owner.leave().await.unwrap();
    other.entity::<Document>("deleted").as_handle().delete().await.unwrap();
    for key in keys {
        other.entity::<Document>(key).edit(bytes(7)).await.unwrap();
    }
    rig.hub().heal();
    assert_eq!(next(&mut subscribers[0]).await, Ok(bytes(7)));
    assert_eq!(next(&mut subscribers[1]).await, Err(SubscribeError::Deleted));
}

#[tokio::test(start_paused = true)]
async fn subscriber_gets_nothing_once_its_method_withholds_the_log() {
    let (_rig, _nodes, document) = remote_document().await;
    let users = ["kept", "banned", "unknown"].map(str::to_owned);
    document.set_readers(users.clone().map(|user| (user, true)).into()).await.unwrap();
    document.edit(bytes(1)).await.unwrap();
    let subscribers = join_all(users.map(|user| caught_up(document.edits_for(user)))).await;
    let [mut kept, mut banned, mut unknown] = subscribers.try_into().unwrap();

    // The method panics for the last user, which must not fail this turn.
    document.set_readers([("kept".into(), true), ("banned".into(), false)].into()).await.unwrap();
    document.edit(bytes(2)).await.unwrap();
    assert_eq!(next(&mut kept).await, Ok(bytes(2)));
    assert_eq!(next(&mut banned).await, Err(PositionError::Unknown.into()));
    assert!(next(&mut unknown).await.unwrap_err().is_permanent());
}

#[tokio::test(start_paused = true)]
async fn subscribers_that_are_abandoned_during_a_read_delay_no_other() {
    let (_rig, _nodes, document) = remote_document().await;
    document.edit(bytes(1)).await.unwrap();
    let _follower = caught_up(document.edits()).await;
    let mut abandoned = Vec::from_iter((0..200).map(|_| document.edits()));
    for edits in &mut abandoned {
        timeout(SECOND / 100, edits.next()).await.unwrap_err();
    }
    assert_eq!(next(&mut document.edits()).await, Ok(bytes(1)));
    assert_eq!(next(&mut abandoned[199]).await, Ok(bytes(1)));
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_subscribers_connect_at_once_and_delay_no_writer() {
    let (_rig, _nodes, document) = remote_document().await;
    document.edit(bytes(1)).await.unwrap();
    let subscribe = |_| {
        let mut edits = document.edits();
        tokio::spawn(async move { [next(&mut edits).await, next(&mut edits).await] })
    };
    let subscribers = Vec::from_iter((0..10_000).map(subscribe));
    sleep(SECOND / 5).await;
    document.edit(bytes(2)).timeout(SECOND / 10).await.unwrap();
    for subscriber in subscribers {
        assert_eq!(subscriber.await.unwrap(), [Ok(bytes(1)), Ok(bytes(2))]);
    }
}
