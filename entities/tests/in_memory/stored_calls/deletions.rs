//! Work that was stored before a deletion does not bring the entity back.

use ordu::error::NotRunCause;
use ordu::{EntityError, Node, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};
use crate::stored_calls::{HOUR, SECOND, usual_rig};

const HOME: &str = "1 Example Street";

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    places: Vec<String>,
    next_page: u64,
}

#[ordu::entity(kind = "customer")]
impl Customer {
    async fn seen_at(&mut self, place: String, cx: &mut Turn<Self>) -> Result<(), String> {
        cx.sleep(SECOND / 20).await;
        if place.is_empty() {
            return Err("the place is empty".into());
        }
        self.places.push(place);
        Ok(())
    }

    fn report_ann(&mut self, times: usize, cx: &mut Turn<Self>) {
        for _ in 0..times {
            cx.send(cx.entity::<Self>("ann").seen_at(HOME.into()));
        }
    }

    async fn import(&mut self, page: u64, cx: &mut Turn<Self>) {
        cx.sleep(SECOND / 20).await;
        self.next_page = page + 1;
        cx.send(cx.handle().import(self.next_page));
    }

    fn plan_visits(&mut self, place: String, cx: &mut Turn<Self>) {
        cx.send(cx.handle().seen_at(place.clone()));
        cx.set_periodic_timer("soon", SECOND, cx.handle().seen_at(place.clone()));
        cx.set_timer("late", HOUR, cx.handle().seen_at(place));
    }

    fn close(&mut self, cx: &mut Turn<Self>) {
        cx.delete();
    }

    fn places(&self) -> Vec<String> {
        self.places.clone()
    }
}

async fn ann() -> (Rig, Node, CustomerHandle) {
    let rig = usual_rig();
    let node = started(rig.store_node("a").entity::<Customer>(())).await;
    let ann = node.entity::<Customer>("ann");
    ann.seen_at(HOME.into()).await.unwrap().unwrap();
    (rig, node, ann)
}

async fn delete_for_good(rig: &Rig, customer: &CustomerHandle) {
    assert_eq!(customer.as_handle().delete().await, Ok(true));
    pass(90).await;
    assert_eq!(customer.as_handle().exists().await, Ok(false));
    assert!(!rig.stores_text(HOME).await);
    // The ids of sends from outside stay for about ten minutes, to recognize retries.
    pass(660).await;
    assert_eq!(rig.rows_besides_records().await, 0);
}

/// Tries a deletion, and returns the id of the message that blocks it, and the reason.
async fn blocker(customer: &CustomerHandle) -> (String, String) {
    let result = customer.as_handle().delete().await;
    let Err(EntityError::NotRun(NotRunCause::DeletionBlocked { id, reason })) = result else {
        panic!("the deletion is not blocked: {result:?}");
    };
    (id, reason)
}

#[tokio::test(start_paused = true)]
async fn deletion_follows_the_earlier_messages_of_all_senders() {
    let (rig, node, ann) = ann().await;
    for _ in 0..20 {
        ann.seen_at(HOME.into()).send().await.unwrap();
    }
    for sender in ["bob", "eve"] {
        node.entity::<Customer>(sender).report_ann(10).await.unwrap();
    }
    delete_for_good(&rig, &ann).await;
}

#[tokio::test(start_paused = true)]
async fn deletion_ends_timers_and_an_endless_chain_of_own_messages() {
    let (rig, _node, ann) = ann().await;
    ann.plan_visits(HOME.into()).await.unwrap();
    ann.import(0).await.unwrap();
    delete_for_good(&rig, &ann).await;
}

#[tokio::test(start_paused = true)]
async fn own_failing_calls_do_not_block_a_deletion_and_vanish_from_health() {
    let (rig, node, ann) = ann().await;
    ann.plan_visits(String::new()).await.unwrap();
    pass(5).await;
    assert_eq!(node.admin().stuck_calls().len(), 2);
    delete_for_good(&rig, &ann).await;
    assert_eq!(node.admin().stuck_calls(), []);
}

#[tokio::test(start_paused = true)]
async fn deletion_by_a_turn_keeps_only_the_messages_of_other_senders() {
    let (_rig, node, ann) = ann().await;
    node.admin().pause_calls().await.unwrap();
    ann.plan_visits(HOME.into()).await.unwrap();
    ann.seen_at("the market".into()).send().await.unwrap();
    ann.close().await.unwrap();
    node.admin().resume_calls().await.unwrap();
    pass(10).await;
    assert_eq!(ann.places().await.unwrap(), ["the market"]);
}

#[tokio::test(start_paused = true)]
async fn failing_message_blocks_a_deletion_until_it_is_discarded() {
    let (rig, node, ann) = ann().await;
    ann.seen_at(String::new()).send().await.unwrap();
    ann.seen_at(HOME.into()).send().await.unwrap();
    let (id, reason) = blocker(&ann).await;
    assert!(reason.contains("`seen_at`") && reason.contains("the place is empty"), "{reason}");
    assert_eq!(node.admin().entities("customer").discard_call("ann", &id).await, Ok(true));
    pass(5).await;
    assert_eq!(ann.places().await.unwrap(), [HOME; 2]);
    delete_for_good(&rig, &ann).await;
}

#[tokio::test(start_paused = true)]
async fn paused_message_blocks_a_deletion() {
    let (rig, node, ann) = ann().await;
    let admin = node.admin().entities("customer");
    admin.pause("ann").await.unwrap();
    ann.seen_at(HOME.into()).send().await.unwrap();
    let (id, reason) = blocker(&ann).await;
    assert_eq!(id, admin.read("ann").await.unwrap().calls[0].id);
    assert!(reason.contains("paused"), "{reason}");
    admin.resume("ann").await.unwrap();
    delete_for_good(&rig, &ann).await;
}

#[tokio::test(start_paused = true)]
async fn deletion_behind_a_long_backlog_is_refused_and_never_runs() {
    let (_rig, node, ann) = ann().await;
    node.entity::<Customer>("bob").report_ann(200).await.unwrap();
    blocker(&ann).await;
    pass(30).await;
    assert_eq!(ann.places().await.unwrap().len(), 201);
}
