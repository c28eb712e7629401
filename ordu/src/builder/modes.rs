//! Registries, the modes of supervisors, and the voters that grant leases.

use std::sync::Arc;

use ordu_core::quorum::Quorum;
use ordu_core::{ConfigError, Mode, Name, Scope, Voters, VotersError};

use crate::builder::{NodeBuilder, StartNodeError};
use crate::driver::voter_store::VoterStorage;
use crate::driver::watchdog::OnLeaseExpiry;

impl NodeBuilder {
    /// Declares a registry in addition to `default`.
    ///
    /// A node replicates undeclared registries for its peers, but rejects operations on them, to
    /// detect misspelt names.
    pub fn registry(mut self, name: &str) -> Self {
        self.valid(format!("registry name {name:?}"), Name::new(name));
        self.domains.registries.declare(name);
        self
    }

    /// Sets what happens to the children of a supervisor when the network splits. By default, each
    /// side of the split runs all children. A later configuration of the same supervisor replaces
    /// the earlier one.
    pub fn supervisor(mut self, supervisor: SupervisorConfig) -> Self {
        let SupervisorConfig { name, mode, on_lease_expiry } = supervisor;
        let scope = Scope::named(&name);
        self.domains.supervisors.declare(&name);
        self.valid(format!("supervisor name {name:?}"), Name::new(name.as_str()));
        self.config.modes.insert(scope, mode);
        self.config.supervisor_names.insert(scope, name.clone());
        if on_lease_expiry == OnLeaseExpiry::Stop {
            self.watched.remove(&scope);
        } else if mode.is_exclusive() {
            self.watched.insert(scope);
        } else {
            self.error.get_or_insert(StartNodeError::NotExclusive { supervisor: name });
        }
        self
    }

    /// Sets the voters, the nodes that grant leases. [Exclusive](SupervisorConfig::exclusive)
    /// supervisors need leases. Use 3 or 5 members that are unlikely to fail together. Nodes with
    /// different voters reject each other, and report the mismatch in an [`Event`](crate::Event).
    ///
    /// By default, a lease lasts 5 s, and is safe if clocks run up to 1 % too fast or too slow.
    /// Pass [`Voters`] instead of names to change these values.
    /// [`SupervisorConfig::exclusive`] has an example.
    pub fn voters(mut self, voters: impl TryInto<Voters, Error: Into<VotersError>>) -> Self {
        let voters = voters.try_into().map_err(Into::<VotersError>::into);
        self.config.voters = self.valid("voters", voters);
        self
    }

    /// Sets the store for the decisions that this node makes as a voter. A voter needs a store to
    /// take part in changes of the voters ([`Admin::add_voter`](crate::admin::Admin::add_voter)),
    /// so configure a store on every node that is a voter or can become one. If the store contains
    /// a later voter set than the configuration, the node uses the stored set.
    ///
    /// A voter without a store can still grant leases.
    pub fn voter_storage(mut self, store: impl VoterStorage) -> Self {
        self.voter_store = Some(Arc::new(store));
        self
    }

    /// Checks the settings of the state machine, which knows a supervisor only by a hash.
    pub(super) fn check_config(&self) -> Result<(), StartNodeError> {
        let Err(source) = self.config.check() else { return Ok(()) };
        let mut declared = self.domains.supervisors.iter();
        if let ConfigError::NoVoters { supervisor } = &source
            && let Some((name, _)) = declared.find(|(_, scope)| scope == supervisor)
        {
            return Err(StartNodeError::NoVoters { supervisor: name.to_owned() });
        }
        Err(StartNodeError::Config { source })
    }
}

/// The settings of a supervisor. Its children run only on the nodes that declare it, so a rolling
/// deploy can add or remove one. Nodes that declare it with different modes reject each other.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use = "it has no effect before it is given to `NodeBuilder::supervisor`"]
pub struct SupervisorConfig {
    name: String,
    mode: Mode,
    on_lease_expiry: OnLeaseExpiry,
}

impl SupervisorConfig {
    /// Configures an exclusive supervisor called `name`, which runs each child only under a lease.
    /// A child never runs twice at the same time, even if the network splits. On a side of the
    /// split without a majority of the [`voters`](NodeBuilder::voters), no child of this supervisor
    /// runs. See [`Voters`] for the assumptions, and
    /// [`Context::fencing_token`](crate::Context::fencing_token) for how a child protects its
    /// writes.
    ///
    /// # Example
    ///
    /// ```
    /// use ordu::{Node, SupervisorConfig};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::builder("a").voters(["a", "b", "c"]);
    /// let node = node.supervisor(SupervisorConfig::exclusive("payments")).start().await?;
    /// node.supervisor("payments").ensure_fn("main", "ledger", ()).await?;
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
    /// use ordu::{Node, StartChildError, SupervisorConfig};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let carts = SupervisorConfig::with_quorum("carts", Quorum::Uniform);
    /// let node = Node::builder("a").supervisor(carts).start().await?;
    /// match node.supervisor("carts").start_fn("cart", ()).await {
    ///     Ok(cart) => println!("{cart:?} runs"),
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
