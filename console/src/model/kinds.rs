//! The kinds of entities in the whole cluster.

use serde::{Deserialize, Serialize};

/// The entities of the cluster. Only a live source has any.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entities {
    /// The kinds that any member has, sorted.
    pub kinds: Vec<Kind>,
    /// The mean latency of the observer's commits in the last minute; `None` if there were none.
    pub commit_ms: Option<f64>,
    /// The mean number of records in these commits.
    pub batch_size: Option<f64>,
}

/// One kind on all members that have answered. [`KindStats`](ordu::inspect::KindStats) has the
/// exact meaning of each number. A snapshot has no keys, nor has a console that may not read them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Kind {
    /// Its name.
    pub name: String,
    /// Its public methods; none if the observer lacks the kind.
    pub methods: Vec<Method>,
    /// The shards that run.
    pub shards: usize,
    /// The entities in memory.
    pub awake: usize,
    /// The answered calls.
    pub calls_per_second: f64,
    /// The calls among them without a reply of their method.
    pub failures_per_second: f64,
    /// Their mean latency on the owner.
    pub mean_ms: f64,
    /// The longest one.
    pub max_ms: f64,
    /// The calls and the timers that wait for their turns.
    pub waiting: usize,
    /// The age of the oldest message that is next for its entity.
    pub message_delay_ms: u64,
    /// Keys, each with its turns a second.
    pub busiest: Vec<(String, f64)>,
    /// Keys, each with the bytes of its state.
    pub largest: Vec<(String, usize)>,
    /// Keys, each with what fails.
    pub failing: Vec<(String, String)>,
    /// The number of failing entities.
    pub failing_count: usize,
    /// The members that have not answered, so that the numbers lack their part.
    pub unreported: Vec<String>,
}

impl Kind {
    /// Keys can be personal data.
    pub(crate) fn without_keys(self) -> Self {
        Self { busiest: Vec::new(), largest: Vec::new(), failing: Vec::new(), ..self }
    }
}

/// A method that operators can call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Method {
    /// Its name.
    pub name: String,
    /// The name and the type of each parameter.
    pub parameters: Vec<(String, String)>,
    /// Whether it leaves the state and the timers as they are.
    pub only_reads: bool,
}
