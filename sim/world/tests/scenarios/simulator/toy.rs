//! A minimal machine that sends heartbeats and records its inputs, for tests of the simulator
//! itself. It answers no request.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use ordu_core::internal::message::{Envelope, Heartbeat, Message, Probe};
use ordu_core::{Incarnation, Input, MemberView, NodeId, Output, Time, TimerKind, ViewChange};
use ordu_world::Machine;

use crate::*;

pub(crate) const HEARTBEAT_INTERVAL: Duration = millis(100);

pub(crate) struct LoggedInput {
    pub(crate) incarnation: Incarnation,
    pub(crate) at: Time,
    pub(crate) input: Input,
}

thread_local! {
    /// The inputs of the toys in the latest world.
    static INPUT_LOG: RefCell<BTreeMap<Host, Vec<LoggedInput>>> = RefCell::default();
}

/// What one toy has received.
pub(crate) struct Inputs(pub(crate) Vec<LoggedInput>);

impl Inputs {
    /// Removes the inputs of `host` from the log.
    pub(crate) fn take(host: Host) -> Self {
        Self(INPUT_LOG.with_borrow_mut(|log| log.remove(&host).unwrap_or_default()))
    }

    /// Clears the log, runs the world for `duration`, and takes the inputs of `host`.
    pub(crate) fn record(world: &mut World, host: Host, duration: Duration) -> Self {
        INPUT_LOG.take();
        world.run_for(duration);
        Self::take(host)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Input> {
        self.0.iter().map(|entry| &entry.input)
    }

    pub(crate) fn count(&self, is_counted: impl Fn(&Input) -> bool) -> usize {
        self.iter().filter(|input| is_counted(input)).count()
    }

    pub(crate) fn ticks(&self) -> usize {
        self.count(|input| *input == Input::Tick)
    }

    pub(crate) fn disconnects(&self) -> usize {
        self.count(|input| matches!(input, Input::Disconnected { .. }))
    }

    /// Returns the numbers of the heartbeats from `sender`.
    pub(crate) fn heartbeats(&self, sender: Host) -> Vec<u64> {
        let heartbeat = |input: &Input| {
            let Input::Message { from, envelope } = input else { return None };
            let is_heartbeat = matches!(envelope.message, Message::Heartbeat(_));
            (is_heartbeat && *from == sender.id()).then_some(envelope.heartbeat)
        };
        self.iter().filter_map(heartbeat).collect()
    }
}

#[track_caller]
pub(crate) fn assert_consecutive(heartbeats: &[u64]) {
    assert!(heartbeats.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{heartbeats:?}");
}

pub(crate) fn toy_builder(seed: u64, hosts: u16) -> WorldBuilder {
    INPUT_LOG.take();
    World::builder(seed, hosts).machines(Box::new(Toy::boxed))
}

/// Returns a world of toys that has run for a second.
pub(crate) fn toy_world(seed: u64, hosts: u16) -> World {
    let mut world = toy_builder(seed, hosts).build();
    world.run_for(secs(1));
    world
}

struct Toy {
    config: Config,
    incarnation: Incarnation,
    outputs: VecDeque<Output>,
    heartbeat_at: Time,
    heartbeat: u64,
    peers: BTreeSet<NodeId>,
}

impl Toy {
    /// Returns a toy that dials each of its seeds once.
    fn boxed(config: Config, seed: u64, now: Time) -> Box<dyn Machine> {
        Box::new(Self {
            outputs: config.seeds.iter().cloned().map(|address| Output::Dial { address }).collect(),
            config,
            incarnation: Incarnation { counter: 1, nonce: seed },
            heartbeat_at: now + HEARTBEAT_INTERVAL,
            heartbeat: 0,
            peers: BTreeSet::new(),
        })
    }

    fn send_heartbeats(&mut self, now: Time) {
        self.heartbeat_at = now + HEARTBEAT_INTERVAL;
        self.heartbeat += 1;
        let incarnation = self.incarnation;
        let heartbeat = self.heartbeat;
        let empty = Heartbeat { rows: Vec::new(), is_table: true };
        for message in [Message::Heartbeat(empty), Message::Probe(Probe { id: heartbeat })] {
            for to in &self.peers {
                let envelope =
                    Envelope { incarnation, heartbeat, to: None, message: message.clone() };
                self.outputs.push_back(Output::Send { to: to.clone(), envelope });
            }
        }
    }

    fn show_member(&mut self, node: &NodeId, status: MemberStatus) {
        let mut view = MemberView::new(node.clone(), self.incarnation, status);
        view.kinds.clone_from(&self.config.kinds);
        let change = ViewChange::Member { node: node.clone(), view: Some(view) };
        self.outputs.push_back(Output::View(change));
    }
}

impl Machine for Toy {
    fn handle(&mut self, now: Time, input: Input) {
        if let Input::Connected { peer } = &input {
            self.show_member(peer, MemberStatus::Alive);
            self.peers.insert(peer.clone());
        } else if let Input::Disconnected { peer } = &input {
            self.show_member(peer, MemberStatus::Down);
            self.peers.remove(peer);
        } else if input == Input::Tick {
            self.send_heartbeats(now);
        }
        let host = Host::of(&self.config.id).expect("a toy runs on a host");
        let entry = LoggedInput { incarnation: self.incarnation, at: now, input };
        INPUT_LOG.with_borrow_mut(|log| log.entry(host).or_default().push(entry));
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        Some((self.heartbeat_at, TimerKind::Membership))
    }
}
