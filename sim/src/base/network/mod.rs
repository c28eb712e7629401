//! The model network: delays, losses and cuts.

mod links;
pub(crate) mod topology;

use std::time::Duration;

use ordu_core::internal::Random;
use serde::{Deserialize, Serialize};

pub use links::Links;

/// How a link treats the frames of one direction.
///
/// A link may lose, duplicate and reorder frames within an open session. A link that withholds
/// frames even delivers them in a later session. Real transports are more reliable.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// The shortest delay of a frame.
    pub delay: Duration,
    /// The longest random delay that is added, evenly distributed.
    pub jitter: Duration,
    /// The number of slow frames per thousand.
    pub slow_per_mille: u64,
    /// The longest random delay that is added to a slow frame.
    pub slow: Duration,
    /// Whether the delays of slow frames have a heavy tail instead of an even distribution: one
    /// slow frame in `k` is late by `slow / k` or more, for every `k` up to 1,000.
    pub heavy_tail: bool,
    /// The number of lost frames per thousand.
    pub loss_per_mille: u64,
    /// The number of duplicated frames per thousand.
    pub repeat_per_mille: u64,
    /// The number of frames per thousand of which the link withholds a copy, for 5 to 120 seconds.
    ///
    /// The copy arrives within any later session, at any later incarnation of the receiver that
    /// knows the sending incarnation or a newer one. The link never withholds messages to
    /// processes, requests to change names of another node, or the replies to these, because nodes
    /// rely on the transport to deliver them only within their session.
    pub withheld_per_mille: u64,
    /// The number of frames per thousand that break their session, as a corrupt or truncated frame
    /// does. The receiver closes the session, and the sender finds out one network delay later.
    pub reset_per_mille: u64,
    /// Whether frames of one lane arrive in the order in which they were sent.
    pub in_order: bool,
}

/// The name of a link preset, and its constructor.
pub type Preset = (&'static str, fn() -> Network);

const PRESETS: [Preset; 10] = [
    ("lan", Network::lan),
    ("wan", Network::wan),
    ("lossy", Network::lossy),
    ("wild", Network::wild),
    ("congested", Network::congested),
    ("stalling", Network::stalling),
    ("withholding", Network::withholding),
    ("resets", Network::resets),
    ("duplicating", Network::duplicating),
    ("reordering", Network::reordering),
];

impl Network {
    /// Returns a link within one building: 0.2 to 1 ms, in order, without loss.
    pub const fn lan() -> Self {
        Self {
            delay: Duration::from_micros(200),
            jitter: Duration::from_micros(800),
            slow_per_mille: 0,
            slow: Duration::ZERO,
            heavy_tail: false,
            loss_per_mille: 0,
            repeat_per_mille: 0,
            withheld_per_mille: 0,
            reset_per_mille: 0,
            in_order: true,
        }
    }

    /// Returns a link across an ocean: 60 to 80 ms, in order, without loss.
    ///
    /// One frame in a hundred takes up to 300 ms longer, as if retransmitted, and delays its lane.
    pub const fn wan() -> Self {
        Self {
            delay: Duration::from_millis(60),
            jitter: Duration::from_millis(20),
            slow_per_mille: 10,
            slow: Duration::from_millis(300),
            ..Self::lan()
        }
    }

    /// Returns a bad link: one frame in ten is lost, one in fifty duplicated, some late and
    /// overtaken.
    pub const fn lossy() -> Self {
        Self {
            delay: Duration::from_millis(5),
            jitter: Duration::from_millis(20),
            slow_per_mille: 10,
            slow: Duration::from_millis(300),
            loss_per_mille: 100,
            repeat_per_mille: 20,
            in_order: false,
            ..Self::lan()
        }
    }

    /// Returns a link with many defects: three frames in ten are lost, one in five is duplicated,
    /// and one in twenty is up to two seconds late.
    pub const fn wild() -> Self {
        Self {
            delay: Duration::from_millis(1),
            jitter: Duration::from_millis(100),
            slow_per_mille: 50,
            slow: Duration::from_secs(2),
            loss_per_mille: 300,
            repeat_per_mille: 200,
            in_order: false,
            ..Self::lan()
        }
    }

    /// Returns a link with full queues: half of the frames are late, with a heavy tail.
    ///
    /// Most are late by a few tens of milliseconds, one in 300 by more than two seconds, and the
    /// worst by 15 seconds. Other frames overtake them.
    pub const fn congested() -> Self {
        Self {
            delay: Duration::from_millis(2),
            jitter: Duration::from_millis(10),
            slow_per_mille: 500,
            slow: Duration::from_secs(15),
            heavy_tail: true,
            in_order: false,
            ..Self::lan()
        }
    }

    /// Returns a link with head-of-line blocking: a late frame holds up the frames behind it.
    ///
    /// One frame in fifty is late, with a heavy tail, and the worst by 15 seconds.
    pub const fn stalling() -> Self {
        Self { slow_per_mille: 20, in_order: true, ..Self::congested() }
    }

    /// Returns a LAN that delivers one frame in twenty again, 5 to 120 seconds later.
    pub const fn withholding() -> Self {
        Self { withheld_per_mille: 50, ..Self::lan() }
    }

    /// Returns a LAN on which one frame in 200 breaks its session.
    pub const fn resets() -> Self {
        Self { reset_per_mille: 5, ..Self::lan() }
    }

    /// Returns a link that duplicates half of the frames, up to 100 ms apart.
    pub const fn duplicating() -> Self {
        Self {
            jitter: Duration::from_millis(100),
            repeat_per_mille: 500,
            in_order: false,
            ..Self::lan()
        }
    }

    /// Returns a link without loss and without order: most frames take up to 200 ms, one in ten up
    /// to two seconds.
    pub const fn reordering() -> Self {
        Self {
            jitter: Duration::from_millis(200),
            slow_per_mille: 100,
            slow: Duration::from_secs(2),
            in_order: false,
            ..Self::lan()
        }
    }

    /// Returns all presets with their names.
    pub fn presets() -> &'static [Preset] {
        &PRESETS
    }
}

/// Returns true `per_mille` times in a thousand.
pub fn happens(per_mille: u64, random: &mut Random) -> bool {
    per_mille > 0 && random.below(1_000) < per_mille
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_survives_a_json_round_trip() {
        for (name, preset) in Network::presets() {
            let text = serde_json::to_string(&preset()).unwrap();
            assert_eq!(serde_json::from_str::<Network>(&text).unwrap(), preset(), "{name}");
        }
    }

    #[test]
    fn presets_differ_in_name_and_settings() {
        for (index, (name, preset)) in PRESETS.iter().enumerate() {
            for (other_name, other) in &PRESETS[..index] {
                assert!(name != other_name && preset() != other(), "{name} and {other_name}");
            }
        }
    }
}
