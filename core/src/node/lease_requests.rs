//! Registers names that need a lease.

use crate::api::{Lease, Output, Reply, StopReason, WriteError};
use crate::leases::retries::NameRequest;
use crate::node::Node;
use crate::node::requests::Wait;
use crate::spec::FencingToken;
use crate::types::{MemberId, Name, NameHolder, Scope, Time};
use crate::wire::entry::DeletionReason;
use crate::wire::message::ClaimKey;

impl Node {
    /// Requests a lease on a name for a process on this node. The user's request waits until the
    /// lease is granted.
    pub(super) fn register_leased(
        &mut self,
        claim_key: (Scope, Name),
        request: NameRequest,
    ) -> Result<Wait, WriteError> {
        if let Some(earlier) = self.leasing.name_requests.get(&claim_key) {
            // An earlier request for this name is still pending. `request_name` below could miss
            // it, because a request has no journal entry while it waits for a retry.
            let holder = NameHolder::Process(self.own_process(earlier.number));
            return Err(WriteError::NameTaken { name: claim_key.1, holder });
        }
        self.request_name(&claim_key, &request)?;
        self.leasing.name_requests.insert(claim_key.clone(), request);
        Ok(Wait::Granted { claim_key })
    }

    /// Claims a name for a process on this node. Fails if the name is taken, or if this node does
    /// not reach a majority of the voters.
    fn request_name(
        &mut self,
        claim_key: &(Scope, Name),
        request: &NameRequest,
    ) -> Result<(), WriteError> {
        if let Some(error) = self.obstacle(claim_key) {
            return Err(error);
        }
        let ballot = self.leasing.name_requests.next_ballot(claim_key, self.clock.stamp());
        let (number, value) = (request.number, request.value.clone());
        let asked = self.registry.register(None, claim_key.clone(), number, value, Some(ballot));
        asked.map_err(|_| WriteError::NoProcess { process: self.own_process(number) })
    }

    /// Returns an error if the name is taken or already requested, or if this node does not reach a
    /// majority of the voters.
    fn obstacle(&self, (scope, name): &(Scope, Name)) -> Option<WriteError> {
        if let Some(holder) = self.occupant(*scope, name) {
            return Some(WriteError::NameTaken { name: name.clone(), holder });
        }
        let (up, of) = self.voters_reached();
        (!self.reaches_majority()).then_some(WriteError::NoQuorum { up, of })
    }

    /// Handles a granted lease on a name. `number` identifies the process that holds the lease, and
    /// `until` is the time when the lease expires.
    pub(super) fn handle_grant(&mut self, claim_key: &(Scope, Name), number: u64, until: Time) {
        let Some(request) = self.leasing.name_requests.get(claim_key).cloned() else { return };
        let granted = self.registry.handle_granted(claim_key, number, request.value);
        let Some((ballot, key, value)) = granted else {
            // The process was told to stop after it requested the name.
            let error = WriteError::NoProcess { process: self.own_process(number) };
            return self.refuse_name(claim_key, error);
        };
        self.leasing.name_requests.remove(claim_key);
        let lease = Some(Lease { token: FencingToken::from_u64(ballot), until });
        let (scope, name) = claim_key.clone();
        self.outputs.push_back(Output::Hold { number, scope, name, lease });
        // Write the name's journal entry directly instead of queuing an `Effect`. Processing the
        // effect queue here would call this method recursively, once for each further granted
        // lease.
        let version = self.replication.put(key, value);
        let journal = self.me.clone().expect("only a node that has joined holds leases");
        let wait = Wait::Written { journal, version, replicas: request.replicas };
        self.requests.open.wait_for(request.request_id, wait);
        self.check_requests([request.request_id]);
    }

    /// Retries each name request once its back-off delay has passed.
    pub(super) fn retry_name_requests(&mut self) {
        while let Some((claim_key, request)) = self.leasing.name_requests.pop_due(self.now) {
            if let Err(error) = self.request_name(&claim_key, &request) {
                self.refuse_name(&claim_key, error);
            }
        }
    }

    /// Handles the news that a process of `member_id` now holds a name. If `member_id` is another
    /// member, refuses this node's pending request for that name.
    pub(super) fn handle_name_held(&mut self, member_id: &MemberId, claim_key: &(Scope, Name)) {
        let is_ours = self.me.as_ref() == Some(member_id);
        if is_ours || self.leasing.name_requests.get(claim_key).is_none() {
            return;
        }
        let name = claim_key.1.clone();
        let holder = self.view.claims.visible_holder(&ClaimKey::Name(claim_key.0, name.clone()));
        let error = match holder.map(|holder| NameHolder::Process(holder.process)) {
            Some(holder) => WriteError::NameTaken { name, holder },
            None => WriteError::NotGranted { name },
        };
        self.refuse_name(claim_key, error);
    }

    /// Tells the process `number` to stop, because it no longer holds one of its names.
    pub(super) fn handle_name_lost(&mut self, number: u64, reason: StopReason) {
        if self.registry.handle_name_lost(number) {
            let grace = self.config.conflict_grace;
            self.outputs.push_back(Output::Stop { number, reason, grace });
            self.cancel_name_requests(number);
        }
    }

    /// Refuses the pending requests to register a name for the process `number`, because that
    /// process is stopping or has stopped.
    pub(super) fn cancel_name_requests(&mut self, number: u64) {
        for claim_key in self.leasing.name_requests.of(number) {
            let error = WriteError::NoProcess { process: self.own_process(number) };
            self.refuse_name(&claim_key, error);
        }
    }

    /// Withdraws a pending request for a name, and answers the user with `error`.
    fn refuse_name(&mut self, claim_key: &(Scope, Name), error: WriteError) {
        let Some(request) = self.leasing.name_requests.remove(claim_key) else { return };
        self.registry.withdraw(claim_key, request.number, DeletionReason::Ungranted);
        self.reply(request.request_id, Reply::Write(Err(error)));
    }

    /// Withdraws a request to register a name, because its deadline has passed. Returns an error
    /// that says why the name was not granted.
    pub(super) fn withdraw_name(&mut self, claim_key: &(Scope, Name)) -> WriteError {
        if let Some(request) = self.leasing.name_requests.remove(claim_key) {
            self.registry.withdraw(claim_key, request.number, DeletionReason::Ungranted);
            self.carry_out_effects();
        }
        let not_granted = || WriteError::NotGranted { name: claim_key.1.clone() };
        self.obstacle(claim_key).unwrap_or_else(not_granted)
    }
}

#[cfg(test)]
mod tests;
