//! L12. A converged cluster sends no entries and little other traffic.

use std::collections::BTreeMap;

use ordu_core::internal::message::Message;
use ordu_core::{NodeId, Output, Time, wire};
use ordu_sim::Host;

use crate::invariants::CheckResult;

/// Maximum bytes per second over one link of a converged cluster.
const BYTES_PER_SECOND_MAX: u64 = 500;

pub(crate) struct IdleTraffic {
    since: Time,
    bytes: BTreeMap<(Host, NodeId), u64>,
    /// The number of journal entries that each node sent.
    entries: BTreeMap<Host, usize>,
}

impl IdleTraffic {
    pub(crate) fn new(since: Time) -> Self {
        Self { since, bytes: BTreeMap::new(), entries: BTreeMap::new() }
    }

    pub(crate) fn handle_output(&mut self, host: Host, output: &Output) {
        let Output::Send { to, envelope } = output else { return };
        let bytes = wire::encode_frame(envelope).len() as u64;
        *self.bytes.entry((host, to.clone())).or_default() += bytes;
        if let Message::Delta(delta) = &envelope.message {
            *self.entries.entry(host).or_default() += delta.entries.len();
        }
    }

    pub(crate) fn check(&self, now: Time) -> CheckResult {
        let time = now.since(self.since);
        if let Some((host, entries)) = self.entries.first_key_value() {
            return Err(format!("{host} sends {entries} entries in a converged cluster"));
        }
        let most = BYTES_PER_SECOND_MAX * time.as_secs().max(1);
        match self.bytes.iter().find(|(_, bytes)| most < **bytes) {
            None => Ok(()),
            Some(((host, to), bytes)) => {
                Err(format!("{host} sends {to} {bytes} bytes in {time:?} while converged"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2};

    use super::*;

    #[test]
    fn excess_traffic_is_detected() {
        let mut idle = IdleTraffic::new(Time::ZERO);
        let at = Time::from_millis;
        idle.bytes.insert((N1, N2.id()), 5_000);
        assert_eq!(idle.check(at(10_000)), Ok(()));
        assert!(idle.check(at(9_000)).unwrap_err().contains("5000 bytes"));
        idle.entries.insert(N2, 1);
        assert!(idle.check(at(10_000)).unwrap_err().contains("entries"));
    }
}
