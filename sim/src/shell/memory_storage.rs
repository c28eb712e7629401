//! A store in memory that simulated machines reach like a database server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use ordu::store::{Fault, MemoryStore};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::plan::StoreCondition;
use crate::shell::runtime::MadsimRuntime;
use crate::shell::storage::Storage;

/// The default one-way latency to and from the in-memory store.
const USUAL_DELAY: Duration = Duration::from_millis(2);

/// A [`MemoryStore`] that all machines reach like a database server. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage(Arc<Mutex<Server>>);

#[derive(Debug, Default)]
struct Server {
    content: MemoryStore,
    conditions: BTreeMap<Host, StoreCondition>,
    random_delay_max: Option<Duration>,
    has_failed: bool,
}

impl MemoryStorage {
    /// Creates a store whose requests and answers take a random time up to `max`, instead of 2 ms.
    pub fn with_random_delays(max: Duration) -> Self {
        Self(Arc::new(Mutex::new(Server { random_delay_max: Some(max), ..Server::default() })))
    }

    /// Returns the store without its delays and faults, so that a test can inspect it.
    pub fn content(&self) -> MemoryStore {
        locked(&self.0).content.clone()
    }

    /// Connects the nodes that start from now on to another store, such as a backup.
    pub fn replace(&self, content: MemoryStore) {
        locked(&self.0).content = content;
    }

    /// Returns whether any operation has met a fault other than a delay.
    pub(crate) fn has_failed(&self) -> bool {
        locked(&self.0).has_failed
    }
}

impl Storage for MemoryStorage {
    type Store = MemoryStore;

    fn connect(&self, host: Host) -> MemoryStore {
        let server = Arc::clone(&self.0);
        let next_fault = move || Some(locked(&server).next_fault(host));
        // An operation on its way to the store outlives its node.
        self.content().with_faults(Arc::new(MadsimRuntime::outside()), next_fault)
    }

    fn set_condition(&self, host: Host, condition: StoreCondition) {
        locked(&self.0).conditions.insert(host, condition);
    }
}

impl Server {
    fn next_fault(&mut self, host: Host) -> Fault {
        let usual_delay = self.random_delay_max.map_or(USUAL_DELAY, up_to);
        let fault = match self.conditions.get(&host).copied().unwrap_or(StoreCondition::Fine) {
            StoreCondition::Flaky(percent) if thread_rng().gen_range(0..100) < percent => {
                let delay = up_to(Duration::from_millis(one_of([10, 300, 4_000])));
                one_of([Fault::Refuse, Fault::LoseReply(delay), Fault::Delay(delay)])
            }
            StoreCondition::Fine | StoreCondition::Flaky(_) => Fault::Delay(usual_delay),
            StoreCondition::Slow(ms) => Fault::Delay(Duration::from_millis(ms / 2)),
            StoreCondition::Down => Fault::Refuse,
            StoreCondition::ReadOnly => Fault::ReadOnly,
            StoreCondition::Mute => Fault::LoseReply(usual_delay),
        };
        self.has_failed |= !matches!(fault, Fault::Delay(_));
        fault
    }
}

fn up_to(max: Duration) -> Duration {
    thread_rng().gen_range(Duration::ZERO..=max)
}

fn one_of<T: Copy, const N: usize>(choices: [T; N]) -> T {
    choices[thread_rng().gen_range(0..N)]
}
