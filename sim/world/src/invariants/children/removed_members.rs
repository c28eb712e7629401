//! A removed member that keeps running can bring back what has ended, so some checks end there.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{Event, MemberId, MemberView, Output, ViewChange};
use ordu_sim::Host;

use crate::invariants::{HostIncarnation, NodeContext};

/// Returns whether a node runs of which this one has not heard since its restart. The cleanup
/// cannot wait for such a node.
pub(super) fn has_stranger(context: &NodeContext<'_>) -> bool {
    context.world.up().iter().any(|host| {
        !context.view.members.contains_key(&host.id())
            && context.world.node(*host).is_some_and(|node| node.member_id().is_some())
    })
}

/// Notices when a node accepts a removed member whose process has kept running.
#[derive(Default)]
pub(super) struct RemovedMembers {
    /// The start of its machine's node to which each incarnation belongs.
    starts: BTreeMap<MemberId, u64>,
    /// The starts of which some node has removed an incarnation.
    removed: BTreeSet<HostIncarnation>,
    pub(super) has_returned: bool,
}

impl RemovedMembers {
    pub(super) fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) {
        if let Output::Event(Event::Joined { member_id }) = output {
            self.starts.insert(member_id.clone(), context.incarnation);
        }
        let Output::View(ViewChange::Member { node, view }) = output else { return };
        let start_of = |member: &MemberView| {
            let start = self.starts.get(&MemberId::new(node.clone(), member.incarnation))?;
            Host::of(node).filter(|host| *host != context.host).map(|host| (host, *start))
        };
        let before = context.view.members.get(node).and_then(start_of);
        match view.as_ref().map(start_of) {
            None => {
                self.removed.extend(before);
                // A node of which this one has not heard can pass on what the member has.
                let is_unknown = |host: &Host| !context.view.members.contains_key(&host.id());
                let mut unknown = context.world.up().into_iter().filter(is_unknown);
                self.has_returned |= before.is_some()
                    && unknown.any(|host| context.world.members(host).contains_key(node));
            }
            Some(now) => {
                self.has_returned |=
                    now != before && now.is_some_and(|it| self.removed.contains(&it));
            }
        }
    }
}
