//! The mode of a supervisor, which says what its children do during a network partition.

use ordu_core::Mode;
use ordu_core::quorum::Quorum;

use crate::driver::watchdog::OnLeaseExpiry;

/// The settings of a supervisor.
///
/// With a quorum or leases, its children run only on the nodes that declare it, so a rolling deploy
/// can add or remove one. Nodes that declare it with different modes reject each other.
///
/// # Example
///
/// ```
/// use ordu::config::Quorum;
/// use ordu::{Node, SupervisorConfig};
///
/// let builder = Node::builder("a")
///     .voters(["a", "b", "c"])
///     .supervisor(SupervisorConfig::with_quorum("carts", Quorum::Uniform))
///     .supervisor(SupervisorConfig::exclusive("payments"));
/// # drop(builder);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use = "it has no effect before it is given to `NodeBuilder::supervisor`"]
pub struct SupervisorConfig {
    pub(super) name: String,
    pub(super) mode: Mode,
    pub(super) on_lease_expiry: OnLeaseExpiry,
}

/// Configures a supervisor in the default [mode](Mode::Eventual).
impl From<&str> for SupervisorConfig {
    fn from(name: &str) -> Self {
        let on_lease_expiry = OnLeaseExpiry::default();
        Self { name: name.to_owned(), mode: Mode::Eventual, on_lease_expiry }
    }
}

impl SupervisorConfig {
    /// Configures an exclusive supervisor called `name`, which runs each child only under a lease.
    /// A child never runs twice at the same time, even if the network is partitioned. On a side of
    /// the split without a majority of the [`voters`](crate::NodeBuilder::voters), no child of this
    /// supervisor runs. See [`Voters`](ordu_core::Voters) for the assumptions, and
    /// [`Context::fencing_token`](crate::Context::fencing_token) for how a child protects its
    /// writes.
    ///
    /// # Example
    ///
    /// ```
    /// use ordu::{Node, SupervisorConfig};
    ///
    /// # #[ordu::child]
    /// # async fn ledger() {}
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::builder("a").child::<ledger>(()).voters(["a", "b", "c"]);
    /// let node = node.supervisor(SupervisorConfig::exclusive("payments")).start().await?;
    /// node.supervisor_named("payments")?.ensure::<ledger>("main", ()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn exclusive(name: impl Into<String>) -> Self {
        let on_lease_expiry = OnLeaseExpiry::default();
        Self { name: name.into(), mode: Mode::Exclusive, on_lease_expiry }
    }

    /// Configures a supervisor called `name`, which runs children only on nodes with a `quorum`. A
    /// node that loses its quorum stops its children of this supervisor, and starts none until it
    /// has a quorum again.
    ///
    /// A child can still run twice if links are broken or lose frames in one direction. Only
    /// [`exclusive`](Self::exclusive) supervisors prevent duplicate children.
    ///
    /// # Example
    ///
    /// ```
    /// use ordu::config::Quorum;
    /// use ordu::error::StartChildError;
    /// use ordu::{Node, SupervisorConfig};
    ///
    /// # #[ordu::child]
    /// # async fn cart() {}
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let carts = SupervisorConfig::with_quorum("carts", Quorum::Uniform);
    /// let node = Node::builder("a").child::<cart>(()).supervisor(carts).start().await?;
    /// match node.supervisor_named("carts")?.start::<cart>(()).await {
    ///     Ok(child) => println!("{child:?} runs"),
    ///     Err(StartChildError::NoQuorum { up, of, .. }) => println!("{up} of {of} are up"),
    ///     Err(other) => return Err(other.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_quorum(name: impl Into<String>, quorum: Quorum) -> Self {
        let mode = Mode::Quorum(quorum);
        let on_lease_expiry = OnLeaseExpiry::default();
        Self { name: name.into(), mode, on_lease_expiry }
    }

    /// Sets what this node does if the lease of a child expires while its process runs. By default,
    /// the node drops the process after the current poll. This setting can differ between nodes.
    ///
    /// The default setting is sufficient if all polls of the process are short. A poll that blocks
    /// for longer than a lease, for example in a call to a disk, continues while another node
    /// already runs the child. [`OnLeaseExpiry::Abort`] aborts the program if a lease expires
    /// during a poll. `Abort` has no effect in a simulation, because it needs a thread that watches
    /// the clock.
    pub fn on_lease_expiry(mut self, on_lease_expiry: OnLeaseExpiry) -> Self {
        self.on_lease_expiry = on_lease_expiry;
        self
    }
}
