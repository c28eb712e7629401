//! What the log and the history need to know about the children that an event mentions.

use ordu_core::ChildId;

use crate::instance::Instance;
use crate::node::Node;
use crate::node::shard_kind::ShardKind;
use crate::telemetry::history::wording::Wording;
use crate::telemetry::history::{EventList, Subject};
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

impl Node {
    /// Records an event of the child that `instance` runs, if it runs one.
    pub(crate) fn record_in_history(
        &self,
        instance: &Instance,
        (list, wording): (EventList, Wording),
    ) {
        let Some((_, child)) = instance.child() else { return };
        let subject = Subject { child: Some(child), name: instance.name().cloned() };
        let wording = Wording { is_of_shard: instance.kind().is_of_layer(), ..wording };
        self.history().add(list, self.runtime().wall(), subject, wording);
    }
}
