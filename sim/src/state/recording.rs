//! Records the last inputs of one incarnation of a node, so that they can be replayed.

use std::collections::VecDeque;

use ordu_core::flight::{Dump, DumpReason, Payloads, Recorder, RecorderSettings};
use ordu_core::{Config, Input, Node, Time};

use crate::base::trace::hash_of;

/// The size limit of the inputs and states recorded for each incarnation.
const BYTES_MAX: usize = 4 << 20;

/// The last inputs of one incarnation of a node, and hashes of the outputs after each.
pub(crate) struct Recording {
    recorder: Recorder,
    outputs: VecDeque<Vec<u64>>,
    /// Whether an input is being handled. This stays set if the node panics.
    is_handling_input: bool,
}

impl Recording {
    pub(crate) fn new(config: Config, seed: u64, started_at: Time) -> Self {
        // The replay compares outputs, so it needs the real payloads.
        let settings = RecorderSettings { max_bytes: BYTES_MAX, payloads: Payloads::Kept };
        let recorder = Recorder::new(config, seed, started_at, settings);
        Self { recorder, outputs: VecDeque::new(), is_handling_input: false }
    }

    /// Records `input` before `node` handles it.
    pub(crate) fn input(&mut self, at: Time, input: &Input, node: &Node) {
        self.is_handling_input = true;
        self.outputs.push_back(Vec::new());
        self.recorder.record(at, input, node);
        let gone = self.outputs.len().saturating_sub(self.recorder.kept() as usize);
        self.outputs.drain(..gone);
    }

    /// Records the hash of an output that follows from the last input.
    pub(crate) fn output(&mut self, output: u64) {
        if let Some(last) = self.outputs.back_mut() {
            last.push(output);
        }
    }

    pub(crate) fn done(&mut self) {
        self.is_handling_input = false;
    }

    pub(crate) fn replay(&self, node: &Node) -> Result<(), String> {
        // The recorder is empty while the state of the node is too large for it.
        if self.recorder.kept() == 0 && 0 < self.recorder.dropped() {
            return Ok(());
        }
        let dump = self.dump(node)?;
        let mut lived = self.outputs.iter();
        let mut is_same = true;
        let replayed = dump.replay_with(|_, _, outputs| {
            // A machine that wraps a node may drop some of its outputs.
            let mut again = outputs.iter().map(hash_of);
            let lived = lived.next().into_iter().flatten();
            is_same &= lived.copied().all(|output| again.any(|again| again == output));
        });
        if !is_same {
            return Err("has other outputs when it is replayed".to_owned());
        }
        let other = |error| format!("ends in another state when it is replayed: {error}");
        replayed.map(|_| ()).map_err(other)
    }

    pub(crate) fn dump(&self, node: &Node) -> Result<Dump, String> {
        let dump = if self.is_handling_input {
            self.recorder.dump(DumpReason::Panic, None)
        } else {
            self.recorder.dump(DumpReason::Demand, Some(node))
        };
        dump.map_err(|error| format!("has no dump: {error}"))
    }
}
