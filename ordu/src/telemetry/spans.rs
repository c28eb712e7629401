//! The spans of a node. A disabled span costs one comparison.

use ordu_core::{Command, NodeId, ProcessId, Start, StopReason};
use tracing::{Span, debug_span, field};

/// Returns the span from a request until its reply.
pub(crate) fn request(node: &NodeId, command: &Command) -> Span {
    debug_span!("request", %node, command = name_of(command))
}

/// Returns the span of [`Process::start`](crate::Process::start). `start` is `None` if the process
/// is unsupervised.
pub(crate) fn start(process: &ProcessId, kind: &str, start: Option<&Start>) -> Span {
    debug_span!(
        parent: None,
        "start",
        node = %process.node(),
        %process,
        kind,
        child = start.map(|start| field::display(start.child)),
        reason = start.map(|start| field::debug(start.reason)),
    )
}

/// Returns the span from the request to stop a moving child until the end of its process.
pub(crate) fn moving(process: &ProcessId, start: &Start, reason: &StopReason) -> Span {
    // The state machine can run in the task of an unrelated request.
    debug_span!(
        parent: None,
        "move",
        node = %process.node(),
        %process,
        kind = start.kind,
        child = %start.child,
        ?reason,
    )
}

/// Returns the name of a command without its arguments, which can be large or confidential.
const fn name_of(command: &Command) -> &'static str {
    match command {
        Command::Start { .. } => "start_child",
        Command::Restart { .. } => "restart_child",
        Command::ReplaceArgs { .. } => "replace_args",
        Command::Replicate { .. } => "replicate",
        Command::Release { .. } => "release",
        Command::ChangeVoters { .. } => "change_voters",
        Command::PauseMoves { is_paused: true, .. } => "pause_moves",
        Command::PauseMoves { is_paused: false, .. } => "resume_moves",
        Command::Terminate { .. } => "terminate_child",
        Command::Spawn { .. } => "spawn",
        Command::Register { .. } => "register",
        Command::Unregister { .. } => "unregister",
        Command::Update { .. } => "update",
        Command::JoinGroup { .. } => "join_group",
        Command::LeaveGroup { .. } => "leave_group",
        Command::CatchUp { .. } => "wait_for",
        Command::Leave => "leave",
        Command::AwaitMajority => "wait_majority",
        Command::Converged => "wait_converged",
        Command::WriteMeta { .. } => "write_meta",
        Command::SetMembers { .. } => "set_members",
        Command::Join { .. } => "join",
        Command::Evict { .. } => "evict",
        Command::SetCordon { .. } => "set_cordon",
        Command::SetRollout { .. } => "set_rollout",
    }
}
