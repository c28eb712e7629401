//! Decides whether this node should run shards. A node that is alive but cannot commit would make
//! its entities unavailable, so it hands them to others unless three conditions hold: it reaches
//! the store, its [operations](Operations) don't fail while those of other nodes succeed, and it is
//! not on the losing side of a network partition.
//!
//! ```text
//!   Fit ──(1 s without an answer)──▶ Doubtful ──(2 s)──▶ Unfit ──(an answer)──▶ Doubtful for 2 s
//! ```
//!
//! Moving shards is pointless if the store itself is down. That is why shards move only from an
//! unfit member to a fit one, and why there is a third state, doubtful, in between. If all nodes
//! lose the store, all are doubtful before the first becomes unfit. When it returns, none is still
//! unfit by the time the first is fit. No shard moves in either case.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::placement::Fitness;
use ordu_core::{Blob, NodeId, Time};

use crate::ownership::arbiter::{Arbiter, Progress};
use crate::store::HeartbeatUpdate;

/// A slower heartbeat counts as failed, because a call may need three round trips within its
/// timeout.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

/// The number of ticks without a response after which the node becomes doubtful, and then unfit.
/// Recovering takes as long as becoming unfit.
const DOUBTFUL_TICKS: u32 = 3;
const UNFIT_TICKS: u32 = 5;

/// The first probe has a long timeout, so that it gets through to a slow store. If it is still
/// pending after a few ticks, probes with a short timeout join it, in case only its connection
/// hangs.
const LONG_TIMEOUT: Duration = Duration::from_secs(24);
const SHORT_TIMEOUT: Duration = Duration::from_millis(1_400);
const SHORT_AFTER_TICKS: u64 = 3;

/// Monitors one node's access to the store, and the other nodes that use the same store.
///
/// It only improves availability: [`Shards`](crate::Shards) is safe without it. A shell calls
/// [`tick`](Self::tick) and [`poll_probe`](Self::poll_probe) once in each [period](Self::PERIOD).
/// It owns shards only [while it may](Self::may_own), and announces the [fitness](Self::fitness) by
/// [`Input::Fitness`](ordu_core::Input::Fitness). Each probe writes one small heartbeat record, and
/// reads those of all nodes.
#[derive(Debug)]
pub struct StoreWatch {
    arbiter: Arbiter,
    last_tick: Option<Time>,
    silent_ticks: u32,
    recovery_ticks: u32,
    /// By the server of the store.
    operations: Map<u32, Operations>,
    /// The number of ticks so far. Each probe is numbered after the tick in which it starts.
    ticks: u64,
    /// The number of the last probe with an answer.
    answered: u64,
    /// The numbers of the probes in flight.
    long_probe: Option<u64>,
    short_probe: Option<u64>,
}

/// A heartbeat that the shell must send to the store.
#[derive(Debug)]
pub struct StoreProbe {
    number: u64,
    own: u64,
    up: Set<u64>,
    heartbeat: HeartbeatUpdate,
    timeout: Duration,
}

/// Why a node cannot serve entities.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum UnavailableReason {
    /// No probe has an answer yet, or the store has heartbeat records of nodes that may still run.
    #[error("this node is still checking whether other nodes use the store")]
    Unchecked,
    /// No write has succeeded quickly for 2 s.
    #[error(
        "this node's recent writes have failed or taken over 1.5 s; check the store and the \
         network path to it"
    )]
    OutOfReach,
    /// The heartbeats of this node pass, but its commits or reads fail while other nodes commit.
    #[error(
        "the operations of this node fail while those of other nodes succeed; check its \
         network path to the store, for example the MTU"
    )]
    FailsAlone,
    /// The side of the [partitioned peers](StoreWatch::partitioned_peers) keeps the shards.
    #[error("nodes that this one cannot reach are using the same store, and keep the shards")]
    Outvoted,
}

impl StoreWatch {
    /// The time between two ticks.
    pub const PERIOD: Duration = Duration::from_millis(500);

    /// Creates the watch of `node`.
    pub fn new(node: NodeId) -> Self {
        Self {
            arbiter: Arbiter::new(node),
            last_tick: None,
            silent_ticks: 0,
            recovery_ticks: 0,
            operations: Map::new(),
            ticks: 0,
            answered: 0,
            long_probe: None,
            short_probe: None,
        }
    }

    /// Advances by one period. A late tick is not held against the store, because it means that the
    /// node itself was frozen or overloaded, and moving its shards would only move that load.
    pub fn tick(&mut self, now: Time) {
        self.ticks = self.ticks.saturating_add(1);
        let last = self.last_tick.replace(now).unwrap_or(now);
        if now.since(last) < Self::PERIOD.saturating_mul(2) {
            self.silent_ticks = self.silent_ticks.saturating_add(1);
            for (server, operations) in self.operations.iter_mut() {
                operations.tick(&self.arbiter, *server);
            }
        }
        self.recovery_ticks = self.recovery_ticks.saturating_sub(1);
        if DOUBTFUL_TICKS <= self.silent_ticks || self.fails_alone() {
            self.recovery_ticks = UNFIT_TICKS;
        }
    }

    /// Begins a probe, unless too many are still pending. `own` and `up` identify the members as in
    /// [`Input::Members`](crate::Input::Members). Pass `false` for `is_able` if the node could not
    /// run shards anyway, so that it does not count for its side of a network partition.
    pub fn poll_probe(&mut self, own: u64, up: &[u64], is_able: bool) -> Option<StoreProbe> {
        let (place, timeout) = match (self.long_probe, self.short_probe) {
            (None, _) => (&mut self.long_probe, LONG_TIMEOUT),
            (Some(long), None) if long.saturating_add(SHORT_AFTER_TICKS) <= self.ticks => {
                (&mut self.short_probe, SHORT_TIMEOUT)
            }
            (Some(_), _) => return None,
        };
        let number = *place.insert(self.ticks);
        let up = up.iter().copied().collect();
        let is_able = is_able && !self.is_out_of_reach();
        let progress = self.operations.iter().map(|(server, own)| (*server, own.progress()));
        let heartbeat = self.arbiter.heartbeat(number, own, &up, is_able, progress.collect());
        Some(StoreProbe { number, own, up, heartbeat, timeout })
    }

    /// Ends `probe` with the heartbeat records that the store has returned, or with `None` after a
    /// failure.
    pub fn handle_probe(&mut self, probe: StoreProbe, records: Option<Vec<(u64, Blob)>>) {
        self.long_probe.take_if(|number| *number == probe.number);
        self.short_probe.take_if(|number| *number == probe.number);
        if probe.number < self.answered {
            return;
        }
        if let Some(records) = records {
            self.answered = probe.number;
            self.arbiter.handle_records(probe.own, &probe.up, records);
        }
    }

    /// Takes the [overdue operations](crate::Shards::overdue_operations) of the node, before a
    /// tick.
    pub fn set_overdue(&mut self, server: u32, count: usize) {
        self.operations.get_or_default(server).overdue = count;
    }

    /// Records that an operation has failed because the store is full. It would fail on any node.
    pub fn handle_full_store(&mut self) {
        self.operations.values_mut().for_each(|operations| operations.failing_ticks = 0);
    }

    /// Records that a commit with writes has succeeded after `latency`. A read does not count,
    /// because a node that can only read cannot serve.
    pub fn handle_commit(&mut self, server: u32, latency: Duration) {
        self.handle_success(latency);
        if latency < Self::PERIOD {
            let commits = &mut self.operations.get_or_default(server).commits;
            *commits = commits.wrapping_add(1);
        }
    }

    /// Records that a probe succeeded after `latency`.
    pub fn handle_success(&mut self, latency: Duration) {
        if latency < LATENCY_MAX {
            self.silent_ticks = 0;
        }
    }

    /// Returns whether the node may open shards. If not, it must release them at once.
    pub fn may_own(&self) -> bool {
        self.arbiter.wins() == Some(true)
    }

    /// Returns why the node is not ready.
    pub fn unavailable_reason(&self) -> Option<UnavailableReason> {
        if self.is_out_of_reach() {
            Some(UnavailableReason::OutOfReach)
        } else if self.fails_alone() {
            Some(UnavailableReason::FailsAlone)
        } else if self.may_own() {
            None
        } else if self.partitioned_peers().is_empty() {
            Some(UnavailableReason::Unchecked)
        } else {
            Some(UnavailableReason::Outvoted)
        }
    }

    /// Returns how well the node can run shards.
    pub fn fitness(&self) -> Fitness {
        if matches!(
            self.unavailable_reason(),
            Some(
                UnavailableReason::OutOfReach
                    | UnavailableReason::FailsAlone
                    | UnavailableReason::Outvoted
            )
        ) {
            Fitness::Unfit
        } else if 0 < self.recovery_ticks {
            Fitness::Doubtful
        } else {
            Fitness::Fit
        }
    }

    /// Returns the sorted nodes that use the store, but are not connected with this one.
    pub fn partitioned_peers(&self) -> &[NodeId] {
        self.arbiter.partitioned_peers()
    }

    fn fails_alone(&self) -> bool {
        self.operations.values().any(|operations| operations.fails_alone)
    }

    fn is_out_of_reach(&self) -> bool {
        UNFIT_TICKS <= self.silent_ticks
    }
}

/// Detects that this node's store operations fail while those of its peers on the same server work.
///
/// Heartbeats are small and have their own connection, so they can succeed while commits fail, for
/// example with a wrong MTU. But moving shards only helps if the fault lies with this node. So the
/// node becomes unfit only if at least two operations are overdue for `DOUBTFUL_TICKS` consecutive
/// ticks, and the peers that committed in that time outnumber the peers that are stuck too.
///
/// A single overdue operation is not enough, because it may be waiting for a locked row, which
/// would block the next owner as well. The comparison with peers rules out an overloaded store,
/// which is slow for all nodes.
///
/// The node keeps retrying the overdue operations after its shards have moved, and recovers once
/// the store has answered them.
#[derive(Debug, Default)]
struct Operations {
    commits: u64,
    overdue: usize,
    /// For how many ticks in a row several operations have been overdue.
    failing_ticks: u32,
    /// How many commits each peer had at the first of those ticks.
    earlier_commits: Map<u64, u64>,
    fails_alone: bool,
}

impl Operations {
    fn tick(&mut self, arbiter: &Arbiter, server: u32) {
        self.fails_alone &= 0 < self.overdue;
        self.failing_ticks =
            if 1 < self.overdue { self.failing_ticks.saturating_add(1) } else { 0 };
        if self.failing_ticks == 1 {
            self.earlier_commits =
                arbiter.peers(server).map(|(member, peer)| (member, peer.commits)).collect();
        } else if DOUBTFUL_TICKS <= self.failing_ticks {
            let stuck = arbiter.peers(server).filter(|(_, peer)| peer.is_stuck);
            let succeeding = arbiter.peers(server).filter(|(member, peer)| {
                !peer.is_stuck
                    && self.earlier_commits.get(member).copied().unwrap_or(0) != peer.commits
            });
            self.fails_alone |= stuck.count() < succeeding.count();
        }
    }

    fn progress(&self) -> Progress {
        Progress { commits: self.commits, is_stuck: 0 < self.overdue }
    }
}

impl StoreProbe {
    /// Returns what the store must do.
    pub fn heartbeat(&self) -> &HeartbeatUpdate {
        &self.heartbeat
    }

    /// Returns after which time the shell must give up.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }
}
