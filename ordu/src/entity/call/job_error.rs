//! Why the attempt of a job, or one of its steps, has failed.

use std::any::type_name;
use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::time::Duration;

/// What a job returns: its result `T`, a final error `E`, or the reason for another attempt.
pub type JobResult<T, E = String> = Result<T, JobError<E>>;

/// Why a job attempt failed.
///
/// The `?` operator turns every error into [`Retry`](Self::Retry), because most errors leave the
/// outcome unknown: a payment request that timed out may still have charged the card. Use
/// [`or_fail`](OrFail::or_fail) for errors that are final.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum JobError<E = String> {
    /// The job is retried after a backoff. If it keeps failing, the health report shows this text.
    Retry(String),
    /// The job is retried after this delay, as a `Retry-After` header demands, but no sooner than
    /// after its [first backoff](crate::operations::JobCall::backoff). The attempt counts towards
    /// [`max_attempts`](crate::operations::JobCall::max_attempts), but the job is not reported as
    /// stuck.
    RetryAfter(Duration, String),
    /// The job ends with [`JobOutcome::Failed`](crate::JobOutcome::Failed).
    Final(E),
}

impl<E> JobError<E> {
    /// Converts a final error, for a step whose error type differs from that of its job.
    pub fn map_final<F>(self, convert: impl FnOnce(E) -> F) -> JobError<F> {
        match self {
            Self::Retry(reason) => JobError::Retry(reason),
            Self::RetryAfter(delay, reason) => JobError::RetryAfter(delay, reason),
            Self::Final(error) => JobError::Final(convert(error)),
        }
    }
}

impl<E, T: Into<Box<dyn Error + Send + Sync>>> From<T> for JobError<E> {
    fn from(error: T) -> Self {
        let error: Box<dyn Error> = error.into();
        let causes = successors(Some(&*error), |&error| error.source());
        let mut text = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
        // `String` is only the default for `E`, and many passing errors have that type.
        if type_name::<T>() == type_name::<E>() && type_name::<E>() != type_name::<String>() {
            text +=
                " (`?` retries even the job's own error type; write `.or_fail()?` to end the job)";
        }
        Self::Retry(text)
    }
}

/// Makes the error of a `Result` final in a job, where a plain `?` would retry.
///
/// ```
/// use ordu::{JobResult, OrFail};
///
/// # async fn charge() -> std::io::Result<Result<u64, String>> { Ok(Ok(1)) }
/// async fn pay() -> JobResult<u64> {
///     let answer = charge().await?; // A network error is retried.
///     answer.or_fail() // A declined card ends the job.
/// }
/// ```
pub trait OrFail<T, E> {
    /// Ends the job with this error, which its entity gets as
    /// [`JobOutcome::Failed`](crate::JobOutcome::Failed).
    ///
    /// # Errors
    ///
    /// Turns an `Err` into [`JobError::Final`].
    fn or_fail(self) -> JobResult<T, E>;

    /// Like [`or_fail`](Self::or_fail), but keeps only the text. Use it for an error that cannot
    /// be stored, such as `anyhow::Error`.
    ///
    /// # Errors
    ///
    /// Turns an `Err` into [`JobError::Final`].
    fn or_fail_with_text(self) -> JobResult<T>
    where
        E: fmt::Display;
}

impl<T, E> OrFail<T, E> for Result<T, E> {
    fn or_fail(self) -> JobResult<T, E> {
        self.map_err(JobError::Final)
    }

    fn or_fail_with_text(self) -> JobResult<T>
    where
        E: fmt::Display,
    {
        self.map_err(|error| JobError::Final(format!("{error:#}")))
    }
}
