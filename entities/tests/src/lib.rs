//! Entities with their callers and their checkers. Simulated nodes and real processes run the same
//! ones.
//!
//! | workload | checker |
//! |---|---|
//! | `lists` | [`history`], which asks Porcupine whether the calls are linearizable |
//! | [`accounts`] | [`books`], which audits the bank |
//! | [`alarms`] | [`alarms::assert_punctual`] |

#![allow(missing_docs, reason = "only tests use it")]

pub mod accounts;
pub mod alarms;
pub mod books;
pub mod history;
mod lists;
pub mod probes;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ordu::config::Runtime;
use ordu::{EntityConfig, Node, NodeBuilder};
use tokio::sync::SetOnce;

/// How long a cluster without faults may take to fire all timers, or to answer.
pub const RECOVERY: Duration = Duration::from_secs(40);

/// An event with its time and its host.
pub type Entry<E> = (Duration, usize, E);

pub trait Workload {
    fn add_entities(self: &Arc<Self>, builder: NodeBuilder) -> NodeBuilder;

    /// Runs the callers until [`Load::stop`]. Each pauses for up to `pause` between its calls.
    fn run(&self, node: &Node, pause: Duration) -> impl Future<Output = ()> + Send;

    /// Checks that all work ends once the faults have.
    fn check_recovery(&self, node: &Node) -> impl Future<Output = Result<(), String>>;
}

/// The callers of one incarnation of a node, which record events of the type `E`.
pub struct Load<E> {
    pub host: usize,
    pub runtime: Arc<dyn Runtime>,
    pub clock: fn() -> Duration,
    /// If set, replaces the default turn timeout of the entities.
    pub turn_timeout: OnceLock<Duration>,
    sink: Box<dyn Fn(Entry<E>) + Send + Sync>,
    stopped: SetOnce<()>,
}

impl<E> Load<E> {
    /// All hosts must read the same `clock`.
    pub fn new(
        host: usize,
        runtime: Arc<dyn Runtime>,
        clock: fn() -> Duration,
        sink: impl Fn(Entry<E>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            host,
            runtime,
            clock,
            turn_timeout: OnceLock::new(),
            sink: Box::new(sink),
            stopped: SetOnce::new(),
        })
    }

    pub fn stop(&self) {
        self.stopped.set(()).ok();
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.initialized()
    }

    pub fn draw_config(&self) -> EntityConfig {
        let idle = Duration::from_millis([0, 100, 5_000, 60_000][self.below(4) as usize]);
        let config = EntityConfig::new().sleep_after(idle);
        match self.turn_timeout.get() {
            Some(timeout) => config.turn_timeout(*timeout),
            None => config,
        }
    }

    pub fn record(&self, event: E) {
        (self.sink)(((self.clock)(), self.host, event));
    }

    pub async fn sleep(&self, duration: Duration) {
        self.runtime.sleep_until(self.runtime.now() + duration).await;
    }

    pub fn below(&self, end: u64) -> u64 {
        let mut bytes = [0; 8];
        self.runtime.fill_random(&mut bytes);
        u64::from_le_bytes(bytes) % end
    }
}
