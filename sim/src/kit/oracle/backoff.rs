//! Checks that no code retries a failing request in a tight loop.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::kit::history::{RequestRecord, rough_seconds};
use crate::kit::oracle::{Case, Finding};

/// This many failed attempts in a row are a storm, if they come within `STORM_WITHIN` and without a
/// pause. Any sensible limit on immediate retries is lower.
const STORM_ATTEMPTS: usize = 30;
const STORM_WITHIN: Duration = Duration::from_secs(10);
/// A shorter wait before a retry is no pause.
const PAUSE_MIN: Duration = Duration::from_millis(1);

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    let history = case.history;
    let mut streaks = BTreeMap::<_, Vec<&RequestRecord>>::new();
    for request in &history.requests {
        let RequestRecord { caller, source, host, service, what, .. } = request;
        if history.kind_of_request(request).is_some_and(|it| case.exceptions.kinds.contains(&it)) {
            continue;
        }
        let code = (caller, source.map(|source| (source.process, source.turn)), host);
        let streak = streaks.entry((code, service, what)).or_default();
        let follows_at_once = |last: &&RequestRecord| {
            last.has_failed_by(request.began)
                && last.ended.is_some_and(|ended| request.began.at < ended.at + PAUSE_MIN)
        };
        if !streak.last().is_some_and(follows_at_once) {
            streak.clear();
        }
        streak.push(request);
        let Some(&first) = streak.iter().nth_back(STORM_ATTEMPTS) else { continue };
        if request.began.at <= first.began.at + STORM_WITHIN {
            let name = history.name_of(*caller, *source, *host);
            let (from, to) = (rough_seconds(first.began.at), rough_seconds(request.began.at));
            let claim = format!(
                "{name} has retried a request to {service} {STORM_ATTEMPTS} times without a pause, \
                 from {from} to {to}:"
            );
            let advice = "Such retries keep an overloaded service down. Wait between them, longer \
                          each time, or give up after a few.";
            let lines = [first, request].map(|request| history.describe_request(request));
            return Err(Finding::new(request.began, &claim, lines, advice));
        }
    }
    Ok(())
}
