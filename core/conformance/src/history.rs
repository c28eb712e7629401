//! What the test application observes. The simulator reads it too; it is not a stable API.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::wire::encode;
use ordu_core::{Blob, ChildId, ChildSpec, Event, Name, NodeId, Scope, Target, VoterRecord};
use serde::{Deserialize, Serialize};

/// The only kind of process.
pub const KIND: &str = "test";

/// The supervisor with leases. The names of its children begin with its own.
pub const EXCLUSIVE: &str = "exclusive";

/// Returns the supervisor and the id of a child.
pub fn key(child: &str) -> (Scope, ChildId) {
    let scope = Scope::named(if child.starts_with(EXCLUSIVE) { EXCLUSIVE } else { "default" });
    (scope, ChildId::of_name(&Name::new(child).expect("the name is valid")))
}

/// Returns a child as the receiver of a message.
pub fn target(child: &str) -> Target {
    let (scope, id) = key(child);
    Target::Child(scope, id)
}

/// The state of a process: the numbers that it was told to add. A merge is their union.
pub type State = BTreeSet<u64>;

/// Returns the specification of the child `name`, which stays on its node, and always restarts.
pub fn spec(name: &str) -> ChildSpec {
    ChildSpec {
        name: Some(Name::new(name).expect("the name is valid")),
        grace: Duration::from_secs(2),
        pinned: true,
        ..ChildSpec::new(KIND, name)
    }
}

/// A message to a process, which replies with the same bytes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Adds a number to the state.
    Add(u64),
    /// Changes nothing.
    Echo(Blob),
    /// Blocks the process.
    Block(Duration),
    /// Makes the process fail.
    Fail,
}

impl Message {
    /// Returns the payload of the message.
    pub fn encode(&self) -> Blob {
        encode(self).into()
    }
}

/// One process, from its start to its end.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Run {
    /// A number that grows with each start in the cluster.
    pub id: u64,
    /// The node of the process.
    pub node: NodeId,
    /// The name of its child.
    pub child: String,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} (#{})", self.child, self.node, self.id)
    }
}

/// Something that a shell has done with the application.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Fact {
    /// A process has started from this state.
    Started(Run, State),
    /// A process has handled a message, with this time left on its lease.
    Handled(Run, Message, Option<Duration>),
    /// A process has learned that it may have missed publications.
    Gap(Run),
    /// A process has merged this state.
    Merged(Run, State),
    /// A process has stopped, and left this state.
    Stopped(Run, State),
    /// A process was dropped.
    Ended(Run),
    /// A node has stored a record.
    Persisted(NodeId, VoterRecord),
    /// A node has reported an event.
    Event(NodeId, Box<Event>),
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(run, state) => write!(f, "{run} starts with {} numbers", state.len()),
            Self::Handled(run, message, _) => write!(f, "{run} handles {message:?}"),
            Self::Gap(run) => write!(f, "{run} learns of a gap"),
            Self::Merged(run, state) => write!(f, "{run} merges {} numbers", state.len()),
            Self::Stopped(run, state) => write!(f, "{run} stops with {} numbers", state.len()),
            Self::Ended(run) => write!(f, "{run} has ended"),
            Self::Persisted(node, record) => write!(f, "{node} stores {}", record.voter_set),
            Self::Event(node, event) => write!(f, "{node} reports {:.120}", format!("{event:?}")),
        }
    }
}

/// The facts of all nodes of a cluster, in their true order. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<Vec<Fact>>>);

impl History {
    /// Locks the facts.
    pub fn facts(&self) -> MutexGuard<'_, Vec<Fact>> {
        self.0.lock().expect("no panic while the history is locked")
    }

    /// Returns the processes that run `child` now, oldest first.
    pub(crate) fn runs(&self, child: &str) -> Vec<Run> {
        let mut runs = Vec::new();
        for fact in &*self.facts() {
            if let Fact::Started(run, _) = fact {
                runs.extend((run.child == child).then(|| run.clone()));
            } else if let Fact::Ended(ended) = fact {
                runs.retain(|run| run != ended);
            }
        }
        runs
    }

    /// Returns the numbers that a process has been given in any way.
    pub(crate) fn state(&self, process: &Run) -> State {
        let mut numbers = State::new();
        for fact in &*self.facts() {
            if let Fact::Started(run, state) | Fact::Merged(run, state) = fact {
                numbers.extend(state.iter().filter(|_| run == process));
            } else if let Fact::Handled(run, Message::Add(number), _) = fact {
                numbers.extend((run == process).then_some(number));
            }
        }
        numbers
    }

    pub(crate) fn has(&self, is_wanted: impl Fn(&Fact) -> bool) -> bool {
        self.facts().iter().any(is_wanted)
    }

    pub(crate) fn has_event(&self, node: &str, is_wanted: impl Fn(&Event) -> bool) -> bool {
        self.has(|fact| {
            let Fact::Event(source, event) = fact else { return false };
            source.as_str() == node && is_wanted(event)
        })
    }
}
