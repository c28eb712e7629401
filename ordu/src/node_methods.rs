//! The public methods of a [`Node`] that lead to the other types of the API.

use std::time::Duration;

use ordu_core::{
    Blob, CausalToken, Command, ExitReason, Namespace, ProcessId, RequestError, Scope, WaitError,
};

use crate::api::admin::Admin;
use crate::api::groups::Groups;
use crate::api::health::Health;
use crate::api::registry::Registry;
use crate::api::stats::Stats;
use crate::builder::NodeBuilder;
use crate::call::monitor::ProcessEnd;
use crate::call::recipient::Recipient;
use crate::call::route::Route;
use crate::encoding::encode;
use crate::engine::lifecycle::Phase;
use crate::node::Node;
use crate::node::operation::{MEMBER_TIMEOUT, Operation, TIMEOUT};
use crate::node::scopes::{DEFAULT, UnknownName};
use crate::process::handle::Handle;
use crate::process::runner::run_child;
use crate::process::spawn::{ProcessFnOnce, Spawn};
use crate::process::supervisor::Supervisor;
use crate::process::{Child, kind_of};

impl Node {
    /// Creates a builder for a node called `node`. Each node of a cluster needs its own name, which
    /// stays the same after a restart.
    pub fn builder(node: impl Into<String>) -> NodeBuilder {
        NodeBuilder::new(node.into())
    }

    /// Returns the default supervisor, which every node has.
    pub fn supervisor(&self) -> Supervisor {
        Supervisor::new(self, Scope::named(DEFAULT))
    }

    /// Returns the supervisor called `name`, which [`NodeBuilder::supervisor`] declares.
    ///
    /// # Errors
    ///
    /// Fails if no member declares that supervisor, and it has no children. So a misspelt name
    /// cannot run an exclusive child without its lease. Until the node is
    /// [ready](Node::wait_ready), it knows only its own declarations.
    pub fn supervisor_named(&self, name: &str) -> Result<Supervisor, UnknownName> {
        Ok(Supervisor::new(self, self.scope_of(Namespace::Supervisor, name)?))
    }

    /// Returns the default registry, which every node has.
    pub fn registry(&self) -> Registry {
        Registry::new(self, Scope::named(DEFAULT))
    }

    /// Returns the registry called `name`, which [`NodeBuilder::registry`] declares.
    ///
    /// # Errors
    ///
    /// Fails if no member declares that registry, and it is empty. Until the node is
    /// [ready](Node::wait_ready), it knows only its own declarations.
    pub fn registry_named(&self, name: &str) -> Result<Registry, UnknownName> {
        Ok(Registry::new(self, self.scope_of(Namespace::Registry, name)?))
    }

    /// Returns the default namespace of process groups, which every node has.
    pub fn groups(&self) -> Groups {
        Groups::new(self, Scope::named(DEFAULT))
    }

    /// Returns the namespace of process groups called `name`, which [`NodeBuilder::groups`]
    /// declares.
    ///
    /// # Errors
    ///
    /// Fails if no member declares that namespace, and it has no groups. Until the node is
    /// [ready](Node::wait_ready), it knows only its own declarations.
    pub fn groups_named(&self, name: &str) -> Result<Groups, UnknownName> {
        Ok(Groups::new(self, self.scope_of(Namespace::Groups, name)?))
    }

    /// Runs a `C` on this node without a supervisor. The process never restarts or moves, and its
    /// names are released when it ends. Default timeout: 5 s.
    pub fn spawn<C: Child>(&self, env: C::Env, args: C::Args) -> Spawn<C::Handle> {
        let code = encode(&args).map(Blob::from).map(|args| ProcessFnOnce {
            kind: kind_of::<C>(env),
            begin: Box::new(|local| run_child::<C>(local, args)),
        });
        Spawn::with_code(self, code.map_err(RequestError::from), |node, process| {
            node.handle::<C>(process)
        })
    }

    /// Returns a handle to the `P` at `address`, which calls from this node. A process of another
    /// kind refuses its calls.
    pub fn handle<P: Child>(&self, address: impl Into<Recipient>) -> P::Handle {
        Handle::new(Route::arrived(self.clone(), address.into().0, None), None).into()
    }

    /// Waits until `process` has ended, on any node. There is no timeout.
    ///
    /// The reason is [`EndReason::NodeDown`] if this node considers the node of the process down.
    /// After a network partition, the process can still run. The reason is also `NodeDown` if this
    /// node has stopped, because it then learns nothing of other nodes. If the process had ended
    /// before the call, the reason is [`EndReason::Unknown`](crate::inspect::EndReason::Unknown).
    ///
    /// ```no_run
    /// # async fn example(node: ordu::Node, worker: ordu::ProcessId) {
    /// use ordu::inspect::EndReason;
    ///
    /// let end = node.monitor(&worker).await;
    /// if end.reason == EndReason::NodeDown {
    ///     println!("{} must be replaced", end.process);
    /// }
    /// # }
    /// ```
    ///
    /// [`EndReason::NodeDown`]: crate::inspect::EndReason::NodeDown
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the monitoring, and does not affect the process. If the process
    /// ends before you call this method again, you get `Unknown` instead of the reason. So in a
    /// `select!` loop, create the future once, outside the loop.
    pub async fn monitor(&self, process: &ProcessId) -> ProcessEnd {
        ProcessEnd::wait(self, process).await
    }

    /// Waits until the node is ready: a member of the cluster, with a copy of the state that the
    /// other members had when it joined. Reads on a ready node include all names, children and
    /// metadata of this state. Default timeout: 90 s, which is longer than the wait for silent
    /// seeds, and the default of
    /// [`Config::min_members_wait`](crate::config::Config::min_members_wait).
    ///
    /// Operations wait automatically until the node is ready, up to their timeout. Reads of the
    /// local view do not wait. If the node finds no member, it creates a
    /// new cluster, and continues to dial its seeds ([`Node::is_alone`],
    /// [`NodeBuilder::may_create_cluster`](crate::NodeBuilder::may_create_cluster)).
    ///
    /// A node that has met a member creates no cluster. It waits for the state however long the
    /// copy takes, even if all members seem down ([`WaitError::Bootstrapping`]).
    ///
    /// With an embedded store, the node is ready only when the store
    /// answers, and counts the replica of this node. A restarted
    /// [voter](crate::NodeBuilder::voters) is ready only when it grants leases again, about 5 s
    /// after its start. So a rolling restart that waits here keeps the majority. Operations do not
    /// wait for that time.
    ///
    /// A node with entities is ready only while it can serve them. It must reach the store of its
    /// cluster, decode a sample of each kind, and be on the side of a network partition that keeps
    /// the shards. It also waits for up to 2 s until the shards that it creates have started.
    ///
    /// Fails if the node stops, for example because its secret or conflict rule differs from that
    /// of a peer. Fails with [`NotReady`](RequestError::NotReady) once a leaving node refuses
    /// requests.
    pub fn wait_ready(&self) -> Operation<Result<(), WaitError>> {
        let node = self.clone();
        Operation::new((), Duration::from_secs(90), |(), timeout| async move {
            let runtime = node.runtime();
            let deadline = node.runtime().now() + timeout;
            while let Phase::Ready { .. } = node.lifecycle().joined_by(deadline).await
                && let Some(reason) = node.readiness_delay()
            {
                if deadline <= runtime.now() {
                    return Err(WaitError::NotConverged { reason });
                }
                runtime.sleep_until(runtime.now() + Duration::from_millis(10)).await;
            }
            node.layer().warm_up(&node, deadline).await;
            match node.lifecycle().joined_by(deadline).await {
                Phase::Ready { .. } if node.open_calls().is_closed() => {
                    Err(RequestError::NotReady.into())
                }
                Phase::Ready { .. } => Ok(()),
                Phase::Stopped(reason) => Err(WaitError::Stopped { reason }),
                Phase::Joining => Err(match node.lifecycle().progress() {
                    Some(progress) => WaitError::Bootstrapping { timeout, progress },
                    None => WaitError::NotJoined { timeout },
                }),
            }
        })
    }

    /// Waits until the whole cluster has converged: every member that is not down reports twice in
    /// a row that it has the same state as the other members, and no work in progress. Default
    /// timeout: 30 s.
    pub fn wait_converged(&self) -> Operation<Result<(), WaitError>> {
        Operation::request(self, Command::Converged, MEMBER_TIMEOUT)
    }

    /// Waits until this node has received the write that `token` identifies, so that its reads
    /// include this write or a later change. Default timeout: 5 s.
    ///
    /// The wait also ends if the writer's node has stopped or was removed, because the write may
    /// then have been lost with it.
    ///
    /// Every write operation returns a token, for example
    /// [`Registry::register`](crate::Registry::register) and
    /// [`Handle::terminate`](crate::Handle::terminate).
    /// [`Handle::causal_token`](crate::Handle::causal_token) returns the token of a start. A token
    /// can be sent to another node and used there.
    pub fn wait_for(&self, token: &CausalToken) -> Operation<Result<(), WaitError>> {
        Operation::request(self, Command::CatchUp { token: token.clone() }, TIMEOUT)
    }

    /// Waits until this node sees more than half of the members up and ready. Default timeout: 5 s.
    /// If there is a [list of members](crate::admin::Admin::member_list), the majority is counted
    /// among the listed nodes, and clients never count as up. Without a list, the majority is
    /// counted among all workers and witnesses that the cluster remembers.
    ///
    /// The majority can be lost again at any moment. Without a list of members, a node that has not
    /// connected to a peer yet is a majority by itself.
    pub fn wait_majority(&self) -> Operation<Result<(), WaitError>> {
        Operation::request(self, Command::AwaitMajority, TIMEOUT)
    }

    /// Waits until the node has stopped, and returns the reason; `None` if it was aborted. There is
    /// no timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The node keeps the reason, so a later call returns it too.
    pub async fn wait_stopped(&self) -> Option<ExitReason> {
        self.lifecycle().stopped().await
    }

    /// Returns the methods for operators.
    pub fn admin(&self) -> Admin {
        Admin { node: self.clone() }
    }

    /// Reports what is wrong with the node, as far as the node itself can tell. Sends nothing to
    /// other nodes. Default timeout: 5 s, after which the report contains
    /// the code `unresponsive`.
    ///
    /// A problem is cleared automatically once its cause is gone. A rejected connection is cleared
    /// at most 30 s after the last attempt, and clocks are compared every 20 heartbeats.
    pub fn health(&self) -> Operation<Health> {
        let node = self.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            Health::check(&node, node.runtime().now() + timeout).await
        })
    }

    /// Returns the node's current statistics. This neither runs the state machine nor waits for it,
    /// so [`Stats::machine`] dates from the previous call. [`Node::fresh_stats`] waits for new
    /// values.
    ///
    /// Takes time proportional to the children of the cluster and the processes of this node. Like
    /// [`Supervisor::children`](crate::Supervisor::children), it delays the state machine while it
    /// reads the children.
    pub fn stats(&self) -> Stats {
        Stats::current(self)
    }

    /// Like [`Node::stats`], but first waits for a new reading of the state machine. Default
    /// timeout: 5 s, after which [`Stats::machine`] contains the last reading.
    pub fn fresh_stats(&self) -> Operation<Stats> {
        let node = self.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move { Stats::fresh(&node, timeout).await })
    }

    /// Passes the [metrics](Stats::metrics) of the node to the recorder of the crate `metrics`: at
    /// once, after each `interval` of at least 100 ms, and when the node has stopped. Needs the
    /// feature `metrics`. Each call starts a task, so call this method once.
    ///
    /// A histogram arrives as the series that Prometheus expects: `_bucket`, `_count` and `_sum`.
    /// They are gauges, because an exporter may append `_total` to the name of a counter.
    ///
    /// The facade cannot remove the series of a former peer or kind. If their names keep changing,
    /// configure the exporter to expire idle series, or its memory grows without a limit.
    #[cfg(feature = "metrics")]
    pub fn record_metrics(&self, interval: Duration) {
        let interval = interval.max(Duration::from_millis(100));
        self.runtime()
            .spawn(Box::pin(crate::api::stats::facade::record_every(self.clone(), interval)));
    }
}
