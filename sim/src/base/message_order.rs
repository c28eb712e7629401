//! Checks that a process receives each message at most once, and the messages of one node in the
//! order in which they were sent.

use std::collections::BTreeMap;

use ordu_core::ProcessId;

use crate::base::host::Host;
use crate::base::verdict::CheckResult;

/// The messages that were sent, and how far each process has received them.
#[derive(Default)]
pub struct MessageOrder {
    /// The messages between each two nodes, in the order of sending.
    sent: BTreeMap<(Host, Host), Vec<PendingMessage>>,
    /// The position in `sent` of the first message that each process can still receive from each
    /// node.
    next: BTreeMap<(Host, ProcessId), usize>,
}

struct PendingMessage {
    /// The receiver; `None` if any process on the node can be a receiver.
    process: Option<ProcessId>,
    /// The hash of the payload, or a number that only this message has.
    id: u64,
}

impl MessageOrder {
    /// Records that `from` sends the message `id` to `process` on the machine `to`. If `process` is
    /// `None`, any process on `to` may receive the message.
    pub fn handle_sent(&mut self, from: Host, to: Host, process: Option<ProcessId>, id: u64) {
        self.sent.entry((from, to)).or_default().push(PendingMessage { process, id });
    }

    /// Checks that `process` can receive the message `id` of `sender` next.
    pub fn handle_arrival(&mut self, sender: Host, process: &ProcessId, id: u64) -> CheckResult {
        let is_match = |sent: &PendingMessage| {
            sent.id == id && sent.process.as_ref().is_none_or(|to| to == process)
        };
        let host = Host::of(process.node());
        let sent = host.and_then(|host| self.sent.get(&(sender, host)));
        let next = self.next.entry((sender, process.clone())).or_default();
        let Some(skipped) = sent.into_iter().flatten().skip(*next).position(is_match) else {
            return Err(format!(
                "{process} receives a message of {sender} again, or after a later one"
            ));
        };
        *next += skipped + 1;
        Ok(())
    }
}
