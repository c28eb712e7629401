//! S45. A process receives each message at most once, and the messages of one node in the order in
//! which they were sent.

use std::collections::BTreeMap;

use ordu_core::internal::hash64;
use ordu_core::messages::{ReadView, RouterInput, RouterOutput};
use ordu_core::{MemberId, ProcessId};

use crate::base::host::Host;
use crate::base::verdict::CheckResult;

#[derive(Default)]
pub(crate) struct MessagesArriveOnceInOrder {
    /// The messages between each two nodes, in the order of sending.
    sent: BTreeMap<(Host, Host), Vec<PendingMessage>>,
    /// The position in `sent` of the first message that each process can still receive from each
    /// node.
    next: BTreeMap<(Host, ProcessId), usize>,
    /// The sender of the messages that the current input delivers.
    sender: Option<Host>,
}

struct PendingMessage {
    /// The receiver; `None` if any process on the node can be a receiver.
    process: Option<ProcessId>,
    /// The hash of the payload, or a number that only this message has.
    id: u64,
}

impl MessagesArriveOnceInOrder {
    pub(crate) fn record(&mut self, host: Host, view: &ReadView, input: &RouterInput<u64>) {
        self.sender = Some(host);
        if let RouterInput::Call { to, payload, .. } | RouterInput::Send { to, payload, .. } = input
        {
            let process = view.process(to);
            if let Some(to) = process.as_ref().and_then(|process| Host::of(process.node())) {
                self.handle_sent(host, to, process, hash64(payload));
            }
        } else if let RouterInput::Publish { scope, group, payload, .. } = input {
            let nodes = view.nodes_of_group(&(*scope, group.clone()));
            for to in nodes.keys().filter_map(|member_id| Host::of(member_id.node())) {
                self.handle_sent(host, to, None, hash64(payload));
            }
        } else if let RouterInput::Frame { from, .. } = input {
            self.sender = Host::of(from);
        } else {
            self.sender = None;
        }
    }

    /// Records that `from` sends the message `id` to `process` on the machine `to`. If `process` is
    /// `None`, any process on `to` may receive the message.
    pub(crate) fn handle_sent(
        &mut self,
        from: Host,
        to: Host,
        process: Option<ProcessId>,
        id: u64,
    ) {
        self.sent.entry((from, to)).or_default().push(PendingMessage { process, id });
    }

    pub(crate) fn check(
        &mut self,
        member_id: &MemberId,
        output: &RouterOutput<u64>,
    ) -> CheckResult {
        let RouterOutput::Deliver { number, payload, .. } = output else { return Ok(()) };
        let Some(sender) = self.sender else { return Ok(()) };
        let process = ProcessId { member_id: member_id.clone(), number: *number };
        self.handle_arrival(sender, &process, hash64(payload))
    }

    /// Checks that `process` can receive the message `id` of `sender` next.
    pub(crate) fn handle_arrival(
        &mut self,
        sender: Host,
        process: &ProcessId,
        id: u64,
    ) -> CheckResult {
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

#[cfg(test)]
mod tests {
    use ordu_core::messages::Payload;
    use ordu_core::{Blob, Incarnation, Target};

    use super::*;
    use crate::{N1, N2};

    /// Sends the messages `sent` to a process on another node. Returns for each message of
    /// `arrived` whether the process can receive it next.
    fn check(sent: &[&str], arrived: &[&str]) -> Vec<bool> {
        let mut invariant = MessagesArriveOnceInOrder::default();
        let view = ReadView::default();
        let member_id = MemberId::new(N2.id(), Incarnation { counter: 1, nonce: 1 });
        let to = Target::Process(ProcessId { member_id: member_id.clone(), number: 7 });
        for text in sent {
            let to = to.clone();
            let payload = Blob::from(text);
            invariant.record(N1, &view, &RouterInput::Send { tag: 1, to, payload });
        }
        let frame = RouterInput::Frame { from: N1.id(), frame: Blob::default() };
        invariant.record(N2, &view, &frame);
        let deliver = |text: &&str| {
            let payload = Payload::from(Blob::from(text));
            let output =
                RouterOutput::Deliver { number: 7, payload, call: None, is_published: false };
            invariant.check(&member_id, &output).is_ok()
        };
        arrived.iter().map(deliver).collect()
    }

    #[test]
    fn repeated_messages_are_detected() {
        assert_eq!(check(&["a", "b", "b"], &["a", "b", "b", "b"]), [true, true, true, false]);
    }

    #[test]
    fn changed_order_is_detected() {
        let results = check(&["a", "b", "a", "c"], &["b", "a", "c", "b"]);
        assert_eq!(results, [true, true, true, false]);
    }
}
