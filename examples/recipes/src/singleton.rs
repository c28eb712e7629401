use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use ordu::{Context, FencingToken, Node, SupervisorConfig};
use tokio::time::{sleep, timeout};

type BoxError = Box<dyn Error + Send + Sync>;

const SECOND: Duration = Duration::from_secs(1);

/// Each request fails if the database has seen a higher token.
#[async_trait]
trait Database: Send + Sync {
    async fn last_number(&self, token: FencingToken) -> Result<u64, BoxError>;
    async fn insert(&self, token: FencingToken, invoice: Invoice) -> Result<(), BoxError>;
}

#[derive(Clone, PartialEq)]
struct Invoice {
    number: u64,
    node: String,
}

#[derive(Default)]
struct Billing {
    last_number: Option<u64>,
}

#[ordu::child(kind = "billing", env = Arc<dyn Database>, stateless)]
impl Billing {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(SECOND, cx.handle().bill());
    }

    async fn bill(&mut self, cx: &mut Context<Self>) {
        if let Err(error) = self.write_invoice(cx).await {
            // The write may still be in flight. Restart, so that a higher token fences it off.
            cx.fail(error.to_string());
        }
    }
}

impl Billing {
    async fn write_invoice(&mut self, cx: &Context<Self>) -> Result<(), BoxError> {
        let token = cx.fencing_token().expect("the supervisor is exclusive");
        let last_number = match self.last_number {
            Some(number) => number,
            None => timeout(2 * SECOND, cx.env().last_number(token)).await??,
        };
        let invoice = Invoice { number: last_number + 1, node: cx.node().id().to_string() };
        timeout(2 * SECOND, cx.env().insert(token, invoice)).await??;
        self.last_number = Some(last_number + 1);
        Ok(())
    }
}

/// Every node calls this at startup.
async fn ensure_billing(node: &Node) -> Result<(), Box<dyn Error>> {
    let workers = node.supervisor_named("workers")?;
    workers.ensure::<Billing>("billing", ()).keep_trying().await?;
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let database = Arc::new(Mutex::new(Tables::default()));
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let builder = Node::builder(name)
            .seeds(nodes.iter().map(Node::local_addr))
            .voters(["a", "b", "c"])
            .supervisor(SupervisorConfig::exclusive("workers"))
            .child::<Billing>(database.clone());
        nodes.push(builder.start().await?);
    }
    for node in &nodes {
        ensure_billing(node).await?;
    }

    let read = |index: usize| database.lock().expect("no panic").invoices.get(index).cloned();
    for index in 0..4 {
        let invoice = loop {
            match read(index) {
                Some(invoice) => break invoice,
                None => sleep(SECOND / 10).await,
            }
        };
        println!("node {} writes invoice {}", invoice.node, invoice.number);
        if invoice.number == 2 {
            println!("node {} crashes", invoice.node);
            let writer = nodes.iter().find(|node| node.id().as_str() == invoice.node);
            writer.expect("a node has written it").abort().await;
        }
    }
    Ok(())
}

/// Stands in for your database.
#[derive(Clone, Default, PartialEq)]
struct Tables {
    highest_token: u64,
    invoices: Vec<Invoice>,
}

impl Tables {
    fn fence(&mut self, token: FencingToken) -> Result<(), BoxError> {
        if token.as_u64() < self.highest_token {
            return Err("a newer worker has taken over".into());
        }
        self.highest_token = token.as_u64();
        Ok(())
    }

    fn last_number(&mut self, token: FencingToken) -> Result<u64, BoxError> {
        self.fence(token)?;
        Ok(self.invoices.last().map_or(0, |invoice| invoice.number))
    }

    fn insert(&mut self, token: FencingToken, invoice: Invoice) -> Result<(), BoxError> {
        self.fence(token)?;
        self.invoices.push(invoice);
        Ok(())
    }
}

#[async_trait]
impl Database for Mutex<Tables> {
    async fn last_number(&self, token: FencingToken) -> Result<u64, BoxError> {
        self.lock().expect("no panic").last_number(token)
    }

    async fn insert(&self, token: FencingToken, invoice: Invoice) -> Result<(), BoxError> {
        self.lock().expect("no panic").insert(token, invoice)
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{Fake, Simulation, always, at_most_one, equal};

    use super::*;

    #[async_trait]
    impl Database for Fake<Tables> {
        async fn last_number(&self, token: FencingToken) -> Result<u64, BoxError> {
            self.call("read the last number", move |tables| tables.last_number(token)).await?
        }

        async fn insert(&self, token: FencingToken, invoice: Invoice) -> Result<(), BoxError> {
            let what = format!("insert invoice {}", invoice.number);
            self.call(what, move |tables| tables.insert(token, invoice)).await?
        }
    }

    #[test]
    fn invoice_numbers_have_no_gap_and_no_duplicate() {
        Simulation::new(3)
            .configure(|node| node.voters(["n1", "n2", "n3"]))
            .configure(|node| node.supervisor(SupervisorConfig::exclusive("workers")))
            .child::<Billing>(|testbed| Arc::new(testbed.fake::<Tables>()))
            .on_start(async |client| ensure_billing(client.node()).await)
            .client(2 * SECOND, async |client| {
                let workers = client.node().supervisor_named("workers")?;
                Ok(workers.get::<Billing>("billing").bill().await?)
            })
            .expect(at_most_one())
            .expect(always("the numbers count up", |moment| {
                let mut invoices = (1..).zip(moment.fake::<Tables>().invoices);
                invoices.try_for_each(|(expected, invoice)| equal(invoice.number, expected))
            }))
            // Once the faults have ended, the cluster must write more invoices.
            .finally(async |clients| {
                let count = || clients[0].fake::<Tables>().state().invoices.len();
                let goal = count() + 5;
                while count() < goal {
                    sleep(SECOND).await;
                }
                Ok(())
            })
            .duration(45 * SECOND)
            .seeds(16)
            .run();
    }
}
