//! Lifts what the operators of a plan have left in force: cordons, rollouts and member lists.

use ordu_core::internal::NodeInternals;
use ordu_core::{Command, Node, Replicas};
use ordu_sim::Host;

use crate::base::shorthands::{name, scope};
use crate::model::COUNTER;
use crate::world::World;

/// Asks the node on `host` to lift each restriction that it knows. Returns whether there was one.
///
/// A restriction can come to light late, from a node that was cut off, so call this repeatedly.
pub(super) fn lift_restrictions(world: &mut World, host: Host) -> bool {
    let Some(node) = world.node(host).filter(|node| node.is_ready()) else { return false };
    let mut commands = restrictions(node);
    if world.view(host).member_list.is_some() {
        let replicas = Replicas::One;
        commands.push(Command::SetMembers { members: None, in_advance: false, replicas });
    }
    let is_restricted = !commands.is_empty();
    for command in commands {
        if world.host(host).is_up() {
            world.request(host, command);
        }
    }
    is_restricted
}

fn restrictions(node: &Node) -> Vec<Command> {
    let cordons = node.cordons().into_iter();
    let mut commands =
        Vec::from_iter(cordons.map(|it| Command::SetCordon { node: it.node, cordon: None }));
    if node.are_moves_paused(scope()) {
        commands.push(Command::PauseMoves { scope: scope(), is_paused: false });
    }
    if node.has_rollout(&name(COUNTER)) {
        commands.push(Command::SetRollout { kind: name(COUNTER), percent: None });
    }
    commands
}
