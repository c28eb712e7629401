use std::time::Duration;

use ordu::{Context, Node};
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};

type Error = Box<dyn std::error::Error>;

/// An entity: its state is on disk.
#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: Vec<String>,
}

#[ordu::entity(kind = "cart")]
impl Cart {
    fn add(&mut self, item: String) -> Vec<String> {
        self.items.push(item);
        self.items.clone()
    }
}

/// A child: the cluster keeps it running, and its state is in memory.
#[derive(Default, Serialize, Deserialize)]
struct Printer {
    labels: u32,
}

#[ordu::child(kind = "printer")]
impl Printer {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        println!("printer here: {:?}", cx.start_reason());
    }

    fn print(&mut self, item: String) {
        self.labels += 1;
        println!("label {}: {item}", self.labels);
    }
}

async fn buy(item: String, cart: &CartHandle, printer: &PrinterHandle) -> Result<(), Error> {
    let items = cart.add(item.clone()).timeout(Duration::from_secs(30)).await?;
    printer.print(item).await?;
    println!("cart: {}", items.join(", "));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let args: Vec<String> = std::env::args().collect();
    let [_, name, port, other_ports @ ..] = args.as_slice() else {
        return Err("arguments: NAME PORT OTHER_PORTS...".into());
    };

    let node = Node::builder(name)
        .listen(([127, 0, 0, 1], port.parse()?))
        .seeds(other_ports.iter().map(|port| format!("127.0.0.1:{port}")))
        .store(Raft::new(format!("data/{name}")).replicas(["a", "b", "c"]))
        .entity::<Cart>(())
        .child::<Printer>(())
        .start()
        .await?;
    println!("waiting for the others");
    node.wait_ready().timeout(Duration::from_secs(600)).await?;

    let cart = node.entity::<Cart>("alice");
    let printer = node.supervisor().ensure::<Printer>("printer", ()).await?;
    println!("ready");

    // This loop blocks only the main thread. The node runs on tokio's worker threads.
    for line in std::io::stdin().lines() {
        if let Err(error) = buy(line?, &cart, &printer).await {
            println!("error: {error}");
        }
    }
    Ok(())
}
