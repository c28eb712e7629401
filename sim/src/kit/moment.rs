//! The state that an expectation checks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ordu::internal::unpack_state;
use ordu::{Actor, Child, Node};
use ordu_core::{Blob, ChildId, Name, Scope, Time};

use crate::base::host::Host;
use crate::kit::client::SharedValues;
use crate::kit::fake::{Gateway, Service};
use crate::kit::history::ChildRecord;
use crate::kit::store::Committed;
use crate::kit::witness::Witness;
use crate::plan::interpreter::Status;
use crate::shell::BareCluster;

/// A check of one moment after another, which can remember the earlier ones.
pub(super) type MomentCheck = Box<dyn FnMut(&Moment<'_>) -> Result<(), String>>;

/// One moment of a run: the processes that really run, and what the store really holds.
///
/// The methods that return a `P` decode a copy of its state. They panic if `P` cannot do so, which
/// fails the expectation.
pub struct Moment<'a> {
    pub(super) cluster: &'a BareCluster,
    /// The machines that are cut off for good.
    pub(super) isolated: &'a [Host],
    pub(super) witness: &'a Witness,
    pub(super) store: &'a Committed,
    pub(super) values: &'a SharedValues,
    /// The node to which the handles in a decoded state belong.
    pub(super) reader: &'a Node,
}

/// A process of a child, from [`Moment::children`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ChildProcess<P> {
    /// The name of the child, if it has one.
    pub name: Option<String>,
    /// The machine on which it runs.
    pub host: Host,
    /// A copy of its state.
    pub state: P,
}

impl Moment<'_> {
    /// Returns the time since the clients and the faults have begun.
    pub fn now(&self) -> Time {
        self.witness.now()
    }

    /// Returns the running nodes, including frozen ones. Omits nodes that a
    /// [stress](crate::Simulation::stress) run has permanently isolated.
    pub fn nodes(&self) -> BTreeMap<Host, Node> {
        let hosts = self.cluster.up().into_iter().filter(|host| !self.isolated.contains(host));
        hosts.filter_map(|host| Some((host, self.cluster.started(host)?))).collect()
    }

    /// Returns a copy of the state of the [fake](crate::Testbed::fake) `T`.
    pub fn fake<T: Service>(&self) -> T {
        self.values.fake_state()
    }

    /// Returns the machine of each process that runs the child `name`, including frozen machines.
    pub fn running(&self, name: &str) -> Vec<Host> {
        self.live(|process| is_named(process, name).then_some(process.host))
    }

    /// Returns the state of the child `name` after its last message.
    ///
    /// # Errors
    ///
    /// Fails unless exactly one process with a state runs the child. During a partition, use
    /// [`children`](Self::children).
    pub fn child<P: Child>(&self, name: &str) -> Result<P, String> {
        match &self.live(|process| process.state.clone().filter(|_| is_named(process, name)))[..] {
            [state] => Ok(self.decode(state)),
            states => {
                Err(format!("expected one process with state for {name:?}, found {}", states.len()))
            }
        }
    }

    /// Returns each process of the kind `P` with its state after its last message, the oldest
    /// first. A child that runs on both sides of a partition appears twice.
    pub fn children<P: Child>(&self) -> Vec<ChildProcess<P>> {
        let found = self.live(|process| {
            let state = process.state.clone().filter(|_| process.kind == P::KIND)?;
            Some((process.name.clone(), process.host, state))
        });
        let decode = |(name, host, state): (Option<Name>, Host, Blob)| {
            let name = name.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
            ChildProcess { name, host, state: self.decode(&state) }
        };
        found.into_iter().map(decode).collect()
    }

    /// Returns the value that [`Testbed::shared`](crate::Testbed::shared) describes.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.get()
    }

    /// Returns each pair of unfrozen machines that run the same child, with a description of it.
    pub(super) fn duplicates(&self, excepted: &[&str]) -> Vec<(Host, Host, String)> {
        let counts = |process: &ChildRecord| {
            self.cluster.status(process.host) == Status::Up
                && !excepted.contains(&process.kind.as_str())
        };
        let mut children = BTreeMap::<(Scope, ChildId), Vec<Host>>::new();
        let mut pairs = Vec::new();
        self.live(|process| {
            let hosts = counts(process).then_some(children.entry(process.child).or_default())?;
            pairs.extend(hosts.iter().map(|other| (*other, process.host, process.describe())));
            hosts.push(process.host);
            None::<()>
        });
        pairs
    }

    /// Returns whether a message or a job is pending, or a request to a fake is in flight.
    pub(super) fn has_open_work(&self) -> bool {
        self.values.get::<Gateway>().is_busy() || self.store.has_open_work()
    }

    fn live<T>(&self, select: impl FnMut(&ChildRecord) -> Option<T>) -> Vec<T> {
        let lives = |process: &&ChildRecord| {
            process.ended.is_none() && self.cluster.status(process.host) != Status::Dead
        };
        self.witness
            .read(|history| history.processes.iter().filter(lives).filter_map(select).collect())
    }

    fn decode<P: Actor>(&self, state: &[u8]) -> P {
        unpack_state(self.reader, state).unwrap_or_else(|error| panic!("cannot decode {error}"))
    }
}

fn is_named(process: &ChildRecord, name: &str) -> bool {
    process.name.as_ref().is_some_and(|own| own.as_bytes() == name.as_bytes())
}

impl fmt::Debug for Moment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Moment").field("now", &self.now()).finish_non_exhaustive()
    }
}
