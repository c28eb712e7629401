//! Connects to the first of several hosts or addresses that responds, even if others hang.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use ordu::store::{StoreError, StoreErrorKind};
use tokio::time::{Instant, timeout};

/// How long an attempt runs before the next one starts in parallel.
const HEAD_START: Duration = Duration::from_millis(500);

/// How long to wait for a silent candidate before reporting the errors of the others.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Returns the first success among `count` candidates.
///
/// A slow attempt keeps running alongside later ones, so a distant server works without tuning.
/// Failed attempts are retried in the meantime, because a standby may be promoted while the old
/// primary hangs.
pub(crate) async fn race<T, F: Future<Output = Result<T, StoreError>>>(
    count: usize,
    attempt: impl Fn(usize) -> F,
) -> Result<T, StoreError> {
    let deadline = Instant::now() + SILENCE_MAX;
    let mut waiting = VecDeque::from_iter(0..count);
    let mut running = FuturesUnordered::new();
    let mut failed = Vec::new();
    let mut errors = BTreeMap::new();
    while errors.len() < count {
        if let Some(index) = waiting.pop_front() {
            running.push(attempt(index).map(move |result| (index, result)));
        }
        match timeout(HEAD_START, running.select_next_some()).await {
            Ok((_, Ok(success))) => return Ok(success),
            Ok((index, Err(error))) => {
                errors.insert(index, error);
                failed.push(index);
            }
            Err(_) if errors.is_empty() || Instant::now() < deadline => {
                waiting.extend(failed.drain(..));
            }
            Err(_) => {
                errors.insert(count, StoreError::unavailable("another address does not answer"));
                break;
            }
        }
    }
    Err(combine(errors.into_values().collect()))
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
    use super::*;

    const NEVER: u64 = 1_000_000;

    /// Each candidate answers after this many milliseconds, and accepts from that moment on.
    async fn run(candidates: &[(u64, u64)]) -> String {
        let start = Instant::now();
        let attempt = |index: usize| async move {
            let (delay, accepts_from) = candidates[index];
            tokio::time::sleep(Duration::from_millis(delay)).await;
            let accepts = Duration::from_millis(accepts_from) <= start.elapsed();
            accepts.then_some(index).ok_or(StoreError::new(format!("not {index}")))
        };
        let result = race(candidates.len(), attempt).await;
        let result = result.map_or_else(|error| error.to_string(), |index| index.to_string());
        format!("{result} after {:?}", start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn candidate_that_hangs_costs_its_head_start_and_hides_no_error() {
        let hangs = (NEVER, 0);
        let refuses = (0, NEVER);
        assert_eq!(run(&[(499, 0), (0, 0)]).await, "0 after 499ms");
        assert_eq!(run(&[hangs, refuses, hangs, (0, 0)]).await, "3 after 1s");
        assert_eq!(run(&[hangs, (0, 4_200)]).await, "1 after 4.5s");
        assert_eq!(run(&[(9_900, 0), refuses]).await, "0 after 9.9s");
        assert_eq!(run(&[(20_000, 0)]).await, "0 after 20s");
        assert_eq!(run(&[(700, NEVER), (800, NEVER)]).await, "not 0 | not 1 after 1.3s");
        let hidden = "not 1 | another address does not answer after 10s";
        assert_eq!(run(&[(10_100, 0), refuses]).await, hidden);
    }
}
