//! The context passed to user closures: their machine, and the values shared within a run.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::Node;
use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::kit::fake::{Fake, Gateway, Service};

/// At most one value of each type.
#[derive(Clone, Default)]
pub(super) struct SharedValues(Arc<Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>>);

impl SharedValues {
    pub(super) fn get<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut values = locked(&self.0);
        let value = values.entry(TypeId::of::<T>()).or_insert_with(|| Arc::new(T::default()));
        Arc::clone(value).downcast().expect("the key is the type")
    }

    /// Returns a handle for the code of a user, which can make requests with it.
    pub(super) fn fake<T: Service>(&self) -> Fake<T> {
        self.get::<Gateway>().note_fake::<T>();
        Fake::new(self.get(), self.get())
    }

    pub(super) fn fake_state<T: Service>(&self) -> T {
        Fake::new(self.get(), self.get()).state()
    }
}

/// The machine for which a simulation creates an environment. That happens at each start of a node.
pub struct Testbed {
    host: Host,
    values: SharedValues,
}

impl Testbed {
    pub(super) fn new(host: Host, values: SharedValues) -> Self {
        Self { host, values }
    }

    /// Returns the machine.
    pub fn host(&self) -> Host {
        self.host
    }

    /// Returns a handle to the fake service `T`. Each run has one, created with `T::default()`.
    pub fn fake<T: Service>(&self) -> Fake<T> {
        self.values.fake()
    }

    /// Returns this run's shared `T`, for example to record what clients have seen. Clients and
    /// expectations get the same value, and faults never affect it.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.get()
    }
}

/// What the clients of one machine share with the run.
#[derive(Default)]
pub(super) struct ClientMachine {
    freezes: AtomicUsize,
    /// Each running client, and each leave, holds a clone.
    work: Arc<()>,
}

impl ClientMachine {
    pub(super) fn count_freeze(&self) {
        self.freezes.fetch_add(1, Ordering::Relaxed);
    }

    /// Makes the machine busy until the result is dropped.
    pub(super) fn begin_work(&self) -> Arc<()> {
        Arc::clone(&self.work)
    }

    pub(super) fn is_busy(&self) -> bool {
        1 < Arc::strong_count(&self.work)
    }
}

/// One run of a client. It freezes and dies with its machine.
pub struct Client {
    host: Host,
    node: Node,
    machine: Arc<ClientMachine>,
    seed: u64,
    random: Mutex<Random>,
    values: SharedValues,
}

impl Client {
    pub(super) fn new(
        host: Host,
        node: Node,
        machine: Arc<ClientMachine>,
        seed: u64,
        values: SharedValues,
    ) -> Self {
        Self { host, node, machine, seed, random: Mutex::new(Random::new(seed)), values }
    }

    /// Returns the machine.
    pub fn host(&self) -> Host {
        self.host
    }

    /// Returns how often the machine has frozen. A freeze can delay a reply beyond its deadline.
    pub fn freezes(&self) -> usize {
        self.machine.freezes.load(Ordering::Relaxed)
    }

    /// Returns this machine's node, which you use just as in production.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a string that is unique to this client run, for use as an [idempotency
    /// key](ordu::EntityCall::idempotency_key). For two different calls to one entity, append a
    /// suffix that tells them apart.
    pub fn id(&self) -> String {
        format!("{:x}", self.seed)
    }

    /// Returns a random number below `limit`. It stays the same while a failure shrinks.
    ///
    /// # Panics
    ///
    /// Panics if `limit` is 0.
    pub fn below(&self, limit: u64) -> u64 {
        assert!(0 < limit, "`Client::below` needs a limit greater than 0");
        locked(&self.random).below(limit)
    }

    /// Waits for `duration` of virtual time.
    pub async fn sleep(&self, duration: Duration) {
        madsim::time::sleep(duration).await;
    }

    /// Returns a handle to the fake service `T`; see [`Testbed::fake`].
    pub fn fake<T: Service>(&self) -> Fake<T> {
        self.values.fake()
    }

    /// Returns the value that [`Testbed::shared`] describes.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.get()
    }
}

impl fmt::Debug for Testbed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Testbed").field("host", &self.host).finish_non_exhaustive()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("node", self.node.id()).finish_non_exhaustive()
    }
}
