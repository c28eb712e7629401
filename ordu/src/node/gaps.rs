//! Tells the group members on other nodes that this node has published something without them.

use std::sync::Arc;

use ordu_core::{MemberId, Name, Scope};

use crate::links::Link;
use crate::node::Node;
use crate::util::locks::lock;

impl Node {
    /// Handles a process on the peer `member_id` that has appeared in `group`. It may only have
    /// been hidden while that peer was down.
    pub(crate) fn handle_group_member(&self, member_id: &MemberId, group: &(Scope, Name)) {
        let Some(link) = self.links().get(member_id.node()) else { return };
        let watch = link.watch();
        if lock(self.publications()).has_skipped(group, &watch, self.runtime().now()) {
            self.report_gap_to(link, member_id, group);
        }
    }

    /// Reports a gap to `member_id`, as soon as its `link` has room.
    pub(crate) fn report_gap_to(
        &self,
        link: Arc<Link>,
        member_id: &MemberId,
        group: &(Scope, Name),
    ) {
        if link.record_gap(member_id.key(), group) {
            let node = self.clone();
            self.runtime().spawn(Box::pin(async move {
                drop(node.links().when_capacity(|| link.report_gap()).await);
            }));
        }
    }
}
