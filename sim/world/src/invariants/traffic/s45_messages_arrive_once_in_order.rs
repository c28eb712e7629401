//! S45. A process receives each message at most once, and the messages of one node in the order in
//! which they were sent. This check reads the inputs and outputs of the routers.

use ordu_core::internal::hash64;
use ordu_core::messages::{ReadView, RouterInput, RouterOutput};
use ordu_core::{MemberId, ProcessId};
use ordu_sim::Host;
use ordu_sim::internal::{CheckResult, MessageOrder};

#[derive(Default)]
pub(crate) struct MessagesArriveOnceInOrder {
    order: MessageOrder,
    /// The sender of the messages that the current input delivers.
    sender: Option<Host>,
}

impl MessagesArriveOnceInOrder {
    pub(crate) fn record(&mut self, host: Host, view: &ReadView, input: &RouterInput<u64>) {
        self.sender = Some(host);
        if let RouterInput::Call { to, payload, .. } | RouterInput::Send { to, payload, .. } = input
        {
            let process = view.process(to);
            if let Some(to) = process.as_ref().and_then(|process| Host::of(process.node())) {
                self.order.handle_sent(host, to, process, hash64(payload));
            }
        } else if let RouterInput::Publish { scope, group, payload, .. } = input {
            let nodes = view.nodes_of_group(&(*scope, group.clone()));
            for to in nodes.keys().filter_map(|member_id| Host::of(member_id.node())) {
                self.order.handle_sent(host, to, None, hash64(payload));
            }
        } else if let RouterInput::Frame { from, .. } = input {
            self.sender = Host::of(from);
        } else {
            self.sender = None;
        }
    }

    pub(crate) fn sender(&self) -> Option<Host> {
        self.sender
    }

    pub(crate) fn check(
        &mut self,
        member_id: &MemberId,
        output: &RouterOutput<u64>,
    ) -> CheckResult {
        let RouterOutput::Deliver { number, payload, .. } = output else { return Ok(()) };
        let Some(sender) = self.sender else { return Ok(()) };
        let process = ProcessId { member_id: member_id.clone(), number: *number };
        self.order.handle_arrival(sender, &process, hash64(payload))
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::messages::Payload;
    use ordu_core::{Blob, Incarnation, Target};
    use ordu_sim::{N1, N2};

    use super::*;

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
            let output = RouterOutput::Deliver { number: 7, payload, call: None, group: None };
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
