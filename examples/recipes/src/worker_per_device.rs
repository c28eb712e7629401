use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use ordu::{Context, Node};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

type BoxError = Box<dyn Error + Send + Sync>;

const SECOND: Duration = Duration::from_secs(1);
/// A real service would read this list from its configuration or its database.
const DEVICES: [&str; 3] = ["attic", "garage", "kitchen"];

#[async_trait]
trait Meters: Send + Sync {
    /// Returns the device's meter reading in kilowatt-hours, which never decreases.
    async fn read(&self, device: &str) -> Result<u64, BoxError>;
}

#[derive(Serialize, Deserialize)]
struct Poller {
    device: String,
    reading: Option<u64>,
}

#[ordu::child(kind = "poller", env = Box<dyn Meters>)]
impl Poller {
    fn new(device: String) -> Self {
        Self { device, reading: None }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(2 * SECOND, cx.handle().poll());
    }

    /// If the device does not respond, the poller keeps the last reading.
    async fn poll(&mut self, cx: &mut Context<Self>) {
        if let Ok(Ok(reading)) = timeout(SECOND, cx.env().read(&self.device)).await {
            self.reading = Some(reading);
        }
    }

    fn reading(&self) -> Option<u64> {
        self.reading
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.reading = self.reading.max(other.reading);
    }
}

/// Every node calls this at startup.
async fn ensure_pollers(node: &Node) -> Result<(), Box<dyn Error>> {
    for device in DEVICES {
        node.supervisor().ensure::<Poller>(device, device.into()).keep_trying().await?;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = |name| Node::builder(name).child::<Poller>(Box::new(DemoMeters));
    let a = builder("a").start().await?;
    let b = builder("b").seeds([a.local_addr()]).start().await?;
    b.wait_converged().await?;
    ensure_pollers(&a).await?;
    ensure_pollers(&b).await?;
    print_readings(&b).await;

    println!("node a crashes");
    a.abort().await;
    print_readings(&b).await;
    Ok(())
}

async fn print_readings(node: &Node) {
    for device in DEVICES {
        let poller = node.supervisor().get::<Poller>(device);
        loop {
            if let Ok(Some(reading)) = poller.reading().await
                && let Some(process) = poller.as_handle().process_id()
            {
                println!("node {} polls the {device}: {reading} kWh", process.node());
                break;
            }
            sleep(SECOND / 10).await;
        }
    }
}

/// Stands in for the protocol of your devices.
struct DemoMeters;

#[async_trait]
impl Meters for DemoMeters {
    async fn read(&self, device: &str) -> Result<u64, BoxError> {
        Ok(100 * device.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ordu_sim::{Fake, Simulation, equal, eventually};

    use super::*;

    #[derive(Clone, Default, PartialEq)]
    struct House(BTreeMap<&'static str, u64>);

    impl House {
        fn consume(&mut self, device: &'static str) {
            *self.0.entry(device).or_default() += 1;
        }

        fn read(&self, device: &str) -> u64 {
            self.0.get(device).copied().unwrap_or(0)
        }
    }

    #[async_trait]
    impl Meters for Fake<House> {
        async fn read(&self, device: &str) -> Result<u64, BoxError> {
            let device = device.to_owned();
            Ok(self.call(format!("read {device}"), move |house| house.read(&device)).await?)
        }
    }

    #[test]
    fn each_device_ends_with_one_poller_that_is_up_to_date() {
        Simulation::new(3)
            .child::<Poller>(|testbed| Box::new(testbed.fake::<House>()))
            .on_start(async |client| ensure_pollers(client.node()).await)
            .client(SECOND, async |client| {
                let device = DEVICES[client.below(3) as usize];
                client.fake::<House>().call("consume", |house| house.consume(device)).await?;
                client.node().supervisor().get::<Poller>(device).reading().await?;
                Ok(())
            })
            .expect(eventually("each poller is up to date", |moment| {
                DEVICES.iter().try_for_each(|device| {
                    // This fails unless exactly one process runs the child.
                    let poller = moment.child::<Poller>(device)?;
                    equal(poller.reading, Some(moment.fake::<House>().read(device)))
                })
            }))
            .duration(40 * SECOND)
            .seeds(16)
            .run();
    }
}
