//! What `ensure` does if its child already exists with other arguments or settings.

use ordu_core::internal::hash64;
use ordu_core::{
    CausalToken, ChildId, ChildSpec, Command, RequestError, StartChildError, Time, WriteError, wire,
};

use crate::encoding::parts::is_same_value;
use crate::process::supervisor::Supervisor;
use crate::telemetry::log_limiter::counted;

/// Copies one setting from the specification of a call to that of an existing child.
pub(super) type Setting = fn(&ChildSpec, &mut ChildSpec);

/// What a call of `ensure` asks for. Settings that it does not state have their defaults in `spec`,
/// but say nothing about an existing child: a web handler need not repeat those of its creator.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) spec: ChildSpec,
    pub(super) stated: Vec<Setting>,
}

impl Wanted {
    /// Returns `found` with the stated settings.
    fn applied_to(&self, found: &ChildSpec) -> ChildSpec {
        let mut spec = found.clone();
        self.stated.iter().for_each(|copy| copy(&self.spec, &mut spec));
        spec
    }

    /// Compares the values of the arguments, because the bytes of equal hash maps differ.
    pub(super) fn differs_from(&self, found: &ChildSpec) -> bool {
        !is_same_value(&found.args, &self.spec.args) || self.applied_to(found) != *found
    }
}

async fn find(Supervisor { node, scope }: &Supervisor, child: ChildId) -> Option<ChildSpec> {
    let scope = *scope;
    node.requests().inspect(move |machine| machine.spec(scope, child)).await.flatten()
}

/// Gives the named child the wanted arguments and the stated settings, if that child exists.
pub(super) async fn replace(
    supervisor: &Supervisor,
    wanted: &Wanted,
    deadline: Time,
) -> Result<(), StartChildError> {
    let Supervisor { node, scope } = supervisor;
    let Some(child) = wanted.spec.name.as_ref().map(ChildId::of_name) else { return Ok(()) };
    let (scope, kind, args) = (*scope, wanted.spec.kind.clone(), wanted.spec.args.clone());
    let command = if wanted.stated.is_empty() {
        Command::ReplaceArgs { scope, child, kind, args }
    } else {
        node.lifecycle().ready_by(deadline).await.ok_or(RequestError::NotReady)?;
        let Some(found) = find(supervisor, child).await else { return Ok(()) };
        let spec = ChildSpec { kind, args, ..wanted.applied_to(&found) };
        Command::ReplaceSpec { scope, child, spec }
    };
    let timeout = deadline.since(node.runtime().now());
    let result: Result<CausalToken, WriteError> = node.requests().send(command, timeout).await;
    match result {
        Ok(_) | Err(WriteError::NotFound) => Ok(()),
        Err(WriteError::Request(error)) => Err(error.into()),
        Err(_) => Err(StartChildError::TimedOut { child }),
    }
}

/// Returns whether `child` differs from what is `wanted`, and reports that. The state machine has
/// also compared the settings that the call does not state.
pub(super) async fn report_difference(
    supervisor: &Supervisor,
    child: ChildId,
    wanted: &Wanted,
) -> bool {
    let found = find(supervisor, child).await;
    let Some(found) = found.filter(|found| wanted.differs_from(found)) else { return false };
    let reporter = supervisor.node.reporter();
    if reporter.symptoms().add_other_args((supervisor.scope, child, hash64(&wire::encode(&found))))
    {
        let name = found.name.map(|name| name.to_string());
        counted!(
            reporter.log_limiter(), warn,
            "`ensure` found a child with different arguments or settings, and kept the old ones; \
             see `replace_args`",
            %child, name
        );
    }
    true
}
