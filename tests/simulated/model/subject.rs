//! What whole nodes and drivers have in common as a subject of the model: machines under madsim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, Shared};
use madsim::task::spawn_local;
use madsim::time::timeout;
use ordu_core::internal::NodeInternals as _;
use ordu_core::messages::ReadView;
use ordu_core::{Blob, Command, Event, ExitReason, MemberStatus, Node, ProcessId, Reply, Time};
use ordu_sim::internal::BareCluster;
use ordu_sim::internal::CheckResult;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network};
use ordu_world::model::{Answer, Layout, ProcessStart, Request, Subject, Ticket, host_of};

use super::HOSTS;
use super::record::with_record;
use crate::harness::CONVERGENCE_TIMEOUT;

/// The nodes on the machines of a cluster, as the application on each machine sees its own.
pub(super) trait Nodes {
    /// See [`Layout::reports_gaps`].
    const REPORTS_GAPS: bool;

    /// Returns the answer, or waits forever if the machine is killed first.
    fn request(
        &self,
        cluster: &BareCluster,
        host: Host,
        request: Request,
    ) -> LocalBoxFuture<'static, Answer>;

    /// Returns `None` if the machine has not created its node yet.
    fn view(&self, cluster: &BareCluster, host: Host) -> Option<ReadView>;

    async fn inspect<T: Send + 'static>(
        &self,
        cluster: &BareCluster,
        host: Host,
        read: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> T;

    fn take_events(&self, cluster: &BareCluster) -> Vec<(Host, Event)>;

    fn end_process(&self, cluster: &BareCluster, process: &ProcessId, failure: Option<&str>);

    fn exit_reason(&self, cluster: &BareCluster, host: Host) -> Option<ExitReason>;

    fn args_as_text(stored: &Blob) -> Blob {
        stored.clone()
    }
}

pub(super) struct Simulated<N> {
    cluster: BareCluster,
    nodes: N,
    /// The answer for each ticket.
    answers: Vec<Shared<LocalBoxFuture<'static, Answer>>>,
    /// Madsim freezes a machine that crashes silently, so its processes stay in memory.
    crashed: BTreeSet<Host>,
}

impl<N: Nodes> Simulated<N> {
    pub(super) fn new(mut cluster: BareCluster, nodes: N) -> Self {
        cluster.inject(&Fault::SetNetwork(Network::lan()));
        Self { cluster, nodes, answers: Vec::new(), crashed: BTreeSet::new() }
    }

    pub(super) async fn layout(&mut self) -> Layout {
        let mut configs = BTreeMap::new();
        for host in HOSTS {
            configs.insert(host, self.inspect(host, |node| node.config().clone()).await);
        }
        Layout { configs, retries_calls: true, reports_gaps: N::REPORTS_GAPS }
    }

    pub(super) fn has_node(&self, host: Host) -> bool {
        self.nodes.view(&self.cluster, host).is_some()
    }

    /// Returns whether the node on `host` sees all machines alive.
    pub(super) fn sees_all(&self, host: Host) -> bool {
        let members = self.view(host).members.into_values();
        members.filter(|member| member.status == MemberStatus::Alive).count() == HOSTS.len()
    }

    /// Returns whether the node on `host` needs no relay. A link that has failed twice in a row
    /// stays on its relay for a while, and the calls on it fail if the relaying node leaves.
    async fn has_direct_links(&self, host: Host) -> bool {
        let links = self.nodes.inspect(&self.cluster, host, Node::links).await;
        links.iter().all(|link| !link.broken)
    }

    /// Waits until all nodes see each other directly, and say that the cluster has converged.
    pub(super) async fn wait_until_repaired(&mut self) -> CheckResult {
        let all_see_all = async || HOSTS.into_iter().all(|host| self.sees_all(host));
        self.cluster.until("all nodes to see each other", CONVERGENCE_TIMEOUT, all_see_all).await;
        for host in HOSTS {
            let is_direct = async || self.has_direct_links(host).await;
            self.cluster.until("the links to be direct", CONVERGENCE_TIMEOUT, is_direct).await;
            let ticket =
                self.begin(host, Request::Command(Command::Converged, CONVERGENCE_TIMEOUT));
            let answer = self.wait(ticket, 2 * CONVERGENCE_TIMEOUT).await;
            if answer != Some(Answer::Reply(Reply::Converged(Ok(())))) {
                return Err(format!("L10: {host} has not converged: {answer:?}"));
            }
        }
        Ok(())
    }
}

impl<N: Nodes> Subject for Simulated<N> {
    fn now(&self) -> Time {
        self.cluster.now()
    }

    async fn pass(&mut self, duration: Duration) {
        self.cluster.pass(duration).await;
    }

    fn begin(&mut self, host: Host, request: Request) -> Ticket {
        self.cluster.note(format_args!("{host} gets {request:?}"));
        let answer = self.nodes.request(&self.cluster, host, request).shared();
        // The request must proceed while the model waits for something else.
        spawn_local(answer.clone());
        self.answers.push(answer);
        Ticket(self.answers.len() as u64 - 1)
    }

    async fn wait(&mut self, ticket: Ticket, within: Duration) -> Option<Answer> {
        let answer = &self.answers[ticket.0 as usize];
        if within.is_zero() {
            return answer.peek().cloned();
        }
        timeout(within, answer.clone()).await.ok()
    }

    fn view(&self, host: Host) -> ReadView {
        self.nodes.view(&self.cluster, host).unwrap_or_default()
    }

    async fn inspect<T: Send + 'static>(
        &mut self,
        host: Host,
        read: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> T {
        self.nodes.inspect(&self.cluster, host, read).await
    }

    fn take_events(&mut self) -> Vec<(Host, Event)> {
        self.nodes.take_events(&self.cluster)
    }

    fn take_starts(&mut self) -> Vec<ProcessStart> {
        with_record(|record| std::mem::take(&mut record.starts))
    }

    fn take_gaps(&mut self) -> Vec<ProcessId> {
        with_record(|record| std::mem::take(&mut record.gaps))
    }

    fn sums(&self) -> BTreeMap<ProcessId, u64> {
        let mut sums = with_record(|record| record.sums.clone());
        sums.retain(|process, _| !self.crashed.contains(&host_of(process)));
        sums
    }

    fn end_process(&mut self, process: &ProcessId, failure: Option<&str>) {
        self.nodes.end_process(&self.cluster, process, failure);
    }

    fn exit_reason(&self, host: Host) -> Option<ExitReason> {
        self.nodes.exit_reason(&self.cluster, host)
    }

    fn inject(&mut self, fault: &Fault) {
        if let Fault::CrashSilently(host) | Fault::Kill(host) = fault {
            self.crashed.insert(*host);
        } else if let Fault::Boot(host) = fault {
            self.crashed.remove(host);
            with_record(|record| record.sums.retain(|process, _| host_of(process) != *host));
        }
        self.cluster.inject(fault);
    }

    fn args_as_text(&self, stored: &Blob) -> Blob {
        N::args_as_text(stored)
    }

    fn note(&mut self, text: &str) {
        self.cluster.note(text);
    }
}
