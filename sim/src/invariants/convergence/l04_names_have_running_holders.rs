//! L4. Every visible name has a running holder.

use crate::World;
use crate::host::Host;
use crate::invariants::convergence::{Core, check_process, promise};
use crate::invariants::{CheckResult, Promise};

pub(super) const PROMISE: Promise = promise(
    "L4",
    "every visible name has a running holder, which belongs to the child that is shown",
    "ordu_core::Holder",
);

pub(super) fn check(world: &World, core: &Core) -> CheckResult {
    let Some(first) = core.first() else { return Ok(()) };
    for ((_, name), holder) in &world.view(first).names {
        let process = &holder.process;
        check_process(world, core, process).map_err(|wrong| format!("name {name}: {wrong}"))?;
        let host = Host::of(process.node());
        let is = |run: &&crate::Run| Some(run.host) == host && run.number == process.number;
        let runs = core.runs(world).find(is).and_then(|run| run.child);
        if holder.child.is_some() && runs != holder.child {
            let child = holder.child;
            return Err(format!("name {name} is of {child:?}, but {process} runs {runs:?}"));
        }
    }
    Ok(())
}
