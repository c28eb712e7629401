//! A node, with the state that its shell keeps.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{ChildId, Command, Config, Node, NodeId, ProcessId, Reply, Time};

use super::{NODES, address, id};

pub(super) const KIND: &str = "counter";

/// The state of a process, as its node knows it.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum ProcessStatus {
    Starting,
    Running,
    Stopping,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Request {
    pub(super) deadline: Time,
    pub(super) command: Command,
}

pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) node: Node,
    pub(super) wall_offset_ms: u64,
    pub(super) sessions: BTreeSet<usize>,
    pub(super) processes: BTreeMap<u64, ProcessStatus>,
    pub(super) known: Vec<ProcessId>,
    pub(super) children: Vec<ChildId>,
    /// The open requests, by request id.
    pub(super) requests: BTreeMap<u64, Request>,
    pub(super) has_stopped: bool,
}

impl Member {
    pub(super) fn new(index: usize, seed: u64, now: Time) -> Self {
        let mut config = Config::new(id(index), address(index));
        config.kinds.push(KIND.into());
        config.seeds = (0..NODES).filter(|&seed| seed != index).map(address).collect();
        Self {
            id: id(index),
            node: Node::new(config, seed, now),
            wall_offset_ms: 0,
            sessions: BTreeSet::new(),
            processes: BTreeMap::new(),
            known: Vec::new(),
            children: Vec::new(),
            requests: BTreeMap::new(),
            has_stopped: false,
        }
    }

    /// Stores the ids in `reply`, for later requests to use.
    pub(super) fn store_ids(&mut self, reply: Reply) {
        if let Reply::Start(Ok(started)) = reply {
            self.children.push(started.child);
            self.known.push(started.process);
        } else if let Reply::Spawn(Ok(process)) = reply {
            self.processes.insert(process.number, ProcessStatus::Running);
            self.known.push(process);
        } else if let Reply::Restart(Ok(process)) = reply {
            self.known.push(process);
        }
    }
}
