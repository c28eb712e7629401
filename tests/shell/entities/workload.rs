//! What the simulation and the real processes need to run a set of entities and their callers.

use std::sync::Arc;
use std::time::Duration;

use ordu::config::Runtime;
use ordu::{EntityConfig, Node, NodeBuilder};
use tokio::sync::SetOnce;

/// How long a cluster without faults may take to fire all timers, or to answer.
pub(super) const RECOVERY: Duration = Duration::from_secs(40);

/// An event with its time and its host.
pub(super) type Entry<E> = (Duration, usize, E);

pub(super) trait Workload {
    fn add_entities(self: &Arc<Self>, builder: NodeBuilder) -> NodeBuilder;

    /// Runs the callers until [`Load::stop`]. Each pauses for up to `pause` between its calls.
    fn run(&self, node: &Node, pause: Duration) -> impl Future<Output = ()> + Send;

    /// Checks that all work ends once the faults have.
    async fn check_recovery(&self, node: &Node) -> Result<(), String>;
}

/// The callers of one incarnation of a node, which record events of the type `E`.
pub(super) struct Load<E> {
    pub(super) host: usize,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) clock: fn() -> Duration,
    sink: Box<dyn Fn(Entry<E>) + Send + Sync>,
    stopped: SetOnce<()>,
}

impl<E> Load<E> {
    /// All hosts must read the same `clock`.
    pub(super) fn new(
        host: usize,
        runtime: Arc<dyn Runtime>,
        clock: fn() -> Duration,
        sink: impl Fn(Entry<E>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { host, runtime, clock, sink: Box::new(sink), stopped: SetOnce::new() })
    }

    pub(super) fn stop(&self) {
        self.stopped.set(()).ok();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.initialized()
    }

    pub(super) fn draw_config(&self) -> EntityConfig {
        let idle = Duration::from_millis([0, 100, 5_000, 60_000][self.below(4) as usize]);
        EntityConfig::new().sleep_after(idle)
    }

    pub(super) fn record(&self, event: E) {
        (self.sink)(((self.clock)(), self.host, event));
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.runtime.sleep_until(self.runtime.now() + duration).await;
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        let mut bytes = [0; 8];
        self.runtime.fill_random(&mut bytes);
        u64::from_le_bytes(bytes) % end
    }
}
