//! Cluster administration: joins, drains, evictions, voters, rollouts and credentials.

pub(crate) mod drain;
pub(crate) mod history;
pub(crate) mod survey;
pub(crate) mod tools;

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::placement::{Cordon, CordonView};
use ordu_core::{
    Address, CausalToken, ChangeVotersError, Command, Credentials, EvictError, Input, JoinError,
    LinkView, MemberStatus, Name, NameError, NodeId, Replicas, RequestError, VoterChange, VoterSet,
    WriteError,
};

use crate::api::admin::drain::DrainError;
use crate::api::credentials::{SetCredentialsError, replace_credentials};
use crate::call::own_end;
use crate::engine::mail::Mail;
use crate::node::Node;
use crate::node::operation::{MEMBER_TIMEOUT, Operation, QueryError, TIMEOUT, Write, operation};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The methods for operators and their tools, from [`Node::admin`].
///
/// Any member can evict, cordon or restrict other members. These changes reach all members, also
/// those that return later, and outlive the node that made them.
///
/// # Example
///
/// ```
/// use ordu::{Node, NodeId};
///
/// async fn maintain(node: &Node, member: &NodeId) -> Result<(), Box<dyn std::error::Error>> {
///     let admin = node.admin();
///     admin.drain(member).await?;
///     // The member now runs no children, so you can work on its machine.
///     admin.uncordon(member).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) node: Node,
}

impl Admin {
    /// Joins this node and the running `nodes` into one cluster. Default timeout: 30 s.
    ///
    /// Give each node's name and an address at which this node can reach it. An entry for this node
    /// itself is ignored. `Ok` means that all these nodes are ready, and have each other as
    /// members. That takes a few heartbeats. It is safe to retry.
    ///
    /// Each node brings its whole cluster along. The clusters merge like the sides of a network
    /// partition, so the [conflict rule](crate::NodeBuilder::conflict_rule) resolves duplicates,
    /// and [`Node::wait_converged`] waits for that. Stores of entities do not merge. The addresses
    /// do not become [seeds](crate::NodeBuilder::seeds), which a node needs after a restart.
    ///
    /// # Errors
    ///
    /// [`JoinError::Incomplete`] names each node that has not joined, with the cause. This node
    /// then stops dialling it, but a connection that is already opening can still merge the two.
    ///
    /// A node does not join if its [member list](Self::set_members) omits this node, or the
    /// reverse. Otherwise the latest list applies to the merged cluster, and **all other members
    /// that it omits leave**.
    pub fn join(
        &self,
        nodes: impl IntoIterator<Item = (NodeId, Address)>,
    ) -> Operation<Result<(), JoinError>> {
        let nodes = nodes.into_iter().collect();
        Operation::request(&self.node, Command::Join { nodes }, MEMBER_TIMEOUT)
    }

    /// Evicts `node` from the cluster. The node hands over its children and leaves. Default
    /// timeout: 30 s.
    ///
    /// If the evicted member is down, the cluster forgets it, as if it had left. An evicted node
    /// stops with [`ExitReason::Evicted`](crate::inspect::ExitReason::Evicted) once it hears of the
    /// eviction. The node can join again after a restart, unless the list of members excludes it
    /// ([`Admin::set_members`]). A node can evict itself. The last live member cannot be evicted.
    ///
    /// A node that cannot open a session, for example with outdated credentials, never hears of its
    /// eviction. It keeps running as the other side of a network partition, so stop its process.
    ///
    /// Stop the process of an unreachable node before you evict it. Otherwise it keeps running its
    /// children, while the cluster starts them again.
    ///
    /// The operation completes when this node knows that the member has left. It returns an error
    /// if the member reports a lost state. A member that is down, goes down or is evicted at once
    /// hands over nothing, as in a crash, and that is not reported as an error. A method of a
    /// process on `node` does not wait, because the member has to wait for that method.
    pub fn evict(&self, node: &NodeId) -> Evict {
        let this = self.node.clone();
        let node = node.clone();
        Evict::new(false, MEMBER_TIMEOUT, |at_once, timeout| async move {
            let is_own_end = own_end::is_waiting_on(&this, &node);
            let timeout = if is_own_end { Duration::ZERO } else { timeout };
            match this.requests().send(Command::Evict { node, at_once }, timeout).await {
                Err(EvictError::TimedOut { .. }) if is_own_end => Ok(()),
                result => result,
            }
        })
    }

    /// Restricts the membership to `nodes`. Default timeout: 5 s.
    ///
    /// Members that are not on the list leave the cluster, and stop with
    /// [`ExitReason::NotListed`](crate::inspect::ExitReason::NotListed). Nodes that are not on the
    /// list also stop when they try to join. If two lists are set concurrently, the later one
    /// applies.
    ///
    /// Stop the process of an unreachable member before you take it off the list, for the reason
    /// that [`evict`](Self::evict) gives.
    ///
    /// When the operation completes, the list applies on this node. Other members receive the list
    /// after a network delay, and can [wait](Node::wait_for) for it with the returned causal token.
    ///
    /// # Errors
    ///
    /// Fails with [`WriteError::UnknownMembers`] if a listed node is not a member, because a list
    /// [joins](Self::join) no nodes. Fails with [`WriteError::NoMembers`] if no live member would
    /// remain.
    pub fn set_members(&self, nodes: impl IntoIterator<Item = NodeId>) -> Write {
        self.replace_member_list(Some(nodes.into_iter().collect()), false)
    }

    /// Like [`set_members`](Self::set_members), but the list can name nodes that join later.
    ///
    /// Check the spelling: a misspelt name is taken for a node that will join later, so the member
    /// that you meant is made to leave.
    pub fn set_members_in_advance(&self, nodes: impl IntoIterator<Item = NodeId>) -> Write {
        self.replace_member_list(Some(nodes.into_iter().collect()), true)
    }

    /// Removes the restriction of [`Admin::set_members`]: any node with access to the cluster can
    /// be a member. Default timeout: 5 s.
    pub fn open_membership(&self) -> Write {
        self.replace_member_list(None, false)
    }

    fn replace_member_list(&self, members: Option<BTreeSet<NodeId>>, in_advance: bool) -> Write {
        let node = self.node.clone();
        Write::new(Replicas::One, TIMEOUT, move |replicas, timeout| async move {
            node.requests()
                .send(Command::SetMembers { members, in_advance, replicas }, timeout)
                .await
        })
    }

    /// Returns the nodes that may be members, as far as this node knows; `None` if there is no
    /// restriction.
    pub fn member_list(&self) -> Option<BTreeSet<NodeId>> {
        self.node.view().read().member_list.clone()
    }

    /// Makes the member `node` a voter, and returns the new voter set. Succeeds if the node already
    /// is a voter. Default timeout: 30 s.
    ///
    /// A majority of the old voters and a majority of the new voters must store the change
    /// ([`NodeBuilder::voter_storage`](crate::NodeBuilder::voter_storage)). A change of the voters
    /// ends no lease. The next change must wait until all leases of the previous voters have
    /// expired, which takes about 5 s by default.
    ///
    /// To replace a failed voter, first add another node, then remove the failed voter. If the
    /// added node fails before the change is complete, start a node with the same name, because an
    /// accepted change must be completed before the next change.
    ///
    /// Nodes learn the current voters from each other, so do not change
    /// [`voters`](crate::NodeBuilder::voters) in the configuration. If you do change the
    /// configuration, configure the current voters together with their epoch
    /// ([`Voters::epoch`](crate::config::Voters::epoch)).
    pub fn add_voter(&self, node: &NodeId) -> Operation<Result<VoterSet, ChangeVotersError>> {
        let change = VoterChange::Add(node.clone());
        Operation::request(&self.node, Command::ChangeVoters { change }, MEMBER_TIMEOUT)
    }

    /// Removes `node` from the voters, even if it is down. See [`add_voter`](Self::add_voter).
    ///
    /// Succeeds without a change if the node is a member but not a voter, and fails if it is
    /// neither.
    pub fn remove_voter(&self, node: &NodeId) -> Operation<Result<VoterSet, ChangeVotersError>> {
        let change = VoterChange::Remove(node.clone());
        Operation::request(&self.node, Command::ChangeVoters { change }, MEMBER_TIMEOUT)
    }

    /// Reports the direct links between all members, as known to this node. For each ordered pair
    /// of members, the report contains whether the first member receives messages from the second
    /// member, and the age of this information.
    ///
    /// Members relay heartbeats, so a broken link does not make a member appear down while another
    /// path exists. Use this report to find broken links. Above 11 members, the report of a
    /// working link can be minutes old, or missing.
    ///
    /// # Example
    ///
    /// ```
    /// # async fn example(node: &ordu::Node) {
    /// if let Ok(links) = node.admin().links().await {
    ///     for link in links.iter().filter(|link| link.broken) {
    ///         println!("{link}"); // b receives nothing from c: silent for 12.3s
    ///     }
    /// }
    /// # }
    /// ```
    #[doc(hidden)]
    pub fn links(&self) -> Operation<Result<Vec<LinkView>, QueryError>> {
        Operation::query(&self.node, ordu_core::Node::links)
    }

    /// Tells all members that they reach this node at `address` from now on, such as
    /// `10.0.0.9:4101`. Call it when the IP address of a running node has changed. A node that
    /// [advertises](crate::NodeBuilder::advertise) a host name does not need this.
    ///
    /// The node must already listen there, usually because it listens on all interfaces. Its
    /// processes keep running. The new address spreads as soon as the node has a session with one
    /// member. A node that has begun to leave tells no member.
    ///
    /// # Cancel safety
    ///
    /// This method waits only if the node is so busy that its queue is full. If you drop the future
    /// then, the members may not learn the new address, so call it again.
    pub async fn advertise(&self, address: Address) {
        self.node.tcp().inspect(|tcp| tcp.advertise(address.clone()));
        self.node.set_local_addr(address.clone());
        self.node.engine().send(Mail::Input(Input::Address(address))).await;
    }

    /// Replaces the secrets or the certificate of the node. New sessions use the new credentials.
    /// Open sessions continue until [`Admin::end_outdated_sessions`], so no call fails.
    ///
    /// A rotation has three steps, and all nodes must finish each step before the next one: accept
    /// the new credentials too, then use them, then remove the old ones.
    ///
    /// You can also switch a running cluster from a secret to certificates. A node that has
    /// switched cannot open a session with one that has not, so switch all nodes at the same time.
    ///
    /// # Errors
    ///
    /// Fails if a certificate does not contain the name of the node, or if the node does not run
    /// the default transport. The old credentials then stay.
    pub fn set_credentials(
        &self,
        credentials: impl Into<Credentials>,
    ) -> Result<(), SetCredentialsError> {
        replace_credentials(&self.node, credentials.into())
    }

    /// Ends each session that the current credentials would not admit, and returns the peers of
    /// these sessions. Call it on all nodes after a rotation if a secret or a key has leaked.
    ///
    /// A session is outdated if its secret or the authority of the peer was removed, or if the
    /// certificate that the peer has shown has expired. Peers with valid credentials connect again
    /// at once, but calls in flight can fail. The method has no effect on a custom transport.
    ///
    /// A renewal under the same authority ends no session, and a leaked key stays valid until its
    /// certificate expires. To withdraw a key, replace the authority.
    pub fn end_outdated_sessions(&self) -> BTreeSet<NodeId> {
        self.node.tcp().map(|tcp| tcp.end_outdated_sessions()).unwrap_or_default()
    }

    /// Runs `percent` percent of the children of `kind` on the members with its highest
    /// [version](crate::Actor::VERSION), and the others on the remaining members. Default
    /// timeout: 5 s.
    ///
    /// The children move with their states. A higher percentage only adds children, and 0 moves all
    /// children back. While no member has the chosen version, a child runs with another one. With
    /// `None`, the version does not affect placement, which is the default.
    pub fn set_rollout(
        &self,
        kind: impl TryInto<Name, Error: Into<NameError>>,
        percent: impl Into<Option<u8>>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        let node = self.node.clone();
        let kind = Name::new(kind);
        let percent = percent.into();
        Operation::new((), TIMEOUT, move |(), timeout| async move {
            let kind = kind.map_err(RequestError::from)?;
            node.requests().send(Command::SetRollout { kind, percent }, timeout).await
        })
    }

    /// Stops placing new children on the member `node`. Its existing children keep running, and
    /// rebalancing can still move them away. Default timeout: 5 s.
    ///
    /// The cordon lasts until [`Admin::uncordon`], even if the member restarts. It also applies to
    /// failovers, so a child does not run while all members that could run it are cordoned.
    ///
    /// Right after a cordon is set or removed, a new child that it affects takes up to a second
    /// longer to start, so that two nodes don't both start it.
    pub fn cordon(&self, node: &NodeId) -> Operation<Result<CausalToken, WriteError>> {
        self.set_cordon(node, Some(Cordon::Closed))
    }

    /// Removes the cordon of `node`, and cancels its drain. Rebalancing moves children back later.
    /// Default timeout: 5 s. Fails if `node` is not a member and has no cordon.
    pub fn uncordon(&self, node: &NodeId) -> Operation<Result<CausalToken, WriteError>> {
        self.set_cordon(node, None)
    }

    fn set_cordon(
        &self,
        node: &NodeId,
        cordon: Option<Cordon>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        Operation::request(&self.node, Command::SetCordon { node: node.clone(), cordon }, TIMEOUT)
    }

    /// [Cordons](Admin::cordon) the member `node`, and moves all its children to other members,
    /// with their states. Completes when the member runs no children. Default timeout: 5 min.
    ///
    /// Up to [`max_concurrent_moves`](crate::config::Config::max_concurrent_moves) children move at
    /// a time, even while rebalancing is off or paused.
    /// The command `ordu plan --without` shows the moves in advance, [`Admin::cordons`]
    /// shows the progress, and [`Admin::uncordon`] cancels the drain.
    ///
    /// Returns an error if the member loses a state, or stops before it is empty. A method of a
    /// process on `node` only begins the drain, because the drain has to wait for that method.
    ///
    /// # Cancel safety
    ///
    /// Once the member is cordoned, dropping the future only ends the wait, and the children keep
    /// moving. Call this method again to wait for the rest of the drain.
    pub fn drain(&self, node: &NodeId) -> Operation<Result<(), DrainError>> {
        let this = self.clone();
        let node = node.clone();
        Operation::new((), DRAIN_TIMEOUT, |(), timeout| async move {
            let runtime = this.node.runtime();
            let deadline = runtime.now() + timeout;
            let incarnation_if_up = || {
                let view = this.node.view().read();
                let member = view.members.get(&node)?;
                (member.status != MemberStatus::Down).then_some(member.incarnation)
            };
            let first = incarnation_if_up();
            this.set_cordon(&node, Some(Cordon::Drained)).timeout(timeout).await?;
            if own_end::is_waiting_on(&this.node, &node) {
                return Ok(());
            }
            loop {
                // A child that another node has just placed on the member needs time to show up.
                runtime.sleep_until(deadline.min(runtime.now() + DRAIN_POLL_INTERVAL)).await;
                let cordons = this.node.requests().inspect(ordu_core::Node::cordons).await;
                let mut cordons =
                    cordons.ok_or(WriteError::from(RequestError::Interrupted))?.into_iter();
                let drain =
                    cordons.find(|view| view.node == node && view.cordon == Cordon::Drained);
                let CordonView { children: remaining, lost_states, .. } =
                    drain.ok_or(DrainError::Cancelled)?;
                if remaining == 0 && 0 < lost_states {
                    return Err(DrainError::StateLost { children: lost_states });
                } else if first.is_some() && first != incarnation_if_up() {
                    return Err(DrainError::MemberStopped);
                } else if remaining == 0 {
                    return Ok(());
                } else if deadline <= runtime.now() {
                    return Err(DrainError::TimedOut { remaining });
                }
            }
        })
    }

    /// Returns the cordoned and drained nodes, each with the number of its children. Takes time
    /// proportional to the number of all children.
    pub fn cordons(&self) -> Operation<Result<Vec<CordonView>, QueryError>> {
        Operation::query(&self.node, ordu_core::Node::cordons)
    }
}

operation! {
    /// Removes a member from the cluster, from [`Admin::evict`].
    ///
    /// # Cancel safety
    ///
    /// Once the eviction has begun, dropping the future does not cancel it, but you do not learn
    /// whether the member has lost a state. An eviction that still waits for this node to become
    /// ready has not begun.
    pub struct Evict { settings: bool } -> Result<(), EvictError>
}

impl Evict {
    /// Evicts the member without waiting for it to hand over its children. The cluster ignores all
    /// further messages of the member, and starts its children on other nodes.
    ///
    /// The member stops when it receives the eviction. Until the member has stopped, its children
    /// may run twice.
    pub fn at_once(mut self) -> Self {
        self.settings = true;
        self
    }
}
