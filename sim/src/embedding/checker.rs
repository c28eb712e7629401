//! Checks the promises by what the processes of a shell and their callers observe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_conformance::internal::{EXCLUSIVE, Fact, Message, Run, State, key};
use ordu_core::{Event, Incarnation, MemberId, NodeId, ProcessId};

use crate::base::host::Host;
use crate::base::message_order::MessageOrder;
use crate::base::verdict::Breach;

#[derive(Default)]
pub(super) struct Checker {
    running: BTreeSet<Run>,
    /// The latest process of each exclusive child that has handled a message.
    holders: BTreeMap<String, Run>,
    /// Final states that have neither been handed to another process nor reported as lost.
    moving: BTreeMap<Run, State>,
    /// Processes whose state was reported as lost before they stopped.
    given_up: BTreeSet<Run>,
    order: MessageOrder,
    /// The number of calls and one-way messages so far. Each adds its own number to a state.
    sent: u64,
    /// The sender of each one-way message, by its number. Calls have no order: one that waits for
    /// the next process of its child can be overtaken.
    senders: BTreeMap<u64, Host>,
    handled: BTreeSet<u64>,
    /// The calls that have failed as safe to retry.
    refused: BTreeSet<u64>,
}

impl Checker {
    /// Returns the number of a new call.
    pub(super) fn begin_call(&mut self) -> u64 {
        self.sent += 1;
        self.sent - 1
    }

    /// Records a one-way message to a process on one of `hosts`, and returns its number.
    pub(super) fn begin_send(&mut self, sender: Host, hosts: impl Iterator<Item = Host>) -> u64 {
        let number = self.begin_call();
        self.senders.insert(number, sender);
        hosts.for_each(|host| self.order.handle_sent(sender, host, None, number));
        number
    }

    pub(super) fn handle_refusal(&mut self, number: u64) -> Result<(), Breach> {
        self.refused.insert(number);
        self.check_refusal(number)
    }

    pub(super) fn handle_crash(&mut self, node: &NodeId) {
        self.running.retain(|run| run.node != *node);
        self.moving.retain(|run, _| run.node != *node);
    }

    pub(super) fn handle_fact(&mut self, fact: &Fact) -> Result<(), Breach> {
        match fact {
            Fact::Started(run, state) => {
                if self.runs_of(&run.child).any(|other| other.node == run.node) {
                    return Err(("S17", format!("{run} starts beside an earlier process")));
                }
                self.running.insert(run.clone());
                self.handle_arrived(run, state);
            }
            Fact::Merged(run, state) => self.handle_arrived(run, state),
            Fact::Handled(run, message, lease_left) => {
                self.check_lease(run, *lease_left)?;
                if let Message::Add(number) = message {
                    self.handle_message(run, *number)?;
                }
            }
            Fact::Stopped(run, state) => {
                if !self.given_up.contains(run) {
                    self.moving.insert(run.clone(), state.clone());
                }
            }
            Fact::Ended(run) => {
                self.running.remove(run);
            }
            Fact::Gap(_) | Fact::Persisted(..) => (),
            Fact::Event(node, event) => self.handle_event(node, event)?,
        }
        Ok(())
    }

    /// Checks what must hold once the cluster has converged.
    pub(super) fn check_end(&self, children: &[&str]) -> Result<(), Breach> {
        for child in children {
            let count = self.runs_of(child).count();
            if count != 1 {
                return Err(("L6", format!("{count} processes run {child}")));
            }
        }
        let Some((run, _)) = self.moving.iter().find(|(_, state)| !state.is_empty()) else {
            return Ok(());
        };
        Err(("S48", format!("the state of {run} reached no process, and no loss was reported")))
    }

    fn runs_of(&self, child: &str) -> impl Iterator<Item = &Run> {
        self.running.iter().filter(move |run| run.child == child)
    }

    fn handle_arrived(&mut self, receiver: &Run, arrived: &State) {
        self.moving.retain(|run, state| run.child != receiver.child || !state.is_subset(arrived));
    }

    fn handle_event(&mut self, node: &NodeId, event: &Event) -> Result<(), Breach> {
        if let Event::ContractViolated { obligation, detail } = event {
            return Err((
                "obligation",
                format!("{node} violates the obligation {obligation}: {detail}"),
            ));
        }
        if let Event::StateLost { child: Some(child), .. } = event {
            let is_of_child = |run: &Run| key(&run.child).1 == *child;
            self.moving.retain(|run, _| !is_of_child(run));
            let stopping = self.running.iter().filter(|run| run.node == *node && is_of_child(run));
            self.given_up.extend(stopping.cloned());
        }
        Ok(())
    }

    fn check_lease(&mut self, run: &Run, lease_left: Option<Duration>) -> Result<(), Breach> {
        if !run.child.starts_with(EXCLUSIVE) {
            return Ok(());
        }
        if lease_left.is_none_or(|left| left.is_zero()) {
            return Err(("S18", format!("{run} handles a message without a valid lease")));
        }
        match self.holders.insert(run.child.clone(), run.clone()) {
            Some(later) if run.id < later.id => Err(("S19", format!("{run} runs beside {later}"))),
            Some(_) | None => Ok(()),
        }
    }

    fn handle_message(&mut self, run: &Run, number: u64) -> Result<(), Breach> {
        if self.sent <= number {
            return Err(("S45", format!("{run} handles a message that was never sent")));
        }
        if !self.handled.insert(number) {
            return Err(("S45", format!("{run} handles message {number} again")));
        }
        self.check_refusal(number)?;
        let Some(&sender) = self.senders.get(&number) else { return Ok(()) };
        // The id of a run is unique without an incarnation.
        let member_id = MemberId::new(run.node.clone(), Incarnation { counter: 1, nonce: 1 });
        let arrival =
            self.order.handle_arrival(sender, &ProcessId { member_id, number: run.id }, number);
        arrival.map_err(|_| ("S45", format!("{run} handles message {number} too late")))
    }

    fn check_refusal(&self, number: u64) -> Result<(), Breach> {
        if self.handled.contains(&number) && self.refused.contains(&number) {
            return Err(("S53", format!("call {number} was handled, but failed as safe to retry")));
        }
        Ok(())
    }
}
