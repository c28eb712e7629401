//! The state that an expectation checks.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Sum;
use std::sync::Arc;

use futures_util::FutureExt;
use ordu::manual::Actor;
use ordu::simulation::SandboxRows;
use ordu::store::{MemoryStore, Row, RowId, Store};
use ordu::{Entity, Node, Process};
use ordu_core::{ChildId, Scope, Time};
use ordu_shards::{EntityName, EntityRecord, JobView};

use crate::base::host::Host;
use crate::kit::client::SharedValues;
use crate::kit::fake::{Gateway, Service};
use crate::kit::history::ChildRecord;
use crate::kit::witness::Witness;
use crate::plan::interpreter::Status;
use crate::shell::Cluster;

/// One moment of a run: the processes that really run, and what the store really holds.
///
/// The methods that return a `P` decode a copy of its state. They panic if `P` cannot do so, which
/// fails the expectation.
pub struct Moment<'a> {
    pub(super) cluster: &'a Cluster,
    /// The machines that are cut off for good.
    pub(super) isolated: &'a [Host],
    pub(super) witness: &'a Witness,
    pub(super) store: &'a MemoryStore,
    pub(super) values: &'a SharedValues,
    /// The node to which the handles in a decoded state belong.
    pub(super) reader: &'a Node,
}

impl Moment<'_> {
    /// Returns the time since the clients and the faults have begun.
    pub fn now(&self) -> Time {
        self.witness.now()
    }

    /// Returns the nodes that run, also frozen ones. Omits those that a run under
    /// [stress](crate::kit::Simulation::stress) has cut off for good.
    pub fn nodes(&self) -> BTreeMap<Host, Node> {
        let hosts = self.cluster.up().into_iter().filter(|host| !self.isolated.contains(host));
        hosts.filter_map(|host| Some((host, self.cluster.started(host)?))).collect()
    }

    /// Returns the committed state of each entity of the kind `P`, by key. Its maps and logs have
    /// all their entries in memory, so the futures of their reads are ready at once.
    pub fn entities<P: Entity>(&self) -> BTreeMap<String, P> {
        let entities = SandboxRows::of_kind(self.store, P::KIND).into_iter();
        let entities = entities.map(|(key, (state, rows))| {
            (String::from_utf8_lossy(key.bytes()).into_owned(), self.decode_with(&state, &rows))
        });
        entities.collect()
    }

    /// Returns the sum of `value` over all [entities](Self::entities) of the kind `P`.
    pub fn sum<P: Entity, N: Sum>(&self, value: impl FnMut(&P) -> N) -> N {
        self.entities().values().map(value).sum()
    }

    /// Returns a copy of the state of the [fake](crate::kit::Testbed::fake) `T`.
    pub fn fake<T: Service>(&self) -> T {
        self.values.fake().state()
    }

    /// Returns the machine of each process that runs the child `name`, also of a frozen one.
    pub fn running(&self, name: &str) -> Vec<Host> {
        self.live(|process| is_named(process, name).then_some(process.host))
    }

    /// Returns the state of the child `name` after its last message.
    ///
    /// # Errors
    ///
    /// Fails unless exactly one process with a state runs the child.
    pub fn child<P: Process>(&self, name: &str) -> Result<P, String> {
        match &self.live(|process| process.state.clone().filter(|_| is_named(process, name)))[..] {
            [state] => Ok(self.decode(state)),
            states => Err(format!("{} processes run {name:?} with a state", states.len())),
        }
    }

    /// Returns the value that [`Testbed::shared`](crate::kit::Testbed::shared) describes.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.get()
    }

    /// Returns each pair of machines that are not frozen and run the same child, with that child in
    /// words.
    pub(super) fn duplicates(&self, excepted: &[&str]) -> Vec<(Host, Host, String)> {
        let counts = |process: &ChildRecord| {
            self.cluster.status(process.host) == Status::Up
                && !excepted.contains(&process.kind.as_str())
        };
        let mut children = BTreeMap::<(Scope, ChildId), Vec<Host>>::new();
        let mut pairs = Vec::new();
        self.live(|process| {
            let hosts =
                Some(children.entry(process.child).or_default()).filter(|_| counts(process))?;
            pairs.extend(hosts.iter().map(|other| (*other, process.host, process.describe())));
            hosts.push(process.host);
            None::<()>
        });
        pairs
    }

    /// Returns whether a message waits, a job has no outcome, or a request travels to a fake.
    pub(super) fn has_open_work(&self) -> bool {
        // Beside the records with timers, only the rows of messages and jobs have a due time.
        self.values.get::<Gateway>().is_busy()
            || self.rows().iter().any(|(id, row)| row.due.is_some() && !id.is_record())
    }

    /// Returns the jobs that have no outcome.
    pub(super) fn jobs(&self) -> Vec<(EntityName, JobView)> {
        let mut jobs = Vec::new();
        for (id, row) in self.rows().into_iter().filter(|(id, _)| id.is_record()) {
            let Ok(record) = EntityRecord::decode(&row.bytes) else { continue };
            let entity = EntityName { kind: id.kind, key: id.key };
            jobs.extend(record.open_jobs().into_iter().map(|job| (entity.clone(), job)));
        }
        jobs
    }

    fn rows(&self) -> Vec<(RowId, Row)> {
        let rows = self.store.export(None, usize::MAX).now_or_never().and_then(Result::ok);
        rows.expect("a store without faults answers at once")
    }

    fn live<T>(&self, select: impl FnMut(&ChildRecord) -> Option<T>) -> Vec<T> {
        let lives = |process: &&ChildRecord| {
            !process.has_ended && self.cluster.status(process.host) != Status::Dead
        };
        self.witness
            .read(|history| history.processes.iter().filter(lives).filter_map(select).collect())
    }

    fn decode<P: Actor>(&self, state: &[u8]) -> P {
        self.decode_with(state, &SandboxRows::default())
    }

    fn decode_with<P: Actor>(&self, state: &[u8], rows: &SandboxRows) -> P {
        rows.unpack(self.reader, state).unwrap_or_else(|error| panic!("cannot decode {error}"))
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
