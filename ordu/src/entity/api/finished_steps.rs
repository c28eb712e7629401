//! The steps that a job had finished when it ended without a result.

use std::fmt;

use ordu_core::Blob;
use ordu_shards::{Step, StepState};
use serde::{Deserialize, Serialize};

use crate::encoding::parts::{ERR, OK};
use crate::encoding::{Data, EncodingError, decode, encode};
use crate::node::Node;
use crate::node::decoder::{decode_on, decoding_node};

/// The [steps](crate::Job::step) that a job had finished when it ended
/// [in doubt](crate::JobOutcome::InDoubt).
///
/// Pass them to a job that undoes them. If their results can exceed the 3,068 KiB that a job's
/// arguments may have, pass only what it needs.
///
/// For [writes to entities](crate::EntityCall::step) the list is exact: a write that is missing has
/// not taken effect, and never will. Any other step that is missing may have been cut short after
/// it had an effect, so undo it by [its key](crate::JobId::step_key).
///
/// The outcome waits for the writes that have begun, so a paused receiver delays it. An operator
/// can end that wait by discarding the job a second time, but then the list may lack a write that
/// still takes effect.
///
/// ```
/// let steps = ordu::FinishedSteps::default().with("flight", &"LH 400".to_owned())?;
/// assert!(steps.succeeded("flight") && !steps.succeeded("hotel"));
/// assert_eq!(steps.value::<String>("flight")?.as_deref(), Some("LH 400"));
/// # Ok::<(), ordu::error::EncodingError>(())
/// ```
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FinishedSteps {
    /// A result is an encoded `Result`, or the plain reply to a write.
    results: Vec<(String, Blob)>,
    /// For the handles in the results.
    #[serde(skip, default = "decoding_node")]
    node: Option<Node>,
}

impl FinishedSteps {
    pub(crate) fn new(steps: &[Step]) -> Self {
        let result = |step: &Step| match &step.state {
            StepState::Finished(result) => Some((step.name.clone(), result.clone())),
            StepState::Waiting | StepState::Dropped => None,
        };
        Self {
            results: steps.iter().filter(|step| !step.is_sleep).filter_map(result).collect(),
            node: None,
        }
    }

    /// Returns the names of the steps that have succeeded or failed for good, in the order in which
    /// they were first stored. Undo them from the last to the first.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.results.iter().map(|(name, _)| name.as_str())
    }

    /// Returns whether the step `name` has finished without an error.
    pub fn succeeded(&self, name: &str) -> bool {
        self.encoded_value(name).is_some()
    }

    /// Returns the value of the step `name`; `None` unless it has [succeeded](Self::succeeded).
    ///
    /// # Errors
    ///
    /// Fails if the value is not a `T`.
    pub fn value<T: Data>(&self, name: &str) -> Result<Option<T>, EncodingError> {
        let decode = |bytes| match &self.node {
            Some(node) => decode_on(node, bytes),
            None => decode(bytes),
        };
        self.encoded_value(name).map(decode).transpose()
    }

    /// Adds a step that has succeeded with `value`, for the test of a reply method.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be encoded.
    pub fn with<T: Data>(mut self, name: &str, value: &T) -> Result<Self, EncodingError> {
        self.results.push((name.to_owned(), encode(&Ok::<_, ()>(value))?.into()));
        Ok(self)
    }

    fn encoded_value(&self, name: &str) -> Option<&[u8]> {
        let (_, result) = self.results.iter().find(|(other, _)| other == name)?;
        (!result.starts_with(ERR)).then(|| result.strip_prefix(OK).unwrap_or(result))
    }
}

impl PartialEq for FinishedSteps {
    fn eq(&self, other: &Self) -> bool {
        self.results == other.results
    }
}

impl Eq for FinishedSteps {}

impl fmt::Debug for FinishedSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}
