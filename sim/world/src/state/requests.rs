//! Requests to nodes, their deadlines, and their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use ordu_core::{Command, Reply, Time};
use ordu_sim::Host;

use crate::state::hosts::Hosts;
use crate::state::timeline::Timeline;

/// The default timeout of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after its deadline an answer may still arrive.
const ANSWER_DELAY_MAX: Duration = Duration::from_millis(10);

/// The id of a request, or of a message to a process.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct RequestHandle(u64);

impl RequestHandle {
    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

/// Requests of type `Q`, and their answers of type `R`.
#[derive(Debug)]
pub(crate) struct Requests<Q = Command, R = Reply> {
    next: u64,
    open: BTreeMap<RequestHandle, OpenRequest<Q>>,
    deadlines: BTreeSet<(Time, RequestHandle)>,
    replies: BTreeMap<RequestHandle, R>,
}

#[derive(Clone, Debug)]
struct OpenRequest<Q> {
    host: Host,
    /// The deadline, on the machine's clock.
    until: Time,
    command: Q,
}

#[derive(Clone, Debug)]
pub(crate) struct Answered<Q = Command, R = Reply> {
    pub(crate) command: Q,
    pub(crate) reply: R,
}

impl Answered {
    /// Returns whether the reply is the error of a start or of a write.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.reply, Reply::Start(Err(_)) | Reply::Write(Err(_)))
    }
}

impl<Q: Clone + fmt::Debug, R: Clone + fmt::Debug> Requests<Q, R> {
    /// Creates an empty set. Its ids start at `first`.
    pub(crate) fn new(first: u64) -> Self {
        let open = BTreeMap::new();
        let deadlines = BTreeSet::new();
        let replies = BTreeMap::new();
        Self { next: first, open, deadlines, replies }
    }

    /// Opens a request to the node of `host`, which must answer within `timeout` on its own clock.
    pub(crate) fn open(
        &mut self,
        host: Host,
        command: Q,
        timeout: Duration,
        hosts: &Hosts,
        timeline: &Timeline,
    ) -> RequestHandle {
        let clock = hosts[&host].clock();
        let until = clock.local(timeline.now()) + timeout;
        let request_id = RequestHandle(self.next);
        self.next += 1;
        self.open.insert(request_id, OpenRequest { host, until, command });
        self.deadlines.insert((clock.true_time(until) + ANSWER_DELAY_MAX, request_id));
        request_id
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.next
    }

    pub(crate) fn is_open(&self, request_id: RequestHandle) -> bool {
        self.open.contains_key(&request_id)
    }

    /// Records the answer to a request. `is_answer` checks its type.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is not open, if another node answers, or if the answer has
    /// the wrong type.
    pub(crate) fn handle_reply(
        &mut self,
        host: Host,
        request_id: u64,
        reply: R,
        is_answer: impl Fn(&Q, &R) -> bool,
    ) -> Result<Answered<Q, R>, String> {
        let request_id = RequestHandle(request_id);
        let Some(open) = self.open.remove(&request_id) else {
            return Err(format!("request {} is not open, and is answered {reply:?}", request_id.0));
        };
        if open.host != host {
            return Err(format!("request {} was made to {}", request_id.0, open.host));
        }
        if !is_answer(&open.command, &reply) {
            return Err(format!("{:?} is answered {reply:?}", open.command));
        }
        self.replies.insert(request_id, reply.clone());
        Ok(Answered { command: open.command, reply })
    }

    pub(crate) fn reply(&self, request_id: RequestHandle) -> Option<&R> {
        self.replies.get(&request_id)
    }

    pub(crate) fn answered(&self) -> usize {
        self.replies.len()
    }

    pub(crate) fn open_on(&self, host: Host) -> usize {
        self.open.values().filter(|open| open.host == host).count()
    }

    /// Returns a request that has missed its deadline, if there is one.
    ///
    /// `extended` returns the new deadline of a request if the node has extended it. A node that is
    /// paused or slow, or has a slow clock, gets more time.
    pub(crate) fn find_late(
        &mut self,
        hosts: &Hosts,
        timeline: &Timeline,
        extended: impl Fn(Host, &Q) -> Option<Time>,
    ) -> Option<(Host, &Q)> {
        let now = timeline.now();
        while let Some(&(deadline, request_id)) = self.deadlines.first()
            && deadline < now
        {
            self.deadlines.pop_first();
            let Some(open) = self.open.get(&request_id) else { continue };
            let state = &hosts[&open.host];
            let until =
                extended(open.host, &open.command).map_or(open.until, |at| at.max(open.until));
            let until = state.clock().true_time(until);
            if until <= now && !state.is_behind(now) {
                return Some((open.host, &open.command));
            }
            self.deadlines.insert((until.max(now) + ANSWER_DELAY_MAX, request_id));
        }
        None
    }

    /// Removes and returns the open requests to a node that has stopped. Their results are unknown.
    pub(crate) fn abandon(&mut self, host: Host) -> Vec<Q> {
        let abandoned = self.open.values().filter(|open| open.host == host);
        let commands = abandoned.map(|open| open.command.clone()).collect();
        self.open.retain(|_, open| open.host != host);
        commands
    }
}

/// Returns whether `reply` has the type that `command` requires.
pub(crate) fn is_answer(command: &Command, reply: &Reply) -> bool {
    match (command, reply) {
        (Command::Start { .. }, Reply::Start(_))
        | (Command::Restart { .. }, Reply::Restart(_))
        | (Command::Release { .. }, Reply::Release(_))
        | (Command::ChangeVoters { .. }, Reply::ChangeVoters(_))
        | (Command::PauseMoves { .. }, Reply::PauseMoves(_))
        | (Command::AwaitMajority, Reply::AwaitMajority(_))
        | (Command::Terminate { .. }, Reply::Terminate(_))
        | (Command::Spawn { .. }, Reply::Spawn(_))
        | (
            Command::Register { .. }
            | Command::GiveName { .. }
            | Command::GiveGroup { .. }
            | Command::Unregister { .. }
            | Command::Update { .. }
            | Command::JoinGroup { .. }
            | Command::LeaveGroup { .. }
            | Command::WriteMeta { .. }
            | Command::ReplaceArgs { .. }
            | Command::ReplaceSpec { .. }
            | Command::Replicate { .. }
            | Command::SetCordon { .. }
            | Command::SetRollout { .. }
            | Command::SetMembers { .. },
            Reply::Write(_),
        )
        | (Command::Evict { .. }, Reply::Evict(_))
        | (Command::Join { .. }, Reply::Join(_))
        | (Command::Leave, Reply::Leave(_))
        | (Command::MoveChild { .. }, Reply::Move(_))
        | (Command::CatchUp { .. } | Command::CatchUpWithPeers, Reply::CatchUp(_))
        | (Command::Converged, Reply::Converged(_)) => true,
        (_, _) => false,
    }
}
