//! Compares what the nodes show with each other, and with the processes that really run.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use ordu::inspect::{ChildView, MemberStatus};
use ordu::registry::{Holder, NameEvent};
use ordu::{ChildId, Name, Node, ProcessId};
use ordu_core::Scope;

use crate::base::host::Host;
use crate::base::verdict::compare;
use crate::kit::history::History;
use crate::kit::moment::Moment;

/// What a node shows of the registry and the supervisor `default`.
struct View {
    names: BTreeMap<Name, Holder>,
    children: BTreeMap<ChildId, ChildView>,
}

pub(super) fn check(moment: &Moment<'_>) -> Result<(), String> {
    let nodes = moment.nodes();
    let Some((&first, node)) = nodes.first_key_value() else { return Ok(()) };
    let view = read(first, node)?;
    for (&host, node) in &nodes {
        check_members(moment, host, &nodes)?;
        let other = read(host, node)?;
        compare(&view.names, &other.names)
            .and_then(|()| compare(&view.children, &other.children))
            .map_err(|difference| format!("on {first} and {host}, {difference}"))?;
        compare(&other.names, &moment.cluster.subscribed_names(host))
            .map_err(|difference| format!("for {host} and its subscriber, {difference}"))?;
    }
    moment.witness.read(|history| check_processes(&view, history, &nodes))
}

/// Fails unless all ways of reading agree.
fn read(host: Host, node: &Node) -> Result<View, String> {
    let registry = node.registry();
    let supervisor = node.supervisor();
    let mut events = registry.subscribe();
    let Some(NameEvent::Snapshot { names, .. }) = events.next().now_or_never().flatten() else {
        return Err(format!("a subscription on {host} begins without a snapshot"));
    };
    let view = View {
        names: names.into_iter().collect(),
        children: supervisor.children().into_iter().map(|child| (child.id, child)).collect(),
    };
    if registry.count() != view.names.len() || supervisor.count() != view.children.len() {
        return Err(format!("the counts on {host} differ from its lists"));
    }
    for (name, holder) in &view.names {
        if registry.lookup(name).as_ref() != Some(holder) {
            return Err(format!("a lookup of {name} on {host} differs from its snapshot"));
        }
    }
    Ok(view)
}

fn check_members(
    moment: &Moment<'_>,
    host: Host,
    nodes: &BTreeMap<Host, Node>,
) -> Result<(), String> {
    let members = moment.cluster.members(host);
    for other in moment.cluster.hosts() {
        let status = members.get(&other.to_string());
        if (status == Some(&MemberStatus::Alive)) != nodes.contains_key(&other) {
            return Err(format!("{host} sees {other} as {status:?}"));
        }
    }
    Ok(())
}

fn check_processes(
    view: &View,
    history: &History,
    nodes: &BTreeMap<Host, Node>,
) -> Result<(), String> {
    let runs = |process: &ProcessId| {
        // The history has no unsupervised processes.
        let record = history.processes.iter().rfind(|record| record.id == *process);
        Host::of(process.node()).is_some_and(|host| nodes.contains_key(&host))
            && record.is_none_or(|record| record.ended.is_none())
    };
    for (name, Holder { process, .. }) in &view.names {
        if !runs(process) {
            return Err(format!("{process} holds the name {name}, but does not run"));
        }
    }
    for (id, child) in &view.children {
        if let Some(process) = child.process.as_ref().filter(|process| !runs(process)) {
            return Err(format!("child {id} shows {process}, which does not run"));
        }
    }
    for record in history.processes.iter().filter(|record| record.ended.is_none()) {
        let (supervisor, child) = record.child;
        let shown = view.children.get(&child).and_then(|child| child.process.as_ref());
        if supervisor == Scope::named("default")
            && nodes.contains_key(&record.host)
            && shown != Some(&record.id)
        {
            let child = record.describe();
            return Err(format!("{} runs {child}, but the nodes show {shown:?}", record.id));
        }
    }
    Ok(())
}
