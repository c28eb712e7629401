//! Lets the sequential model test a world.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::messages::ReadView;
use ordu_core::{Blob, CallError, Event, ExitReason, Node, ProcessId, Time};
use ordu_sim::Host;
use ordu_sim::plan::Fault;

use crate::model::{Answer, Layout, ProcessStart, Request, Subject, Ticket};
use crate::state::messages::MessageResult;
use crate::state::processes::{Run, number_in};
use crate::state::requests::RequestHandle;
use crate::world::World;

/// A world, and how much of it the model has seen.
pub(super) struct WorldSubject<'a> {
    world: &'a mut World,
    /// The request of each ticket.
    requests: Vec<Pending>,
    events_taken: usize,
    runs_taken: usize,
}

enum Pending {
    Command(RequestHandle),
    Message(RequestHandle),
    /// A router answers a one-way message at once.
    Answered(Box<Answer>),
}

/// Returns the machines of `world`, and their settings.
pub(super) fn layout_of(world: &World) -> Layout {
    let configs = world.hosts.iter().map(|(host, state)| (*host, state.config().clone()));
    Layout { configs: configs.collect(), retries_calls: false, reports_gaps: false }
}

impl<'a> WorldSubject<'a> {
    pub(super) fn new(world: &'a mut World) -> Self {
        let events_taken = world.events().len();
        let runs_taken = world.runs().len();
        Self { world, requests: Vec::new(), events_taken, runs_taken }
    }

    fn process(&self, run: &Run) -> Option<ProcessId> {
        let member_id = self.world.node(run.host)?.member_id()?.clone();
        Some(ProcessId { member_id, number: run.number })
    }
}

impl Pending {
    fn answer(&self, world: &World) -> Option<Answer> {
        Some(match self {
            Self::Command(request) => world.reply(*request)?.clone().into(),
            Self::Message(message) => match world.result(*message)?.clone() {
                MessageResult::Reply(reply) => Answer::Sum(reply.and_then(|sum| read_sum(&sum))),
                MessageResult::Sent(sent) => Answer::Published(sent),
                MessageResult::Ended(reason) => Answer::Ended(reason),
            },
            Self::Answered(answer) => Answer::clone(answer),
        })
    }
}

fn read_sum(reply: &Blob) -> Result<u64, CallError> {
    number_in(reply).ok_or_else(|| CallError::MalformedReply { reason: "it is no sum".into() })
}

impl Subject for WorldSubject<'_> {
    fn now(&self) -> Time {
        self.world.now()
    }

    async fn pass(&mut self, duration: Duration) {
        self.world.run_for(duration);
    }

    fn begin(&mut self, host: Host, request: Request) -> Ticket {
        let world = &mut *self.world;
        self.requests.push(match request {
            Request::Command(command, timeout) => {
                Pending::Command(world.request_within(host, command, timeout))
            }
            Request::Call(target, more) => {
                Pending::Message(world.begin_call(host, target, more.to_string().as_str().into()))
            }
            Request::Send(target, more) => {
                let sent = world.send(host, target, &more.to_string());
                Pending::Answered(Box::new(Answer::Sent(sent.map(drop))))
            }
            Request::Publish(group, more) => {
                let sent = world.publish(host, &group.to_string(), &more.to_string());
                Pending::Answered(Box::new(Answer::Published(sent)))
            }
            Request::Monitor(process) => Pending::Message(world.monitor(host, &process)),
        });
        Ticket(self.requests.len() as u64 - 1)
    }

    async fn wait(&mut self, ticket: Ticket, within: Duration) -> Option<Answer> {
        let pending = &self.requests[ticket.0 as usize];
        if !within.is_zero() {
            self.world.run_until(within, |world| pending.answer(world).is_some());
        }
        pending.answer(self.world)
    }

    fn view(&self, host: Host) -> ReadView {
        self.world.view(host).clone()
    }

    async fn inspect<T>(&mut self, host: Host, read: impl FnOnce(&Node) -> T) -> T {
        read(self.world.core_node(host))
    }

    fn take_events(&mut self) -> Vec<(Host, Event)> {
        let from = std::mem::replace(&mut self.events_taken, self.world.events().len());
        self.world.events()[from..].iter().map(|(_, host, event)| (*host, event.clone())).collect()
    }

    fn take_starts(&mut self) -> Vec<ProcessStart> {
        let from = std::mem::replace(&mut self.runs_taken, self.world.runs().len());
        let start = |run: &Run| {
            Some(ProcessStart {
                child: run.child?,
                process: self.process(run)?,
                reason: run.reason?,
            })
        };
        self.world.runs()[from..].iter().filter_map(start).collect()
    }

    fn sums(&self) -> BTreeMap<ProcessId, u64> {
        let sum = |run: &Run| {
            Some((self.process(run)?, self.world.processes.total(run.host, run.number)?))
        };
        self.world.processes.running().filter_map(sum).collect()
    }

    fn end_process(&mut self, process: &ProcessId, failure: Option<&str>) {
        self.world.end_process(process, failure);
    }

    fn exit_reason(&self, host: Host) -> Option<ExitReason> {
        self.world.exited(host).cloned()
    }

    fn inject(&mut self, fault: &Fault) {
        self.world.inject(fault);
    }

    fn has_lied(&self, host: Host) -> bool {
        self.world.has_lied(host)
    }

    fn note(&mut self, text: &str) {
        self.world.remark(text);
    }

    fn declare_healthy(&mut self) {
        self.world.declare_healthy();
    }
}
