//! An entity with all that a console shows.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::store::MemoryStore;
use ordu::{Job, JobOutcome, JobResult, Log, Map, Node, Turn};
use ordu_console::{AccessLevel, Console};
use serde::{Deserialize, Serialize};

use crate::cluster::{builder, serve, started};
use crate::http::Http;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Room {
    guest: String,
    /// JSON has no such keys, and JavaScript no such numbers.
    codes: BTreeMap<u64, Option<Option<f32>>>,
    diary: Log<String>,
    bar: Map<(String, u8), u32>,
}

#[ordu::entity(kind = "room")]
impl Room {
    pub(crate) fn book(&mut self, guest: String, cx: &mut Turn<Self>) {
        self.guest = guest;
        self.codes = [(1, Some(Some(0.1))), (u64::MAX, Some(None))].into();
        cx.set_periodic_timer("leave", DAY, cx.handle().leave());
    }

    #[ordu(expose)]
    pub(crate) fn guest(&self) -> String {
        self.guest.clone()
    }

    #[ordu(expose)]
    fn diary(&self) -> &Log<String> {
        &self.diary
    }

    pub(crate) fn private_diary(&self) -> &Log<String> {
        &self.diary
    }

    pub(crate) fn write(&mut self, text: String, times: usize) {
        self.diary.extend(vec![text; times]);
    }

    pub(crate) async fn stock(&mut self, drink: String) {
        self.bar.insert((drink, 2), 6).await;
    }

    pub(crate) fn order_cleaning(&mut self, cx: &mut Turn<Self>) {
        let job = cx.handle().clean("broom".into()).backoff(DAY, DAY);
        cx.start_job("clean", job, cx.handle().cleaned());
    }

    pub(crate) fn flood(&mut self, cx: &mut Turn<Self>) {
        cx.fail("the room is under water");
    }

    #[ordu(job)]
    async fn clean(tool: String, _job: &Job<Self>) -> JobResult<()> {
        if tool == "mop" { Ok(()) } else { Err(std::io::Error::other(format!("no {tool}")).into()) }
    }

    #[ordu(reply)]
    fn cleaned(&mut self, _outcome: JobOutcome<()>) {
        self.diary.append("clean".into());
    }

    fn leave(&mut self) {
        self.guest.clear();
    }
}

/// Starts the node `a` with rooms, and a console for an operator.
pub(crate) async fn hotel(store: &MemoryStore) -> (Node, Http) {
    let node = started(builder("a").store(store.clone()).shards(2).entity::<Room>(())).await;
    (node.clone(), operator_console(node).await)
}

pub(crate) async fn operator_console(node: Node) -> Http {
    let console = Console::new(node).without_token(AccessLevel::Operator);
    serve(console.allow_private_timers()).await
}
