//! The measurements that other projects have too. `benches/peers` uses this library, so that all
//! projects do the same work and are measured in the same way.

#![allow(missing_docs, reason = "`Work::title` describes each variant")]

use std::time::Instant;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

/// How often each [`Work`] is measured.
pub const ROUNDS: usize = 21;

/// An operation that is measured from one task, or from 64 tasks in parallel.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Work {
    LocalCall,
    LocalCalls,
    CallByName,
    RemoteCall,
    RemoteCalls,
    RemoteSends,
    Starts,
    StartsOnThreeNodes,
}

impl Work {
    pub fn title(self) -> &'static str {
        match self {
            Self::LocalCall => "local call, one caller",
            Self::LocalCalls => "local calls, 64 callers",
            Self::CallByName => "local call by name, one caller",
            Self::RemoteCall => "remote call, one caller",
            Self::RemoteCalls => "remote calls, 64 callers",
            Self::RemoteSends => "one-way messages to another node, 64 senders",
            Self::Starts => "start processes on one node, 64 callers",
            Self::StartsOnThreeNodes => "start processes on three nodes, 64 callers",
        }
    }

    /// Returns the number of tasks, and how often each of them repeats the operation in a round.
    pub fn load(self) -> (usize, usize) {
        match self {
            Self::LocalCall | Self::CallByName => (1, 10_000),
            Self::RemoteCall => (1, 1_000),
            Self::LocalCalls | Self::RemoteCalls => (64, 250),
            Self::RemoteSends => (64, 500),
            Self::Starts | Self::StartsOnThreeNodes => (64, 20),
        }
    }

    /// Measures one round. Returns the time of an operation in microseconds for one task, or
    /// operations per second for 64 tasks.
    ///
    /// `repeat` does the operation the given number of times, one after the other.
    pub async fn round<F>(self, repeat: impl Fn(usize) -> F) -> f64
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (tasks, times) = self.load();
        let began = Instant::now();
        (0..tasks).map(|_| repeat(times)).collect::<JoinSet<()>>().join_all().await;
        let seconds = began.elapsed().as_secs_f64() / (tasks * times) as f64;
        if tasks == 1 { seconds * 1e6 } else { 1.0 / seconds }
    }
}

pub fn median(rounds: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut rounds = Vec::from_iter(rounds);
    rounds.sort_by(f64::total_cmp);
    rounds.get(rounds.len() / 2).copied()
}
