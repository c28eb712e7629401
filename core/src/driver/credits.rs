//! Credit-based flow control for the one-way messages to the processes of peers.
//!
//! A full mailbox accepts only [`CREDITS`] more slots of such messages, and drops the rest. To
//! avoid that, each slot spends a credit, and after each batch the driver asks the receiving node
//! whether the mailbox has capacity (a *question*). The answer refunds the credits. With too few
//! credits left, new sends fail. Credits are counted per process, so a slow process only holds up
//! its own senders.

use alloc::vec::Vec;

use crate::messages::services::{CREDIT_BATCH, CREDITS};
use crate::types::{Map, ProcessId};

#[derive(Debug, Default)]
pub(super) struct Credits {
    spent: Map<ProcessId, Spent>,
    /// The receivers and the slots of the open sends and questions, by the ids of these requests.
    requests: Map<u64, (ProcessId, usize)>,
}

#[derive(Debug, Default)]
struct Spent {
    /// The number of slots that the open question covers; zero if no question is open.
    asked: usize,
    /// The number of slots that no question covers yet.
    unasked: usize,
}

impl Credits {
    /// Returns whether the request `id` may send a message of `slots` to `process`.
    pub(super) fn begin_send(&mut self, id: u64, process: &ProcessId, slots: usize) -> bool {
        let spent = self.spent.get(process);
        let has_credit = spent.is_none_or(|spent| spent.asked + spent.unasked + slots <= CREDITS);
        if has_credit {
            self.requests.insert(id, (process.clone(), slots));
        }
        has_credit
    }

    pub(super) fn begin_question(&mut self, id: u64, process: &ProcessId) {
        let spent = self.spent.get_or_default(process.clone());
        assert_eq!(spent.asked, 0, "a process gets one question at a time");
        *spent = Spent { asked: spent.unasked, unasked: 0 };
        self.requests.insert(id, (process.clone(), 0));
    }

    /// Returns the receiver and the slots, if `id` was a send or a question.
    pub(super) fn end_request(&mut self, id: u64) -> Option<(ProcessId, usize)> {
        self.requests.remove(&id)
    }

    pub(super) fn spend(&mut self, process: &ProcessId, slots: usize) {
        self.spent.get_or_default(process.clone()).unasked += slots;
    }

    /// Closes the open question. If `refunds` is false, the credits stay spent, and the next
    /// question covers these messages again.
    pub(super) fn handle_answer(&mut self, process: &ProcessId, refunds: bool) {
        let spent = self.spent.remove(process).expect("a question follows messages");
        let unasked = spent.unasked + if refunds { 0 } else { spent.asked };
        if 0 < unasked {
            self.spent.insert(process.clone(), Spent { asked: 0, unasked });
        }
    }

    pub(super) fn has_full_batch(&self, process: &ProcessId) -> bool {
        self.spent
            .get(process)
            .is_some_and(|spent| spent.asked == 0 && CREDIT_BATCH <= spent.unasked)
    }

    /// Returns the processes that have unconfirmed messages, but no open question.
    pub(super) fn unasked(&self) -> Vec<ProcessId> {
        let unasked = self.spent.iter().filter(|(_, spent)| spent.asked == 0);
        unasked.map(|(process, _)| process.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::member;

    #[test]
    fn answer_refunds_only_the_messages_before_its_question() {
        let process = ProcessId { member_id: member(0, 1), number: 1 };
        let mut credits = Credits::default();
        credits.spend(&process, 1);
        credits.begin_question(1, &process);
        (1..CREDITS).for_each(|_| credits.spend(&process, 1));
        assert!(!credits.begin_send(2, &process, 1));
        credits.handle_answer(&process, true);
        assert!(credits.begin_send(3, &process, 1));
        credits.spend(&process, 1);
        assert!(!credits.begin_send(4, &process, 1));
    }
}
