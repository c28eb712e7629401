//! Connects to the first of several hosts or addresses that responds, even if others hang.

use ordu::internal::hosts;
use ordu::store::{StoreError, StoreErrorKind};

/// Returns the first success among `count` candidates. Failed attempts are retried while another
/// one hangs, because a standby may be promoted in the meantime.
pub(crate) async fn race<T, F: Future<Output = Result<T, StoreError>>>(
    count: usize,
    attempt: impl Fn(usize) -> F,
) -> Result<T, StoreError> {
    hosts::race(count, attempt, tokio::time::sleep).await.map_err(|mut errors| {
        if errors.len() < count {
            errors.push(StoreError::unavailable("another address does not answer"));
        }
        combine(errors)
    })
}

pub(crate) fn combine(mut errors: Vec<StoreError>) -> StoreError {
    errors.dedup();
    // An address that is away may be the primary, whatever the others say.
    let is_away = errors.iter().any(|error| error.kind() == StoreErrorKind::Unavailable);
    let kind = if is_away { StoreErrorKind::Unavailable } else { StoreErrorKind::Other };
    let join = |all, error| StoreError::with_kind(kind, format!("{all} | {error}"));
    errors.into_iter().reduce(join).unwrap_or_else(|| StoreError::new("its host has no address"))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_candidate_makes_the_error_temporary() {
        let attempt = async |index: usize| match index {
            0 => pending::<Result<(), _>>().await,
            _ => Err(StoreError::new("it is a standby")),
        };
        let error = race(2, attempt).await.unwrap_err();
        assert_eq!(error.to_string(), "it is a standby | another address does not answer");
        assert_eq!(error.kind(), StoreErrorKind::Unavailable);
    }
}
