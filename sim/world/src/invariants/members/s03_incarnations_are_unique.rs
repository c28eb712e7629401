//! S3. Each start of a node has its own incarnation, in which heads and heartbeats only grow.

use std::collections::BTreeMap;

use ordu_core::{Event, Incarnation, Input, MemberId, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct IncarnationsAreUnique {
    /// For each incarnation, the number of the node start that used it.
    started: BTreeMap<MemberId, u64>,
    progress: PerIncarnation<Progress>,
}

/// The progress of a node since its last start.
#[derive(Default)]
struct Progress {
    member_id: Option<MemberId>,
    head: u64,
    /// The incarnation and the heartbeat of its last envelope.
    last_heartbeat: Option<(Incarnation, u64)>,
}

impl IncarnationsAreUnique {
    fn handle_joined(&mut self, context: &NodeContext<'_>, member_id: &MemberId) -> CheckResult {
        if *member_id.node() != context.host.id() {
            return Err(format!("{} joins as another node, {member_id:?}", context.host));
        }
        let host = context.host;
        let now = context.incarnation;
        context.count_if(1 < now, Precondition::NextIncarnation);
        let Some(before) = self.started.insert(member_id.clone(), now) else { return Ok(()) };
        Err(format!("start {now} of {host} reuses {member_id:?} of start {before}"))
    }
}

impl Invariant for IncarnationsAreUnique {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Event(Event::Joined { member_id }) = output {
            return self.handle_joined(context, member_id);
        }
        let Output::Send { envelope, .. } = output else { return Ok(()) };
        let incarnation = envelope.incarnation;
        let heartbeat = envelope.heartbeat;
        let last_heartbeat = &mut self.progress.of(context).last_heartbeat;
        match last_heartbeat.replace((incarnation, heartbeat)) {
            Some((same, before)) if same == incarnation && heartbeat < before => {
                Err(format!("{} sends heartbeat {heartbeat} after {before}", context.host))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        let Some(member_id) = context.node.member_id() else { return Ok(()) };
        let head = context.head(member_id);
        let progress = self.progress.of(context);
        if progress.member_id.as_ref() != Some(member_id) {
            progress.member_id = Some(member_id.clone());
        } else if head < progress.head {
            let before = progress.head;
            return Err(format!("{} wrote up to {before}, now only to {head}", context.host));
        }
        progress.head = head;
        Ok(())
    }
}
