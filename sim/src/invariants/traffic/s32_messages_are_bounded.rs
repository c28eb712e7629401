//! S32. The messages of a node are bounded by requests, process events and faults. Without a fault
//! a child runs on one machine at most.

use std::collections::BTreeMap;

use ordu_core::internal::message::Message;
use ordu_core::{Input, Output};

use crate::base::host::Host;
use crate::invariants::{CheckResult, Invariant, NodeContext};
use crate::state::WorldState;

/// How many times as much as an idle node any node may send.
const IDLE_FACTOR: u64 = 20;
/// Messages of an idle node to each peer between two audits: heartbeats, digests, acknowledgements
/// and greetings.
const IDLE_SENDS: u64 = 50;
/// Messages to each peer that a request or a process event may cause.
const SENDS_PER_EVENT: u64 = 40;
/// The same after the next audit. A slow node merges a loser many seconds after its stop.
const LATE_SENDS_PER_EVENT: u64 = 2;
/// Messages to each peer that a fault may cause.
const SENDS_PER_FAULT: u64 = 2_000;
/// Partial deltas that count as one message. Some plans limit a delta to one entry.
const PARTS_PER_MESSAGE: u64 = 10;

#[derive(Default)]
pub(crate) struct MessagesAreBounded {
    /// In parts of a message; [`PARTS_PER_MESSAGE`] parts are one message.
    sends: BTreeMap<Host, u64>,
    /// Requests and process events.
    events: u64,
    /// Those between the last two audits.
    earlier_events: u64,
    faults: u64,
}

/// Returns how many messages a node may send between two audits.
fn most_sends(peers: u64, events: u64, faults: u64) -> u64 {
    peers * (IDLE_FACTOR * IDLE_SENDS + events * SENDS_PER_EVENT + faults * SENDS_PER_FAULT)
}

impl Invariant for MessagesAreBounded {
    fn handle_input(&mut self, _: &NodeContext<'_>, input: &Input) -> CheckResult {
        self.events += u64::from(matches!(input, Input::Request { .. } | Input::Process { .. }));
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Send { envelope, .. } = output {
            let is_piece = matches!(&envelope.message, Message::Delta(d) if d.to < d.until);
            *self.sends.entry(context.host).or_default() +=
                if is_piece { 1 } else { PARTS_PER_MESSAGE };
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        let peers = u64::try_from(world.hosts.len().max(2) - 1).expect("hosts are few");
        let faults = world.faults() - self.faults;
        let late = peers * self.earlier_events * LATE_SENDS_PER_EVENT;
        let most = most_sends(peers, self.events, faults) + late;
        let loud = self.sends.iter().find(|(_, sends)| most * PARTS_PER_MESSAGE < **sends);
        if let Some((host, sends)) = loud {
            let sends = sends / PARTS_PER_MESSAGE;
            let events = self.events;
            return Err(format!(
                "{host} sent {sends} messages for {events} events, {faults} faults"
            ));
        }
        *self = Self { faults: world.faults(), earlier_events: self.events, ..Self::default() };
        if world.is_faultless() {
            let mut running = BTreeMap::new();
            for run in world.processes.running() {
                let Some(child) = run.child else { continue };
                let has_met = |twin: &Host| world.members(*twin).contains_key(&run.host.id());
                if let Some(twin) = running.insert(child, run.host).filter(has_met) {
                    let host = run.host;
                    return Err(format!("child {child} runs on {twin} and {host} without a fault"));
                }
            }
        }
        Ok(())
    }
}
