//! Stamps the publications of this node, and tells its subscribers when they may have missed some.

use alloc::vec;
use core::time::Duration;

use crate::api::{Command, Input as NodeInput, Replicas, Reply, ViewChange, WriteError};
use crate::driver::{Driver, Output};
use crate::messages::Payload;
use crate::messages::publications::{Author, PUBLICATION_HEADER_BYTES};
use crate::types::{Blob, Name, Scope};

/// How long a moved subscriber waits for all members before it hears of its gap anyway.
const PUBLISHERS_TIMEOUT: Duration = Duration::from_secs(5);

impl<T> Driver<T> {
    /// Prefixes `value` with the header that lets subscribers detect lost publications.
    pub(super) fn stamp(&mut self, group: &(Scope, Name), value: &[u8]) -> Blob {
        let mut message = vec![0; PUBLICATION_HEADER_BYTES];
        message.extend_from_slice(value);
        if let Some(me) = self.planes.node().member_id() {
            let has_members = |group: &_| self.planes.router().view().groups.contains_key(group);
            let author = Author::default();
            let stamp = self.publications.stamp(me.key().0, author, group, self.now, has_members);
            stamp.write(&mut message);
        }
        message.into()
    }

    /// A message without a whole stamp comes from a faulty peer. It has counted as a gap.
    pub(super) fn deliver_publication(&mut self, number: u64, stamped: Payload) {
        if let Some(payload) = stamped.skip(PUBLICATION_HEADER_BYTES) {
            self.deliver_to_shell(number, payload, None, true);
        }
    }

    pub(super) fn track_groups(&mut self, change: &ViewChange) {
        if let ViewChange::Member { node, view } = change {
            if self.subscribers.handle_member(self.now, node, view.as_ref()) {
                self.report_gaps();
            }
        } else if let ViewChange::Group { scope, group, process, metadata } = change {
            let group = (*scope, group.clone());
            if self.node().member_id() == Some(&process.member_id) {
                match metadata {
                    Some(_) => self.subscribers.join(self.now, process.number, group),
                    None => self.subscribers.leave(process.number, &group),
                }
            } else if let Some(link) = metadata.as_ref().and(self.subscribers.link(process.node()))
                && self.publications.has_skipped(&group, link, self.now)
            {
                self.planes.record_gap(&process.member_id, &group);
            }
        }
    }

    pub(super) fn report_gaps(&mut self) {
        self.subscribers.numbers().into_iter().for_each(|number| self.report_gap(number));
    }

    pub(super) fn report_gap(&mut self, number: u64) {
        if self.processes.is_running(number) && self.subscribers.contains(number) {
            self.outputs.push_back(Output::Gap { number });
        }
    }

    /// Waits until every member publishes to the new process of a child. If the process heard of
    /// its gap only before that, it could read the current state and still miss the next change.
    pub(super) fn await_publishers(&mut self, number: u64) {
        let request_id = self.next_request_id();
        self.subscribers.add_successor(request_id, number);
        let command = Command::Replicate { replicas: Replicas::Up };
        self.tell_node(NodeInput::Request { request_id, timeout: PUBLISHERS_TIMEOUT, command });
    }

    pub(super) fn handle_publishers(&mut self, number: u64, reply: &Reply) {
        self.report_gap(number);
        let is_late = matches!(reply, Reply::Write(Err(WriteError::TimedOut { .. })));
        if is_late && self.processes.is_running(number) && self.subscribers.contains(number) {
            self.await_publishers(number);
        }
    }
}
