//! Resolves host names, and connects to the first of several addresses that responds.
//!
//! The Happy Eyeballs crates race only the TCP handshakes of HTTP clients. Here an attempt has won
//! only once the right server has accepted it, such as a peer or a primary database.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

/// How long an attempt runs before the next one starts in parallel.
const HEAD_START: Duration = Duration::from_millis(500);

/// How long to wait for a silent candidate before reporting the errors of the others.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Asks the system for the addresses of `host`. The system's own timeouts apply. Needs tokio.
///
/// # Errors
///
/// The kind is [`io::ErrorKind::NotFound`] if a name server has answered that there are none.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.to_owned();
    let ask = move || {
        let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
        let found = getaddrinfo(Some(&host), Some(&port.to_string()), Some(hints));
        let found = found.map_err(|error| {
            if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) {
                return io::Error::new(io::ErrorKind::NotFound, io::Error::from(error));
            }
            error.into()
        })?;
        found.map(|info| Ok(info?.sockaddr)).collect()
    };
    tokio::task::spawn_blocking(ask).await?
}

/// Returns whether `addresses` belong to one host: there is at most one of each IP version.
pub(crate) fn is_one_host(addresses: &[String]) -> bool {
    let of_version_6 = addresses.iter().filter(|address| address.starts_with('[')).count();
    of_version_6 <= 1 && addresses.len() - of_version_6 <= 1
}

/// Returns the first success among `count` candidates. `sleep` is the timer of the caller's
/// runtime.
///
/// A slow attempt keeps running alongside later ones, so a distant server works without tuning.
/// Failed attempts are retried in the meantime, because a server may start while another one hangs.
///
/// # Errors
///
/// Returns the last error of each candidate. There are fewer than `count` if one is still silent.
pub async fn race<T, E, A: Future<Output = Result<T, E>>, S: Future<Output = ()>>(
    count: usize,
    attempt: impl Fn(usize) -> A,
    sleep: impl Fn(Duration) -> S,
) -> Result<T, Vec<E>> {
    let mut deadline = pin!(sleep(SILENCE_MAX).fuse());
    let mut is_late = false;
    let mut waiting = VecDeque::from_iter(0..count);
    let mut running = FuturesUnordered::new();
    let mut failed = Vec::new();
    let mut errors = BTreeMap::new();
    while errors.len() < count {
        if let Some(index) = waiting.pop_front() {
            running.push(attempt(index).map(move |result| (index, result)));
        }
        tokio::select! {
            biased;
            (index, result) = running.select_next_some() => match result {
                Ok(success) => return Ok(success),
                Err(error) => {
                    errors.insert(index, error);
                    failed.push(index);
                }
            },
            () = sleep(HEAD_START) => {
                is_late |= deadline.as_mut().now_or_never().is_some();
                if is_late && !errors.is_empty() {
                    break;
                }
                waiting.extend(failed.drain(..));
            }
        }
    }
    Err(errors.into_values().collect())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const NEVER: u64 = 1_000_000;

    /// Each candidate answers after this many milliseconds, and accepts from that moment on.
    async fn run(candidates: &[(u64, u64)]) -> String {
        let start = Instant::now();
        let attempt = |index: usize| async move {
            let (delay, accepts_from) = candidates[index];
            tokio::time::sleep(Duration::from_millis(delay)).await;
            let accepts = Duration::from_millis(accepts_from) <= start.elapsed();
            accepts.then_some(index).ok_or(format!("not {index}"))
        };
        let result = race(candidates.len(), attempt, tokio::time::sleep).await;
        let result = result.map_or_else(|errors| errors.join(" | "), |index| index.to_string());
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
        assert_eq!(run(&[(10_100, 0), refuses]).await, "not 1 after 10s");
    }

    #[test]
    fn host_has_at_most_one_address_of_each_version() {
        let is_one = |list: &str| is_one_host(&Vec::from_iter(list.split(' ').map(String::from)));
        assert!(is_one("10.0.0.1:1") && is_one("[::1]:1 127.0.0.1:1"));
        assert!(!is_one("10.0.0.1:1 10.0.0.2:1") && !is_one("[::1]:1 [::2]:1"));
    }
}
