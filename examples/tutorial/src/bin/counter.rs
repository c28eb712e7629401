#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[ordu::entity(kind = "counter")]
impl Counter {
    fn increment(&mut self) -> u64 {
        self.0 += 1;
        self.0 // The new state is on disk before the caller gets this reply.
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = ordu_store_raft::Raft::new("data");
    // In place of `()`, you can pass what the methods need, such as an HTTP client.
    let node = ordu::Node::builder("a").store(store).entity::<Counter>(()).start().await?;
    node.wait_ready().await?;
    let visits = node.entity::<Counter>("visits");
    loop {
        println!("{}", visits.increment().await?);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}
