//! Saves the states of processes with copies, simulates the stores of nodes, and checks that no
//! confirmed state is lost (S49) or applied twice (S50).

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::CallFailure;
use ordu_core::messages::RouterInput;
use ordu_core::{
    Blob, CallId, ChildId, Command, CopyError, Event as NodeEvent, Input, Life, Start, StoredValue,
    Time, hash64,
};

use crate::World;
use crate::event::Event;
use crate::host::Host;
use crate::verdict::Class;

/// How long a store takes to make a change durable. A node that ends earlier loses the change.
const WRITE_TIME: Duration = Duration::from_millis(3);

/// A call with its reply, which waits for the copies of the state.
pub(crate) type HeldReply = (CallId, Result<Blob, CallFailure>);

#[derive(Debug, Default)]
pub(crate) struct CopyOracle {
    /// The hashes of the states that the processes of each child have saved, in order.
    states: BTreeMap<ChildId, Vec<u64>>,
    /// The last confirmed save of each child, with the number of other members that have the copy.
    confirmed: BTreeMap<ChildId, (Save, usize)>,
    /// The unconfirmed saves, by the id of their request.
    pending: BTreeMap<u64, (Save, Option<HeldReply>)>,
    /// Whether a node has ever considered a running member down, or has started its own cluster.
    has_split: bool,
}

#[derive(Clone, Copy, Debug)]
struct Save {
    child: ChildId,
    life: Life,
    /// The position of the state in [`CopyOracle::states`].
    position: usize,
    at: Time,
}

impl CopyOracle {
    /// Records the state that a process has left, if its child has saved a state before.
    pub(crate) fn record_final_state(&mut self, child: ChildId, state: &[u8]) {
        if self.states.contains_key(&child) {
            self.record_state(child, state);
        }
    }

    fn record_state(&mut self, child: ChildId, state: &[u8]) -> usize {
        let states = self.states.entry(child).or_default();
        states.push(hash64(state));
        states.len() - 1
    }
}

impl World {
    /// Saves the current state of a process, and sends `reply` once the copies are stored.
    pub(crate) fn save_copy(&mut self, host: Host, number: u64, reply: Option<HeldReply>) {
        let child = self.processes.child_of(host, number).filter(|_| self.is_up(host));
        let Some(child) = child else { return self.release(host, reply, false) };
        let Some(state) = self.processes.state(host, number) else {
            return self.release(host, reply, true);
        };
        let life = self.processes.life_of(host, number).expect("the process runs a child");
        let save =
            Save { child, life, position: self.copies.record_state(child, &state), at: self.now };
        self.copies.pending.insert(self.requests.next_id(), (save, reply));
        self.request(host, Command::SaveCopy { number, state: Some(state) });
    }

    pub(crate) fn handle_saved(&mut self, host: Host, id: u64, result: &Result<usize, CopyError>) {
        let Some((save, reply)) = self.copies.pending.remove(&id) else { return };
        if let Ok(members) = *result {
            let last = self.copies.confirmed.entry(save.child).or_insert((save, members));
            if last.0.position < save.position {
                *last = (save, members);
            }
        }
        self.release(host, reply, result.is_ok());
    }

    fn release(&mut self, host: Host, reply: Option<HeldReply>, is_copied: bool) {
        if let Some((call, result)) = reply {
            let result = if is_copied { result } else { Err(CallFailure::NotCopied) };
            self.route(host, RouterInput::Answer { call, result });
        }
    }

    /// Records the events after which a start may lack a confirmed state.
    pub(crate) fn observe_for_copies(&mut self, event: &NodeEvent) {
        if let NodeEvent::MemberDown { member_id, .. } = event {
            let is_running = self.nodes().any(|(.., node)| node.member_id() == Some(member_id));
            self.copies.has_split |= is_running;
        } else if let NodeEvent::StartedAlone { .. } = event {
            self.copies.has_split |= !self.copies.states.is_empty();
        } else if let NodeEvent::StateRecovered { child, silent, .. } = event
            && !silent.is_empty()
        {
            self.copies.confirmed.remove(child);
        }
    }

    /// Checks S49: the process starts from the last confirmed state, or from a later one.
    ///
    /// The promise does not apply if all holders may have ended, or if the node does not see a node
    /// that runs. Without a lease, it also does not apply after a split. It does not apply to a
    /// state of a life that has ended, or that the node does not know.
    pub(crate) fn check_recovered_state(&mut self, host: Host, start: &Start) {
        let Some(&(save, members)) = self.copies.confirmed.get(&start.child) else { return };
        let later = &self.copies.states[&start.child][save.position..];
        if start.state.as_ref().is_some_and(|state| later.contains(&hash64(state))) {
            return;
        }
        let deaths = self.deaths.iter().filter(|(_, at)| save.at <= *at).count();
        let visible: Vec<_> = self.node(host).into_iter().flat_map(|node| node.visible()).collect();
        let sees_all =
            self.nodes().filter_map(|(.., node)| node.member_id()).all(|id| visible.contains(&id));
        let has_ended =
            self.nodes().any(|(.., node)| node.has_ended(start.scope, start.child, save.life));
        let lives = self.node(host).map(|node| node.lives(start.scope, start.child));
        let is_known = lives.into_iter().flatten().any(|(life, _)| life == save.life);
        if deaths <= members
            && sees_all
            && is_known
            && !has_ended
            && (start.lease.is_some() || !self.copies.has_split)
        {
            let (child, at) = (start.child, save.at);
            let reason = format!("{host} starts {child} without the state that was saved at {at}");
            self.violate(Class::Safety, "S49", reason);
        }
        self.copies.confirmed.remove(&start.child);
    }

    /// Checks S50 after a merge: a counter has not counted more than it was sent.
    ///
    /// Only runs with faults at single messages check this promise, until the first split. After a
    /// split, two processes can have started from the same state.
    pub(crate) fn check_merged_total(&self, host: Host, number: u64) {
        let Some(child) = self.processes.child_of(host, number) else { return };
        let is_checked = self.sessions.tampering.has_faults() && !self.copies.has_split;
        if is_checked && self.processes.has_excess(host, number) {
            self.violate(Class::Safety, "S50", format!("{host} applies a state of {child} twice"));
        }
    }

    /// Makes all further writes to the store of `host` fail, or succeed again.
    pub fn set_disk_full(&mut self, host: Host, is_full: bool) {
        self.note(host, format!("its disk is full: {is_full}"));
        self.state_mut(host).is_disk_full = is_full;
    }

    pub(crate) fn write(&mut self, host: Host, number: u64, key: Blob, value: Option<StoredValue>) {
        self.plan(WRITE_TIME, host, Event::Written { number, key, value });
    }

    pub(crate) fn written(
        &mut self,
        host: Host,
        number: u64,
        key: Blob,
        value: Option<StoredValue>,
    ) {
        let has_node = self.has_node(host);
        let state = self.state_mut(host);
        let result = if state.is_disk_full { Err("the disk is full".to_owned()) } else { Ok(()) };
        match value {
            _ if result.is_err() || !has_node => None,
            Some(value) => state.store.insert(key, value),
            None => state.store.remove(&key),
        };
        self.deliver_input(host, Input::Stored { number, result });
    }
}
