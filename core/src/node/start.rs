//! Handles requests to start a child, or to find a child by name.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::api::{Reply, RequestError, StartChildError};
use crate::codec;
use crate::crdt::Version;
use crate::node::Node;
use crate::node::requests::Wait;
use crate::spec::ChildSpec;
use crate::supervisor::Child;
use crate::types::limits::{REQUEST_KEY_BYTES_MAX, SPEC_BYTES_MAX, VALUE_BYTES_MAX};
use crate::types::{Blob, ChildId, ChildKey, MemberId, Scope};
use crate::wire::entry::{Key, Presence, SpecEntry};
use crate::wire::message::ClaimKey;

impl Node {
    pub(super) fn start(
        &mut self,
        scope: Scope,
        spec: &ChildSpec,
    ) -> Result<Wait, StartChildError> {
        let encoded = encode(spec)?;
        self.check_spec(scope, spec)?;
        Ok(self.accept(scope, &encoded, None))
    }

    /// Starts a child, with `bytes` as the idempotency key of the request. Requests with the same
    /// key refer to the same child.
    pub(super) fn start_once(
        &mut self,
        scope: Scope,
        bytes: &[u8],
        spec: &ChildSpec,
    ) -> Result<Wait, StartChildError> {
        let (bytes, max, id) = (bytes.len(), REQUEST_KEY_BYTES_MAX, ChildId::of_key(scope, bytes));
        if !(1..=max).contains(&bytes) {
            return Err(StartChildError::BadRequestKey { bytes, max });
        }
        let encoded = encode(spec)?;
        let key = (scope, id);
        let child = self.supervisor.child(&key);
        let known = child.and_then(|child| child.spec.as_ref());
        if known.is_some_and(|entry| *entry.spec != *spec) {
            return Err(StartChildError::RequestReused { child: id });
        }
        let entry = if known.is_some() {
            let journals = child.into_iter().flat_map(|child| &child.spec_journals);
            let places = journals.filter_map(|journal| {
                Some((journal.clone(), self.version_of(journal, &Key::Spec(scope, id))?))
            });
            // Prefer the journal of a live member, because other members still copy that journal.
            places.min_by_key(|(journal, _)| !self.view.visible.contains(journal))
        } else if child.is_some_and(|child| child.end.is_some()) {
            None
        } else {
            self.check_spec(scope, spec)?;
            Some(self.accept_as(key, &encoded, true))
        };
        Ok(Wait::Start { key, entry, retry_spec: None })
    }

    /// Retries the requests in `lookup_retries`. Each of these requests waited for a named child
    /// that has since ended or lost its name. The retry looks up the name again, and starts a new
    /// child if no child holds the name.
    ///
    /// The caller must first carry out all pending `Effect`s. Otherwise, the lookup could miss a
    /// child, and the retry would start a duplicate.
    pub(super) fn retry_lookups(&mut self) {
        while let Some(request_id) = self.requests.lookup_retries.pop_first() {
            let Some(Wait::Found { key, spec } | Wait::Start { key, retry_spec: Some(spec), .. }) =
                self.requests.open.wait(request_id)
            else {
                continue;
            };
            let wait = if self.own.presence == Presence::Active {
                self.find_or_start(key.0, spec.as_ref().clone())
            } else {
                Err(RequestError::Interrupted.into())
            };
            match wait {
                Ok(wait) => {
                    self.requests.open.wait_for(request_id, wait);
                    self.check_requests([request_id]);
                }
                Err(error) => self.reply(request_id, Reply::Start(Err(error))),
            }
        }
    }

    /// Returns the child identified by `key` if it has a specification and has not ended.
    pub(super) fn active_child(&self, key: ChildKey) -> Option<&Child> {
        self.supervisor.child(&key).filter(|child| child.active_spec().is_some())
    }

    /// Returns the child of the supervisor `scope` that has registered `spec.name`. If the name is
    /// not registered, returns a child of `scope` that reserves the name in its specification.
    pub(super) fn child_named(&self, scope: Scope, spec: &ChildSpec) -> Option<ChildId> {
        let reserved = spec.name.as_ref()?;
        let (registry, name) = reserved;
        match self.view.claims.best(&ClaimKey::Name(*registry, name.clone())) {
            Some(holder) => holder.child.filter(|child| child.0 == scope).map(|child| child.1),
            None => {
                let mut reservers = self.supervisor.children.reservers(reserved);
                reservers.find(|child| child.0 == scope).map(|child| child.1)
            }
        }
    }

    /// Finds the child with the name in `spec`, or starts a new child.
    ///
    /// Several nodes can start a child of the same name at the same moment. By default, placement
    /// hashes the name, so all these children go to the same node. That node starts the first of
    /// these children, and ends the others.
    pub(super) fn find_or_start(
        &mut self,
        scope: Scope,
        mut spec: ChildSpec,
    ) -> Result<Wait, StartChildError> {
        let Some((_, name)) = &spec.name else { return Err(StartChildError::Unnamed) };
        let position = Blob::from(name.as_bytes());
        spec.placement_key.get_or_insert(position);
        let encoded = encode(&spec)?;
        if let Some(child) = self.child_named(scope, &spec) {
            return Ok(Wait::Found { key: (scope, child), spec: Box::new(spec) });
        }
        self.check_spec(scope, &spec)?;
        Ok(self.accept(scope, &encoded, Some(Box::new(spec))))
    }

    /// Accepts a new child with the encoded specification `spec`. Returns the condition that the
    /// start request waits for.
    fn accept(&mut self, scope: Scope, spec: &[u8], retry_spec: Option<Box<ChildSpec>>) -> Wait {
        let journal = self.me.clone().expect("only a node that has joined accepts children");
        self.own.last_start = self.own.last_start.wrapping_add(1);
        let (counter, stamp) = (self.own.last_start, self.clock.stamp());
        let key = (scope, ChildId::of(&journal, counter, stamp));
        Wait::Start { key, entry: Some(self.accept_as(key, spec, false)), retry_spec }
    }

    /// Writes `spec`, the encoded specification of the child `key`, to this node's journal. From
    /// then on, the cluster keeps the child running. Returns this node's member id and the version
    /// of the write.
    fn accept_as(
        &mut self,
        key: ChildKey,
        spec: &[u8],
        is_repeatable: bool,
    ) -> (MemberId, Version) {
        let entry = SpecEntry::encode_parts(self.clock.stamp(), spec, is_repeatable);
        self.replication.put(Key::Spec(key.0, key.1).encode(), entry);
        self.last_write()
    }

    /// Checks whether this node can accept a child with the specification `spec`.
    ///
    /// Fails if there is no quorum, or if no member supports the process kind `spec.kind`. Also
    /// fails if the child's name is taken, or if its parent is unknown or has ended.
    fn check_spec(&self, scope: Scope, spec: &ChildSpec) -> Result<(), StartChildError> {
        if let Some((up, of)) = self.quorums.missing(scope) {
            return Err(StartChildError::NoQuorum { up, of, child: None });
        }
        self.check_own_room()?;
        if let Some(parent) = spec.parent
            && self.active_child((scope, parent)).is_none()
        {
            return Err(StartChildError::NoParent { parent });
        }
        if self.view.candidates.cluster_health().is_informed
            && !self.view.candidates.has_code_for(&spec.kind)
        {
            return Err(StartChildError::UnknownKind { kind: spec.kind.clone() });
        }
        let Some((registry, name)) = &spec.name else { return Ok(()) };
        let taken = |holder| Err(StartChildError::NameTaken { name: name.clone(), holder });
        self.occupant(*registry, name).map_or(Ok(()), taken)
    }
}

/// Encodes a specification. Fails if the whole specification or its `value` field is too large.
fn encode(spec: &ChildSpec) -> Result<Vec<u8>, RequestError> {
    let encoded = codec::encode(spec);
    RequestError::check_size("specification", encoded.len(), SPEC_BYTES_MAX)?;
    RequestError::check_size("value", spec.value.len(), VALUE_BYTES_MAX)?;
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use core::iter::from_fn;
    use core::time::Duration;

    use super::*;
    use crate::api::Command;
    use crate::api::Config;
    use crate::api::Input;
    use crate::api::Output;
    use crate::api::ProcessEvent;
    use crate::spec::Precedence;
    use crate::types::Address;
    use crate::types::Incarnation;
    use crate::types::NodeId;
    use crate::types::Stamp;
    use crate::types::Time;
    use crate::wire::entry::ClaimEntry;
    use crate::wire::entry::DeletionReason;
    use crate::wire::entry::RankInputs;

    /// A peer that is down has claimed the child, with the highest possible epoch.
    #[test]
    fn child_restarts_after_peer_claims_maximum_epoch() {
        let address = Address::new("127.0.0.1:4000").unwrap();
        let mut config = Config::new(NodeId::new("a").unwrap(), address);
        config.kinds = ["cart".into()].into();
        let mut node = Node::new(config, 7, Time::ZERO);
        node.handle(Time::ZERO, Input::Flush);

        let scope = Scope::named("default");
        let key = (scope, ChildId::of_key(scope, b"boom"));
        let peer = NodeId::new("b").unwrap();
        let peer = MemberId::new(peer, Incarnation { counter: 1, nonce: 1 });
        let rank_inputs = RankInputs::unsupervised(1, Stamp::default(), Precedence::default());
        let value = Blob::default();
        let (epoch, running, name, failure) = (u64::MAX, false, None, None);
        let claim =
            ClaimEntry { rank_inputs, epoch, running, name, value, failure, includes: [].into() };
        let reason = DeletionReason::Ended;
        node.update_child(key, |child| child.set_claim(&peer, Some(claim), false, reason));

        let (spec, once) = (ChildSpec::new("cart", Blob::default()), Blob::from("boom"));
        let command = Command::StartOnce { scope, key: once, spec };
        let timeout = Duration::from_secs(1);
        node.handle(Time::ZERO, Input::Request { request_id: 1, timeout, command });
        let number_of =
            |output| if let Output::Start(start) = output { Some(start.number) } else { None };
        let number = from_fn(|| node.poll_output()).find_map(number_of).expect("the child starts");

        node.handle(Time::ZERO, Input::Process { number, event: ProcessEvent::Started });
        let event = ProcessEvent::Exited { failure: Some("it fails".into()) };
        node.handle(Time::ZERO, Input::Process { number, event });
        node.handle(Time::from_millis(60_000), Input::Tick);
        assert!(
            from_fn(|| node.poll_output()).find_map(number_of).is_some(),
            "the child starts again"
        );
    }
}
