//! Handles requests to start a child.

use alloc::boxed::Box;

use crate::api::{Reply, RequestError, StartChildError};
use crate::codec;
use crate::node::Node;
use crate::node::requests::Wait;
use crate::spec::ChildSpec;
use crate::supervisor::{Child, Creation};
use crate::types::limits::SPEC_BYTES_MAX;
use crate::types::{ChildId, ChildKey, Life, MemberId, Scope};
use crate::wire::entry::{Entry as _, Key, Presence, SpecEntry};

impl Node {
    /// Creates a child, unless it has a name and exists.
    pub(super) fn start(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        RequestError::check_size("specification", codec::encode(&spec).len(), SPEC_BYTES_MAX)?;
        if let Some(name) = &spec.name {
            let key = (scope, ChildId::of_name(name));
            // A new life of a parent must not find the children of its earlier life.
            if self.with_supervisor(|own, context| own.end_orphans(context, key)) == Some(true) {
                self.carry_out_effects();
            }
            if self.active_child(key).is_some() {
                return Ok(Wait::Found { key, spec: Box::new(spec) });
            }
        }
        let wait = self.create(scope, spec)?;
        self.carry_out_effects();
        Ok(wait)
    }

    /// Creates the ended child `key` again, for the first request that has found it and still
    /// waits. The other requests then wait for the new life.
    pub(super) fn create_again(&mut self, key: ChildKey) {
        if self.active_child(key).is_some() {
            return;
        }
        for request_id in self.requests.open.of_child(key) {
            let Some(Wait::Found { spec, .. }) = self.requests.open.wait(request_id) else {
                continue;
            };
            let wait = if self.own.presence == Presence::Active {
                self.create(key.0, spec.as_ref().clone())
            } else {
                Err(RequestError::Interrupted.into())
            };
            match wait {
                Ok(wait) => return self.requests.open.wait_for(request_id, wait),
                Err(error) => self.reply(request_id, Reply::Start(Err(error))),
            }
        }
    }

    /// Returns the child identified by `key` if it has a specification and has not ended.
    pub(super) fn active_child(&self, key: ChildKey) -> Option<&Child> {
        self.supervisor.child(&key).filter(|child| child.settings().is_some())
    }

    /// Writes the specification of a new life to this node's journal. From then on, the cluster
    /// keeps the child running.
    fn create(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        let parent_life = spec.parent.map(|parent| self.parent_life(scope, parent)).transpose()?;
        self.check_spec(scope, &spec)?;
        let me = self.me.clone().expect("only a node that has joined accepts children");
        let (life, kind) = (Life::new(me.key(), self.clock.stamp()), spec.kind.clone());
        self.own.last_start = self.own.last_start.wrapping_add(1);
        let unnamed = || ChildId::of(&me, self.own.last_start, life.stamp());
        let key = (scope, spec.name.as_ref().map_or_else(unnamed, ChildId::of_name));
        self.repeat_ends(&me, key);
        let entry = SpecEntry { spec, parent_life }.encode();
        let version = self.replication.put(Key::Spec(key.0, key.1, life).encode(), entry);
        Ok(Wait::Start { key, life, kind, entry: Some((me, version)) })
    }

    /// Copies the ends of the child `key` that some member may lack into this node's journal. A
    /// member that receives the next life then knows that the earlier ones have ended. Otherwise it
    /// could merge their states.
    fn repeat_ends(&mut self, me: &MemberId, (scope, id): ChildKey) {
        let Some(child) = self.supervisor.child(&(scope, id)) else { return };
        for end in child.lives.latest_ends().filter(|end| !end.journals().is_empty()) {
            let key = Key::Ended(scope, id, end.life());
            let is_enough = |journal: &MemberId| {
                let version = self.version_of(journal, &key);
                journal == me || version.is_some_and(|version| self.is_everywhere(journal, version))
            };
            if !end.journals().iter().any(is_enough) {
                self.replication.put(key.encode(), end.entry().encode());
            }
        }
    }

    /// Returns the life of `parent` that a new nested child belongs to: that of its process on this
    /// node, of its running process, or of its next one.
    fn parent_life(&self, scope: Scope, parent: ChildId) -> Result<Life, StartChildError> {
        let life = self.supervisor.child(&(scope, parent)).and_then(|child| {
            let here = self.me.as_ref().and_then(|me| child.lives.get(child.claim_of(me)?.life()));
            let running = || child.lives.get(child.run(&self.config.rule)?.1);
            here.or_else(running).or_else(|| child.lives.current()).map(Creation::life)
        });
        life.ok_or(StartChildError::NoParent { parent })
    }

    /// Checks whether this node can accept a child with the specification `spec`.
    ///
    /// Fails if there is no quorum, or if no member supports the process kind `spec.kind`.
    fn check_spec(&self, scope: Scope, spec: &ChildSpec) -> Result<(), StartChildError> {
        if let Some((up, of)) = self.quorums.missing(scope) {
            return Err(StartChildError::NoQuorum { up, of, child: None });
        }
        self.check_own_room()?;
        if self.view.candidates.cluster_health().is_informed
            && !self.view.candidates.has_code_for(&spec.kind)
        {
            return Err(StartChildError::UnknownKind { kind: spec.kind.clone() });
        }
        Ok(())
    }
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
        let name = crate::types::Name::new("boom").unwrap();
        let key = (scope, ChildId::of_name(&name));
        let peer = NodeId::new("b").unwrap();
        let peer = MemberId::new(peer, Incarnation { counter: 1, nonce: 1 });
        let rank_inputs = RankInputs::unsupervised(1, Stamp::default(), Precedence::default());
        let (epoch, running, creator, failure) = (u64::MAX, false, peer.key(), None);
        let claim =
            ClaimEntry { rank_inputs, epoch, running, creator, failure, includes: <_>::default() };
        let reason = DeletionReason::Ended;
        node.update_child(key, |child| child.set_claim(&peer, Some(claim), false, reason));

        let spec = ChildSpec { name: Some(name), ..ChildSpec::new("cart", "") };
        let command = Command::Start { scope, spec };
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
