//! Replays the node inputs in a `Dump` of the flight recorder.

use alloc::vec::Vec;
use core::iter;

use crate::api::{ConfigError, Input, Output};
use crate::codec::{decode_large, encode};
use crate::flight::dump::{Dump, DumpReason};
use crate::node::Node;
use crate::types::Time;

impl Dump {
    /// Replays the inputs, and checks that the node ends in the recorded state. Returns the node.
    ///
    /// # Errors
    ///
    /// Fails if the node ends in a different state, or if the dump is invalid.
    ///
    /// # Panics
    ///
    /// If the dump was taken because the node panicked, the replay panics at the same input. A
    /// forged dump may also cause a panic, or an allocation of up to 2 GiB.
    pub fn replay(&self) -> Result<Node, ReplayError> {
        self.replay_with(|_, _, _| ())
    }

    /// Like [`Dump::replay`], but also calls `observe` after each input. `observe` receives the
    /// time of the input, the input itself and the resulting outputs. If the node panics at an
    /// input, `observe` is not called for that input.
    ///
    /// # Errors
    ///
    /// See [`Dump::replay`].
    ///
    /// # Panics
    ///
    /// See [`Dump::replay`].
    pub fn replay_with(
        &self,
        mut observe: impl FnMut(Time, &Input, &[Output]),
    ) -> Result<Node, ReplayError> {
        let mut node = self.initial_node()?;
        let mut count: u64 = 0;
        for (at, input) in self.inputs() {
            node.handle(at, input.clone());
            let outputs: Vec<Output> = iter::from_fn(|| node.poll_output()).collect();
            observe(at, &input, &outputs);
            count = count.saturating_add(1);
        }
        assert_eq!(count, self.count, "the replay skipped or repeated an input");

        let actual = node.state_hash();
        match self.state_hash {
            Some(expected) if expected != actual => {
                Err(ReplayError::StateMismatch { expected, actual })
            }
            None if self.reason == DumpReason::Panic => Err(ReplayError::PanicNotReproduced),
            Some(_) | None => Ok(node),
        }
    }

    /// Recreates the node as it was before the first recorded input. Use this node to step through
    /// [`Dump::inputs`] by hand.
    ///
    /// # Errors
    ///
    /// Fails if the configuration or the recorded state is invalid.
    pub fn initial_node(&self) -> Result<Node, ReplayError> {
        self.config.check().map_err(|source| ReplayError::Config { source })?;
        let Some(state) = &self.state else {
            return Ok(Node::new(self.config.clone(), self.seed, self.created_at));
        };
        self.restore_node(state)
    }

    /// Encodes a node during a replay, so that [`Dump::restore_node`] can return to this point.
    /// Only this version of the crate can read the result.
    pub fn save_node(node: &Node) -> Vec<u8> {
        encode(node)
    }

    /// Creates a node from the result of [`Dump::save_node`].
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid. Also fails if `state` is malformed or was saved with
    /// another configuration.
    pub fn restore_node(&self, state: &[u8]) -> Result<Node, ReplayError> {
        self.config.check().map_err(|source| ReplayError::Config { source })?;
        let decoded = decode_large::<Node>(state);
        let (mut node, used) = decoded.or(Err(ReplayError::MalformedState))?;
        if used != state.len() || !node.supply_code(&self.config) {
            return Err(ReplayError::MalformedState);
        }
        Ok(node)
    }
}

/// Why a replay failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// After the replay, the node's state differs from the recorded state. Either the state depends
    /// on something other than the inputs, or the dump was recorded with a different build.
    #[error("replay ended in state {actual:016x}, but the node in {expected:016x}")]
    StateMismatch {
        /// The hash of the recorded state.
        expected: u64,
        /// The hash of the state after the replay.
        actual: u64,
    },
    /// The node panicked at the last input, but the replay did not.
    #[error("the node panicked at the last input, but the replay did not")]
    PanicNotReproduced,
    /// The configuration in the dump is invalid. If the implementation of a custom conflict rule or
    /// placement strategy is missing, supply it in [`Dump::config`].
    #[error("invalid configuration in the dump")]
    Config {
        /// The error in the configuration.
        source: ConfigError,
    },
    /// The initial state in the dump is invalid, or does not match the conflict rule and placement
    /// strategies in [`Dump::config`].
    #[error("the node state in the dump is invalid, or of another configuration")]
    MalformedState,
}
