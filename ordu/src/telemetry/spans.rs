//! The `tracing` spans of a node.
//!
//! Calls, turns and job attempts have spans at the level `INFO`, so that a log line from a method
//! names its entity or child. Turns and attempts run in tasks of their own, often on another node,
//! so they have no parent in `tracing`. The feature `opentelemetry` links them to their causes.
//!
//! Callers check [`are_enabled`] before they collect any field. Without a subscriber, that one
//! atomic load is the whole cost.
//!
//! Requests to the node, and the starts and moves of children, have spans at the level `DEBUG`.

use std::fmt::Display;

use futures_util::future::BoxFuture;
use ordu_core::messages::TraceContext;
use ordu_core::{Command, NodeId, ProcessId, Start, StopReason};
use tracing::level_filters::LevelFilter;
use tracing::{Instrument as _, Span, debug_span, field, info_span};

use crate::telemetry::propagation;

/// Lets a filter treat these spans differently from Ordu's log lines.
const TARGET: &str = "ordu::span";

/// Returns whether a subscriber may want the spans of calls, turns and jobs.
#[inline]
pub(crate) fn are_enabled() -> bool {
    LevelFilter::INFO <= LevelFilter::current()
}

/// Returns the trace that a call or a stored call continues if the current task creates it.
#[inline]
pub(crate) fn current_trace() -> Option<TraceContext> {
    if are_enabled() { propagation::current() } else { None }
}

/// Returns the caller's span, which includes all waiting and all retries.
pub(crate) fn call(kind: &str, key: &dyn Display, method: &str) -> Span {
    let span = info_span!(target: TARGET, "call", kind = %kind.escape_debug(), %key, method = %method.escape_debug());
    propagation::start(&span, None, kind, method);
    span
}

/// Returns the span of one run of a method or a hook.
pub(crate) fn turn(
    kind: &str,
    key: &dyn Display,
    method: &str,
    cause: Option<TraceContext>,
) -> Span {
    let span = info_span!(target: TARGET, parent: None, "turn", kind = %kind.escape_debug(), %key, method = %method.escape_debug());
    propagation::start(&span, cause, kind, method);
    span
}

/// Returns the span of one attempt of a job.
pub(crate) fn job(
    kind: &str,
    key: &dyn Display,
    method: &str,
    attempt: u32,
    cause: Option<TraceContext>,
) -> Span {
    let span = info_span!(target: TARGET, parent: None, "job", kind = %kind.escape_debug(), %key, method = %method.escape_debug(), attempt);
    propagation::start(&span, cause, kind, method);
    span
}

/// Marks `span` as failed in its trace.
pub(crate) fn fail(span: &Span, error: &dyn Display) {
    propagation::set_error(span, error);
}

/// Runs `work` in `span`, if there is one.
#[inline]
pub(crate) fn around<'a, T: 'a>(span: Option<&Span>, work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    match span {
        Some(span) => Box::pin(work.instrument(span.clone())),
        None => work,
    }
}

/// Like [`around`], and marks the span as failed if `call` fails.
#[inline]
pub(crate) fn around_call<'a, T: 'a, E: Display + 'a>(
    span: Option<Span>,
    call: BoxFuture<'a, Result<T, E>>,
) -> BoxFuture<'a, Result<T, E>> {
    let Some(span) = span else { return call };
    Box::pin(
        async move { call.instrument(span.clone()).await.inspect_err(|error| fail(&span, error)) },
    )
}

/// Returns the span from a request until its reply.
pub(crate) fn request(node: &NodeId, command: &Command) -> Span {
    debug_span!("request", %node, command = name_of(command))
}

/// Returns the span of [`Child::start`](crate::Child::start). `start` is `None` if the process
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
        Command::ReplaceArgs { .. } | Command::ReplaceSpec { .. } => "replace_args",
        Command::MoveChild { .. } => "move_child",
        Command::CatchUpWithPeers => "catch_up",
        Command::Replicate { .. } => "replicate",
        Command::Release { .. } => "release",
        Command::ChangeVoters { .. } => "change_voters",
        Command::PauseMoves { is_paused: true, .. } => "pause_moves",
        Command::PauseMoves { is_paused: false, .. } => "resume_moves",
        Command::Terminate { .. } => "terminate_child",
        Command::Spawn { .. } => "spawn",
        Command::Register { .. } | Command::GiveName { .. } => "register",
        Command::Unregister { .. } => "unregister",
        Command::Update { .. } => "update",
        Command::JoinGroup { .. } | Command::GiveGroup { .. } => "join_group",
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
