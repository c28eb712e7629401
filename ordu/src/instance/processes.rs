//! The processes of a node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use ordu_core::internal::{Map, Sort as _};
use ordu_core::{ChildId, Name, Scope, StartReason, Time};
use papaya::HashMap;

use crate::engine::view::NameKey;
use crate::instance::Instance;
use crate::telemetry::counters::Counters;
use crate::telemetry::drops::ProcessLabel;
use crate::telemetry::queues::{QueueView, Queues};
use crate::telemetry::symptoms::push_recent;
use crate::util::locks::lock;

/// How many ended processes keep their label.
const ENDED_MAX: usize = 1_024;

/// The processes that run on a node, by their numbers. Lookups take no lock.
///
/// The task of a process owns its [`Instance`], and with it the environment of its kind. The map
/// must own neither, because it frees removed entries only when many have been removed.
#[derive(Default)]
pub(crate) struct Processes {
    /// Each process with the name of its kind.
    by_number: HashMap<u64, (Weak<Instance>, Arc<str>)>,
    /// The number of entries in `by_number`, for each kind that has one.
    counts: Mutex<BTreeMap<String, usize>>,
    /// The processes of named children, once they have started.
    by_name: HashMap<NameKey<Name>, Weak<Instance>>,
    /// The processes that have ended last. Messages to them can still be on their way.
    ended: Mutex<VecDeque<ProcessLabel>>,
    restarting: Mutex<Restarting>,
}

/// The ended processes that take one-way messages for their successors on this node.
#[derive(Default)]
struct Restarting {
    by_number: Map<u64, Arc<Instance>>,
    /// The number of the latest one of each child.
    by_child: Map<(Scope, ChildId), u64>,
}

impl Processes {
    pub(crate) fn get(&self, number: u64) -> Option<Arc<Instance>> {
        self.by_number.pin().get(&number)?.0.upgrade()
    }

    pub(crate) fn named(&self, scope: Scope, name: &Name) -> Option<Arc<Instance>> {
        self.by_name.pin().get(&NameKey { scope, name: name.as_bytes() }).and_then(Weak::upgrade)
    }

    pub(crate) fn insert_name(&self, instance: &Instance) {
        if let (Some((scope, _)), Some(name)) = (instance.child(), instance.name())
            && let Some((weak, _)) = self.by_number.pin().get(&instance.process.number)
        {
            self.by_name.pin().insert(NameKey { scope, name: name.clone() }, weak.clone());
        }
    }

    pub(crate) fn remove_name(&self, instance: &Instance) {
        if let (Some((scope, _)), Some(name)) = (instance.child(), instance.name()) {
            self.by_name.pin().remove(&NameKey { scope, name: name.as_bytes() });
        }
    }

    pub(crate) fn insert(&self, instance: &Arc<Instance>) {
        let processes = self.by_number.pin();
        let kind = instance.kind();
        let entry = (Arc::downgrade(instance), kind.shared_name());
        let before = processes.insert(instance.process.number, entry);
        assert!(before.is_none(), "process {} is already running", instance.process);
        let mut counts = lock(&self.counts);
        match counts.get_mut(kind.name()) {
            Some(count) => *count += 1,
            None => drop(counts.insert(kind.name().to_owned(), 1)),
        }
    }

    pub(crate) fn remove(&self, number: u64) -> bool {
        let processes = self.by_number.pin();
        let Some((_, kind)) = processes.remove(&number) else { return false };
        let mut counts = lock(&self.counts);
        match counts.get_mut(&**kind) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(counts.remove(&**kind)),
        }
        true
    }

    /// Returns the number of processes of each kind.
    pub(crate) fn counts(&self) -> BTreeMap<String, usize> {
        lock(&self.counts).clone()
    }

    /// Returns all processes, in the order of their numbers.
    pub(crate) fn all(&self) -> Vec<Arc<Instance>> {
        let processes = self.by_number.pin();
        let mut all = Vec::from_iter(processes.values().filter_map(|(weak, _)| weak.upgrade()));
        all.order_by_key(|instance| instance.process.number);
        all
    }

    /// Adds the mailboxes in which messages wait to `queues`.
    pub(crate) fn add_queues(&self, now: Time, counters: &Counters, queues: &mut Queues) {
        let numbers = lock(&counters.used_mailboxes).clone();
        for instance in numbers.iter().filter_map(|number| self.get(*number)) {
            instance.unlist_empty_mailbox();
            let (length, waited) = instance.mailbox(now);
            if 0 < length {
                let ProcessLabel { kind, key, .. } = instance.label();
                queues.add_to_total(&kind, length);
                queues.offer(QueueView { kind, key, length, waited });
            }
        }
    }

    pub(crate) fn insert_restarting(&self, instance: &Arc<Instance>) {
        let mut restarting = lock(&self.restarting);
        restarting.by_number.insert(instance.process.number, Arc::clone(instance));
        restarting.by_child.extend(instance.child().map(|child| (child, instance.process.number)));
    }

    pub(crate) fn remove_restarting(&self, instance: &Instance) {
        let mut restarting = lock(&self.restarting);
        let number = instance.process.number;
        restarting.by_number.remove(&number);
        if let Some(child) = instance.child()
            && restarting.by_child.get(&child) == Some(&number)
        {
            restarting.by_child.remove(&child);
        }
    }

    pub(crate) fn restarting(&self, number: u64) -> Option<Arc<Instance>> {
        lock(&self.restarting).by_number.get(&number).cloned()
    }

    /// Returns the last process that has run before `instance`, if that is its restart. A child
    /// that has been elsewhere in between has another claim.
    pub(crate) fn predecessor(&self, instance: &Instance) -> Option<Arc<Instance>> {
        let start = instance.start().filter(|start| start.reason == StartReason::Restarted)?;
        let restarting = lock(&self.restarting);
        let last =
            restarting.by_number.get(restarting.by_child.get(&(start.scope, start.child))?)?;
        (last.start()?.claimed == start.claimed).then(|| Arc::clone(last))
    }

    pub(crate) fn remember_ended(&self, process: ProcessLabel) {
        push_recent(&mut lock(&self.ended), ENDED_MAX, process);
    }

    /// Returns the label of the process `number`, which may have ended.
    pub(crate) fn label(&self, number: u64) -> ProcessLabel {
        self.find_label(number).unwrap_or_else(|| ProcessLabel::unknown(number))
    }

    /// Returns the label of the process `number`, unless it has ended long ago.
    pub(crate) fn find_label(&self, number: u64) -> Option<ProcessLabel> {
        let ended = || lock(&self.ended).iter().rfind(|label| label.number == number).cloned();
        self.get(number).map(|instance| instance.label()).or_else(ended)
    }

    pub(crate) fn clear(&self) {
        self.by_number.pin().clear();
        lock(&self.counts).clear();
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::Start;

    use super::*;
    use crate::node::testing::{instance, start, test_runtime};

    #[test]
    fn only_the_last_ended_processes_keep_their_labels() {
        let processes = Processes::default();
        for number in 0..=ENDED_MAX as u64 {
            processes.remember_ended(ProcessLabel { number, kind: "cart".into(), key: "7".into() });
        }
        assert_eq!(processes.label(0).kind, "(unknown)");
        assert_eq!(processes.label(1).kind, "cart");
    }

    #[test]
    fn processes_are_listed_in_order_and_freed_at_once() {
        let processes = Processes::default();
        let runtime = test_runtime();
        let instances = [9, 3, 5].map(|number| instance(&runtime, 1, Start { number, ..start() }));
        instances.iter().for_each(|instance| processes.insert(instance));
        assert!(processes.all().iter().map(|instance| instance.process.number).eq([3, 5, 9]));
        assert!(processes.remove(3) && !processes.remove(3) && processes.get(3).is_none());
        assert!(instances.iter().all(|instance| Arc::strong_count(instance) == 1));
        assert_eq!(Vec::from_iter(processes.counts().into_values()), [2]);
        processes.clear();
        assert!(processes.all().is_empty());
    }
}
