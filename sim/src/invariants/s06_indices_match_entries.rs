//! S6. Every index of a node matches its entries.

use crate::World;
use crate::invariants::{CheckResult, Invariant, Promise};
use crate::verdict::Class;

pub(crate) struct IndicesMatchEntries;

impl Invariant for IndicesMatchEntries {
    fn promise(&self) -> Promise {
        Promise {
            id: "S6",
            statement: "the claim index, the children and all other indices match the journals",
            documented_in: "ordu_core::Node::audit",
            class: Class::Safety,
        }
    }

    fn audit(&mut self, world: &World) -> CheckResult {
        for (host, _, node) in world.nodes() {
            node.audit().map_err(|wrong| format!("{host}: {wrong}"))?;
        }
        Ok(())
    }
}
