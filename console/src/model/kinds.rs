//! The kinds of entities in the whole cluster.

use serde::{Deserialize, Serialize};

use crate::model::entities::EntityName;

/// The entities of the cluster.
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

/// One kind on all members that have responded. `KindStats` has the
/// exact meaning of each number. A snapshot has no keys, and neither does `AccessLevel::Monitor`.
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
    /// The rate of completed calls, including messages and timers.
    pub calls_per_second: f64,
    /// The rate of calls that have failed without a reply from their method.
    pub failures_per_second: f64,
    /// The mean latency of calls, measured on the owner.
    pub mean_ms: f64,
    /// The highest such latency.
    pub max_ms: f64,
    /// The calls, timers and messages that wait for their turns.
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
    /// The stored calls that fail, are old or are paused, oldest first.
    pub stuck: Vec<StuckCall>,
    /// The number of such calls, including those that did not fit into the list.
    pub stuck_count: usize,
    /// Whether there may be more such calls than the list has.
    pub has_unlisted_calls: bool,
    /// The keys of the entities that are paused one by one.
    pub paused: Vec<String>,
    /// The number of such entities, including those that did not fit into the list.
    pub paused_count: usize,
    /// The shards that are paused because the whole kind is.
    pub paused_shards: usize,
    /// The members that have not responded, so that the numbers lack their part.
    pub unreported: Vec<String>,
}

impl Kind {
    /// Keys can be personal data.
    pub(crate) fn without_keys(self) -> Self {
        Self {
            busiest: Vec::new(),
            largest: Vec::new(),
            failing: Vec::new(),
            stuck: Vec::new(),
            paused: Vec::new(),
            has_unlisted_calls: 0 < self.stuck_count,
            ..self
        }
    }
}

/// A stored call that needs attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StuckCall {
    /// The entity that has it.
    pub entity: EntityName,
    /// Identifies it within the entity, for a [`Repair`](super::Repair).
    pub id: String,
    /// Names it for people, as in `job "charge"`.
    pub what: String,
    /// The sender of a message, or the receiver of an `ask`.
    pub peer: Option<EntityName>,
    /// `failing` or `paused` if it has an error, and `old` if it only takes long.
    pub trouble: String,
    /// The time since it fell due, or since the attempt of an `old` job began.
    pub age_ms: u64,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Its last error, or what it waits for.
    pub reason: String,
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
    /// Whether `AccessLevel::Call` may use it too.
    pub exposed: bool,
    /// Whether it returns a log, to which one subscribes.
    pub is_log: bool,
}
