//! What a simulation and a replay have in common.

use ordu_console::Timeline;
use ordu_console::model::{
    Action, ApiError, Control, ErrorCode, File, Problem, Severity, Snapshot,
};
use ordu_core::Node;

/// A cluster that can go to any time in its range. Times are milliseconds.
pub(super) trait Stage: Send {
    fn now(&self) -> u64;

    /// Returns the earliest and the latest time that a seek can reach.
    fn range(&self) -> (u64, u64);

    /// Goes towards `time`, which can lie after the range. The work of one call is bounded. Returns
    /// whether the stage has arrived or cannot continue; else a further call goes on.
    fn go_to(&mut self, time: u64) -> Result<bool, ApiError>;

    /// Describes the current moment for people.
    fn position(&self) -> String;

    /// Returns the state machine of the observer, if any node runs.
    fn machine(&self) -> Option<&Node>;

    fn with_timeline(&self, read: &mut dyn FnMut(&Timeline));

    /// Sets the source, the cluster, the observer and the faults, and adds its own abilities and
    /// problems.
    fn complete(&self, snapshot: &mut Snapshot);

    fn observe(&mut self, node: &str) -> Result<(), ApiError>;

    /// Returns a plan that repeats the faults.
    fn test(&self) -> Result<File, ApiError>;

    /// Carries out an action, and describes it.
    fn act(&mut self, _action: Action) -> Result<String, ApiError> {
        Err(ApiError::unsupported("change the cluster"))
    }

    /// Replaces the run by the beginning of `script`, and returns the time that the script shows.
    fn load(&mut self, _script: &str) -> Result<u64, ApiError> {
        Err(ApiError::unsupported("load a script"))
    }

    /// Causes or repairs a fault, and describes that.
    fn control(&mut self, _control: Control) -> Result<String, ApiError> {
        Err(ApiError::unsupported("cause faults"))
    }
}

pub(super) fn refused(text: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Refused, text)
}

pub(super) fn invalid(text: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, text)
}

pub(super) fn add_problem(snapshot: &mut Snapshot, severity: Severity, code: &str, text: String) {
    snapshot.health.problems.insert(0, Problem { code: code.to_owned(), severity, text });
}

/// Returns milliseconds as seconds, such as `1.500 s`.
pub(super) fn seconds(time: u64) -> String {
    format!("{}.{:03} s", time / 1_000, time % 1_000)
}
