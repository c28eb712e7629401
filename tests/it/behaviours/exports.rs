//! Exports of a stopped cluster, restored by a new one.

use std::sync::{Arc, Mutex};

use ordu::{Blob, ChildSpec, Export, Node};
use ordu_sim::shell::{Cluster, Medium, simulate};
use ordu_sim::{N1, N2, seeds};

use super::harness::{Clerk, TIMEOUT};

/// Starts children on the cluster of `a` and `b`, and returns its encoded export.
async fn export_children(a: &Node, b: &Node) -> Vec<u8> {
    let start = async |node: &Node, name: &str| {
        let spec = ChildSpec::new::<Clerk>(&40).named(name);
        node.supervisor("default").start_child(spec).await.unwrap()
    };
    start(a, "till").await;
    let cart = start(b, "cart").await;
    start(a, "closed").await.terminate().await.unwrap();
    a.registry("default").put_meta("schema", "3").await.unwrap();
    assert_eq!(cart.call(&2).await, Ok(42));
    a.wait_converged().timeout(TIMEOUT).await.unwrap();
    b.export().await.unwrap().encode()
}

/// Checks that the new cluster contains exactly what was exported.
async fn assert_restored(node: &Node) {
    let registry = node.registry("default");
    for name in ["till", "cart"] {
        let total = registry.call::<Clerk>(name, &1).timeout(TIMEOUT).await;
        assert_eq!(total, Ok(41), "{name} must restart from its arguments");
    }
    assert!(registry.lookup("closed").is_none(), "a terminated child must not be exported");
    assert_eq!(node.supervisor("default").children().len(), 2);
    assert_eq!(registry.meta("schema"), Some(Blob::from("3")));
}

/// B116. All nodes stop, and new ones restore the export.
#[tokio::test]
async fn new_cluster_restores_export_over_sockets() {
    let start = async |name: &str, seeds: Vec<String>, export: Export| {
        let builder = Node::builder(name).kind::<Clerk>().seeds(seeds).restore(export);
        let node = builder.start().await.unwrap();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        node
    };
    let a = start("a", vec![], Export::default()).await;
    let b = start("b", vec![a.local_addr().to_string()], Export::default()).await;
    let bytes = export_children(&a, &b).await;
    a.abort().await;
    b.abort().await;

    let export = Export::decode(&bytes).unwrap();
    let c = start("c", vec![], export.clone()).await;
    let d = start("d", vec![c.local_addr().to_string()], export).await;
    d.wait_converged().timeout(TIMEOUT).await.unwrap();
    assert_restored(&d).await;
    c.abort().await;
    d.abort().await;
}

/// B116. All machines crash, and the next incarnation of each node restores the export.
#[test]
fn restarted_machines_restore_export() {
    for medium in Medium::ALL {
        for seed in seeds(2) {
            simulate(seed, move |log| async move {
                let store = Arc::new(Mutex::new(Export::default()));
                let shelf = Arc::clone(&store);
                let mut cluster = Cluster::boot(&log, medium, 2, move |_, builder| {
                    builder.kind::<Clerk>().restore(shelf.lock().unwrap().clone())
                });
                cluster.wait_converged(TIMEOUT).await;
                let bytes = export_children(&cluster.node(N1), &cluster.node(N2)).await;
                *store.lock().unwrap() = Export::decode(&bytes).unwrap();

                cluster.kill(N1);
                cluster.kill(N2);
                cluster.restart(N1);
                cluster.restart(N2);
                cluster.wait_converged(TIMEOUT).await;
                assert_restored(&cluster.node(N2)).await;
            });
        }
    }
}
