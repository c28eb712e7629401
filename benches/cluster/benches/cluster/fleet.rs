//! A drill: many nodes form a cluster, lose a third, split in halves and heal, and restart.
//!
//! Each time lasts until all nodes see each other, and each child has one process. It is exact to
//! half a second. The transport of each node drops the frames that would cross the split, and
//! counts the others, without their encryption.
//!
//! If the cluster stops recovering, count the inputs of a node by type, together with their wait in
//! the queue. That shows causes which a flat profile hides.

use std::time::{Duration, Instant};

use ordu_launcher::{NodeProcess, Signal};

use crate::process::{Cluster, await_whole};
use crate::protocol::Request;

/// The drill panics if the nodes need longer to recover.
const RECOVERY_MAX: Duration = Duration::from_secs(120);

pub(crate) fn run(size: usize, children: usize) {
    let recover = |nodes: &[NodeProcess], children| {
        await_whole(nodes, children, RECOVERY_MAX).unwrap_or_else(|states| panic!("{states}"));
    };
    let began = Instant::now();
    let mut cluster = Cluster::start_observed(size);
    recover(&cluster.nodes, 0);
    println!("{size} nodes join one by one: {:.1?}", began.elapsed());

    let mut step = |name: &str, action: &dyn Fn(&mut Cluster)| {
        let began = Instant::now();
        action(&mut cluster);
        recover(&cluster.nodes, children);
        let took = began.elapsed();
        cluster.await_converged();
        println!("{name}: {took:.1?}; then idle, {:.0} bytes/s per node", cluster.idle_traffic());
    };
    step(&format!("start {children} children"), &|cluster| {
        cluster.run(0, &Request::Start { count: children, concurrency: 256 });
    });
    step("SIGKILL a third", &|cluster| {
        let lost = cluster.nodes.split_off(size - size / 3);
        lost.iter().for_each(|node| node.process.signal(Signal::Kill).expect("the node runs"));
    });
    step("the third returns", &|cluster| (0..size / 3).for_each(|_| cluster.join()));
    step("split and heal", &|cluster| {
        let began = Instant::now();
        cluster.cut(size / 2).into_iter().for_each(|half| recover(&cluster.nodes[half], children));
        println!("each half runs all children: {:.1?}", began.elapsed());
        cluster.heal();
    });
    step("restart one by one", &|cluster| {
        for index in 0..size {
            cluster.run(index, &Request::Leave);
            cluster.nodes.remove(index);
            cluster.nodes.insert(index, cluster.start_node(index));
        }
    });
}
