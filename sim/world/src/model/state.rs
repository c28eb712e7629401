//! What the model knows: the counters and the metadata, as if the cluster were one machine.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ordu_core::messages::ReadView;
use ordu_core::placement::Requirement;
use ordu_core::{
    Blob, ChildId, ChildSpec, ChildView, Holder, MemberStatus, Name, ProcessId, Restart,
    StartReason,
};
use ordu_sim::Host;
use ordu_sim::internal::{CheckResult, compare};

use crate::base::shorthands::scope;
use crate::model::subject::host_of;

/// The content of a cluster.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The children and the unsupervised processes. During a partition, a child can occur twice.
    pub(super) counters: Vec<Counter>,
    pub(super) metadata: BTreeMap<Name, Blob>,
    /// The machines without a node, each with the status that the others show for it, if any.
    pub(super) absent: BTreeMap<Host, Option<MemberStatus>>,
    /// Whether a machine has ever crashed without closing its connections.
    pub(super) has_silent_crash: bool,
    /// The machine that a partition separates from all others.
    pub(super) isolated: Option<Host>,
    /// The children that the isolated machine has stopped. It keeps their names with their states.
    pub(super) kept: Vec<Counter>,
    /// The children that all nodes have seen end.
    pub(super) ended: BTreeSet<ChildId>,
}

/// A child, or an unsupervised process.
#[derive(Clone, Debug)]
pub(super) struct Counter {
    pub(super) child: Option<Child>,
    pub(super) place: Place,
    pub(super) sum: u64,
    /// The registered names of the process, with their values.
    pub(super) names: BTreeMap<Name, Blob>,
    /// The names that a move has brought. The process may register each of them once more.
    pub(super) inherited: BTreeSet<Name>,
    /// Those of the names that last as long as the child.
    pub(super) given: BTreeSet<Name>,
    /// The groups of the process, with its metadata in each.
    pub(super) groups: BTreeMap<Name, Blob>,
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) id: ChildId,
    pub(super) spec: ChildSpec,
    /// Whether several nodes have created it at once, so that it may have several generations.
    pub(super) is_contested: bool,
}

/// Where a counter runs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Place {
    Runs(ProcessId),
    /// The next process is due, on one of `hosts`.
    Starts {
        reason: StartReason,
        hosts: BTreeSet<Host>,
    },
    /// The child exists, but no node may run it.
    Nowhere,
    /// No node may run the child, and some member holds its state, names and groups.
    Held,
}

impl Counter {
    pub(super) fn new(child: Option<Child>, place: Place) -> Self {
        let sum = child.as_ref().map_or(0, Child::first_sum);
        let (names, groups) = Default::default();
        Self {
            child,
            place,
            sum,
            names,
            inherited: BTreeSet::new(),
            given: BTreeSet::new(),
            groups,
        }
    }

    pub(super) fn id(&self) -> Option<ChildId> {
        self.child.as_ref().map(|child| child.id)
    }

    pub(super) fn process(&self) -> Option<&ProcessId> {
        let Place::Runs(process) = &self.place else { return None };
        Some(process)
    }

    pub(super) fn host(&self) -> Option<Host> {
        self.process().map(host_of)
    }

    /// Adds the sum, the names and the groups of a counter that has been merged into this one.
    pub(super) fn merge(&mut self, other: Self) {
        self.sum += other.sum;
        for (name, value) in other.names {
            self.names.entry(name).or_insert(value);
        }
        for (group, metadata) in other.groups {
            self.groups.entry(group).or_insert(metadata);
        }
    }

    /// Forgets the names and the groups that `view` does not show.
    pub(super) fn keep_shown(&mut self, view: &ReadView) {
        let process = self.process().cloned();
        self.names.retain(|name, _| view.names.contains_key(&(scope(), name.clone())));
        self.groups.retain(|group, _| {
            let members = view.groups.get(&(scope(), group.clone()));
            members.zip(process.as_ref()).is_some_and(|(members, own)| members.contains_key(own))
        });
    }

    /// Forgets all that ends with a process. The next one starts from the child's arguments.
    pub(super) fn reset(&mut self, place: Place) {
        self.names.retain(|name, _| self.given.contains(name));
        let (names, given) = (mem::take(&mut self.names), mem::take(&mut self.given));
        *self = Self { names, given, ..Self::new(self.child.take(), place) };
    }
}

impl Child {
    pub(super) fn new(id: ChildId, spec: ChildSpec) -> Self {
        Self { id, spec, is_contested: false }
    }

    fn first_sum(&self) -> u64 {
        let text = String::from_utf8_lossy(&self.spec.args);
        text.split(' ').next().and_then(|sum| sum.parse().ok()).unwrap_or(0)
    }

    /// Returns the only machine on which the child may run, if it has such a requirement.
    pub(super) fn bound_to(&self) -> Option<Host> {
        let Requirement::Node(node) = self.spec.needs.first()? else { return None };
        Host::of(node)
    }

    /// Returns whether the child may move although its node could keep it.
    pub(super) fn is_rebalanced(&self) -> bool {
        !self.spec.pinned && self.spec.restart != Restart::Temporary
    }

    fn view(&self, process: Option<ProcessId>) -> ChildView {
        let mut view = ChildView::new(self.id, self.spec.kind.clone(), process);
        view.name.clone_from(&self.spec.name);
        view.parent = self.spec.parent;
        view
    }
}

impl State {
    pub(super) fn children(&self) -> impl Iterator<Item = &Child> {
        self.counters.iter().filter_map(|counter| counter.child.as_ref())
    }

    pub(super) fn child(&self, id: ChildId) -> Option<&Counter> {
        self.counters.iter().find(|counter| counter.id() == Some(id))
    }

    pub(super) fn child_mut(&mut self, id: ChildId) -> &mut Counter {
        let counter = self.counters.iter_mut().find(|counter| counter.id() == Some(id));
        counter.expect("the model knows the child")
    }

    pub(super) fn counter_mut(&mut self, process: &ProcessId) -> &mut Counter {
        let counter = self.counters.iter_mut().find(|counter| counter.process() == Some(process));
        counter.expect("the model knows the process")
    }

    /// Returns the process that holds `name`, and the value of the name.
    pub(super) fn holder(&self, name: &Name) -> Option<(ProcessId, Blob)> {
        self.counters.iter().find_map(|counter| {
            Some((counter.process()?.clone(), counter.names.get(name)?.clone()))
        })
    }

    /// Returns the processes that must run, with their sums.
    pub(super) fn sums(&self) -> BTreeMap<ProcessId, u64> {
        let sum = |counter: &Counter| Some((counter.process()?.clone(), counter.sum));
        self.counters.iter().filter_map(sum).collect()
    }

    /// Ends a child, and those nested in it.
    pub(super) fn end_child(&mut self, id: ChildId) {
        self.counters.retain(|counter| counter.id() != Some(id));
        self.ended.insert(id);
        let nested = self.children().filter(|child| child.spec.parent == Some(id));
        for nested in Vec::from_iter(nested.map(|child| child.id)) {
            self.end_child(nested);
        }
    }

    /// Returns whether no partition separates the two machines.
    pub(super) fn are_connected(&self, a: Host, b: Host) -> bool {
        (self.isolated == Some(a)) == (self.isolated == Some(b))
    }

    /// Checks that lookups on `host`, one of `hosts`, see exactly this state.
    pub(super) fn check_view(
        &self,
        host: Host,
        hosts: &BTreeSet<Host>,
        shown: &ReadView,
    ) -> CheckResult {
        let mut expected = self.view(host);
        self.add_held(&mut expected, shown);
        let differs = |what, how| format!("in the model and on {host}, the {what} {how}");
        let statuses =
            hosts.iter().filter_map(|other| Some((other.id(), self.status(host, *other)?)));
        let members = shown.members.iter().map(|(node, member)| (node.clone(), member.status));
        compare(&statuses.collect(), &members.collect()).map_err(|how| differs("member", how))?;
        compare(&expected.children, &shown.children).map_err(|how| differs("child", how))?;
        compare(&expected.names, &shown.names).map_err(|how| differs("name", how))?;
        compare(&expected.groups, &shown.groups).map_err(|how| differs("group", how))?;
        compare(&expected.metadata, &shown.metadata).map_err(|how| differs("metadata", how))
    }

    /// Adds the names and groups of the children whose states are held. The model does not predict
    /// the member that holds them, so it takes the ended processes from `shown`.
    fn add_held(&self, expected: &mut ReadView, shown: &ReadView) {
        let running = self.sums();
        for held in self.counters.iter().filter(|counter| counter.place == Place::Held) {
            for name in held.names.keys().map(|name| (scope(), name.clone())) {
                expected.names.extend(shown.names.get(&name).map(|it| (name, it.clone())));
            }
            for group in held.groups.keys().map(|group| (scope(), group.clone())) {
                let members = shown.groups.get(&group).into_iter().flatten();
                for (process, metadata) in members.filter(|(it, _)| !running.contains_key(it)) {
                    let members = expected.groups.entry(group.clone()).or_default();
                    members.insert(process.clone(), metadata.clone());
                }
            }
        }
    }

    fn status(&self, host: Host, other: Host) -> Option<MemberStatus> {
        match self.absent.get(&other) {
            Some(status) => *status,
            None if self.are_connected(host, other) => Some(MemberStatus::Alive),
            None => Some(MemberStatus::Down),
        }
    }

    fn view(&self, host: Host) -> ReadView {
        let scope = scope();
        let mut view = ReadView::default();
        for child in self.children() {
            view.children.insert((scope, child.id), child.view(None));
        }
        let kept =
            Vec::from_iter(self.kept.iter().map(|kept| Counter { child: None, ..kept.clone() }));
        for counter in self.counters.iter().chain(&kept) {
            let is_near = |process: &&ProcessId| self.are_connected(host, host_of(process));
            let Some(process) = counter.process().filter(is_near) else { continue };
            if let Some(child) = &counter.child {
                view.children.insert((scope, child.id), child.view(Some(process.clone())));
            }
            for (name, value) in &counter.names {
                let holder = Holder::new(process.clone(), value.clone());
                view.names.insert((scope, name.clone()), holder);
            }
            for (group, metadata) in &counter.groups {
                let members = view.groups.entry((scope, group.clone())).or_default();
                members.insert(process.clone(), metadata.clone());
            }
        }
        for (key, value) in &self.metadata {
            view.metadata.insert((scope, key.clone()), value.clone());
        }
        view
    }
}
