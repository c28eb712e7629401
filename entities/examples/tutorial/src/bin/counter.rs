/// An entity: each change is on disk before the caller gets its reply.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[ordu::entity(kind = "counter")]
impl Counter {
    fn increment(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// A child: if it fails, or its node does, the cluster restarts it.
#[ordu::child]
async fn ticker(cx: ordu::Context) -> Result<(), ordu::EntityError> {
    let counter = cx.node().entity::<Counter>("ticks");
    loop {
        let count = counter.increment().await?;
        println!("{count}");
        cx.sleep(std::time::Duration::from_secs(1)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = ordu::Node::builder("a").store(ordu_store_raft::Raft::new("data"));
    let node = builder.entity::<Counter>(()).child::<ticker>(()).start().await?;
    node.supervisor().ensure::<ticker>("my-ticker", ()).await?;
    std::future::pending().await
}
