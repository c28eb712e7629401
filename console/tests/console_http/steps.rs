//! The steps of a job, in the API and on the command line.

use ordu::store::MemoryStore;
use ordu::{Job, JobError, JobResult, Turn};
use ordu_console::model::{Entity, Steps};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::Cli;
use crate::cluster::{TIMEOUT, builder, started, wait_until};
use crate::rooms::operator_console;

/// More than the API lists by default.
const PHOTOS: usize = 120;

#[derive(Default, Serialize, Deserialize)]
struct Trip {
    seats: u32,
}

#[ordu::entity(kind = "trip")]
impl Trip {
    fn begin(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("travel", cx.handle().travel(), None);
    }

    #[ordu(job)]
    async fn travel(job: &Job<Self>) -> JobResult<()> {
        for photo in 0..PHOTOS {
            job.step(format!("photo {photo}"), |_| async move { JobResult::<_>::Ok(photo) })
                .await?;
        }
        let refusal = JobResult::<()>::Err(JobError::Final("no rooms".into()));
        assert!(job.step("hotel", |_| async { refusal }).await.is_err());
        job.entity::<Self>("bus").reserve().step("bus").await?;
        assert!(job.entity::<Self>("bus").upgrade().step("upgrade").await.is_err());
        job.entity::<Self>("ferry").reserve().step("ferry").await?;
        Ok(())
    }

    fn reserve(&mut self) -> u32 {
        self.seats += 1;
        self.seats
    }

    fn upgrade(&mut self) -> Result<(), String> {
        Err("sold out".into())
    }
}

#[tokio::test]
async fn last_steps_show_their_states_and_results_until_the_job_ends() {
    let node = started(builder("a").store(MemoryStore::new()).shards(2).entity::<Trip>(())).await;
    let http = operator_console(node.clone()).await;
    let cli = Cli { url: http.url.clone(), token: "" };
    cli.text("pause-calls trip ferry").await;
    node.entity::<Trip>("1").begin().timeout(TIMEOUT).await.unwrap();
    let job = async || http.get("api/entity?kind=trip&key=1").await.json::<Entity>().calls.pop();
    let route = format!("api/steps?kind=trip&key=1&id={}", job().await.unwrap().id);
    wait_until("the last step", async || http.get(&route).await.body.contains("ferry")).await;
    assert!(job().await.unwrap().has_steps);

    let Steps { steps, earlier, .. } = http.get(&route).await.json();
    assert_eq!((steps.len(), earlier), (100, PHOTOS + 4 - 100));
    let [bus, ferry] = ["bus", "ferry"].map(|key| json!({"kind": "trip", "key": key}));
    let mut last = http.get(&format!("{route}&last=5")).await.json::<Value>()["steps"].take();
    for step in last.as_array_mut().unwrap() {
        let key = step.as_object_mut().unwrap().remove("key").unwrap();
        assert_eq!(key.is_string(), step["receiver"].is_null(), "only a write needs no key");
    }
    assert_eq!(
        last,
        json!([
            {"name": "photo 119", "state": "done", "receiver": null, "result": 119},
            {"name": "hotel", "state": "failed", "receiver": null, "result": "no rooms"},
            {"name": "bus", "state": "done", "receiver": bus, "result": 1},
            {"name": "upgrade", "state": "failed", "receiver": bus, "result": "sold out"},
            {"name": "ferry", "state": "waiting", "receiver": ferry, "result": null},
        ])
    );
    assert_eq!(http.get(&format!("{route}&last=5000")).await.error(), "400 bad_request");

    let text = cli.text("entity trip 1").await;
    for part in ["job travel:", "waiting for trip ferry", "\"no rooms\"", "Earlier steps: 114"] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(cli.text("steps trip 1 travel").await.lines().count(), 1 + PHOTOS + 4);

    cli.text("resume-calls trip ferry").await;
    wait_until("the end of the job", async || http.get(&route).await.status == 404).await;
}
