//! Copies in a real file.

use std::time::Duration;

use ordu::{Copies, Node};

use crate::cluster::started;

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Visits(u64);

#[ordu::process(kind = "visits", copies = Copies::BEFORE_EACH_REPLY)]
impl Visits {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test]
async fn answered_state_survives_the_end_of_all_nodes() {
    let file = std::env::temp_dir().join(format!("ordu-copies-{}", std::process::id()));
    for run in 1..=2 {
        let node = started(Node::builder("a").kind::<Visits>(()).copies_file(&file)).await;
        let visits = node.supervisor("default").ensure::<Visits>("7", ()).timeout(PATIENCE).await;
        assert_eq!(visits.unwrap().add().timeout(PATIENCE).await, Ok(run));
        node.abort().await;
    }
    std::fs::remove_file(file).unwrap();
}
