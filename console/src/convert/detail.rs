//! Explains one child, as data and in sentences.

use ordu::internal::history::cause_of_move;
use ordu_core::internal::NodeInternals as _;
use ordu_core::{
    ChildError, ChildId, ChildMove, ClaimView, Explanation, Node, NodeId, Scope, StartDelay,
};
use serde_json::{Value, json};

use crate::convert::children::row;
use crate::convert::scopes::ScopeNames;
use crate::convert::text::{list, printable, variant};
use crate::hex::to_hex;
use crate::model::{ApiError, Child, ChildDetail, ChildState, Event};

/// What only other members can tell of a child.
#[derive(Default)]
pub(crate) struct Reported {
    /// The member on which it keeps failing.
    pub(crate) failing_on: Option<NodeId>,
    /// Its last move or failover.
    pub(crate) last_move: Option<Event>,
}

/// Returns what `machine` knows about a child of one of the `supervisors`.
///
/// The caller adds the events, and what it learns about the process.
///
/// # Errors
///
/// Fails if the node is not ready, or does not know the child.
pub(crate) fn child(
    machine: &Node,
    scopes: &ScopeNames,
    supervisors: &[Scope],
    child: ChildId,
    reported: &Reported,
) -> Result<ChildDetail, ApiError> {
    let found = supervisors.iter().find_map(|&scope| Some((scope, machine.child(scope, child)?)));
    let (scope, (view, is_stranded)) = found.ok_or(ChildError::Unknown { child })?;
    let explanation = machine.explain(scope, child)?;
    let stuck = if explanation.quarantined {
        Some(ChildState::Quarantined)
    } else {
        is_stranded.then_some(ChildState::Stranded)
    };
    let moved_to = machine.requested_node(scope, child).map(NodeId::to_string);
    let child = row(&view, scopes.name(scope), stuck, reported.failing_on.as_ref());
    let mut sentences = sentences(&child, &explanation, moved_to.as_deref());
    sentences.extend(last_move(&explanation, reported.last_move.as_ref()));
    Ok(ChildDetail {
        sentences,
        moved_to,
        child,
        process: view.process.map(|process| process.to_string()),
        parent: view.parent.map(|parent| parent.to_string()),
        explanation: data(&explanation),
        ..ChildDetail::default()
    })
}

/// Serializes the views. A field is replaced only if its own encoding suits no reader of JSON, such
/// as bytes, or a number that JavaScript cannot hold.
fn data(of: &Explanation) -> Value {
    let claims = of.claims.iter().map(|ClaimView { rank, running, visible, epoch, .. }| {
        json!({
            "node": rank.process.node(),
            "process": rank.process.to_string(),
            "running": running,
            "visible": visible,
            "epoch": epoch,
            "takeovers": rank.takeovers,
            "moves": rank.moves,
            "fencing_token": rank.fencing_token.map(|token| token.to_string()),
            "wall_ms": rank.stamp.wall().as_millis(),
        })
    });
    let candidates = of.candidates.iter().map(|view| {
        let mut candidate = json!(view);
        candidate["exclusion"] = json!(view.exclusion.as_ref().map(ToString::to_string));
        candidate
    });
    let moves = of.moves.iter().map(|view| {
        let wall_ms = view.at.as_millis();
        let cause = variant(&view.cause);
        json!({ "wall_ms": wall_ms, "from": view.from, "to": view.to, "cause": cause })
    });
    json!({
        "strategy": of.strategy,
        "placement_key": printable(&of.placement_key).unwrap_or_else(|| to_hex(&of.placement_key)),
        "owner": of.owner,
        "preferred_node": of.preferred_node,
        "delay": of.delay.as_ref().map(variant),
        "quarantined": of.quarantined,
        "claims": Value::from_iter(claims),
        "candidates": Value::from_iter(candidates),
        "given_up": of.given_up,
        "moves": Value::from_iter(moves),
    })
}

fn sentences(child: &Child, of: &Explanation, moved_to: Option<&str>) -> Vec<String> {
    let mut sentences = vec![match (&child.node, child.state) {
        (Some(node), ChildState::Failing) => format!("The child keeps failing on {node}."),
        (Some(node), _) => format!("The child runs on {node}."),
        (None, ChildState::Quarantined) => {
            "The child is in quarantine. Release it to start it again.".to_owned()
        }
        (None, ChildState::Stranded) => "No member can run the child.".to_owned(),
        (None, ChildState::Running | ChildState::Waiting | ChildState::Failing) => {
            "The child is not running.".to_owned()
        }
    }];
    let mut say = |sentence: String| sentences.push(sentence);
    let visible = of.claims.iter().filter(|claim| claim.visible);
    let claimants: Vec<&NodeId> = visible.map(|claim| claim.rank.process.node()).collect();
    match (claimants.as_slice(), &of.owner) {
        ([], Some(owner)) if child.state == ChildState::Waiting => match of.delay {
            Some(delay) => say(format!("{owner} does not start it yet: {}.", delay_text(delay))),
            None => say(format!("{owner} starts it next.")),
        },
        ([node], _) if child.node.is_none() => {
            say(format!("It is starting, stopping or waiting for a restart on {node}."));
        }
        ([_, _, ..], _) => {
            say(format!("Several nodes claim it: {}. One process will continue.", list(claimants)));
        }
        ([] | [_], _) => (),
    }
    match (moved_to, &of.preferred_node) {
        (Some(node), _) => say(format!("It prefers {node}, to which a request has moved it.")),
        (None, Some(node)) => say(format!("The strategy {} prefers {node}.", of.strategy)),
        (None, None) => say(format!("The strategy {} places it.", of.strategy)),
    }
    for claim in of.claims.iter().filter(|claim| !claim.visible) {
        say(format!("{} is down, and may still run it.", claim.rank.process.node()));
    }
    for given_up in &of.given_up {
        let ordu_core::GivenUp { node, failures, reason, .. } = given_up;
        let times = if *failures == 1 { "once".to_owned() } else { format!("{failures} times") };
        say(format!("It failed {times} on {node}, last with: {reason}"));
    }
    // The table of candidates has the same, which explains nothing while the child has a node.
    for candidate in of.candidates.iter().filter(|_| child.node.is_none()) {
        if let Some(exclusion) = &candidate.exclusion {
            say(format!("{} {exclusion}.", candidate.node));
        }
    }
    sentences
}

/// Every node knows the moves of a child, but only the `recorded` event of the new node tells a
/// drain from a rebalance.
fn last_move(of: &Explanation, recorded: Option<&Event>) -> Option<String> {
    let ChildMove { from, to, cause, .. } = of.moves.last()?;
    let what = format!("moved from {from} to {to}, because ");
    let recorded = recorded.and_then(|event| Some(event.text.rsplit_once(&what)?.1.to_owned()));
    Some(format!("Earlier, it {what}{}.", recorded.unwrap_or_else(|| cause_of_move(*cause, from))))
}

fn delay_text(delay: StartDelay) -> &'static str {
    match delay {
        StartDelay::TooFewMembers => "too few members are up",
        StartDelay::MaybePartitioned => {
            "failovers are paused, because the network may be partitioned"
        }
        StartDelay::StrategyFailed => "the strategy failed",
        StartDelay::NoMemberChosen => "the strategy chose no member",
        StartDelay::NoQuorum => "there is no quorum",
        StartDelay::AwaitsState => "its state is still on the way",
        _ => "the start is delayed",
    }
}
