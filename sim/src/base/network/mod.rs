//! The model network: delays, losses and cuts.

pub(crate) mod byzantine;
mod links;
pub(crate) mod tampering;
pub(crate) mod topology;

use std::time::Duration;

use ordu_core::internal::Random;
use serde::{Deserialize, Serialize};

#[cfg(any(feature = "madsim", feature = "world"))]
pub(crate) use links::Links;
#[cfg(feature = "world")]
pub(crate) use links::after;

/// The shortest time after which a withheld frame is delivered.
const WITHHELD_MIN: Duration = Duration::from_secs(5);
/// The longest time after which a withheld frame is delivered.
const WITHHELD_MAX: Duration = Duration::from_secs(120);

/// The number of steps in a heavy tail. The shortest extra delay is the longest one divided by
/// this.
const TAIL_STEPS: u64 = 1_000;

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

    pub(crate) fn trip(&self, random: &mut Random) -> Duration {
        let mut trip = self.delay + up_to(self.jitter, random);
        if happens(self.slow_per_mille, random) {
            trip += if self.heavy_tail {
                let step =
                    u32::try_from(1 + random.below(TAIL_STEPS)).expect("a step fits into 32 bits");
                self.slow / step
            } else {
                up_to(self.slow, random)
            };
        }
        trip
    }

    /// Returns the delays of all copies of one frame. A lost frame has none.
    pub(crate) fn trips(&self, random: &mut Random) -> Vec<Duration> {
        if happens(self.loss_per_mille, random) {
            return Vec::new();
        }
        let mut trips = vec![self.trip(random)];
        if happens(self.repeat_per_mille, random) {
            trips.push(self.trip(random));
        }
        trips
    }

    /// Returns how long the link withholds a copy of a frame, if it does.
    pub(crate) fn withheld_for(&self, random: &mut Random) -> Option<Duration> {
        let hoards = happens(self.withheld_per_mille, random);
        hoards.then(|| WITHHELD_MIN + up_to(WITHHELD_MAX - WITHHELD_MIN, random))
    }
}

/// Returns true `per_mille` times in a thousand.
pub(crate) fn happens(per_mille: u64, random: &mut Random) -> bool {
    per_mille > 0 && random.below(1_000) < per_mille
}

/// Returns an evenly distributed duration of at most `most`.
pub(crate) fn up_to(most: Duration, random: &mut Random) -> Duration {
    let us = u64::try_from(most.as_micros()).expect("a delay fits into 64 bits");
    Duration::from_micros(random.below(us + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_and_repeat_rates_match_the_settings() {
        let mut random = Random::new(1);
        let mut copies = [0; 3];
        for _ in 0..10_000 {
            copies[Network::wild().trips(&mut random).len()] += 1;
            let lan = Network::lan().trips(&mut random);
            assert!(lan.len() == 1 && lan[0] <= Duration::from_millis(1), "{lan:?}");
        }
        let [lost, _, twice] = copies;
        assert!((2_800..3_200).contains(&lost) && (1_200..1_600).contains(&twice), "{copies:?}");
    }

    /// Half of the 100,000 frames are slow. Of these, one in `k` is late by 15 s / `k` or more.
    #[test]
    fn heavy_tail_has_few_very_late_frames() {
        let mut random = Random::new(3);
        let network = Network::congested();
        let trips: Vec<Duration> = (0..100_000).map(|_| network.trip(&mut random)).collect();
        let over = |ms| trips.iter().filter(|trip| Duration::from_millis(ms) < **trip).count();
        let usual = over(30);
        assert!((23_000..40_000).contains(&usual), "{usual} take over 30 ms");
        let late = over(2_000);
        assert!((280..480).contains(&late), "{late} take over two seconds");
        let latest = over(7_600);
        assert!((25..85).contains(&latest), "{latest} take over 7.6 seconds");
        let worst = network.delay + network.jitter + network.slow;
        assert!(trips.iter().all(|trip| *trip <= worst));
    }

    #[test]
    fn withheld_frames_arrive_after_5_to_120_seconds() {
        let mut random = Random::new(4);
        let network = Network::withholding();
        let hoarded: Vec<Duration> =
            (0..20_000).filter_map(|_| network.withheld_for(&mut random)).collect();
        assert!((900..1_100).contains(&hoarded.len()), "{}", hoarded.len());
        assert!(hoarded.iter().all(|after| (WITHHELD_MIN..=WITHHELD_MAX).contains(after)));
        assert!(hoarded.iter().any(|after| *after < WITHHELD_MIN * 2));
        assert!(hoarded.iter().any(|after| WITHHELD_MAX - WITHHELD_MIN < *after));
        assert_eq!(Network::wild().withheld_for(&mut random), None);
    }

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
