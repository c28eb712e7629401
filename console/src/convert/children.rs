//! The children of a cluster, with their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordu::internal::ShardKind;
use ordu_core::internal::Census;
use ordu_core::{ChildId, ChildView, Name, NodeId, ProcessId, Scope};

use crate::convert::scopes::ScopeNames;
use crate::convert::text::name_text;
use crate::model::{Child, ChildName, ChildState};

/// A copy of the children in a node's view. A change takes O(log n) time for n children.
#[derive(Debug, Default)]
pub(crate) struct SeenChildren {
    views: BTreeMap<(ChildId, Scope), ChildView>,
    per_node: Counts<NodeId>,
    per_supervisor: Counts<Scope>,
    shards_per_supervisor: Counts<Scope>,
    /// The rows of the last snapshot, until a child changes.
    rows: Option<Rows>,
}

#[derive(Debug)]
struct Rows {
    list: Arc<Vec<Child>>,
    /// The other inputs from which the rows were made.
    stuck: BTreeMap<(Scope, ChildId), ChildState>,
    failing: BTreeMap<ChildId, NodeId>,
    scopes: ScopeNames,
}

/// No count is 0.
#[derive(Debug)]
struct Counts<K>(BTreeMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Clone + Ord> Counts<K> {
    fn of(&self, key: &K) -> usize {
        self.0.get(key).copied().unwrap_or(0)
    }

    fn add(&mut self, key: &K, difference: isize) {
        match self.of(key).saturating_add_signed(difference) {
            0 => self.0.remove(key),
            count => self.0.insert(key.clone(), count),
        };
    }
}

impl SeenChildren {
    /// Replaces a child, or removes it if it has no `view`.
    pub(crate) fn set(&mut self, scope: Scope, id: ChildId, view: Option<ChildView>) {
        self.rows = None;
        if let Some(before) = self.views.remove(&(id, scope)) {
            self.count(scope, &before, -1);
        }
        if let Some(view) = view {
            self.count(scope, &view, 1);
            self.views.insert((id, scope), view);
        }
    }

    fn count(&mut self, scope: Scope, view: &ChildView, difference: isize) {
        self.per_supervisor.add(&scope, difference);
        if ShardKind::decode(&view.kind).is_some() {
            self.shards_per_supervisor.add(&scope, difference);
        }
        if let Some(process) = &view.process {
            self.per_node.add(process.node(), difference);
        }
    }

    pub(crate) fn get(&self, scope: Scope, id: ChildId) -> Option<&ChildView> {
        self.views.get(&(id, scope))
    }

    /// Returns the name of a child of any supervisor.
    pub(crate) fn name_of(&self, id: ChildId) -> Option<&Name> {
        self.supervisors().find_map(|scope| self.get(scope, id))?.name.as_ref()
    }

    /// Iterates over the children with their supervisors, sorted by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Scope, &ChildView)> {
        self.views.iter().map(|((_, scope), view)| (*scope, view))
    }

    /// Returns the children that these processes run. Takes time proportional to all children.
    pub(crate) fn run_by<'a>(
        &self,
        processes: impl Iterator<Item = &'a ProcessId>,
    ) -> BTreeMap<ProcessId, ChildName> {
        let wanted = BTreeSet::from_iter(processes);
        let found = self.views.values().filter_map(|view| {
            let process = view.process.as_ref().filter(|process| wanted.contains(process))?;
            let name = view.name.as_ref().map(name_text);
            Some((process.clone(), ChildName { id: view.id.to_string(), name }))
        });
        found.collect()
    }

    /// Iterates over the supervisors that have a child.
    pub(crate) fn supervisors(&self) -> impl Iterator<Item = Scope> {
        self.per_supervisor.0.keys().copied()
    }

    pub(super) fn running_on(&self, node: &NodeId) -> usize {
        self.per_node.of(node)
    }

    pub(super) fn children_of(&self, scope: Scope) -> usize {
        self.per_supervisor.of(&scope)
    }

    pub(super) fn shards_of(&self, scope: Scope) -> usize {
        self.shards_per_supervisor.of(&scope)
    }

    /// Returns the children for a snapshot. Calls share the list while it is unchanged.
    pub(crate) fn rows(
        &mut self,
        census: &Census,
        failing: BTreeMap<ChildId, NodeId>,
        scopes: &ScopeNames,
    ) -> Arc<Vec<Child>> {
        let stranded = census.stranded.iter().map(|key| (*key, ChildState::Stranded));
        let quarantined = census.quarantined.iter().map(|key| (*key, ChildState::Quarantined));
        let stuck = BTreeMap::from_iter(stranded.chain(quarantined));
        if let Some(rows) = self
            .rows
            .as_ref()
            .filter(|it| it.stuck == stuck && it.failing == failing && it.scopes == *scopes)
        {
            return Arc::clone(&rows.list);
        }
        let list = Arc::new(Vec::from_iter(self.iter().map(|(scope, view)| {
            let stuck = stuck.get(&(scope, view.id)).copied();
            row(view, scopes.name(scope), stuck, failing.get(&view.id))
        })));
        self.rows = Some(Rows { list: Arc::clone(&list), stuck, failing, scopes: scopes.clone() });
        list
    }
}

/// Returns a child. `stuck` is its state if it is stranded or in quarantine.
pub(super) fn row(
    view: &ChildView,
    supervisor: String,
    stuck: Option<ChildState>,
    failing_on: Option<&NodeId>,
) -> Child {
    let failing_on = failing_on.filter(|_| stuck.is_none());
    let node = view.process.as_ref().map(ProcessId::node).or(failing_on).map(NodeId::to_string);
    Child {
        id: view.id.to_string(),
        name: view.name.as_ref().map(name_text),
        kind: view.kind.clone(),
        is_shard: ShardKind::decode(&view.kind).is_some(),
        supervisor,
        state: match (&node, stuck) {
            (None, Some(stuck)) => stuck,
            _ if failing_on.is_some() => ChildState::Failing,
            (Some(_), _) => ChildState::Running,
            (None, None) => ChildState::Waiting,
        },
        node,
    }
}
