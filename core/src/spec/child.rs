//! The specification of a child, and how a child can end.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::resolution::Precedence;
use crate::spec::placement::Placement;
use crate::spec::requirement::Requirement;
use crate::types::{Blob, ChildId, Name};

/// The specification of a child. Any node that has registered an implementation of the process kind
/// `kind` can run the child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ChildSpec {
    /// The name under which nodes register the code that the child runs.
    pub kind: String,
    /// The encoded arguments for the start function of the process.
    pub args: Blob,
    /// The restart policy of the child.
    pub restart: Restart,
    /// How long the process may take to stop before it is stopped by force. A planned move
    /// first waits for the current work of the process, however long that takes.
    pub grace: Duration,
    /// The name of the child in its supervisor, from which its [id](ChildId::of_name) follows. The
    /// name is in no registry.
    pub name: Option<Name>,
    /// The key that determines the child's position on the consistent-hash ring. The default is the
    /// child's id.
    pub placement_key: Option<Blob>,
    /// The requirements that a member must meet to run the child.
    pub needs: Vec<Requirement>,
    /// The strategy that chooses the member that runs the child.
    pub placement: Placement,
    /// Whether the child stays on its node when the cluster rebalances children; see
    /// [`Rebalance`](crate::placement::Rebalance).
    pub pinned: bool,
    /// How often the child may fail on a node before that node stops restarting it. With the
    /// default, `None`, the child is retried forever with a capped backoff.
    pub budget: Option<Budget>,
    /// The parent of this child, which is another child of the same supervisor. If the parent ends
    /// permanently, this child ends too. Restarts and moves of the parent do not end the child.
    pub parent: Option<ChildId>,
    /// Whether the parent fails when this child is quarantined (kept stopped after too many
    /// failures). Restarting the parent ends the quarantine. This needs a `budget`.
    pub escalates: bool,
    /// Bytes that a custom conflict rule can compare to choose between two processes. The bytes
    /// never change after the child is started.
    pub precedence: Precedence,
}

impl ChildSpec {
    /// Returns the specification of a permanent child with default settings: no name, no placement
    /// requirements, and 5 s to stop (`grace`).
    pub fn new(kind: impl Into<String>, args: impl Into<Blob>) -> Self {
        Self {
            kind: kind.into(),
            args: args.into(),
            restart: Restart::default(),
            grace: Duration::from_secs(5),
            name: None,
            placement_key: None,
            needs: Vec::new(),
            placement: Placement::default(),
            pinned: false,
            budget: None,
            parent: None,
            escalates: false,
            precedence: Precedence::default(),
        }
    }

    /// Returns this specification with the arguments and the settings of `other`. The kind, the
    /// name, the parent and the precedence of a child never change.
    pub(crate) fn revised_by(&self, other: Self) -> Self {
        let Self { kind, name, parent, precedence, .. } = self;
        let (kind, name, precedence) = (kind.clone(), name.clone(), precedence.clone());
        Self { kind, name, parent: *parent, precedence, ..other }
    }

    /// Returns whether both have the same settings. The arguments and what identifies the child or
    /// its rank do not count.
    pub(crate) fn has_settings_of(&self, other: &Self) -> bool {
        let Self { restart, grace, placement_key, needs, placement, pinned, .. } = self;
        (restart, grace, pinned) == (&other.restart, &other.grace, &other.pinned)
            && (placement_key, needs) == (&other.placement_key, &other.needs)
            && (placement, self.parent) == (&other.placement, other.parent)
            && (self.budget, self.escalates) == (other.budget, other.escalates)
    }
}

/// The restart budget: how often a child may fail. A child has none by default, because a
/// quarantine outlasts its cause, such as the outage of a database.
///
/// If a child exceeds its budget on a node, the node stops restarting the child, and another node
/// runs it. The child is quarantined once it has exceeded its budget on [`nodes`](Self::nodes)
/// different nodes, or on all nodes that could run it. A quarantined child stays stopped until an
/// operator releases it ([`Command::Release`](crate::Command::Release)), or until one of these
/// nodes stops.
///
/// A move causes no quarantine while its source keeps the state and can run the child. The child
/// then tries further nodes, and returns to the source at the latest.
///
/// A node counts only while the incarnation on which the child failed is up. So a rolling restart,
/// such as the rollback of a bad release, tries each quarantined child again.
///
/// Failed starts and failed runs count as failures. For a permanent child, a normal exit is a
/// failure too.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct Budget {
    /// Maximum number of failures on one node in a period of length [`within`](Self::within).
    /// Default: 5.
    pub failures: u16,
    /// How long a failure counts towards the budget. Default: 30 s.
    pub within: Duration,
    /// The child is quarantined once it has exceeded its budget on this many nodes. Default: 3. A
    /// value of 0 is treated as 1.
    pub nodes: u16,
}

impl Default for Budget {
    fn default() -> Self {
        Self { failures: 5, within: Duration::from_secs(30), nodes: 3 }
    }
}

/// The restart policy, which decides whether a child is restarted after its process has ended.
///
/// If the node of a child goes down, another node starts the child, unless the child is temporary.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub enum Restart {
    /// The child is always restarted.
    #[default]
    Permanent,
    /// The child is restarted only after a failure.
    Transient,
    /// The child is never restarted, and rebalancing leaves it alone. If it must leave its node, it
    /// continues elsewhere only from its state, and otherwise ends.
    Temporary,
}

impl Restart {
    /// Returns whether a run with this `outcome` ends its child.
    pub(crate) fn is_final(self, outcome: &ChildOutcome) -> bool {
        match self {
            Self::Permanent => *outcome == ChildOutcome::Ignored,
            Self::Transient => !outcome.is_failure(),
            Self::Temporary => true,
        }
    }
}

/// Why a child has ended permanently.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ChildOutcome {
    /// The child was terminated on request.
    Terminated,
    /// The process exited normally, and the restart policy allows no restart.
    Finished,
    /// The process failed, and the restart policy allows no restart.
    Failed {
        /// The failure, as text for people.
        reason: String,
    },
    /// The first start of the child failed.
    StartFailed {
        /// The failure, as text for people.
        reason: String,
    },
    /// The start function declined to start a process.
    Ignored,
    /// Another node has created a child of another kind under the same name at the same time, and
    /// the conflict rule has chosen that child.
    Superseded,
    /// The parent of the child has ended.
    ParentEnded {
        /// The parent that the child's specification names.
        parent: ChildId,
    },
}

impl ChildOutcome {
    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::StartFailed { .. } | Self::Failed { .. })
    }

    /// Returns whether this outcome ends all processes of the child. The other outcomes tell of the
    /// end of one process, which a duplicate of the child outlives.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::Terminated | Self::Superseded)
    }
}
