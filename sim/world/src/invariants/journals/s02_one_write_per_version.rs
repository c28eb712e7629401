//! S2. Each version of a journal is one write, the same in every message.

use std::collections::BTreeMap;

use ordu_core::crdt::Written;
use ordu_core::internal::hash64_seeded;
use ordu_core::internal::message::Message;
use ordu_core::{MemberKey, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

/// Keeps a hash of every write that was sent.
#[derive(Default)]
pub(crate) struct OneWritePerVersion {
    writes: BTreeMap<MemberKey, BTreeMap<u64, u64>>,
}

impl Invariant for OneWritePerVersion {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let Output::Send { envelope, .. } = output else { return Ok(()) };
        let Message::Delta(delta) = &envelope.message else { return Ok(()) };
        let writes = self.writes.entry(delta.member_id.key()).or_default();
        let mut version = delta.from;
        for entry in &delta.entries {
            version += entry.step;
            let value = match &entry.written {
                Written::Deleted(why) => u64::from(*why),
                Written::Value(value) => hash64_seeded(value, 2),
            };
            let hash = hash64_seeded(&entry.key, value);
            context.count_if(writes.contains_key(&version), Precondition::RepeatedVersion);
            if *writes.entry(version).or_insert(hash) != hash {
                let host = context.host;
                let member_id = &delta.member_id;
                return Err(format!(
                    "{host} sends a second, other write {version} of {member_id:?}"
                ));
            }
        }
        Ok(())
    }
}
