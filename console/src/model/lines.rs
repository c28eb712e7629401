//! The responses with one JSON value on each line.

use serde::{Deserialize, Serialize};

use crate::model::entities::{Entry, StoredCall};
use crate::model::json::Json;
use crate::model::requests::ApiError;

/// A line of an export, of a followed log, or of the deletion of a kind. In JSON, it is an object
/// with one field, as in `{"entity": {"key": "7", "state": 0}}`. An empty line means nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Line {
    /// Limits an import to the entities with these keys. It goes in front of the export.
    Select(Vec<String>),
    /// Begins an export, which is complete only with its [end](Self::End).
    Export {
        /// The version of the layout of its lines. This release writes and reads only 1.
        format: u32,
        /// The kind of its entities.
        kind: String,
    },
    /// An entity. The entries of its maps, its logs and its history follow.
    Entity(ExportedEntity),
    /// An entry of the last entity, or of the followed log.
    Entry(Entry),
    /// An entry of an exposed log.
    Item {
        /// The parameter `after` with which a new subscription continues.
        position: String,
        /// The value.
        value: Json,
    },
    /// The export lacks an entity, or the rest of the last one.
    Failure {
        /// The key of that entity.
        key: String,
        /// Why it is missing.
        reason: String,
    },
    /// How far a deletion has come.
    Progress {
        /// The deleted entities.
        entities: u64,
        /// The rows of all kinds that it has read.
        rows: u64,
    },
    /// The last line of an export or a deletion.
    End {
        /// The exported or the deleted entities.
        entities: u64,
        /// The number of [failures](Self::Failure).
        failed: u64,
    },
    /// The last line of a response that ends early.
    Error(ApiError),
}

/// An entity in an export. An import needs only its key and its state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ExportedEntity {
    /// Its key.
    pub key: String,
    /// The version of the kind that has written the state. Default: that of the observer.
    pub version: Option<u32>,
    /// Its state.
    pub state: Json,
    /// All its timers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timers: Vec<Timer>,
    /// Its first messages, jobs and open asks. An import does not create an entity with any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<StoredCall>,
}

/// A timer of an [`ExportedEntity`], with all that an import needs to set it again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Timer {
    /// The name that the entity has given it.
    pub name: String,
    /// The method that it runs.
    pub method: String,
    /// The arguments, by the names of their parameters.
    pub arguments: Json,
    /// When it falls due next.
    pub due_ms: u64,
    /// Its period, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period_ms: Option<u64>,
    /// Its cron expression with the zone, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Whether an `Err` of its method counts as a success.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_error: bool,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// The entities that it has created.
    pub created: u64,
    /// The selected keys that the export does not contain. These entities are unchanged.
    pub missing: Vec<String>,
    /// Those that existed, and have stayed as they were.
    pub existing: u64,
    /// The keys of the first 100 of these.
    pub existing_keys: Vec<String>,
    /// Those that it has refused, or that the export lacks.
    pub failed: u64,
    /// Their keys, each with the reason. Without a selection, it has only the first 100.
    pub failures: Vec<(String, String)>,
}

impl Imported {
    /// Returns whether no entity has failed or is missing.
    pub fn is_complete(&self) -> bool {
        self.failed == 0 && self.missing.is_empty()
    }
}
