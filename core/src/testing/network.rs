//! The virtual network on which the tests and the benchmarks of this crate run state machines.
//!
//! It has a clock, sessions that keep the order of their frames, and faults. A test either lets it
//! [run](Network::run_for), or delivers the frames [one by one](Network::deliver). The address of a
//! machine is the text of its id.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};
use core::time::Duration;

use crate::types::{Address, Backoff, Incarnation, MemberId, NodeId, Random, Time};

const REDIAL: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// Returns the usual id of the machine `number`.
pub fn id(number: usize) -> NodeId {
    NodeId::new(format!("n{number}")).expect("the id is valid")
}

/// Returns the address at which the host `number` listens.
pub fn address(number: usize) -> Address {
    Address::new(id(number).as_str()).expect("the address is valid")
}

/// Returns the incarnation `counter` of the machine `number`.
pub fn member(number: usize, counter: u64) -> MemberId {
    MemberId::new(id(number), Incarnation { counter, nonce: 1 })
}

/// A state machine, or a part of one, that runs on a [`Network`].
pub trait Machine: Sized {
    /// What the machine sends to its peers.
    type Frame;
    /// What the machine adds to [`Network::log`].
    type Report;

    /// Reacts to `signal` at the virtual time `now`.
    fn handle(&mut self, now: Time, signal: Signal<Self::Frame>);

    /// Appends the machine's pending actions to `actions`.
    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>);

    /// Returns when the machine needs its next [`Signal::Tick`].
    fn poll_timeout(&self) -> Option<Time> {
        None
    }

    /// Returns whether `frame` is subject to [`Network::delay_bulk`].
    fn is_bulk(_frame: &Self::Frame) -> bool {
        false
    }
}

/// What a network tells a machine.
pub enum Signal<F> {
    /// A session with this peer is open.
    Connected(NodeId),
    /// The session with this peer has ended.
    Disconnected(NodeId),
    /// No host listens at this dialled address.
    Refused(Address),
    /// A frame of this peer has arrived.
    Frame(NodeId, F),
    /// Time has passed.
    Tick,
}

/// What a machine tells its network.
pub enum Action<M: Machine> {
    /// Send a frame to this peer.
    Send(NodeId, M::Frame),
    /// Dial this address until a session opens.
    Dial(Address),
    /// Stop dialling this address.
    HangUp(Address),
    /// Close a session after the frames that this machine has sent on it.
    Disconnect(NodeId),
    /// Stop this machine.
    Exit,
    /// Append an entry to [`Network::log`].
    Report(M::Report),
}

struct Station<M: Machine> {
    id: NodeId,
    /// `None` for a sink: a fake peer that the test controls.
    machine: Option<M>,
    is_alive: bool,
    /// The signals that wait while the machine is frozen.
    backlog: Option<Vec<Signal<M::Frame>>>,
}

/// Machines by their numbers, and the frames between them.
pub struct Network<M: Machine> {
    /// The virtual time.
    pub now: Time,
    /// The source of all random decisions of the network.
    pub random: Random,
    /// The shortest and the longest time that a frame or a dial takes.
    pub delay: [Duration; 2],
    /// The share of the frames that the network drops, from 0 to 100.
    pub loss_percent: u64,
    /// Whether a dial to an address without a machine is refused. Otherwise it gets no answer.
    pub refuses: bool,
    /// The frames in flight, each with its arrival time, sender and receiver, earliest first.
    pub in_flight: VecDeque<(Time, usize, usize, M::Frame)>,
    /// The reports of all machines, oldest first.
    pub log: Vec<(Time, usize, M::Report)>,
    /// The frames that have reached a fake peer (see `add_sink`), each with its sender.
    pub sunk: VecDeque<(NodeId, M::Frame)>,
    stations: BTreeMap<usize, Station<M>>,
    sessions: BTreeSet<[usize; 2]>,
    cut: BTreeSet<[usize; 2]>,
    /// The extra delay of bulk frames, by sender and receiver.
    bulk_delays: BTreeMap<(usize, usize), Duration>,
    /// The time of the next attempt of each dial, and the number of earlier attempts.
    dials: BTreeMap<(usize, Address), (Time, u32)>,
    /// The signals that arrive before the current call returns.
    signals: VecDeque<(usize, Signal<M::Frame>)>,
}

fn pair(a: usize, b: usize) -> [usize; 2] {
    [a.min(b), a.max(b)]
}

impl<M: Machine> Index<usize> for Network<M> {
    type Output = M;

    fn index(&self, number: usize) -> &M {
        self.stations[&number].machine.as_ref().expect("the test plays this peer")
    }
}

impl<M: Machine> IndexMut<usize> for Network<M> {
    fn index_mut(&mut self, number: usize) -> &mut M {
        self.station(number).machine.as_mut().expect("the test plays this peer")
    }
}

impl<M: Machine> Network<M> {
    /// Creates a network without machines, delays or losses.
    pub fn new(seed: u64) -> Self {
        Self {
            now: Time::ZERO,
            random: Random::new(seed),
            delay: [Duration::ZERO; 2],
            loss_percent: 0,
            refuses: true,
            in_flight: VecDeque::new(),
            log: Vec::new(),
            sunk: VecDeque::new(),
            stations: BTreeMap::new(),
            sessions: BTreeSet::new(),
            cut: BTreeSet::new(),
            bulk_delays: BTreeMap::new(),
            dials: BTreeMap::new(),
            signals: VecDeque::new(),
        }
    }

    /// Starts a machine. It replaces an earlier one with this number.
    pub fn add(&mut self, number: usize, id: NodeId, machine: M) {
        if self.stations.contains_key(&number) {
            self.kill(number);
        }
        let machine = Some(machine);
        self.stations.insert(number, Station { id, machine, is_alive: true, backlog: None });
        self.drain(number);
    }

    /// Adds a fake peer that the test controls. It ignores dials, and frames sent to it are
    /// collected in [`Self::sunk`].
    pub fn add_sink(&mut self, number: usize, id: NodeId) {
        self.stations.insert(number, Station { id, machine: None, is_alive: true, backlog: None });
    }

    /// Iterates over the machines that have not stopped.
    pub fn machines(&self) -> impl Iterator<Item = (usize, &M)> {
        let alive = self.stations.iter().filter(|(_, station)| station.is_alive);
        alive.filter_map(|(number, station)| Some((*number, station.machine.as_ref()?)))
    }

    /// Lets `act` change a machine, and carries out what the machine then wants to do.
    pub fn with<R>(&mut self, number: usize, act: impl FnOnce(&mut M, Time) -> R) -> R {
        let now = self.now;
        let result = act(&mut self[number], now);
        self.drain(number);
        result
    }

    /// Carries out what a machine wants to do.
    pub fn drain(&mut self, number: usize) {
        self.carry_out(number);
        self.pass_signals();
    }

    /// Passes `signal` to a machine now, even without a session.
    pub fn signal(&mut self, to: usize, signal: Signal<M::Frame>) {
        self.signals.push_back((to, signal));
        self.pass_signals();
    }

    /// Returns whether a session between the hosts `a` and `b` is open.
    pub fn has_session(&self, a: usize, b: usize) -> bool {
        self.sessions.contains(&pair(a, b))
    }

    /// Opens a session, unless there is one.
    pub fn connect(&mut self, a: usize, b: usize) {
        if self.sessions.insert(pair(a, b)) {
            self.tell_both(a, b, Signal::Connected);
            self.pass_signals();
        }
    }

    /// Ends a session as a reset does. Its frames are lost.
    pub fn disconnect(&mut self, a: usize, b: usize) {
        self.end_session(a, b);
        self.pass_signals();
    }

    /// Stops a machine, and resets its sessions.
    pub fn kill(&mut self, number: usize) {
        self.station(number).is_alive = false;
        self.dials.retain(|(from, _), _| *from != number);
        self.isolate(number);
    }

    /// Resets all sessions of a machine.
    pub fn isolate(&mut self, number: usize) {
        self.numbers().into_iter().for_each(|other| self.end_session(number, other));
        self.pass_signals();
    }

    /// Breaks a link, so that it loses all further frames and dials. Its session stays open.
    pub fn cut_link(&mut self, a: usize, b: usize) {
        self.cut.insert(pair(a, b));
    }

    /// Breaks all links of a machine.
    pub fn unplug(&mut self, number: usize) {
        self.numbers().into_iter().for_each(|other| self.cut_link(number, other));
    }

    /// Queues further bulk frames from `from` to `to` for `delay`. Other frames overtake them.
    pub fn delay_bulk(&mut self, from: usize, to: usize, delay: Duration) {
        self.bulk_delays.insert((from, to), delay);
    }

    /// Repairs all cut and slow links. Frames that are already in flight keep their delay.
    pub fn heal(&mut self) {
        self.bulk_delays.clear();
        self.cut.clear();
    }

    /// Suspends the host `number`.
    pub fn freeze(&mut self, number: usize) {
        self.station(number).backlog.get_or_insert_default();
    }

    /// Resumes a frozen machine, and passes it what has arrived in the meantime.
    pub fn resume(&mut self, number: usize) {
        let backlog = self.station(number).backlog.take().unwrap_or_default();
        self.signals.extend(backlog.into_iter().map(|signal| (number, signal)));
        self.pass_signals();
    }

    /// Delivers one of the frames in flight, without advancing the time.
    pub fn deliver(&mut self, index: usize) {
        let (_, from, to, frame) = self.in_flight.remove(index).expect("the frame is in flight");
        self.signal(to, Signal::Frame(self.stations[&from].id.clone(), frame));
    }

    /// Delivers all frames and those that follow from them, without advancing the time.
    pub fn deliver_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.deliver(0);
        }
    }

    /// Lets `duration` of virtual time pass.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
    }

    /// Delivers the next frame, makes the next dial, or fires the next timer. Returns `false`, and
    /// advances the time to `end`, if nothing is due until then.
    pub fn step(&mut self, end: Time) -> bool {
        let frame = self.in_flight.front().map(|(at, ..)| *at);
        if frame.is_some_and(|at| at <= self.now) {
            self.deliver(0);
            return true;
        }
        let dial = self.dials.iter().map(|(dial, (at, _))| (*at, dial)).min();
        let awake = self
            .stations
            .iter()
            .filter(|(_, station)| station.is_alive && station.backlog.is_none());
        let timer = awake
            .filter_map(|(number, station)| {
                Some((station.machine.as_ref()?.poll_timeout()?, *number))
            })
            .min();
        let times = [frame, dial.map(|(at, _)| at), timer.map(|(at, _)| at)];
        let Some(next) = times.into_iter().flatten().min().filter(|at| *at <= end) else {
            self.now = end;
            return false;
        };
        // A machine that was frozen can have overdue timers.
        self.now = self.now.max(next);
        if frame == Some(next) {
            self.deliver(0);
        } else if let Some((_, (from, address))) = dial.filter(|(at, _)| *at == next) {
            self.attempt(*from, address.clone());
        } else if let Some((_, number)) = timer {
            self.signal(number, Signal::Tick);
        }
        true
    }

    fn station(&mut self, number: usize) -> &mut Station<M> {
        self.stations.get_mut(&number).expect("the machine exists")
    }

    fn numbers(&self) -> Vec<usize> {
        self.stations.keys().copied().collect()
    }

    fn number_of(&self, id: &str) -> Option<usize> {
        self.stations
            .iter()
            .find(|(_, station)| station.id.as_str() == id)
            .map(|(number, _)| *number)
    }

    fn arrival(&mut self) -> Time {
        let [min, max] = self.delay;
        let more = self.random.below((max - min).as_micros() as u64 + 1);
        self.now + min + Duration::from_micros(more)
    }

    fn pass_signals(&mut self) {
        while let Some((to, signal)) = self.signals.pop_front() {
            let now = self.now;
            let station = self.station(to);
            if let Some(backlog) = &mut station.backlog {
                backlog.push(signal);
            } else if let Some(machine) = &mut station.machine {
                if station.is_alive {
                    machine.handle(now, signal);
                    self.carry_out(to);
                }
            } else if let Signal::Frame(from, frame) = signal {
                self.sunk.push_back((from, frame));
            }
        }
    }

    fn carry_out(&mut self, from: usize) {
        let now = self.now;
        let mut actions = Vec::new();
        self[from].drain(now, &mut actions);
        for action in actions {
            match action {
                Action::Send(to, frame) => self.send(from, &to, frame),
                Action::Dial(address) => {
                    let at = self.arrival();
                    self.dials.entry((from, address)).or_insert((at, 0));
                }
                Action::HangUp(address) => drop(self.dials.remove(&(from, address))),
                Action::Disconnect(peer) => {
                    self.number_of(peer.as_str()).into_iter().for_each(|to| self.close(from, to));
                }
                Action::Exit => {
                    self.station(from).is_alive = false;
                    self.dials.retain(|(dialer, _), _| *dialer != from);
                    self.numbers().into_iter().for_each(|to| self.close(from, to));
                }
                Action::Report(report) => self.log.push((now, from, report)),
            }
        }
    }

    fn send(&mut self, from: usize, to: &NodeId, frame: M::Frame) {
        let Some(to) = self.number_of(to.as_str()) else { return };
        let is_lost = self.random.below(100) < self.loss_percent;
        if is_lost || !self.has_session(from, to) || self.cut.contains(&pair(from, to)) {
            return;
        }
        let is_bulk = M::is_bulk(&frame);
        let queued = self.bulk_delays.get(&(from, to)).copied().filter(|_| is_bulk);
        let at = self.arrival() + queued.unwrap_or_default();
        // A frame never overtakes an earlier one in its lane of the session.
        let mut later = self.in_flight.iter().rev().take_while(|other| at < other.0);
        let ahead = later.find(|(_, sender, receiver, other)| {
            (*sender, *receiver) == (from, to) && M::is_bulk(other) == is_bulk
        });
        let at = ahead.map_or(at, |other| other.0);
        let place = self.in_flight.partition_point(|other| other.0 <= at);
        self.in_flight.insert(place, (at, from, to, frame));
    }

    fn attempt(&mut self, from: usize, address: Address) {
        let to = self.number_of(address.as_str());
        let is_cut = |to| {
            self.cut.contains(&pair(from, to)) || self.stations[&to].machine.is_none() || to == from
        };
        let is_silent = to.map_or(!self.refuses, is_cut);
        let dial = (from, address.clone());
        if let Some(to) = to.filter(|to| !is_silent && self.stations[to].is_alive) {
            self.dials.remove(&dial);
            return self.connect(from, to);
        }
        let tries = self.dials[&dial].1;
        let pause = REDIAL.delay(tries + 1, &mut self.random);
        self.dials.insert(dial, (self.now + pause, tries + 1));
        if !is_silent {
            self.signal(from, Signal::Refused(address));
        }
    }

    fn close(&mut self, from: usize, to: usize) {
        while let Some(index) =
            self.in_flight.iter().position(|frame| (frame.1, frame.2) == (from, to))
            && let Some((.., frame)) = self.in_flight.remove(index)
        {
            self.signals.push_back((to, Signal::Frame(self.stations[&from].id.clone(), frame)));
        }
        self.end_session(from, to);
    }

    fn end_session(&mut self, a: usize, b: usize) {
        if self.sessions.remove(&pair(a, b)) {
            self.in_flight.retain(|(_, from, to, _)| pair(*from, *to) != pair(a, b));
            self.tell_both(a, b, Signal::Disconnected);
        }
    }

    fn tell_both(&mut self, a: usize, b: usize, signal: fn(NodeId) -> Signal<M::Frame>) {
        for (here, there) in [(a, b), (b, a)] {
            self.signals.push_back((here, signal(self.stations[&there].id.clone())));
        }
    }
}
