//! Runs a pool of workers, of which each node has an even share.
//!
//! The default placement, a hash ring, is even only for hundreds of children. With nine workers on
//! three nodes, it often gives one node five, and another one none. So number the workers, and give
//! each its number as `Placement::even`. The shares then differ by at most one worker, and a change
//! of the size moves none. A node with twice the `weight` gets twice the share.
//!
//! `cargo run -p recipes -- pool` prints:
//!
//! ```text
//! 6 workers: [3, 3]
//! 10 workers: [5, 5]
//! 4 workers: [2, 2]
//! ```
//!
//! On bad days:
//!
//! * **The cluster starts.** The first node runs all workers. Ten seconds after the last node has
//!   joined, the pool is even.
//! * **A node leaves, joins or crashes.** The pool is even again ten seconds later. That moves more
//!   workers than a hash ring would, each with its state.
//! * **A deploy changes the size.** The node that has started last decides. If an old node restarts
//!   in the middle, the next new one corrects the size again.
//! * **The network is partitioned.** Each side runs the whole pool. To prevent that, use an
//!   exclusive supervisor, as `singleton.rs` does.

use std::collections::BTreeMap;
use std::error::Error;

use ordu::placement::Placement;
use ordu::{Node, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Worker {
    jobs: u64,
}

#[ordu::child(kind = "worker")]
impl Worker {
    fn work(&mut self) -> u64 {
        self.jobs += 1;
        self.jobs
    }
}

fn worker_name(number: u32) -> String {
    format!("worker/{number}")
}

/// Every node calls this at startup, with the size from its configuration.
async fn resize_pool(node: &Node, size: u32) -> Result<(), Box<dyn Error>> {
    let supervisor = node.supervisor();
    for number in 0..size {
        let worker = supervisor.ensure::<Worker>(worker_name(number), ());
        // If a worker is an `async fn`, add `.movable()`, because rebalancing leaves functions
        // where they are by default.
        worker.placement(Placement::even(number)).keep_trying().await?;
    }
    let surplus = (size..).map_while(|number| supervisor.lookup(worker_name(number)));
    // The last one goes first, so that a node that crashes here leaves no hole in the numbers.
    for worker in Vec::from_iter(surplus).into_iter().rev() {
        match supervisor.child(worker.id).terminate().await {
            // Another node can be quicker.
            Ok(_) | Err(ordu::error::ChildError::Unknown { .. }) => (),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Gives each worker a job, and counts the workers of each node.
async fn use_pool(node: &Node, size: u32) -> Result<BTreeMap<NodeId, u32>, Box<dyn Error>> {
    let mut shares = BTreeMap::new();
    for number in 0..size {
        let worker = node.supervisor().get::<Worker>(worker_name(number));
        worker.work().await?;
        let process = worker.as_handle().process_id().ok_or("the worker is moving")?;
        *shares.entry(process.node().clone()).or_default() += 1;
    }
    Ok(shares)
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = |name| Node::builder(name).child::<Worker>(());
    let a = builder("a").start().await?;
    let b = builder("b").seeds([a.local_addr()]).start().await?;
    b.wait_converged().await?;
    for size in [6, 10, 4] {
        resize_pool(&a, size).await?;
        println!("{size} workers: {:?}", Vec::from_iter(use_pool(&a, size).await?.values()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ordu::test::Network;

    use super::*;

    async fn boot(
        network: &Network,
        name: &str,
        seeds: &[Node],
        size: u32,
    ) -> Result<Node, Box<dyn Error>> {
        let builder = network.node(name).seeds(seeds.iter().map(Node::local_addr));
        let node = builder.child::<Worker>(()).start().await?;
        resize_pool(&node, size).await?;
        Ok(node)
    }

    /// Waits for the rebalancing, and returns the shares in ascending order.
    async fn shares(node: &Node, size: u32) -> Result<Vec<u32>, Box<dyn Error>> {
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(node.supervisor().count(), size as usize);
        let mut shares = Vec::from_iter(use_pool(node, size).await?.into_values());
        shares.sort();
        Ok(shares)
    }

    /// To see this test fail, remove `.placement(..)` from `resize_pool`.
    #[tokio::test(start_paused = true)]
    async fn pool_stays_even() -> Result<(), Box<dyn Error>> {
        let network = Network::new();
        let mut nodes = Vec::new();
        // In a cold start, the first node runs all workers at first.
        for name in ["a", "b", "c"] {
            nodes.push(boot(&network, name, &nodes, 9).await?);
        }
        assert_eq!(shares(&nodes[0], 9).await?, [3, 3, 3]);

        // Each deploy replaces all nodes, and changes the size.
        for (deploy, size, expected) in [(1, 9, [3, 3, 3]), (2, 14, [4, 5, 5]), (3, 3, [1, 1, 1])] {
            for pod in 0..3 {
                nodes.push(boot(&network, &format!("pod-{deploy}-{pod}"), &nodes, size).await?);
                nodes.remove(0).leave().await?;
            }
            assert_eq!(shares(&nodes[0], size).await?, expected);
        }
        // The first worker has kept its state throughout.
        assert_eq!(nodes[0].supervisor().get::<Worker>(worker_name(0)).work().await?, 5);
        Ok(())
    }
}
