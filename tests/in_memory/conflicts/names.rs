//! What becomes of the states of children that register the same name during a partition.

use std::collections::BTreeSet;

use ordu::error::WriteError;
use ordu::test::Network;
use ordu::{Context, Node};
use serde::{Deserialize, Serialize};

use crate::harness::pass;
use ordu_tests::harness::telemetry::Log;

#[derive(Default, Serialize, Deserialize)]
struct Home {
    devices: BTreeSet<String>,
    starts: u32,
}

#[ordu::child(kind = "home")]
impl Home {
    /// Registers the devices again, and forgets those that another home has taken.
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), WriteError> {
        self.starts += 1;
        for device in std::mem::take(&mut self.devices) {
            match cx.node().registry().register(&*device, &cx.handle()).await {
                Err(WriteError::NameTaken { .. }) => (),
                result => _ = result.map(|_| self.devices.insert(device))?,
            }
        }
        Ok(())
    }

    async fn add(&mut self, device: String, cx: &mut Context<Self>) {
        cx.node().registry().register(&*device, &cx.handle()).await.unwrap();
        self.devices.insert(device);
    }

    fn show(&self) -> (String, u32) {
        (Vec::from_iter(self.devices.clone()).join(" "), self.starts)
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.devices.extend(other.devices);
    }
}

/// Creates a home on each side of a partition, adds the devices, and heals the partition.
async fn split_and_heal(homes: [Option<&str>; 2]) -> (Network, [Node; 2], [HomeHandle; 2]) {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Home>(())).await;
    network.partition(&[&a], &[&b]);
    pass(10).await;
    let mut handles = Vec::new();
    for (node, home, own) in [(&a, homes[0], "oven"), (&b, homes[1], "door")] {
        let home = match home {
            Some(name) => node.supervisor().ensure::<Home>(name, ()).pinned().await.unwrap(),
            None => node.supervisor().start::<Home>(()).pinned().await.unwrap(),
        };
        for device in [own, "phone", "watch"] {
            home.add(device.into()).await.unwrap();
        }
        handles.push(home);
        pass(2).await;
    }
    network.heal();
    pass(20).await;
    (network, [a, b], handles.try_into().unwrap())
}

#[tokio::test(start_paused = true)]
async fn named_child_that_loses_names_keeps_its_state_and_its_other_names() {
    let log = Log::capture();
    let (_network, nodes, [kitchen, garage]) =
        split_and_heal([Some("kitchen"), Some("garage")]).await;
    assert_eq!(kitchen.show().await, Ok(("oven phone watch".into(), 1)));
    assert_eq!(garage.show().await, Ok(("door".into(), 2)));
    for node in &nodes {
        for (device, home) in [("phone", &kitchen), ("watch", &kitchen), ("door", &garage)] {
            assert_eq!(node.registry().get::<Home>(device).show().await, home.show().await);
        }
    }
    assert_eq!(log.counts(r#"name="phone""#), [1]);
}

#[tokio::test(start_paused = true)]
async fn copies_of_one_child_merge_although_they_also_compete_for_names() {
    let log = Log::capture();
    let (_network, _nodes, homes) = split_and_heal([Some("kitchen"); 2]).await;
    for home in homes {
        assert_eq!(home.show().await, Ok(("door oven phone watch".into(), 1)));
    }
    assert!(!log.counts(r#"child="kitchen""#).is_empty());
}

#[tokio::test(start_paused = true)]
async fn child_without_a_name_of_its_own_merges_into_the_holder() {
    let (_network, _nodes, [first, second]) = split_and_heal([None; 2]).await;
    assert_eq!(first.show().await, Ok(("door oven phone watch".into(), 1)));
    assert_eq!(second.show().await, Ok((String::new(), 1)));
}
