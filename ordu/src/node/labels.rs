//! What the log and the counters need to know about the children that an event mentions.

use ordu_core::ChildId;

use crate::node::Node;
use crate::node::shard_kind::ShardKind;
use crate::telemetry::log::ChildLabels;

impl ChildLabels for Node {
    fn label(&self, child: ChildId, process: Option<u64>) -> String {
        let name = self.view().any_child(child).and_then(|child| child.name);
        // The view no longer has a child that has ended.
        let of_process = || Some(self.processes().find_label(process?)?.key);
        name.map(|name| name.to_string()).or_else(of_process).unwrap_or_else(|| child.to_string())
    }

    fn is_shard(&self, child: ChildId) -> bool {
        self.view().any_child(child).is_some_and(|child| ShardKind::decode(&child.kind).is_some())
    }
}
