//! The commands for all entities of a kind.

use std::io::{self, BufRead, BufWriter, IsTerminal, Write};
use std::mem;
use std::time::{Duration, Instant};

use ordu_console::model::{Backlog, Imported, Keys, Kind, Line, Outcome};
use serde_json::json;

use crate::client::Failure;
use crate::entities::{confirm, open, unreadable};
use crate::{Run, entity_text, not_found, text};

const KEYS_PER_PAGE: u64 = 1_000;
const EXISTING_SHOWN: usize = 20;

/// A request of an import takes no further entity from this size on.
const BATCH_BYTES: usize = 1 << 20;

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

    pub(crate) fn keys(&self) -> Result<(), Failure> {
        let mut left = self.options.get_one("limit").copied().unwrap_or(u64::MAX);
        let mut after = self.option("after").map(String::from);
        while 0 < left {
            let limit = left.min(KEYS_PER_PAGE).to_string();
            let query = [self.kind(), ("after", after.as_deref()), ("limit", Some(&limit))];
            let page: Keys = self.client.get("keys", &query)?;
            self.print(&page, || page.keys.iter().map(|key| text::line(key)).collect())?;
            left = if page.next.is_some() { left.saturating_sub(KEYS_PER_PAGE) } else { 0 };
            after = page.next;
        }
        Ok(())
    }

    pub(crate) fn export(&self) -> Result<(), Failure> {
        let mut output = BufWriter::new(io::stdout().lock());
        let mut progress = Progress::new();
        let mut entities = 0;
        let mut busy = 0;
        let mut failed = 0;
        self.client.stream("export", &[self.kind()], None, |line, text| {
            if let Line::Entity(entity) = line {
                entities += 1;
                busy += u64::from(!entity.calls.is_empty());
                progress.show(|| format!("{entities} entities so far"));
            } else if let Line::Failure { key, reason } = line {
                failed += 1;
                progress.say(&format!("{key}: {reason}"));
            }
            Ok(output.write_all(text)?)
        })?;
        output.flush()?;
        if 0 < busy {
            progress.say(&format!("{busy} with jobs, messages or asks, which an import refuses"));
        }
        if 0 < failed {
            return Err(Failure::Unmet(format!("the export lacks {failed} of the entities")));
        }
        progress.say(&format!("exported {entities} entities"));
        Ok(())
    }

    pub(crate) fn import(&self) -> Result<(), Failure> {
        let path = self.value("file");
        let mut lines = open(&path)?.split(b'\n').peekable();
        if lines.peek().is_none() {
            return Err(Failure::Usage("the input is empty".into()));
        }
        // The console would refuse a large body before its end, and the reason would be lost.
        self.client.import(&[self.kind()], Vec::new())?;
        let mut progress = Progress::new();
        let mut total = Imported::default();
        let mut send = |batch: Batch| {
            let first_line = batch.first_line.to_string();
            let query = [self.kind(), ("first_line", Some(&*first_line))];
            let part = self.client.import(&query, batch.lines)?;
            for (key, reason) in &part.failures {
                progress.say(&format!("{key}: {reason}"));
            }
            total.created += part.created;
            total.existing += part.existing;
            total.existing_keys.extend(part.existing_keys);
            total.existing_keys.truncate(EXISTING_SHOWN);
            total.failed += part.failed;
            progress.show(|| summary(&total));
            Ok::<_, Failure>(())
        };
        let mut batch = Batch { first_line: 1, ..Batch::default() };
        for (number, text) in (1..).zip(lines) {
            let text = text.map_err(|error| unreadable(&path, &error))?;
            batch.push(number, text).map(&mut send).transpose()?;
        }
        send(batch)?;
        if 0 < total.existing {
            progress.say(&format!("the first that exist: {}", total.existing_keys.join(", ")));
        }
        drop(progress);
        if 0 < total.failed {
            return Err(Failure::Unmet(summary(&total)));
        }
        self.print(&total, || text::line(&summary(&total)))
    }

    pub(crate) fn delete_kind(&self) -> Result<(), Failure> {
        let kind = self.value("kind");
        if !self.options.get_flag("yes") {
            confirm(&format!("Delete all entities of the kind {kind} for good?"))?;
        }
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

    fn kind(&self) -> (&str, Option<&str>) {
        ("kind", self.option("kind"))
    }
}

fn summary(Imported { created, existing, failed, .. }: &Imported) -> String {
    format!("created {created} entities, left {existing} that exist, and refused {failed}")
}

/// The lines of one request. A part of an export is an export itself, so the console checks each
/// part, and notices if the last one lacks its end.
#[derive(Default)]
struct Batch {
    lines: Vec<u8>,
    first_line: u64,
    /// The first line of the export that has not ended.
    header: Option<Vec<u8>>,
    /// Counts the entities of that export, in earlier batches and in this one.
    earlier_entities: u64,
    entities: u64,
}

impl Batch {
    /// Returns a batch that is ready.
    fn push(&mut self, number: u64, mut text: Vec<u8>) -> Option<Self> {
        let mut full = None;
        match serde_json::from_slice(&text) {
            Ok(Line::Export { .. }) => {
                self.header = Some([&text[..], b"\n"].concat());
                self.earlier_entities = 0;
                self.entities = 0;
            }
            Ok(Line::End { entities, .. }) => {
                self.header = None;
                text = end_line(entities.saturating_sub(self.earlier_entities));
            }
            Ok(Line::Entity(_)) => {
                full = (BATCH_BYTES <= self.lines.len()).then(|| self.cut(number));
                self.entities += 1;
            }
            // The console takes the lines before it, and names the mistake.
            Err(_) if !text.trim_ascii().is_empty() => {
                self.lines.extend(text);
                return Some(mem::take(self));
            }
            Ok(_) | Err(_) => (),
        }
        self.lines.extend(text);
        self.lines.push(b'\n');
        full
    }

    fn cut(&mut self, next_line: u64) -> Self {
        let mut next = Self { first_line: next_line, ..Self::default() };
        if let Some(header) = self.header.take() {
            self.lines.extend(end_line(self.entities));
            next.earlier_entities = self.earlier_entities + self.entities;
            next.first_line -= 1;
            next.lines.clone_from(&header);
            next.header = Some(header);
        }
        mem::replace(self, next)
    }
}

fn end_line(entities: u64) -> Vec<u8> {
    json!(Line::End { entities, failed: 0 }).to_string().into()
}

/// A line on standard error that replaces itself on a terminal. Elsewhere it is rare.
struct Progress {
    shown_at: Instant,
    is_terminal: bool,
}

impl Progress {
    fn new() -> Self {
        Self { shown_at: Instant::now(), is_terminal: io::stderr().is_terminal() }
    }

    fn show(&mut self, text: impl FnOnce() -> String) {
        let (period_ms, end) = if self.is_terminal { (200, "") } else { (10_000, "\n") };
        if Duration::from_millis(period_ms) <= self.shown_at.elapsed() {
            self.shown_at = Instant::now();
            self.write(&(text() + end));
        }
    }

    /// Writes a line that stays.
    fn say(&self, line: &str) {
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
        self.write("");
    }
}
