//! S28. The tables of a node are bounded by its requests, children and names.

use ordu_core::internal::{NodeInternals, Tables};

use crate::invariants::CheckResult;
use crate::state::WorldState;

/// Maximum number of rows for each child, name or request in one table of a node.
const ROWS_PER_ITEM_MAX: usize = 8;

struct TableBounds {
    /// Unanswered requests of the node.
    open: usize,
    /// Visible children and names, running processes, and requests.
    items: usize,
    hosts: usize,
}

impl TableBounds {
    /// Returns the name and size of a table over its bound, and the bound.
    fn excess(&self, tables: &Tables) -> Option<(&'static str, usize, usize)> {
        let items = ROWS_PER_ITEM_MAX * self.items * self.hosts + ROWS_PER_ITEM_MAX;
        let bounds = [
            ("requests", tables.requests, self.open),
            ("unmerged losers", tables.unmerged_losers, items),
            ("notices", tables.notices, items),
            ("contested claims", tables.contested, items),
            ("processes not running", tables.not_running, items),
            ("queued effects", tables.queued, 0),
        ];
        bounds.into_iter().find(|(_, size, most)| most < size)
    }
}

pub(crate) fn audit(world: &WorldState) -> CheckResult {
    let running = world.processes.running().count();
    // The ids of requests count from 1.
    let requests = world.requests.next_id() as usize - 1;
    for (host, _, node) in world.nodes() {
        let view = world.view(host);
        let items = view.children.len() + view.names.len() + running + requests;
        let open = world.requests.open_on(host);
        let causes = TableBounds { open, items, hosts: world.hosts.len() };
        if let Some((table, size, most)) = causes.excess(&node.tables()) {
            return Err(format!("{host} has {size} {table}, over the limit of {most}"));
        }
        let size = world.running(host).router().open();
        let most = world.messages.open_on(host);
        if most < size {
            return Err(format!("{host} has {size} open calls and monitors, its users {most}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_tables_are_detected() {
        let causes = TableBounds { open: 1, items: 1, hosts: 3 };
        let fine = Tables { requests: 1, unmerged_losers: 8, ..Tables::default() };
        assert_eq!(causes.excess(&fine), None);
        let more = Tables { requests: 2, ..fine };
        assert_eq!(causes.excess(&more), Some(("requests", 2, 1)));
        let left = Tables { queued: 1, ..fine };
        assert_eq!(causes.excess(&left), Some(("queued effects", 1, 0)));
        let flooded = Tables { notices: 100, ..fine };
        assert_eq!(causes.excess(&flooded), Some(("notices", 100, 32)));
    }
}
