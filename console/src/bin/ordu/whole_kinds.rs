//! The commands for all entities of a kind.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::time::{Duration, Instant};

use ordu_console::model::{Backlog, Kind, Line, Outcome};
use serde_json::json;

use crate::client::Failure;
use crate::{Run, entity_text, not_found, text};

impl Run<'_> {
    pub(crate) fn kinds(&self) -> Result<(), Failure> {
        let kinds: Vec<Kind> = self.client.get("kinds", &[])?;
        let Some(name) = self.option("kind") else {
            return self.print(&kinds, || entity_text::kinds(&kinds));
        };
        let kind = kinds.iter().find(|kind| kind.name == name);
        let kind = kind.ok_or_else(|| not_found(format!("no member has the kind {name:?}")))?;
        let backlog: Result<Backlog, _> = self.client.get("backlog", &[("kind", Some(name))]);
        let both = json!({ "kind": kind, "backlog": backlog.as_ref().ok() });
        self.print(&both, || entity_text::kind(kind, &backlog))
    }

    pub(crate) fn export(&self) -> Result<(), Failure> {
        let mut output = BufWriter::new(io::stdout().lock());
        let mut progress = Progress::new();
        let mut entities = 0;
        let mut busy = 0;
        let mut failed = 0;
        let mut has_gaps = false;
        self.client.stream("export", &self.filtered_kind(), None, |line, text| {
            if let Line::Entity(entity) = line {
                entities += 1;
                busy += u64::from(!entity.calls.is_empty());
                progress.show(|| format!("{entities} entities so far"));
            } else if let Line::Failure { key, reason } = line {
                failed += 1;
                progress.say(&format!("{key}: {reason}"));
            }
            has_gaps |= String::from_utf8_lossy(text).contains(r#"{"$redacted":null}"#);
            Ok(output.write_all(text)?)
        })?;
        output.flush()?;
        if 0 < busy {
            progress
                .say(&format!("{busy} with jobs, messages or asks, which an export cannot carry"));
        }
        if has_gaps {
            progress
                .say("secrets are redacted, so this is no backup; use an `Operator` token for one");
        }
        if 0 < failed {
            return Err(Failure::Unmet(format!("the export lacks {failed} of the entities")));
        }
        progress.say(&format!("exported {entities} entities"));
        Ok(())
    }

    pub(crate) fn delete_kind(&self) -> Result<(), Failure> {
        let kind = self.value("kind");
        self.confirm(&format!("Delete all entities of the kind {kind} for good?"))?;
        let mut progress = Progress::new();
        let mut deleted = 0;
        let body = json!({ "confirm": kind });
        self.client.stream("delete-kind", &[self.kind()], Some(&body), |line, _| {
            if let Line::Progress { entities, rows } = line {
                progress.show(|| format!("deleted {entities} entities, read {rows} rows"));
            } else if let Line::End { entities, .. } = line {
                deleted = *entities;
            }
            Ok(())
        })?;
        drop(progress);
        self.report(&Outcome::new(format!("deleted {deleted} entities of the kind {kind}")))
    }

    pub(crate) fn kind(&self) -> (&str, Option<&str>) {
        ("kind", self.option("kind"))
    }
}

/// A progress line on standard error. A terminal updates it in place, and a file gets it rarely.
pub(crate) struct Progress {
    shown_at: Instant,
    is_terminal: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self { shown_at: Instant::now(), is_terminal: io::stderr().is_terminal() }
    }

    pub(crate) fn show(&mut self, text: impl FnOnce() -> String) {
        let (period_ms, end) = if self.is_terminal { (200, "") } else { (10_000, "\n") };
        if Duration::from_millis(period_ms) <= self.shown_at.elapsed() {
            self.shown_at = Instant::now();
            self.write(&(text() + end));
        }
    }

    /// Makes room for other output.
    pub(crate) fn clear(&self) {
        self.write("");
    }

    /// Writes a line that stays.
    pub(crate) fn say(&self, line: &str) {
        self.write(&text::line(line));
    }

    fn write(&self, text: &str) {
        let clear = if self.is_terminal { "\r\x1b[K" } else { "" };
        // The work goes on without a reader.
        _ = write!(io::stderr(), "{clear}{text}");
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
