//! What the shards of one kind share on a node.

use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::Semaphore;

use crate::entity::EntitySettings;
use crate::entity::lanes::Lanes;
use crate::instance::kind::Kind;
use crate::process::entity::config::EntityConfig;

/// How many start hooks of one kind run on a node at a time.
const WAKES_MAX: usize = 256;

const SCANS_MAX: usize = 2;

pub(super) struct Site {
    /// The methods and the environment.
    pub(super) methods: Arc<Kind>,
    pub(super) config: EntityConfig,
    /// The encoding of the default value. A new entity needs no record while it has this state.
    pub(super) blank: Vec<u8>,
    pub(super) wakes: Arc<Semaphore>,
    pub(super) scans: Semaphore,
    started: OnceLock<(Weak<Lanes>, EntitySettings)>,
}

impl Site {
    pub(super) fn new(methods: Arc<Kind>, config: EntityConfig, blank: Vec<u8>) -> Self {
        let (wakes, scans) = (Semaphore::new(WAKES_MAX).into(), Semaphore::new(SCANS_MAX));
        Self { methods, config, blank, wakes, scans, started: OnceLock::new() }
    }

    pub(super) fn start(&self, lanes: &Arc<Lanes>, settings: EntitySettings) {
        self.started.get_or_init(|| (Arc::downgrade(lanes), settings));
    }

    /// Returns `None` before the start of the node, and after its stop.
    pub(super) fn started(&self) -> Option<(Arc<Lanes>, EntitySettings)> {
        self.started.get().and_then(|(lanes, settings)| Some((lanes.upgrade()?, *settings)))
    }
}
