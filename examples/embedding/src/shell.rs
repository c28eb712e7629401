use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ordu_core::driver::{Access, Driver, Input, Now, Output};
use ordu_core::{Blob, CallId, Config, ConfigError, Event, ExitReason, ProcessEvent, Start, Time};

use super::{Answer, App, Caller, Message, Network};

/// A node with its processes.
pub struct Shell<A: App> {
    driver: Driver<Caller>,
    origin: Instant,
    app: A,
    /// Maps a process's number to the process and the time when its lease expires.
    processes: BTreeMap<u64, (A::Process, Option<Time>)>,
}

fn now(origin: Instant) -> Now {
    Now::new(origin.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl<A: App> Shell<A> {
    /// Creates a node. Fails if a setting is invalid.
    pub fn new(
        config: Config,
        access: Access,
        seed: [u8; 32],
        app: A,
    ) -> Result<Self, ConfigError> {
        let origin = Instant::now();
        let driver = Driver::new(config, access, seed, now(origin))?;
        Ok(Self { driver, origin, app, processes: BTreeMap::new() })
    }

    /// Passes an input to the driver.
    pub fn handle(&mut self, input: Input<Caller>) {
        self.driver.handle(now(self.origin), input);
    }

    /// Carries out all outputs. Returns how long to wait for an input, or why the node has stopped.
    pub fn run(&mut self, network: &mut impl Network) -> Result<Duration, ExitReason> {
        while let Some(output) = self.driver.poll_output() {
            match output {
                Output::Dial { address, timeout } => network.dial(address, timeout),
                Output::Send { connection, bytes } => network.send(connection, bytes),
                Output::Disconnect { connection } => network.disconnect(connection),
                Output::Start(start) => self.start(&start),
                Output::Deliver { number, payload, call, is_published } => {
                    self.deliver(number, Message { bytes: &payload, is_published }, call);
                }
                Output::Gap { number } => {
                    let Some((process, _)) = self.runnable(number) else { continue };
                    A::gap(process);
                }
                Output::AwaitCapacity { call, .. } => {
                    self.handle(Input::Answer { call, result: Ok(Blob::default()) });
                }
                Output::Merge { number, state } => {
                    let Some((process, _)) = self.runnable(number) else { continue };
                    let is_merged = A::merge(process, &state);
                    self.handle(Input::Merged { number, is_merged });
                }
                Output::Renew { number, until } => {
                    self.processes.entry(number).and_modify(|(_, lease)| *lease = Some(until));
                }
                Output::Stop { number, .. } => {
                    let is_state_lost = self.runnable(number).is_none();
                    let state = self.processes.remove(&number).map(|(process, _)| A::stop(process));
                    self.report(number, ProcessEvent::Stopped { state, is_state_lost });
                }
                Output::Persist { number, record } => {
                    self.handle(Input::Persisted { number, is_stored: self.app.persist(&record) });
                }
                Output::Response { tag, response } => drop(tag.send(response)),
                Output::Event(event) => self.app.report(event),
                Output::View(_) => (),
                Output::Exit(reason) => return Err(reason),
            }
        }
        Ok(self.time_until(self.driver.poll_timeout()).unwrap_or_default())
    }

    fn start(&mut self, start: &Start) {
        let lease = start.lease.map(|lease| lease.until);
        let started = match self.time_until(lease) {
            Some(Duration::ZERO) => Err("its lease has expired".into()),
            _ => self.app.start(start),
        };
        match started {
            Ok(process) => {
                self.processes.insert(start.number, (process, lease));
                self.report(start.number, ProcessEvent::Started);
            }
            Err(reason) => self.report(start.number, ProcessEvent::StartFailed { reason }),
        }
    }

    fn deliver(&mut self, number: u64, message: Message<'_>, call: Option<CallId>) {
        let Some((process, lease_left)) = self.runnable(number) else { return };
        let result = match A::handle(process, message, lease_left) {
            Answer::Reply(reply) => Ok(reply),
            Answer::Refuse(failure) => Err(failure),
            Answer::Fail(reason) => return self.fail(number, reason),
        };
        if let Some(call) = call {
            self.handle(Input::Answer { call, result });
        } else if let Err(failure) = result {
            self.app.report(Event::MessageDropped { number, failure });
        }
    }

    /// Returns a process and the time left on its lease, or ends it if the lease has expired.
    fn runnable(&mut self, number: u64) -> Option<(&mut A::Process, Option<Duration>)> {
        let lease_left = self.time_until(self.processes.get(&number)?.1);
        if lease_left == Some(Duration::ZERO) {
            self.fail(number, "its lease has expired".into());
        }
        self.processes.get_mut(&number).map(|(process, _)| (process, lease_left))
    }

    fn fail(&mut self, number: u64, reason: String) {
        self.processes.remove(&number);
        self.report(number, ProcessEvent::Exited { failure: Some(reason) });
    }

    fn report(&mut self, number: u64, event: ProcessEvent) {
        self.handle(Input::Process { number, event });
    }

    fn time_until(&self, time: Option<Time>) -> Option<Duration> {
        time.map(|time| time.since(now(self.origin).time()))
    }
}
