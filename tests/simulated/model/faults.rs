//! Random faults between the two parts of the model, with requests whose answers nobody predicts.
//!
//! Three rules hold even then. A call that has failed as safe to retry has no effect. A child whose
//! termination was confirmed does not return. And no node blames an honest peer.

use std::time::Duration;

use ordu_core::{ChildId, ChildSpec, Command, Event, Reply, Target};
use ordu_sim::internal::CheckResult;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Topology};
use ordu_world::model::{Answer, COUNTER, Request, Subject, Ticket};
use ordu_world::{name, scope};

use super::HOSTS;
use super::record::with_record;
use super::subject::{Nodes, Simulated};
use crate::harness::{below, one_of, up_to};

const FAULTS: usize = 4;
/// Half of the faults end before the failure timeout.
const FAULT_MS_MAX: u64 = 6_000;
const REQUEST_GAP_MS_MAX: u64 = 200;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Madsim delivers the data of a cut connection up to ten seconds after the heal.
const AFTERMATH: Duration = Duration::from_secs(12);
/// The calls add unique numbers from here, above all those of the model.
const FIRST_NUMBER: u64 = 1 << 32;

#[derive(Default)]
struct Users {
    /// The children that have been requested, and that nobody has tried to terminate.
    children: Vec<(ChildId, Ticket)>,
    /// Each call, with the number that it adds.
    calls: Vec<(u64, Ticket)>,
    terminated: Vec<ChildId>,
    requests: u64,
}

/// Injects faults one after the other, repairs them, and checks the rules.
pub(super) async fn run(cluster: &mut Simulated<impl Nodes>) -> CheckResult {
    let mut users = Users::default();
    for _ in 0..FAULTS {
        users.act(cluster, &HOSTS).await;
        let victim = one_of(&HOSTS);
        let others = Vec::from_iter(HOSTS.into_iter().filter(|host| *host != victim));
        let (fault, repair) = draw(victim, &others);
        cluster.inject(&fault);
        users.act(cluster, if matches!(fault, Fault::Cut(_)) { &HOSTS } else { &others }).await;
        cluster.inject(&repair);
    }
    cluster.pass(AFTERMATH).await;
    cluster.wait_until_repaired().await?;
    users.check(cluster).await
}

/// Returns a fault of `victim`, and its repair.
fn draw(victim: Host, others: &[Host]) -> (Fault, Fault) {
    let cut = |shape: Topology| (Fault::Cut(shape.clone()), Fault::Restore(shape));
    match below(6) {
        0 => (Fault::Kill(victim), Fault::Boot(victim)),
        1 => (Fault::CrashSilently(victim), Fault::Boot(victim)),
        2 => (Fault::Pause(victim), Fault::Thaw(victim)),
        3 => cut(Topology::BrokenLink { a: victim, b: one_of(others) }),
        _ => cut(Topology::Split { left: vec![victim], right: others.to_vec() }),
    }
}

impl Users {
    /// Sends random requests to `hosts` for a random time.
    async fn act(&mut self, cluster: &mut Simulated<impl Nodes>, hosts: &[Host]) {
        let end = cluster.now() + up_to(FAULT_MS_MAX);
        while cluster.now() < end {
            cluster.pass(up_to(REQUEST_GAP_MS_MAX)).await;
            let host = one_of(hosts);
            if cluster.has_node(host) {
                self.request(cluster, host).await;
            }
        }
    }

    async fn request(&mut self, cluster: &mut Simulated<impl Nodes>, host: Host) {
        self.requests += 1;
        let scope = scope();
        if self.children.len() < 1 + below(6) as usize {
            let name = name(&format!("user-{}", self.requests));
            let child = ChildId::of_name(&name);
            let spec = ChildSpec { name: Some(name), ..ChildSpec::new(COUNTER, "0") };
            let start = Request::Command(Command::Start { scope, spec }, REQUEST_TIMEOUT);
            self.children.push((child, cluster.begin(host, start)));
            return;
        }
        let index = below(self.children.len() as u64) as usize;
        let (child, start) = self.children[index];
        // A start that is still under way could create the child again.
        if below(10) != 0 || cluster.wait(start, Duration::ZERO).await.is_none() {
            let more = FIRST_NUMBER + self.requests;
            let call = Request::Call(Target::Child(scope, child), more);
            self.calls.push((more, cluster.begin(host, call)));
            return;
        }
        self.children.swap_remove(index);
        let terminate = Request::Command(Command::Terminate { scope, child }, REQUEST_TIMEOUT);
        let ticket = cluster.begin(host, terminate);
        let answer = cluster.wait(ticket, REQUEST_TIMEOUT / 20).await;
        // A node that is cut off confirms alone, and can crash before the others hear of that.
        if matches!(answer, Some(Answer::Reply(Reply::Terminate(Ok(_))))) && cluster.sees_all(host)
        {
            self.terminated.push(child);
        }
    }

    async fn check(&self, cluster: &mut Simulated<impl Nodes>) -> CheckResult {
        for &(more, ticket) in &self.calls {
            if let Some(Answer::Sum(Err(error))) = cluster.wait(ticket, Duration::ZERO).await
                && error.is_safe_to_retry()
                && with_record(|record| record.added.contains(&more))
            {
                return Err(format!("S53: {more} was added, although its call got {error:?}"));
            }
        }
        for host in HOSTS {
            let mut shown = cluster.view(host).children.into_values();
            if let Some(child) = shown.find(|child| self.terminated.contains(&child.id)) {
                return Err(format!("S55: {host} shows the terminated {child:?}"));
            }
        }
        let is_blame = |(_, event): &(Host, Event)| {
            matches!(
                event,
                Event::Refused { .. }
                    | Event::Incompatible { .. }
                    | Event::ClockDiffers { .. }
                    | Event::ContractViolated { .. }
            )
        };
        match cluster.take_events().into_iter().find(is_blame) {
            Some((host, event)) => Err(format!("S56: {host} reports {event:?} without a reason")),
            None => Ok(()),
        }
    }
}
