//! The log names the entity and the job that a line concerns.

use ordu::test::Network;
use ordu::{Job, JobOutcome, JobResult, Turn};
use ordu_tests::harness::telemetry::Log;
use serde::{Deserialize, Serialize};

use crate::harness::pass;

#[derive(Default, Serialize, Deserialize)]
struct Mailer;

#[ordu::entity(kind = "mailer")]
impl Mailer {
    fn welcome(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("greeting", cx.handle().deliver(), cx.handle().delivered());
    }

    #[ordu(job)]
    async fn deliver(_job: &Job<Self>) -> JobResult<()> {
        Err(std::io::Error::other("no route").into())
    }

    #[ordu(reply)]
    fn delivered(&mut self, _outcome: JobOutcome<()>) {}
}

#[tokio::test(start_paused = true)]
async fn failed_attempt_has_kind_key_job_and_error() {
    let log = Log::capture();
    let store = ordu::store::MemoryStore::new();
    let [node] =
        Network::new().cluster(["a"], |node| node.store(store.clone()).entity::<Mailer>(())).await;
    node.entity::<Mailer>("ida").welcome().await.unwrap();
    pass(1).await;
    let line = r#"has failed kind="mailer" key=ida job="greeting" error="no route""#;
    assert!(!log.counts(line).is_empty());
}
