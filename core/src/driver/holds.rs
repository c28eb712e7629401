//! Delays the end of a moving process until no one-way message to it is in flight.
//!
//! [`holds`](crate::messages::holds) describes the protocol. All processes that stop between two
//! flushes share one request to each peer.

use alloc::vec::Vec;
use core::mem;

use crate::api::{ProcessEvent, Target};
use crate::driver::Driver;
use crate::messages::holds::{HOLDS_MAX, hold_request};
use crate::messages::services::HOLD_NUMBER;
use crate::messages::{CallInfo, RouterInput};
use crate::types::{Map, MemberId, ProcessId};

#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The last events of the processes whose mailboxes are still open.
    ends: Map<u64, ProcessEvent>,
    /// The processes that no request names yet.
    unasked: Vec<u64>,
    /// The open requests, each with the id of the first request of its batch.
    requests: Map<u64, u64>,
    batches: Map<u64, Batch>,
}

#[derive(Debug, Default)]
struct Batch {
    numbers: Vec<u64>,
    unanswered: usize,
}

impl Holds {
    pub(super) fn begin(&mut self, number: u64, end: ProcessEvent) {
        self.ends.insert(number, end);
        self.unasked.push(number);
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.ends.contains_key(&number)
    }

    /// Returns the processes that wait no longer, if `id` was a request to hold.
    pub(super) fn handle_answer(&mut self, id: u64) -> Option<Vec<u64>> {
        let first = self.requests.remove(&id)?;
        let batch = self.batches.get_mut(&first).expect("an open request has a batch");
        batch.unanswered -= 1;
        let done = (batch.unanswered == 0).then(|| self.batches.remove(&first)).flatten();
        Some(done.unwrap_or_default().numbers)
    }
}

impl<T> Driver<T> {
    /// Asks each peer that is up to hold back its messages to the processes that have stopped.
    pub(super) fn send_holds(&mut self) {
        for numbers in mem::take(&mut self.holds.unasked).chunks(HOLDS_MAX) {
            let me = self.node().member_id().cloned();
            let peers = self.members_up().into_iter().filter(|peer| Some(peer) != me.as_ref());
            let peers = Vec::from_iter(peers);
            match me.filter(|_| !peers.is_empty()) {
                Some(me) => self.send_batch(&me, peers, numbers),
                None => numbers.iter().for_each(|number| self.end_hold(*number)),
            }
        }
    }

    fn send_batch(&mut self, me: &MemberId, peers: Vec<MemberId>, numbers: &[u64]) {
        let request = hold_request(me.key(), numbers);
        let mut first = None;
        for member_id in peers {
            let tag = self.next_request_id();
            let first = *first.get_or_insert(tag);
            let new = || Batch { numbers: numbers.to_vec(), unanswered: 0 };
            self.holds.batches.get_or_insert_with(first, new).unanswered += 1;
            self.holds.requests.insert(tag, first);
            let to = Target::Process(ProcessId { member_id, number: HOLD_NUMBER });
            let info = CallInfo { remaining: self.failure_timeout, ..CallInfo::default() };
            let payload = request.clone();
            self.planes.route(self.now, RouterInput::Call { tag, to, info, payload });
        }
    }

    /// Closes the mailbox of the process `number`, unless that has happened already.
    pub(super) fn end_hold(&mut self, number: u64) {
        if let Some(end) = self.holds.ends.remove(&number) {
            self.report_process(number, end);
        }
    }
}
