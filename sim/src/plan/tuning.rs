//! The node configuration of a run.

use std::time::Duration;

use ordu_core::Config;
use ordu_core::internal::Random;
use ordu_core::limits::{DELTA_BYTES_MAX, DELTA_ENTRIES_MAX};
use ordu_core::placement::Rebalance;
use serde::{Deserialize, Serialize};

use crate::plan::dice::one_of;

/// The configuration of every node of a run, with times in milliseconds.
///
/// Random plans choose small limits, so that a run actually hits them.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Tuning {
    /// [`Config::failure_timeout`].
    pub failure_timeout_ms: u64,
    /// [`Config::heartbeat_interval`].
    pub heartbeat_interval_ms: u64,
    /// `digest_interval` of `Config::tuning`.
    pub digest_interval_ms: u64,
    /// [`Config::forget_after`].
    pub forget_after_ms: u64,
    /// `conflict_grace` of `Config::tuning`.
    pub conflict_grace_ms: u64,
    /// [`Config::max_backoff`].
    pub backoff_max_ms: u64,
    /// `starts_at_once` of `Config::tuning`.
    pub starts_at_once: usize,
    /// `delta_entries_max` of `Config::tuning`.
    #[serde(default = "entries_max")]
    pub delta_entries_max: usize,
    /// [`Config::max_delta_bytes`].
    #[serde(default = "bytes_max")]
    pub max_delta_bytes: usize,
    /// `heartbeat_rows` of `Config::tuning`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_rows: Option<usize>,
    /// `batch_max` of `Config::tuning`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_max: Option<usize>,
    /// [`Config::max_children`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_children: Option<usize>,
    /// [`Config::rebalance`]: how many children of a node move at once, and how long
    /// membership must be stable first. `None` if children do not move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<(usize, u64)>,
    /// The seed from which a simulation draws tiny internal bounds for its nodes, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiny_bounds: Option<u64>,
}

/// Returns the default for plans saved before deltas could be small.
const fn entries_max() -> usize {
    DELTA_ENTRIES_MAX
}

/// Returns the default for plans saved before deltas could be small.
const fn bytes_max() -> usize {
    DELTA_BYTES_MAX
}

impl Tuning {
    /// Returns the defaults of [`Config`].
    pub fn usual() -> Self {
        Self {
            failure_timeout_ms: 3_000,
            heartbeat_interval_ms: 500,
            digest_interval_ms: 1_000,
            forget_after_ms: 24 * 60 * 60 * 1_000,
            conflict_grace_ms: 1_000,
            backoff_max_ms: 30_000,
            starts_at_once: 1_000,
            delta_entries_max: DELTA_ENTRIES_MAX,
            max_delta_bytes: DELTA_BYTES_MAX,
            heartbeat_rows: None,
            batch_max: None,
            max_children: None,
            moves: None,
            tiny_bounds: None,
        }
    }

    /// Returns this tuning with random limits derived from `seed`. Each limit has a good chance of
    /// staying unchanged.
    ///
    /// Each group of limits has its own random generator, so adding a group does not change the
    /// other values that a seed produces.
    pub fn with_random_limits(mut self, seed: u64) -> Self {
        // Small deltas, so that one batch of writes needs several of them.
        let random = &mut Random::new(seed ^ 0x11b1_7ed0);
        if random.below(2) != 0 {
            self.delta_entries_max = one_of(&[1, 2, 7, DELTA_ENTRIES_MAX], random);
            self.max_delta_bytes = one_of(&[1, 100, 1_000, DELTA_BYTES_MAX], random);
        }
        // Low capacity, so that most children cannot run on their preferred node, or at all.
        let random = &mut Random::new(seed ^ 0xf111_ed00);
        if random.below(4) == 0 && self.max_children.is_none() {
            self.max_children = Some(one_of(&[1, 3, 10, 20], random));
        }
        // Heartbeats are short, as in a large cluster.
        let random = &mut Random::new(seed ^ 0x0b16_c1a5);
        if random.below(4) == 0 {
            self.heartbeat_rows = Some(one_of(&[2, 8], random));
        }
        // Children move to new members.
        let random = &mut Random::new(seed ^ 0x0fed_1337);
        if random.below(3) == 0 {
            self.moves =
                Some((one_of(&[1, 3, 1_000], random), one_of(&[1, 1_000, 10_000], random)));
        }
        // Every batch and window holds one to three items, as with the knobs of FoundationDB.
        let random = &mut Random::new(seed ^ 0x7171_b0d5);
        if random.below(5) == 0 {
            let mut tiny = || one_of(&[1, 2, 3], random);
            self.batch_max = Some(tiny());
            self.starts_at_once = tiny();
            self.delta_entries_max = tiny();
            self.heartbeat_rows = Some(tiny());
            self.moves = self.moves.map(|(_, stable_ms)| (tiny(), stable_ms));
        }
        self
    }

    /// Applies the settings to `config`.
    pub fn configure(&self, config: &mut Config) {
        config.failure_timeout = Duration::from_millis(self.failure_timeout_ms);
        config.heartbeat_interval = Duration::from_millis(self.heartbeat_interval_ms);
        config.tuning.digest_interval = Duration::from_millis(self.digest_interval_ms);
        config.forget_after = Duration::from_millis(self.forget_after_ms);
        config.tuning.conflict_grace = Duration::from_millis(self.conflict_grace_ms);
        config.max_backoff = Duration::from_millis(self.backoff_max_ms);
        config.tuning.starts_at_once = self.starts_at_once;
        config.tuning.delta_entries_max = self.delta_entries_max;
        config.max_delta_bytes = self.max_delta_bytes;
        config.tuning.heartbeat_rows = self.heartbeat_rows.unwrap_or(config.tuning.heartbeat_rows);
        config.tuning.batch_max = self.batch_max.unwrap_or(config.tuning.batch_max);
        config.max_children = self.max_children;
        config.rebalance = Rebalance::Passive;
        if let Some((at_once, ms)) = self.moves {
            config.rebalance = Rebalance::Active { stable_for: Duration::from_millis(ms) };
            config.max_concurrent_moves = at_once;
        }
    }
}
