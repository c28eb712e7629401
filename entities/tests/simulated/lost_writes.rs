//! The store goes back, while nodes run, die and leave.

use std::time::Duration;

use ordu::EntityError;
use ordu::admin::copy_store;
use ordu::error::NotRunCause;
use ordu::internal::inspect::Problem;
use ordu::internal::store::{Key, Shard};
use ordu::store::MemoryStore;
use ordu_entity_tests::alarms::{ALARMS, Alarm, alarm};
use ordu_sim::Host;
use ordu_sim::Medium;
use ordu_sim::internal::{BareCluster, Log};

use crate::harness::{CONVERGENCE_TIMEOUT, converged, host, on_seeds};

const SHARDS: u32 = 4;
const NOTICE: Duration = Duration::from_secs(4);

fn shard_of(key: usize) -> String {
    Shard::new("alarm", Key::new(key.to_string()).shard(SHARDS), SHARDS).to_string()
}

/// The entity 0 has counted to 2, and the backup has only 1.
struct Scene {
    cluster: BareCluster,
    store: MemoryStore,
    backup: MemoryStore,
    owner: Host,
    caller: Host,
}

impl Scene {
    async fn new(log: &Log) -> Self {
        let store = MemoryStore::new();
        let shared = store.clone();
        let cluster = converged(log, Medium::Mem, 3, move |node| {
            node.store(shared.clone()).shards(SHARDS).entity::<Alarm>(())
        })
        .await;
        cluster.pass(NOTICE).await;
        let first = cluster.node(host(0));
        assert_eq!(alarm(&first, 0).add().await, Ok(1));
        let backup = store.backup();
        let view = first.admin().entities("alarm").locate("0").await.expect("its shard runs");
        let index = (0..3).find(|index| host(*index).id() == view.node).expect("a host owns it");
        let caller = host((index + 1) % 3);
        assert_eq!(alarm(&cluster.node(caller), 0).add().await, Ok(2));
        Self { cluster, store, backup, owner: host(index), caller }
    }

    async fn restart_all(&mut self, meanwhile: impl FnOnce(&Self)) {
        (0..3).for_each(|index| self.cluster.kill(host(index)));
        meanwhile(self);
        (0..3).for_each(|index| self.cluster.restart(host(index)));
        self.cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    }

    async fn halted(&self) -> Vec<String> {
        self.cluster.pass(NOTICE).await;
        let mut halted = Vec::new();
        for host in self.cluster.up() {
            for problem in self.cluster.node(host).health().await.problems {
                if let Problem::WritesLost { shards } = problem {
                    halted.extend(shards);
                }
            }
        }
        halted
    }

    async fn assert_halts_until_accepted(&self) {
        assert_eq!(self.halted().await, [shard_of(0)]);
        let node = self.cluster.node(self.cluster.up()[0]);
        for key in 0..ALARMS {
            let refusal = EntityError::NotRun(NotRunCause::WritesLost { shard: shard_of(0) });
            let expected = if shard_of(key) == shard_of(0) { Err(refusal) } else { Ok(1) };
            assert_eq!(alarm(&node, key).add().await, expected);
        }

        assert_eq!(node.admin().accept_lost_writes().await, Ok(vec![shard_of(0)]));
        for (count, host) in (2..).zip(self.cluster.up()) {
            assert_eq!(alarm(&self.cluster.node(host), 0).add().await, Ok(count));
        }
        assert_eq!(self.halted().await, [""; 0]);
    }
}

#[test]
fn halt_outlasts_all_nodes_and_a_copy() {
    on_seeds(4, async |log| {
        let mut scene = Scene::new(&log).await;
        scene.store.restore(&scene.backup);
        assert_eq!(scene.halted().await, [shard_of(0)]);
        let halted = scene.store.backup();
        scene.restart_all(|_| ()).await;
        scene.assert_halts_until_accepted().await;

        let copy = MemoryStore::new();
        copy_store(&halted, &copy, None, madsim::time::sleep).await.unwrap();
        scene.restart_all(|scene| scene.store.restore(&copy)).await;
        assert_eq!(scene.halted().await.len(), SHARDS as usize);
    });
}

#[test]
fn caller_knows_of_the_loss_after_the_owner_has_died() {
    for is_idle in [true, false] {
        on_seeds(4, move |log| async move {
            let mut scene = Scene::new(&log).await;
            scene.cluster.kill(scene.owner);
            scene.store.restore(&scene.backup);
            if !is_idle {
                let error = alarm(&scene.cluster.node(scene.caller), 0).add().await.unwrap_err();
                assert!(error.to_string().contains("accept-lost-writes"), "{error}");
            }
            scene.cluster.pass(NOTICE).await;
            scene.assert_halts_until_accepted().await;
        });
    }
}

#[test]
fn former_owner_knows_of_the_loss_after_the_caller_has_left() {
    on_seeds(4, async |log| {
        let mut scene = Scene::new(&log).await;
        scene.cluster.leave(scene.caller).await;
        scene.store.restore(&scene.backup);
        scene.cluster.node(scene.owner).admin().drain(&scene.owner.id()).await.unwrap();
        scene.assert_halts_until_accepted().await;
    });
}

#[test]
fn restore_without_nodes_halts_nothing() {
    on_seeds(1, async |log| {
        let mut scene = Scene::new(&log).await;
        scene.restart_all(|scene| scene.store.restore(&scene.backup)).await;
        assert_eq!(alarm(&scene.cluster.node(scene.caller), 0).add().await, Ok(2));
        assert_eq!(scene.halted().await, [""; 0]);
    });
}
