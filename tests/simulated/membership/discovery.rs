//! Real nodes without seeds find each other by discovery, on both transports.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu::config::{DiscoverError, Discovery};
use ordu::{Address, Event, Node};
use ordu_sim::internal::{BareCluster, Lab};
use ordu_sim::{Host, N1, N2, N3, N4};

use crate::harness::{CONVERGENCE_TIMEOUT, on_transports};

/// A list of addresses, as a service registry has for its pods. `None` makes lookups fail.
#[derive(Clone)]
struct Directory(Arc<Mutex<Option<Vec<Address>>>>);

impl Directory {
    fn list(&self, hosts: &[Host]) {
        let address =
            |&host| Address::new(Lab::address(host).to_string()).expect("the address is valid");
        *self.found() = Some(hosts.iter().map(address).collect());
    }

    fn found(&self) -> MutexGuard<'_, Option<Vec<Address>>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

#[async_trait::async_trait]
impl Discovery for Directory {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        self.found().clone().ok_or_else(|| "the directory is unavailable".into())
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }
}

/// The list is empty at first. Then it contains all nodes and a machine that does not exist. Then
/// lookups fail while a node dies and restarts.
#[test]
fn nodes_join_with_unreliable_discovery() {
    on_transports(2, async |log, medium| {
        let directory = Directory(Arc::new(Mutex::new(Some(Vec::new()))));
        let shared = directory.clone();
        // The builder that `boot` provides has seeds, so create a new one.
        let mut cluster = BareCluster::boot(&log, medium, 3, move |host, _| {
            Node::builder(host.to_string()).discover(shared.clone())
        });
        cluster.pass(Duration::from_secs(1)).await;
        for host in [N1, N2, N3] {
            assert!(cluster.members(host).is_empty(), "{host} has already joined");
        }
        let mut events = cluster.node(N1).events();
        directory.list(&[N1, N2, N3, N4]);
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        let mut ups = 0;
        while ups < 2 {
            let event =
                events.next().await.expect("the node still runs").expect("no event was dropped");
            let is_up = matches!(event, Event::MemberUp { .. });
            let is_fine = is_up || matches!(event, Event::Joined { .. } | Event::Ready { .. });
            assert!(is_fine, "unexpected event: {event:?}");
            ups += usize::from(is_up);
        }

        // The other nodes keep the addresses of the last lookup, and connect to the restarted node,
        // which finds none.
        *directory.found() = None;
        cluster.kill(N3);
        cluster.pass(Duration::from_secs(10)).await;
        cluster.restart(N3);
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        assert_eq!(cluster.members(N3).len(), 3);
    });
}
