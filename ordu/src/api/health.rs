//! The health report of a node.

use ordu_core::internal::{Census, NodeInternals as _, hash64};
use ordu_core::{
    ChildId, ExitReason, Failing, MemberStatus, MemberView, NodeId, QuorumView, RequestError,
    Scope, Time,
};
use serde::{Deserialize, Serialize};

use crate::api::stuck_drain::stuck_children;
use crate::engine::lifecycle::Phase;
use crate::engine::view::is_blocked;
use crate::node::Node;
use crate::node::shard_kind::ShardKind;
use crate::telemetry::alert::{Subject, subject_of, title_of};
use crate::telemetry::problem::{LASTING_DELAYS, Problem, Seed, SeedFailure};
use crate::telemetry::queues::QueueView;

/// The maximum number of children that a problem lists.
const CHILDREN_MAX: usize = 16;

/// The codes of the problems that the cluster tolerates.
const TOLERATED: [&str; 8] = [
    "joining",
    "abstaining",
    "clock-skew",
    "discovery-fails",
    "members-down",
    "other-arguments",
    "shared-connection",
    "slow-queues",
];

/// What is wrong with a node, from [`Node::health`].
///
/// # Example
///
/// ```
/// async fn report(node: &ordu::Node) {
///     let health = node.health().await;
///     println!("alive: {}, ready: {}", health.is_alive, health.is_ready);
///     for finding in health.findings() {
///         let level = if finding.is_warning { "warning" } else { "error" };
///         println!("{level}: {}", finding.text);
///     }
/// }
/// ```
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the node runs and its state machine answers. Use it for a liveness probe: it never
    /// depends on other nodes.
    pub is_alive: bool,
    /// Whether the node is alive and [ready](Node::wait_ready), and is not shutting down. Use it
    /// for a readiness probe. A ready node can have problems.
    pub is_ready: bool,
    /// The current problems; empty if the node is healthy.
    #[doc(hidden)]
    pub problems: Vec<Problem>,
    /// The latest 32 incoming connections that this node has rejected, with one entry per IP
    /// address and code. Anyone who can reach the port can cause these, so they are only warnings.
    /// So is another cluster at the address of a dead member, or at a discovered one.
    #[doc(hidden)]
    pub rejected_peers: Vec<Problem>,
}

/// A problem as text, which also a node of another release can read.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// Names the sort of problem for your alerts, such as `alone`. The guide lists the codes.
    pub code: String,
    /// What is wrong in a few words, for the headline of an alert.
    pub title: String,
    /// Where to look; `None` if that is the node which reports the problem.
    pub subject: Option<Subject>,
    /// What is wrong, and what to do.
    pub text: String,
    /// Whether the cluster tolerates it. Otherwise it needs an operator, or has lost data.
    pub is_warning: bool,
}

impl Finding {
    fn new(problem: &Problem, is_rejected_peer: bool) -> Self {
        let is_early = matches!(problem, Problem::CertificateExpires { hours_left: 1.. });
        let is_relayed = matches!(problem, Problem::BrokenLink { via: Some(_), .. });
        let code = problem.code();
        let is_warning = is_rejected_peer || is_early || is_relayed || TOLERATED.contains(&code);
        Self {
            code: code.to_owned(),
            title: title_of(problem).to_owned(),
            subject: subject_of(problem),
            text: problem.to_string(),
            is_warning,
        }
    }
}

impl Health {
    /// Returns the problems and then the strangers, each with its urgency.
    pub fn findings(&self) -> Vec<Finding> {
        let problems = self.problems.iter().map(|problem| Finding::new(problem, false));
        problems
            .chain(self.rejected_peers.iter().map(|problem| Finding::new(problem, true)))
            .collect()
    }

    pub(crate) async fn check(node: &Node, deadline: Time) -> Self {
        let own = node.clone();
        let mut census = Census::default();
        let step = move |machine: &ordu_core::Node| {
            let is_complete = machine.continue_census(&mut census);
            is_complete
                .then(|| (machine_problems(&own, machine, &census), machine.is_drained(own.id())))
        };
        let read = async {
            let Some((mut problems, is_draining)) = node.requests().inspect_in_steps(step).await
            else {
                return Err(node.lifecycle().stopped().await);
            };
            if is_draining {
                problems.extend(stuck_children(node).await);
            }
            Ok(problems)
        };
        let (is_alive, found) = match node.scheduler().until(deadline, read).await {
            Some(Ok(problems)) => (true, problems),
            Some(Err(reason)) => return Self::after_stop(node, reason),
            None => (false, vec![Problem::Unresponsive]),
        };
        let now = node.runtime().now();
        let phase = node.lifecycle().now();
        let mut problems = Vec::from_iter(join_problem(node, &phase));
        problems.extend(blocked_runtimes(node));
        problems.extend(node.lifecycle().abstains(now).then_some(Problem::Abstaining));
        let wall = node.runtime().wall();
        let broken = node.links().sessions().broken_links();
        let mut connected = connected_members(node);
        // A failed handshake can be the cause of a broken link, so a tunnel must not hide it.
        connected.retain(|member| broken.iter().all(|(peer, _)| *peer != member.node));
        problems.extend(node.reporter().symptoms().problems(now, wall, &connected));
        problems.extend(broken.into_iter().map(|(peer, via)| Problem::BrokenLink { peer, via }));
        problems.extend(node.callback_panics().problems(now));
        for (peer, reason) in node.tcp().map(|tcp| tcp.shared_connections()).unwrap_or_default() {
            problems.push(Problem::SharedConnection { peer, reason });
        }
        problems.extend(found);
        problems.extend(node.layer().problems(node, now));
        drop_explained_skews(&mut problems, node.id());
        let mut queues = node.queues().into_longest();
        queues.retain(QueueView::is_slow);
        problems.extend((!queues.is_empty()).then_some(Problem::SlowQueues { queues }));
        // A member that is down often causes the other problems, which say more about its effect.
        problems.sort_by_key(|problem| matches!(problem, Problem::MembersDown { .. }));
        let is_ready = is_alive && node.is_in_service();
        Self {
            is_alive,
            is_ready,
            problems,
            rejected_peers: node.reporter().symptoms().rejected_peers(now),
        }
    }

    fn after_stop(node: &Node, reason: Option<ExitReason>) -> Self {
        let mut problems = vec![Problem::Stopped { reason: reason.clone() }];
        if let Some(ExitReason::Refused { .. }) = reason {
            problems.extend(node.reporter().symptoms().refusals());
        } else if let Some(ExitReason::Superseded { .. }) = reason {
            problems.push(Problem::DuplicateName { node: node.id().clone() });
        }
        Self { is_alive: false, is_ready: false, problems, rejected_peers: Vec::new() }
    }
}

/// Reports each wrong clock once. When a majority has identified the clock, the pairwise
/// differences that it causes add nothing, and on its own node they would blame every peer.
fn drop_explained_skews(problems: &mut Vec<Problem>, own: &NodeId) {
    let outvoted = Vec::from_iter(problems.iter().filter_map(|problem| {
        let Problem::ClockSkew { node, is_outvoted: true, .. } = problem else { return None };
        Some(node.clone())
    }));
    problems.retain(|problem| {
        let Problem::ClockSkew { node, is_outvoted: false, .. } = problem else { return true };
        !outvoted.contains(node) && !outvoted.contains(own)
    });
}

fn blocked_runtimes(node: &Node) -> impl Iterator<Item = Problem> {
    let mut members = node.members();
    members.retain(|member| match member.node == *node.id() {
        true => node.lifecycle().is_blocked(),
        false => member.status != MemberStatus::Down && is_blocked(member),
    });
    members.into_iter().map(|member| Problem::RuntimeBlocked { node: member.node })
}

fn join_problem(node: &Node, phase: &Phase) -> Option<Problem> {
    let symptoms = node.reporter().symptoms();
    if let (Phase::Joining, Some(progress)) = (phase, node.lifecycle().progress()) {
        return Some(Problem::Bootstrapping { progress });
    }
    match phase {
        // A session does not tell which seed has answered, so the silent ones are unknown.
        Phase::Joining if symptoms.has_any_session() => {
            Some(Problem::Joining { seeds: Vec::new() })
        }
        Phase::Joining => Some(Problem::Joining { seeds: symptoms.seeds() }),
        Phase::Ready { is_alone: true } => {
            let seeds = symptoms.seeds();
            // A node that finds only itself is the whole cluster.
            let is_own = |seed: &Seed| seed.failure == SeedFailure::OwnAddress;
            (seeds.is_empty() || !seeds.iter().all(is_own)).then_some(Problem::Alone { seeds })
        }
        Phase::Ready { is_alone: false } | Phase::Stopped(_) => None,
    }
}

/// Returns the problems with quorums and children. A joining node knows too little about them.
fn machine_problems(node: &Node, machine: &ordu_core::Node, census: &Census) -> Vec<Problem> {
    let nodes = machine.missing_members();
    let mut problems =
        Vec::from_iter((!nodes.is_empty()).then_some(Problem::MembersDown { nodes }));
    let apart = machine.nodes_apart().cloned();
    problems.extend(apart.map(|peer| Problem::BrokenLink { peer, via: None }));
    if !machine.is_ready() {
        return problems;
    }
    for (name, scope) in node.domains().own_supervisors() {
        let QuorumView { may_run, up, of, .. } = machine.quorum_of(scope);
        problems.extend((!may_run).then(|| Problem::NoQuorum { supervisor: name.into(), up, of }));
    }
    for scope in node.view().supervisors() {
        problems.extend(child_problems(machine, census, scope, &node.supervisor_name(scope)));
    }
    // Nobody has declared the shards of a kind that a rollback has removed, and they end by
    // themselves. If stored calls wait for that kind, `calls-stuck` says so.
    problems.retain(|problem| {
        !matches!(problem, Problem::Stranded { kind, .. } if is_removed_entity_kind(node, kind))
    });
    problems.extend(other_arguments(node, machine));
    problems.extend(machine.broken_kinds().map(|(kind, reason)| Problem::StartsFail {
        node: node.id().clone(),
        kind: kind.into(),
        reason: reason.into(),
    }));
    if let Err(RequestError::JournalFull { max, .. }) = machine.check_own_capacity() {
        problems.push(Problem::JournalFull { max });
    }
    problems
}

fn is_removed_entity_kind(node: &Node, kind: &String) -> bool {
    ShardKind::decode(kind).is_some()
        && !node.view().read().members.values().any(|member| member.kinds.contains(kind))
}

fn other_arguments(node: &Node, machine: &ordu_core::Node) -> Option<Problem> {
    let mut children = node.reporter().symptoms().other_args(|&(scope, child, hash)| {
        machine
            .spec(scope, child)
            .is_some_and(|spec| hash64(&ordu_core::wire::encode(&spec)) == hash)
    });
    let (scope, child, _) = children.pop()?;
    let name = machine.spec(scope, child)?.name?.to_string();
    Some(Problem::OtherArguments { supervisor: node.supervisor_name(scope), name })
}

fn connected_members(node: &Node) -> Vec<MemberView> {
    let mut members = node.members();
    members.retain(|member| {
        matches!(member.status, MemberStatus::Alive | MemberStatus::Suspect)
            && node.reporter().symptoms().has_session(&member.node)
    });
    members
}

fn child_problems(
    machine: &ordu_core::Node,
    census: &Census,
    scope: Scope,
    supervisor: &str,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let summary = |mut children: Vec<ChildId>| {
        let count = children.len();
        children.truncate(CHILDREN_MAX);
        let name = children.first().and_then(|first| machine.spec(scope, *first)?.name);
        (supervisor.to_owned(), count, children, name.map(|name| name.to_string()))
    };
    let of_scope = |&(own, child): &(Scope, ChildId)| (own == scope).then_some(child);
    let stranded = Vec::from_iter(census.stranded.iter().filter_map(of_scope));
    if let Some(&first) = stranded.first() {
        let kind = machine.spec(scope, first).map(|spec| spec.kind).unwrap_or_default();
        let (supervisor, count, children, name) = summary(stranded);
        problems.push(Problem::Stranded { supervisor, count, children, name, kind });
    }
    for (delay, _) in LASTING_DELAYS {
        let delayed = census.delayed.iter().filter(|(_, cause)| *cause == delay);
        let children = delayed.filter_map(|(key, _)| of_scope(key));
        let (supervisor, count, children, name) = summary(children.collect());
        let problem = Problem::Delayed { supervisor, count, children, name, delay };
        problems.extend((0 < count).then_some(problem));
    }
    for Failing { kind, children, reason, .. } in machine.failing(scope) {
        let (supervisor, count, children, name) = summary(children);
        problems.push(Problem::Failing { supervisor, kind, count, children, name, reason });
    }
    // A state that is only too large for rebalancing is in no danger.
    let max = machine.config().tuning.handover_bytes_max;
    let too_large = || machine.oversized(scope).filter(|(_, bytes)| max < *bytes);
    if let Some((_, bytes)) = too_large().next() {
        let (supervisor, count, children, name) =
            summary(too_large().map(|(child, _)| child).collect());
        problems.push(Problem::StateTooLarge { supervisor, count, children, name, bytes });
    }
    let quarantined = Vec::from_iter(census.quarantined.iter().filter_map(of_scope));
    if let Some(&first) = quarantined.first() {
        let given_up = machine.explain(scope, first).map(|it| it.given_up).unwrap_or_default();
        let reason = given_up.last().map(|by| by.reason.clone()).unwrap_or_default();
        let (supervisor, count, children, name) = summary(quarantined);
        problems.push(Problem::Quarantined { supervisor, count, children, name, reason });
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outvoted_clock_is_reported_once() {
        let id = |name: &str| NodeId::new(name).unwrap();
        let skew =
            |name, is_outvoted| Problem::ClockSkew { node: id(name), ahead_ms: 900, is_outvoted };

        let mut problems = vec![skew("b", false), skew("c", false), skew("b", true)];
        drop_explained_skews(&mut problems, &id("a"));
        assert_eq!(problems, [skew("c", false), skew("b", true)]);

        drop_explained_skews(&mut problems, &id("b"));
        assert_eq!(problems, [skew("b", true)]);
    }
}
