//! L12. A converged cluster sends no entries. It sends each periodic message as often as its
//! settings say, and nothing else.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::internal::message::Message;
use ordu_core::{Config, NodeId, Output, Time, wire};
use ordu_sim::Host;

use crate::invariants::CheckResult;
use crate::state::WorldState;

/// Maximum bytes per second over one link of a converged cluster.
const BYTES_PER_SECOND_MAX: u64 = 500;

#[derive(Default)]
pub(crate) struct IdleTraffic {
    since: Time,
    bytes: BTreeMap<(Host, NodeId), u64>,
    /// The number of journal entries that each node sent.
    entries: BTreeMap<Host, usize>,
    /// The number of heartbeats on each link.
    heartbeats: BTreeMap<(Host, NodeId), u32>,
    /// How often each node has asked a peer to compare digests.
    digests: BTreeMap<Host, u32>,
    /// The first message that no timer explains.
    stray: Option<(Host, Message)>,
}

impl IdleTraffic {
    pub(crate) fn new(since: Time) -> Self {
        Self { since, ..Self::default() }
    }

    pub(crate) fn handle_output(&mut self, host: Host, output: &Output) {
        let Output::Send { to, envelope } = output else { return };
        let bytes = wire::encode_frame(envelope).len() as u64;
        *self.bytes.entry((host, to.clone())).or_default() += bytes;
        #[allow(clippy::wildcard_enum_match_arm, reason = "all other messages need a cause")]
        match &envelope.message {
            Message::Delta(delta) => *self.entries.entry(host).or_default() += delta.entries.len(),
            Message::Heartbeat(_) => *self.heartbeats.entry((host, to.clone())).or_default() += 1,
            Message::Digest(digest) => {
                *self.digests.entry(host).or_default() += u32::from(digest.answer);
            }
            Message::Hello(_) | Message::LeaseRequest(_) | Message::LeaseReply(_) => {}
            other => drop(self.stray.get_or_insert_with(|| (host, other.clone()))),
        }
    }

    pub(crate) fn check(&self, world: &WorldState) -> CheckResult {
        let time = world.now().since(self.since);
        if let Some((host, entries)) = self.entries.first_key_value() {
            return Err(format!("{host} sends {entries} entries in a converged cluster"));
        }
        if let Some((host, message)) = &self.stray {
            return Err(format!("{host} sends {message:?} in a converged cluster"));
        }
        let up = world.up();
        for &host in up.iter().filter(|_| 1 < up.len()) {
            let config = world.host(host).config();
            let digests = self.digests.get(&host).copied().unwrap_or(0);
            check_rate(digests, time, config.tuning.digest_interval)
                .map_err(|rate| format!("{host} sends digests: {rate}"))?;
            for peer in up.iter().filter(|peer| **peer != host) {
                let heartbeats = self.heartbeats.get(&(host, peer.id())).copied().unwrap_or(0);
                check_rate(heartbeats, time, config.heartbeat_interval)
                    .map_err(|rate| format!("{host} sends heartbeats to {peer}: {rate}"))?;
            }
        }
        let is_usual = |host: &Host| has_usual_traffic(world.host(*host).config());
        if up.iter().all(is_usual) { self.check_bytes(time) } else { Ok(()) }
    }

    fn check_bytes(&self, time: Duration) -> CheckResult {
        let most = BYTES_PER_SECOND_MAX * time.as_secs().max(1);
        match self.bytes.iter().find(|(_, bytes)| most < **bytes) {
            None => Ok(()),
            Some(((host, to), bytes)) => {
                Err(format!("{host} sends {to} {bytes} bytes in {time:?} while converged"))
            }
        }
    }
}

/// Checks that `count` messages in `time` fit a timer with `interval`, and with jitter.
fn check_rate(count: u32, time: Duration, interval: Duration) -> CheckResult {
    let expected = time.div_duration_f64(interval);
    if (0.75 * expected - 1.0..=1.35 * expected + 1.0).contains(&f64::from(count)) {
        return Ok(());
    }
    Err(format!("{count} in {time:?}, although their interval is {interval:?}"))
}

/// Returns whether the limit on bytes holds: for the default intervals and longer ones, without
/// leases.
fn has_usual_traffic(config: &Config) -> bool {
    let usual = Config::new(config.id.clone(), config.address.clone());
    usual.heartbeat_interval <= config.heartbeat_interval
        && usual.tuning.digest_interval <= config.tuning.digest_interval
        && !config.modes.values().any(|mode| mode.is_exclusive())
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2};

    use super::*;

    #[test]
    fn excess_traffic_is_detected() {
        let mut idle = IdleTraffic::new(Time::ZERO);
        idle.bytes.insert((N1, N2.id()), 5_000);
        assert_eq!(idle.check_bytes(Duration::from_secs(10)), Ok(()));
        assert!(idle.check_bytes(Duration::from_secs(9)).unwrap_err().contains("5000 bytes"));
    }

    #[test]
    fn timer_that_fires_too_often_or_too_rarely_is_detected() {
        let fits =
            |count| check_rate(count, Duration::from_secs(10), Duration::from_secs(1)).is_ok();
        assert_eq!([0, 6, 7, 14, 15].map(fits), [false, false, true, true, false]);
    }
}
