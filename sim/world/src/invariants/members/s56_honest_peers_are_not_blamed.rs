//! S56. A node blames only a peer that has misbehaved, or whose settings or clock really differ.
//!
//! Each of these events makes an operator look for a fault, so a false one costs time and trust.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::{Config, Event, NodeId, Output, ViewChange};
use ordu_sim::Host;

use crate::base::clock::Clock;
use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct HonestPeersAreNotBlamed {
    /// The nodes that some member list has omitted.
    omitted: BTreeSet<NodeId>,
}

impl Invariant for HonestPeersAreNotBlamed {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let world = context.world;
        if let Output::View(ViewChange::MemberList { listed: Some(listed) }) = output {
            self.omitted
                .extend(world.hosts.keys().map(|host| host.id()).filter(|id| !listed.contains(id)));
        }
        let Output::Event(event) = output else { return Ok(()) };
        let has_lied = |peer: &NodeId| Host::of(peer).is_some_and(|peer| world.has_lied(peer));
        let is_true = if let Event::Refused { peer, .. } = event {
            context.count(Precondition::Blame);
            has_lied(peer)
        } else if let Event::Incompatible { peer, .. } = event {
            context.count(Precondition::Blame);
            let theirs = Host::of(peer).map(|peer| world.host(peer).config());
            has_lied(peer)
                || [peer, &context.config.id].iter().any(|node| self.omitted.contains(*node))
                || theirs.is_some_and(|theirs| !are_compatible(context.config, theirs))
        } else if let Event::ClockDiffers { peer, ours, theirs } = event {
            context.count(Precondition::ClockReport);
            let spread = Clock::wall_spread(world.hosts.values().map(|state| state.clock()));
            // A node times a greeting with its own clock, which drifts while the greeting is late.
            let drift =
                Duration::from_millis(ours.as_millis().saturating_sub(theirs.as_millis())) / 50;
            has_lied(peer) || context.config.clock_tolerance <= spread + drift
        } else {
            true
        };
        if is_true {
            Ok(())
        } else {
            Err(format!("{} blames an honest peer: {event:?}", context.host))
        }
    }
}

fn are_compatible(ours: &Config, theirs: &Config) -> bool {
    ours.rule == theirs.rule && ours.voters == theirs.voters && ours.modes == theirs.modes
}
