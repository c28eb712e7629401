//! S32. The number of messages that a node sends is bounded. Without a fault, a child runs on at
//! most one machine.
//!
//! To detect message storms, each node gets a budget for the time between two audits: a multiple of
//! its idle traffic, plus an allowance for each request, process event and fault in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::internal::message::Message;
use ordu_core::{Command, Input, Output, ProcessEvent, Time};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};
use crate::state::WorldState;

/// The base budget of a node, as a multiple of `IDLE_SENDS`.
const IDLE_FACTOR: u64 = 20;
/// The messages that an idle node sends to each peer between two audits: heartbeats, digests,
/// acknowledgements and hellos.
const IDLE_SENDS: u64 = 50;
/// Messages to each peer that a request or a process event may cause.
const SENDS_PER_EVENT: u64 = 40;
/// Further messages to each peer that a request or process event may cause in the following audit
/// interval, because a slow node merges a conflict loser many seconds after the loser has stopped.
const LATE_SENDS_PER_EVENT: u64 = 2;
/// Messages to each peer that a fault may cause.
const SENDS_PER_FAULT: u64 = 2_000;
/// How many partial deltas, or acknowledgements of them, count as one message. They are discounted
/// because some plans limit a delta to a single entry.
const PARTS_PER_MESSAGE: u64 = 10;
/// How long the nodes of a faultless cluster may disagree about a cordon or a rollout, and then
/// take to start a process.
const RESTRICTION_SPREADS_IN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct MessagesAreBounded {
    /// What each node has sent since the last audit. A whole message counts as
    /// [`PARTS_PER_MESSAGE`].
    sends: BTreeMap<Host, u64>,
    /// The nodes that have received a partial delta after their last acknowledgement.
    owe_ack_of_part: BTreeSet<Host>,
    /// The number of requests and process events since the last audit.
    events: u64,
    /// The number of requests and process events in the previous audit interval.
    earlier_events: u64,
    faults: u64,
    restricted_at: Option<Time>,
}

/// Returns how many messages a node may send between two audits.
fn most_sends(peers: u64, events: u64, faults: u64) -> u64 {
    peers * (IDLE_FACTOR * IDLE_SENDS + events * SENDS_PER_EVENT + faults * SENDS_PER_FAULT)
}

fn is_partial_delta(message: &Message) -> bool {
    matches!(message, Message::Delta(delta) if delta.to < delta.until)
}

impl Invariant for MessagesAreBounded {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request {
            command: Command::SetCordon { .. } | Command::SetRollout { .. },
            ..
        } = input
        {
            self.restricted_at = Some(context.world.now());
        }
        if let Input::Message { envelope, .. } = input
            && is_partial_delta(&envelope.message)
        {
            self.owe_ack_of_part.insert(context.host);
        }
        self.events += u64::from(matches!(input, Input::Request { .. } | Input::Process { .. }));
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Send { envelope, .. } = output {
            let is_ack = matches!(envelope.message, Message::Ack(_));
            let is_part = is_partial_delta(&envelope.message)
                || is_ack && self.owe_ack_of_part.remove(&context.host);
            *self.sends.entry(context.host).or_default() +=
                if is_part { 1 } else { PARTS_PER_MESSAGE };
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        let peers = u64::try_from(world.hosts.len().max(2) - 1).expect("hosts are few");
        let faults = world.faults() - self.faults;
        world.timeline.count_if(faults == 0, Precondition::QuietInterval);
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
        self.sends.clear();
        self.faults = world.faults();
        self.earlier_events = std::mem::take(&mut self.events);
        Ok(())
    }

    /// Checks that a process which begins to run without a fault is the only one of its child.
    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let NodeContext { world, host, .. } = *context;
        let Input::Process { number, event: ProcessEvent::Started } = *input else { return Ok(()) };
        let child = world.processes.child_of(host, number);
        // Full nodes that get room at the same moment each take the others for full.
        let is_exact = world.is_faultless()
            && context.config.max_children.is_none()
            && self.restricted_at.is_none_or(|at| RESTRICTION_SPREADS_IN < world.now().since(at));
        let Some(child) = child.filter(|_| is_exact) else { return Ok(()) };
        context.count(Precondition::FaultlessStart);
        let has_met = |twin: &Host| *twin != host && world.members(*twin).contains_key(&host.id());
        match world.running_child(child).into_iter().find(has_met) {
            None => Ok(()),
            Some(twin) => Err(format!("child {child} runs on {twin} and {host} without a fault")),
        }
    }
}
