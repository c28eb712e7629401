//! Access to the whole state of a node, for the flight recorder.

use crate::api::Config;
use crate::codec;
use crate::node::Node;
use crate::types::{Blob, hash64};

impl Node {
    /// Returns a hash of the whole state. Equal states have equal hashes on every machine.
    ///
    /// Use this method only in tests and replays, because it reads the whole state.
    pub fn state_hash(&self) -> u64 {
        hash64(&codec::encode(self))
    }

    /// Copies the conflict rule and the placement strategies from `config` into a deserialized
    /// node. The rule and the strategies are trait objects, so a serialized node contains only
    /// their names. Returns `false` if those names differ from the names in `config`.
    pub(crate) fn supply_code(&mut self, config: &Config) -> bool {
        let (rule, strategies) = (&config.rule, &config.strategies);
        if *rule != self.config.rule || *strategies != self.config.strategies {
            return false;
        }
        assert!(!rule.is_missing() && strategies.missing().is_none(), "the code is there");
        (self.config.rule, self.config.strategies) = (rule.clone(), strategies.clone());
        true
    }

    /// Discards the pending outputs, and calls `visit` on each stored copy of a process's state.
    ///
    /// The flight recorder calls this method on a snapshot of the node. The snapshot keeps no
    /// outputs, because it must not depend on how many outputs have already been polled.
    pub(crate) fn redact(&mut self, mut visit: impl FnMut(&mut Blob)) {
        self.outputs.clear();
        assert!(self.next_effect().is_none(), "no effects are pending between two inputs");
        self.conflicts.visit_payloads(&mut visit);
        self.supervisor.visit_payloads(&mut visit);
    }
}
