//! What `ensure` does if its child already exists with other arguments.

use ordu_core::internal::hash64;
use ordu_core::{CausalToken, ChildId, ChildSpec, Command, StartChildError, Time, WriteError};

use crate::encoding::parts::is_same_value;
use crate::process::supervisor::Supervisor;
use crate::telemetry::log_limiter::counted;

/// Gives the child that `spec` names the arguments of `spec`, if that child exists.
pub(super) async fn replace(
    Supervisor { node, scope }: &Supervisor,
    spec: &ChildSpec,
    deadline: Time,
) -> Result<(), StartChildError> {
    let Some(child) = spec.name.as_ref().map(ChildId::of_name) else { return Ok(()) };
    let kind = spec.kind.clone();
    let command = Command::ReplaceArgs { scope: *scope, child, kind, args: spec.args.clone() };
    let timeout = deadline.since(node.runtime().now());
    let result: Result<CausalToken, WriteError> = node.requests().send(command, timeout).await;
    match result {
        Ok(_) | Err(WriteError::NotFound) => Ok(()),
        Err(WriteError::Request(error)) => Err(error.into()),
        Err(_) => Err(StartChildError::TimedOut { child }),
    }
}

/// Returns whether `child` has other arguments than `wanted`, and reports that. The state machine
/// has only compared bytes, which differ even for equal hash maps.
pub(super) async fn report_difference(
    supervisor: &Supervisor,
    child: ChildId,
    wanted: &ChildSpec,
) -> bool {
    let node = &supervisor.node;
    let scope = supervisor.scope;
    let found = node.requests().inspect(move |machine| machine.spec(scope, child)).await.flatten();
    let Some(found) = found.filter(|found| !is_same_value(&found.args, &wanted.args)) else {
        return false;
    };
    if node.reporter().symptoms().add_other_args((scope, child, hash64(&found.args))) {
        let name = found.name.map(|name| name.to_string());
        counted!(
            node.reporter().log_limiter(), warn,
            "`ensure` found a child with different arguments, and kept the old ones; see \
             `replace_args`",
            %child, name
        );
    }
    true
}
