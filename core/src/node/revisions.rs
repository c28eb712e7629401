//! Changes the specification of an existing child: its arguments, its settings, or its node.

use crate::api::{Replicas, Reply};
use crate::effect::Effect;
use crate::node::Node;
use crate::node::waits::Wait;
use crate::spec::ChildSpec;
use crate::supervisor::Creation;
use crate::types::{ChildKey, NodeId};
use crate::wire::entry::{Key, Preference};

impl Node {
    pub(super) fn revise(
        &mut self,
        key: ChildKey,
        current: &Creation,
        spec: ChildSpec,
    ) -> Result<Reply, Wait> {
        // An equal specification may be the retry of a request whose write has not spread yet.
        // That write can be in the journal of a node that has failed since, so repeat it.
        let entry_key = Key::Spec(key.0, key.1, current.generation());
        let cluster = self.cluster();
        let has_spread = current.journal().is_some_and(|journal| {
            cluster.version_of(journal, &entry_key).is_some_and(|version| {
                cluster.is_held_by(Replicas::Up, journal, version)
                    && cluster.is_on_majority(current.mode(), journal, version)
            })
        });
        if current.spec() != spec || !has_spread {
            let entry = current.revise(self.clock.stamp(), |entry| entry.spec = spec);
            self.effects.push_back(Effect::put(&entry_key, &entry));
        }
        self.written(Replicas::Up, Some(current.mode()))
    }

    pub(super) fn move_child(
        &mut self,
        key: ChildKey,
        current: &Creation,
        to: Option<NodeId>,
    ) -> Wait {
        let child = self.children.child(&key).expect("the admission has found the child");
        let stamps = child.visible_claims().map(|claim| claim.entry.rank_inputs.stamp);
        let stamp = self.clock.stamp().after(stamps);
        // The owner of an unclaimed child may already have started it. The move follows that run.
        let epoch = child.epoch().saturating_add(u64::from(!child.is_claimed()));
        let preference = to.clone().map(|node| Preference { node, stamp, epoch });
        let entry = current.revise(stamp, |entry| entry.preference = preference);
        self.effects.push_back(Effect::put(&Key::Spec(key.0, key.1, current.generation()), &entry));
        self.carry_out_effects();
        Wait::Moved { key, to }
    }
}
