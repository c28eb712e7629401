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
    /// node, because their implementations are trait objects and cannot be serialized. Returns
    /// `false` if the rule or the strategies in `config` differ from the node's.
    pub(crate) fn supply_code(&mut self, config: &Config) -> bool {
        let (rule, strategies) = (&config.rule, &config.strategies);
        if *rule != self.config.rule || *strategies != self.config.strategies {
            return false;
        }
        assert!(!rule.is_missing() && strategies.missing().is_none(), "the code is there");
        (self.config.rule, self.config.strategies) = (rule.clone(), strategies.clone());
        true
    }

    /// Discards the pending outputs, and calls `visit` for every process state that the node keeps.
    ///
    /// The flight recorder's snapshot of the node must not depend on how many outputs have already
    /// been polled, so the snapshot contains no outputs.
    pub(crate) fn redact(&mut self, mut visit: impl FnMut(&mut Blob)) {
        self.outputs.clear();
        assert!(self.next_effect().is_none(), "no effects are pending between two inputs");
        self.conflicts.visit_payloads(&mut visit);
        self.supervisor.visit_payloads(&mut visit);
    }
}
