//! S5. A delta contains exactly the entries of the sender's journal in its interval.

use ordu_core::Output;
use ordu_core::crdt::{Delta, Journal};
use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::Message;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct DeltasMatchTheJournal;

/// Returns the first version at which `delta` differs from `journal`.
fn difference(delta: &Delta, journal: &Journal) -> Option<u64> {
    let mut held = journal.entries_after(delta.from).take_while(|(at, ..)| *at <= delta.to);
    let mut version = delta.from;
    for entry in &delta.entries {
        version += entry.step;
        if held.next() != Some((version, &entry.key, &entry.written)) {
            return Some(version);
        }
    }
    held.next().map(|(missing, ..)| missing)
}

impl Invariant for DeltasMatchTheJournal {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let Output::Send { envelope, .. } = output else { return Ok(()) };
        let Message::Delta(delta) = &envelope.message else { return Ok(()) };
        let Some(journal) = context.node.journal(&delta.member_id) else { return Ok(()) };
        // The journal may have grown or dropped tombstones since the delta was built.
        if journal.head() != delta.until || journal.floor() != delta.floor {
            return Ok(());
        }
        context.count(Precondition::Delta);
        let Some(version) = difference(delta, journal) else { return Ok(()) };
        Err(format!(
            "{} sends {:?} from {} to {}, which differs from its journal at {version}",
            context.host, delta.member_id, delta.from, delta.to
        ))
    }
}
