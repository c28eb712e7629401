//! The commands that find what needs attention, and act on many entities.
//!
//! A bulk action is no transaction. It sends one request for each entity, so each change has its
//! own result and its own entry in the audit log.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};

use ordu_console::model::{Health, Json, Kind, Problem, Repair, StuckCall, Subject};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{Failure, Query};
use crate::entities::{open, unreadable};
use crate::whole_kinds::Progress;
use crate::{Run, entity_text, not_found, text};

/// A bulk action gives up after this many timeouts or connection errors in a row, because each
/// further entity would wait for the same outage.
const OUTAGE_FAILURES: usize = 5;

/// What the members report as failing, old or paused.
struct Attention {
    kinds: Vec<Kind>,
    /// Why the lists may be incomplete.
    gaps: Vec<String>,
}

/// What matters about the response to one request. Only that to a call has these fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    reply: Json,
    is_err: bool,
}

/// The keys of a bulk action, by their results.
#[derive(Default, Serialize)]
struct Tally {
    succeeded: Vec<String>,
    /// Each key with its error. After a timeout, the change may still have been made.
    failed: Vec<(String, String)>,
    not_attempted: Vec<String>,
}

impl Run<'_> {
    pub(crate) fn stuck(&self) -> Result<(), Failure> {
        let Attention { kinds, gaps } = self.attention()?;
        self.print(&json!({ "kinds": kinds, "gaps": gaps }), || {
            entity_text::attention(&kinds, &gaps)
        })
    }

    pub(crate) fn repair_stuck(
        &self,
        verb: &str,
        repair: fn(String) -> Repair,
    ) -> Result<(), Failure> {
        let Attention { kinds, gaps } = self.attention()?;
        let mut calls = Vec::from_iter(kinds.into_iter().flat_map(|kind| kind.stuck));
        // An old call may be a healthy job that just takes long.
        calls.retain(|call| call.trouble != "old" || self.options.get_flag("include-old"));
        if calls.is_empty() && gaps.is_empty() {
            return Err(not_found("no failing or paused call matches; see `ordu stuck`".into()));
        }
        write!(io::stderr(), "{}", entity_text::stuck_calls(calls.iter()))
            .map_err(|error| Failure::Unmet(format!("cannot show the calls: {error}")))?;
        self.confirm(&format!("{verb} these calls ({})?", calls.len()))?;
        let repairs = calls.into_iter().map(|call| (call.entity.key, repair(call.id)));
        match self.post_to_each("repair", &[], repairs) {
            Ok(()) | Err(Failure::Output(_)) if !gaps.is_empty() => {
                let advice = "run the command again, or find a particular call with `ordu entity`";
                Err(Failure::Unmet(format!("{}; {advice}", gaps.join("; "))))
            }
            result => result,
        }
    }

    /// Sends each body to the entity with its key. Fails unless all requests succeed.
    pub(crate) fn post_to_each(
        &self,
        route: &str,
        parameters: &Query,
        mut requests: impl Iterator<Item = (String, impl Serialize)>,
    ) -> Result<(), Failure> {
        let mut progress = Progress::new();
        let mut tally = Tally::default();
        let mut unanswered = 0;
        while unanswered < OUTAGE_FAILURES
            && let Some((key, body)) = requests.next()
        {
            let query = [&[self.kind(), ("key", Some(&*key))][..], parameters].concat();
            match self.client.post::<Response>(route, &query, &body) {
                Ok(Response { reply, is_err: true }) => {
                    unanswered = 0;
                    progress.say(&format!("{key}: the method has returned {reply}"));
                    tally.failed.push((key, reply.to_string()));
                }
                Ok(_) => {
                    unanswered = 0;
                    tally.succeeded.push(key);
                }
                Err(failure) if failure.is_denied() && tally.succeeded.is_empty() => {
                    return Err(failure);
                }
                Err(failure) => {
                    unanswered = if failure.is_temporary() { unanswered + 1 } else { 0 };
                    progress.say(&format!("{key}: {failure}"));
                    tally.failed.push((key, failure.to_string()));
                }
            }
            progress.show(|| tally.summary());
        }
        tally.not_attempted.extend(requests.map(|(key, _)| key));
        drop(progress);
        let printed = self.print(&tally, || text::line(&tally.summary()));
        if tally.failed.is_empty() {
            printed
        } else {
            Err(Failure::Unmet("the action is incomplete".into()))
        }
    }

    /// Returns the keys in the file of `--keys`.
    pub(crate) fn chosen_keys(&self) -> Result<Option<BTreeSet<String>>, Failure> {
        let Some(path) = self.option("keys") else { return Ok(None) };
        let keys: io::Result<BTreeSet<String>> = open(path)?.lines().collect();
        let mut keys = keys.map_err(|error| unreadable(path, &error))?;
        keys.remove("");
        if keys.is_empty() {
            return Err(Failure::Usage(format!("{path} contains no keys")));
        }
        Ok(Some(keys))
    }

    fn attention(&self) -> Result<Attention, Failure> {
        let mut kinds: Vec<Kind> = self.client.get("kinds", &[("fresh", Some("true"))])?;
        if let Some(name) = self.option("kind") {
            kinds.retain(|kind| kind.name == name);
            if kinds.is_empty() {
                return Err(not_found(format!("no member has the kind {name:?}")));
            }
        }
        let silent = kinds.first().into_iter().flat_map(|kind| &kind.unreported);
        let mut gaps = Vec::from_iter(silent.map(|node| format!("{node} has not reported")));
        // Only the health report has the calls of a kind that no member runs.
        if self.option("kind").is_none() {
            let health: Health = self.client.get("health", &[])?;
            let is_stranded = |problem: &Problem| {
                matches!(&problem.subject, Some(Subject::Entity(entity))
                    if kinds.iter().all(|kind| kind.name != entity.kind))
            };
            gaps.extend(health.problems.into_iter().filter(is_stranded).map(|found| found.text));
        }
        let keys = self.chosen_keys()?;
        let is_chosen = |key: &String| keys.as_ref().is_none_or(|keys| keys.contains(key));
        let wanted = self.option("matching").unwrap_or_default();
        let matches = |call: &StuckCall| call.what.contains(wanted) || call.reason.contains(wanted);
        for kind in &mut kinds {
            if kind.has_unlisted_calls {
                gaps.push(format!("the kind {} has stuck calls that are not listed", kind.name));
            }
            kind.failing.retain(|(key, reason)| is_chosen(key) && reason.contains(wanted));
            kind.stuck.retain(|call| is_chosen(&call.entity.key) && matches(call));
        }
        Ok(Attention { kinds, gaps })
    }
}

impl Tally {
    fn summary(&self) -> String {
        let text = format!("{} succeeded, {} failed", self.succeeded.len(), self.failed.len());
        match self.not_attempted.len() {
            0 => text,
            rest => format!("{text}, {rest} not attempted"),
        }
    }
}
