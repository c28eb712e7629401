//! Nodes of the crate `ordu`, used through its public API.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use madsim::task::spawn_local;
use ordu::internal::{execute, with_machine};
use ordu::operations::StartChild;
use ordu::{Blob, Context, Node, NodeBuilder, StartError, SupervisorConfig};
use ordu_core::messages::ReadView;
use ordu_core::{
    ChildSpec, Command, Event, ExitReason, Mode, ProcessId, Reply, StartChildError, Target,
};
use ordu_sim::Host;
use ordu_sim::Medium;
use ordu_sim::internal::{BareCluster, Log};
use ordu_world::model::{
    Answer, COUNTER, IGNORES, NEVER_STARTS, ProcessStart, Request, Started, host_of,
};
use ordu_world::scope;
use serde::{Deserialize, Serialize};

use super::record::{Entry, parse_args, with_record};
use super::subject::{Nodes, Simulated};
use super::{HOSTS, Settings};

#[derive(Serialize, Deserialize)]
struct Counter {
    sum: u64,
    padding: Blob,
    #[serde(skip)]
    entry: Option<Entry>,
}

#[ordu::child(kind = "counter")]
impl Counter {
    fn new(args: String) -> Self {
        let (sum, padding) = parse_args(&args);
        Self { sum, padding: vec![0; padding].into(), entry: None }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        let process = cx.process_id().clone();
        self.entry = Some(Entry::new(process.clone(), self.sum));
        let start = |child| ProcessStart { child, process, reason: cx.start_reason() };
        with_record(|record| record.starts.extend(cx.child_id().map(start)));
    }

    fn add(&mut self, more: u64) -> u64 {
        with_record(|record| record.added.insert(more));
        self.raise(more);
        self.sum
    }

    fn end(&mut self, failure: Option<String>, cx: &mut Context<Self>) {
        match failure {
            Some(reason) => cx.fail(reason),
            None => cx.stop(),
        }
    }

    #[ordu(receive)]
    fn receive(&mut self, more: u64) {
        self.raise(more);
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.raise(other.sum);
    }
}

impl Counter {
    fn raise(&mut self, more: u64) {
        self.sum += more;
        self.entry.as_ref().expect("the counter has started").set_sum(self.sum);
    }
}

struct NeverStarts;

#[ordu::child(kind = "never-starts", stateless)]
impl NeverStarts {
    fn new(_args: String) -> Result<Self, StartError> {
        Err(StartError::new("this kind never starts"))
    }
}

struct Ignores;

#[ordu::child(kind = "ignores", stateless)]
impl Ignores {
    fn new(_args: String) -> Result<Self, StartError> {
        Err(StartError::ignore())
    }
}

pub(super) struct WholeNodes;

impl WholeNodes {
    pub(super) fn boot(log: &Log, medium: Medium, settings: Settings) -> Simulated<Self> {
        let hosts = HOSTS.len() as u16;
        let cluster =
            BareCluster::boot(log, medium, hosts, move |_, node| describe(node, settings));
        Simulated::new(cluster, Self)
    }
}

fn describe(node: NodeBuilder, settings: Settings) -> NodeBuilder {
    let node = node.child::<Counter>(()).child::<NeverStarts>(()).child::<Ignores>(());
    let node = node.rebalance(settings.rebalance);
    match settings.mode {
        Mode::Eventual => node,
        Mode::Quorum(quorum) => node.supervisor(SupervisorConfig::with_quorum("default", quorum)),
        Mode::Exclusive => {
            node.supervisor(SupervisorConfig::exclusive("default")).voters(["n1", "n2", "n3"])
        }
        other => unreachable!("no run has the mode {other:?}"),
    }
}

impl Nodes for WholeNodes {
    /// Only a subscription reports gaps, and a counter is an ordinary member of its groups.
    const REPORTS_GAPS: bool = false;

    fn request(
        &self,
        cluster: &BareCluster,
        host: Host,
        request: Request,
    ) -> LocalBoxFuture<'static, Answer> {
        answer(cluster.node(host), request).boxed_local()
    }

    fn view(&self, cluster: &BareCluster, host: Host) -> Option<ReadView> {
        let node = cluster.started(host)?;
        let scope = scope();
        let mut view = ReadView::default();
        view.members.extend(node.members().into_iter().map(|member| (member.node.clone(), member)));
        for child in node.supervisor().children() {
            view.children.insert((scope, child.id), child);
        }
        for (name, holder) in node.registry().select().entries() {
            view.names.insert((scope, name), holder);
        }
        for group in node.groups().names() {
            let members = node.groups().members(&group).into_iter();
            view.groups
                .insert((scope, group), members.map(|it| (it.process, it.metadata)).collect());
        }
        for (key, value) in node.registry().metadata() {
            view.metadata.insert((scope, key), value);
        }
        Some(view)
    }

    async fn inspect<T: Send + 'static>(
        &self,
        cluster: &BareCluster,
        host: Host,
        read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
    ) -> T {
        with_machine(&cluster.node(host).admin(), read).await.unwrap()
    }

    fn take_events(&self, cluster: &BareCluster) -> Vec<(Host, Event)> {
        cluster.take_events()
    }

    fn end_process(&self, cluster: &BareCluster, process: &ProcessId, failure: Option<&str>) {
        let counter = cluster.node(host_of(process)).handle::<Counter>(process);
        spawn_local(counter.end(failure.map(str::to_owned)).send_at_most_once());
    }

    fn exit_reason(&self, cluster: &BareCluster, host: Host) -> Option<ExitReason> {
        cluster.node(host).wait_stopped().now_or_never().flatten()
    }

    fn args_as_text(stored: &Blob) -> Blob {
        rmp_serde::from_slice::<&str>(stored).unwrap().into()
    }
}

async fn answer(node: Node, request: Request) -> Answer {
    let counter = |target| match target {
        Target::Process(process) => node.handle::<Counter>(process),
        Target::Child(_, child) => node.handle::<Counter>(&node.supervisor().child(child)),
        Target::Name(_, name) => node.registry().get::<Counter>(name),
    };
    match request {
        Request::Command(Command::Start { spec, .. }, timeout) => {
            Answer::Start(start(&node, spec, timeout).await)
        }
        Request::Command(command, timeout) => Answer::Reply(reply(&node, command, timeout).await),
        Request::Call(target, more) => Answer::Sum(counter(target).add(more).await),
        Request::Send(target, more) => {
            Answer::Sent(counter(target).add(more).send_at_most_once().await)
        }
        Request::Publish(group, more) => {
            Answer::Published(Ok(node.groups().publish_at_most_once(group, &more).await.unwrap()))
        }
        Request::Monitor(process) => Answer::Ended(node.monitor(&process).await.reason),
    }
}

/// Uses the public method for `command` if that returns the same as the state machine.
#[allow(clippy::wildcard_enum_match_arm, reason = "all other commands go to the state machine")]
async fn reply(node: &Node, command: Command, timeout: Duration) -> Reply {
    let supervisor = node.supervisor();
    match command {
        Command::Terminate { child, .. } => {
            Reply::Terminate(supervisor.child(child).terminate().timeout(timeout).await)
        }
        Command::Restart { child, .. } => {
            Reply::Restart(supervisor.child(child).restart().timeout(timeout).await)
        }
        Command::Release { child, .. } => {
            Reply::Release(supervisor.release(child).timeout(timeout).await)
        }
        Command::Spawn { .. } => {
            let counter = node.spawn::<Counter>((), "0".into()).timeout(timeout).await;
            Reply::Spawn(counter.map(|counter| counter.as_handle().process_id().unwrap()))
        }
        Command::Register { name, process, value, replicas, .. } => {
            let register = node.registry().register(name, process).value(value);
            Reply::Write(register.replicated(replicas).timeout(timeout).await)
        }
        Command::Unregister { name, process, .. } => {
            Reply::Write(node.registry().unregister(name, process).timeout(timeout).await)
        }
        Command::LeaveGroup { group, process, .. } => {
            Reply::Write(node.groups().leave(group, process).timeout(timeout).await)
        }
        Command::ReplaceArgs { scope, child, kind, args } => {
            let args = rmp_serde::to_vec(&text(&args)).unwrap().into();
            execute(node, Command::ReplaceArgs { scope, child, kind, args }, timeout).await.unwrap()
        }
        command => execute(node, command, timeout).await.unwrap(),
    }
}

async fn start(
    node: &Node,
    spec: ChildSpec,
    timeout: Duration,
) -> Result<Started, StartChildError> {
    let handle = match spec.kind.as_str() {
        COUNTER => start_as::<Counter>(node, spec).timeout(timeout).await?,
        NEVER_STARTS => return Err(start_as::<NeverStarts>(node, spec).await.err().unwrap()),
        IGNORES => return Err(start_as::<Ignores>(node, spec).await.err().unwrap()),
        other => unreachable!("the model has no kind {other}"),
    };
    let handle = handle.as_handle();
    let child = handle.child_id().unwrap();
    Ok(Started {
        child,
        process: handle.process_id(),
        was_replicated: handle.was_replicated(),
        has_other_args: handle.has_other_args(),
        token: handle.causal_token(),
    })
}

fn start_as<C: ordu::Child<Args = String>>(node: &Node, spec: ChildSpec) -> StartChild<C::Handle> {
    let args = text(&spec.args);
    let mut start = match spec.name {
        Some(name) => node.supervisor().ensure::<C>(name, args),
        None => node.supervisor().start::<C>(args),
    };
    start = start.restart(spec.restart).placement(spec.placement);
    start = if spec.pinned { start.pinned() } else { start.movable() };
    start = spec.needs.into_iter().fold(start, StartChild::needs);
    start = spec.placement_key.into_iter().fold(start, StartChild::placement_key);
    start = spec.budget.into_iter().fold(start, StartChild::budget);
    start = spec.parent.into_iter().fold(start, StartChild::parent);
    if spec.escalates { start.escalates() } else { start }
}

fn text(args: &Blob) -> String {
    String::from_utf8(args.to_vec()).unwrap()
}
