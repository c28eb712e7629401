//! Controls all node processes, and checks which children run and answer.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ordu::NodeId;
use ordu_launcher::{NodeProcess, this_program};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::progress::Progress;
use crate::protocol::{ACCOUNTS, Books, Convergence, HAS_BANK, Replies, Request, Setup};
use crate::report::Audit;
use crate::{Failure, NODES};

/// The maximum duration of a request, after which the tour fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// How long the cluster may fail to converge without any progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// All node processes. The entry of a stopped node is `None`.
pub(crate) struct Cluster {
    names: Vec<String>,
    secret: Vec<u8>,
    nodes: Vec<Option<NodeProcess>>,
    data: TempDir,
    progress: Progress,
    /// The number of the last round of calls, and the number of answered calls in all rounds.
    round: Cell<u64>,
    answered: Cell<u64>,
    transfers: Cell<u64>,
}

/// The lost and duplicate children, counted by calls from every node.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// Children that do not run, or that did not answer some node.
    pub lost: BTreeSet<usize>,
    /// Children that run more than once, or that answered from two processes.
    pub double: BTreeSet<usize>,
}

impl Cluster {
    /// Starts all node processes, and waits until each sees all others.
    pub(crate) async fn start(
        names: Vec<String>,
        ports: [u16; NODES],
        progress: Progress,
    ) -> Result<Self, Failure> {
        let mut secret = vec![0; 32];
        getrandom::fill(&mut secret).map_err(|error| format!("no random bytes: {error}"))?;
        let nodes = (0..NODES).map(|_| None).collect();
        let data = TempDir::new()?;
        let mut cluster = Self {
            names,
            secret,
            nodes,
            data,
            progress,
            round: Cell::default(),
            answered: Cell::default(),
            transfers: Cell::default(),
        };
        cluster.start_nodes(ports).await?;
        Ok(cluster)
    }

    /// Starts each node on its port, and waits until all are ready.
    pub(crate) async fn start_nodes(&mut self, ports: [u16; NODES]) -> Result<(), Failure> {
        for (index, port) in ports.into_iter().enumerate() {
            self.start_node(index, port)?;
        }
        self.wait_until_converged().await
    }

    /// Starts the node at `index`, for the first time or again under the same name.
    pub(crate) fn start_node(&mut self, index: usize, port: u16) -> Result<(), Failure> {
        assert!(self.nodes[index].is_none(), "the node is already running");
        let setup = Setup {
            node: name(index),
            port,
            seeds: self.nodes.iter().flatten().map(|node| node.address.clone()).collect(),
            secret: self.secret.clone(),
            names: self.names.clone(),
            data: self.data.path().to_owned(),
        };
        self.nodes[index] = Some(NodeProcess::start(&mut this_program(), &setup)?);
        Ok(())
    }

    /// Starts a child for every name, with an equal share on each node. Calls `progress` after each
    /// batch.
    pub(crate) async fn start_children(&self, progress: impl Fn(usize)) -> Result<(), Failure> {
        const PART: usize = 100;
        let shares = self.names.len().div_ceil(NODES).max(1);
        let starts = (0..NODES).map(async |index| {
            let end = ((index + 1) * shares).min(self.names.len());
            for from in (index * shares..end).step_by(PART) {
                let to = (from + PART).min(end);
                self.ask::<()>(index, &Request::Start { from, to }).await?;
                progress(to - from);
            }
            Ok::<_, Failure>(())
        });
        try_join_all(starts).await?;
        Ok(())
    }

    pub(crate) fn children(&self) -> Vec<usize> {
        (0..self.names.len()).collect()
    }

    /// Returns the indices of all running nodes.
    pub(crate) fn live(&self) -> Vec<usize> {
        (0..NODES).filter(|&index| self.nodes[index].is_some()).collect()
    }

    /// Returns the node at `index`, which must be running.
    pub(crate) fn node(&self, index: usize) -> &NodeProcess {
        self.nodes[index].as_ref().expect("the node is running")
    }

    /// Removes the node at `index`, so that the caller can kill it or wait for its exit.
    pub(crate) fn take(&mut self, index: usize) -> NodeProcess {
        self.nodes[index].take().expect("the node is running")
    }

    /// Returns the children that run on `nodes`, as counted in their processes.
    pub(crate) async fn running(&self, nodes: &[usize]) -> Result<Vec<usize>, Failure> {
        Ok(self.ask_each::<Vec<usize>>(nodes, Request::Running).await?.concat())
    }

    /// Returns how often each child runs.
    pub(crate) async fn instances(&self) -> Result<Vec<usize>, Failure> {
        let mut instances = vec![0; self.names.len()];
        for child in self.running(&self.live()).await? {
            instances[child] += 1;
        }
        Ok(instances)
    }

    /// Waits until each of `observers` sees all of `observed` up, or none of them.
    pub(crate) async fn wait_until_seen(
        &self,
        observers: &[usize],
        observed: &[usize],
        are_up: bool,
    ) -> Result<(), Failure> {
        let nodes = observed.iter().copied().map(name).collect();
        self.ask_each::<()>(observers, Request::WaitUntilSeen { nodes, are_up }).await.map(drop)
    }

    /// Waits until all running nodes see each other, and report that the cluster has converged.
    ///
    /// The time for that grows with the number of children, so this waits as long as children keep
    /// starting, moving or merging.
    pub(crate) async fn wait_until_converged(&self) -> Result<(), Failure> {
        let live = self.live();
        self.wait_until_seen(&live, &live, true).await?;
        let mut completed = 0;
        let mut progressed_at = Instant::now();
        loop {
            let reports: Vec<Convergence> =
                self.ask_each(&live, Request::WaitUntilConverged).await?;
            let mut obstacles = live.iter().zip(&reports).filter_map(|(&index, report)| {
                Some(format!("{}: {}", name(index), report.obstacle.as_ref()?))
            });
            let Some(obstacle) = obstacles.next() else {
                self.progress.end_detail();
                return Ok(());
            };
            let before = completed;
            completed = reports.iter().map(|report| report.completed).sum();
            if completed > before {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                let stall = format!("no child has started, moved or merged for {STALL_TIMEOUT:?}");
                return Err(format!("the cluster does not converge: {stall}; {obstacle}").into());
            }
            self.progress
                .detail(&format!("{completed} starts, moves and merges so far; {obstacle}"));
        }
    }

    /// Calls `children` by name from each of `callers` until all have answered. Returns the
    /// replies for each caller. The children count the calls if `counts` is set.
    async fn call(
        &self,
        callers: &[usize],
        children: &[usize],
        counts: bool,
    ) -> Result<Vec<Replies>, Failure> {
        self.round.set(self.round.get() + 1);
        let round = counts.then_some(self.round.get());
        let request = Request::Call { names: children.to_vec(), round };
        let replies: Vec<Replies> = self.ask_each(callers, request).await?;
        if counts {
            self.answered.set(self.answered.get() + replies.iter().flatten().count() as u64);
        }
        Ok(replies)
    }

    /// Returns the number of answered calls so far, and the sum of the counters of all children.
    pub(crate) async fn calls_and_sum(&self) -> Result<(u64, u64), Failure> {
        Ok((self.answered.get(), self.sum(&self.children()).await?))
    }

    /// Lets each of `callers` start a transfer from each account, if there is a bank.
    pub(crate) async fn transfer(&self, callers: &[usize]) -> Result<(), Failure> {
        if !HAS_BANK {
            return Ok(());
        }
        self.round.set(self.round.get() + 1);
        self.ask_each::<()>(callers, Request::Transfer { round: self.round.get() }).await?;
        self.transfers.set(self.transfers.get() + ACCOUNTS * callers.len() as u64);
        Ok(())
    }

    /// Waits for the answered transfers to arrive, and counts the money, if there is a bank.
    pub(crate) async fn audit(&self) -> Result<Option<Audit>, Failure> {
        if !HAS_BANK {
            return Ok(None);
        }
        let transfers = self.transfers.get();
        let Books { arrived, total } = self.ask(0, &Request::Audit { transfers }).await?;
        Ok(Some(Audit { transfers, arrived, total }))
    }

    /// Stops expecting the calls that `children` have counted, because they are about to crash.
    pub(crate) async fn write_off(&self, children: &[usize]) -> Result<(), Failure> {
        self.answered.set(self.answered.get() - self.sum(children).await?);
        Ok(())
    }

    async fn sum(&self, children: &[usize]) -> Result<u64, Failure> {
        let replies = self.call(&self.live()[..1], children, false).await?;
        Ok(replies[0].values().map(|answer| answer.calls).sum())
    }

    /// Calls `children` by name from each of `callers` until all have answered. Returns the
    /// children that did not answer some caller in time.
    pub(crate) async fn call_until_answered(
        &self,
        callers: &[usize],
        children: &[usize],
    ) -> Result<BTreeSet<usize>, Failure> {
        let answers = self.call(callers, children, true).await?;
        let unanswered = |child: &usize| answers.iter().any(|by| !by.contains_key(child));
        Ok(children.iter().copied().filter(unanswered).collect())
    }

    /// Calls every child from every running node, and counts the children that run in each process.
    pub(crate) async fn census(&self) -> Result<Census, Failure> {
        let answers = self.call(&self.live(), &self.children(), true).await?;
        let instances = self.instances().await?;

        let mut census = Census::default();
        for child in self.children() {
            let answered: BTreeSet<_> =
                answers.iter().map(|by| by.get(&child).map(|answer| &answer.process)).collect();
            if instances[child] == 0 || answered.contains(&None) {
                census.lost.insert(child);
            }
            if instances[child] > 1 || answered.into_iter().flatten().count() > 1 {
                census.double.insert(child);
            }
        }
        Ok(census)
    }

    pub(crate) async fn cut(&self, left: &[usize], right: &[usize]) -> Result<(), Failure> {
        for (here, there) in [(left, right), (right, left)] {
            let peers = there.iter().copied().map(name).collect();
            self.ask_each::<()>(here, Request::Cut { peers }).await?;
        }
        Ok(())
    }

    /// Sends `request` to all of `nodes` at once, and returns their answers.
    pub(crate) async fn ask_each<T: DeserializeOwned>(
        &self,
        nodes: &[usize],
        request: Request,
    ) -> Result<Vec<T>, Failure> {
        try_join_all(nodes.iter().map(|&index| self.ask(index, &request))).await
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        index: usize,
        request: &Request,
    ) -> Result<T, Failure> {
        let answer = self.node(index).ask::<Result<T, String>>(request).receive();
        let why = match timeout(TIMEOUT, answer).await {
            Ok(Some(Ok(answer))) => return Ok(answer),
            Ok(Some(Err(why))) => why,
            Ok(None) => "the node has stopped".into(),
            Err(_) => format!("no answer within {TIMEOUT:?}"),
        };
        let request = format!("{request:?}");
        let what = request.split(' ').next().unwrap_or_default();
        Err(format!("{what} on {}: {why}", name(index)).into())
    }
}

fn name(index: usize) -> NodeId {
    NodeId::new(format!("n{}", index + 1)).expect("the name is valid")
}
