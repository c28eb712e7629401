//! The command `import`, which sends a file of any size in batches.

use std::io::BufRead;
use std::mem;

use ordu_console::model::{Imported, Line};
use serde_json::json;

use crate::client::Failure;
use crate::entities::{open, unreadable};
use crate::whole_kinds::Progress;
use crate::{Run, text};

const EXISTING_SHOWN: usize = 20;

/// A batch takes no further entity once it has this size.
const BATCH_BYTES: usize = 1 << 20;

impl Run<'_> {
    pub(crate) fn import(&self) -> Result<(), Failure> {
        let mut total = Imported::default();
        total.missing.extend(self.chosen_keys()?.into_iter().flatten());
        let mut upload = Upload { run: self, total, progress: Progress::new() };
        if let Err(failure) = upload.send_file(&self.value("file")) {
            if 0 < upload.total.created {
                upload.progress.say(&format!("earlier requests {}", upload.summary()));
            }
            return Err(failure);
        }
        upload.report()
    }
}

struct Upload<'a> {
    run: &'a Run<'a>,
    /// Its `missing` keys are those that the next batch selects.
    total: Imported,
    progress: Progress,
}

impl Upload<'_> {
    fn send_file(&mut self, path: &str) -> Result<(), Failure> {
        let mut lines = open(path)?.split(b'\n').peekable();
        if lines.peek().is_none() {
            return Err(Failure::Usage("the input is empty".into()));
        }
        // The console would refuse a large body before its end, and the reason would be lost.
        self.send(Batch::default())?;
        let mut batch = Batch { first_line: 1, ..Batch::default() };
        for (number, text) in (1..).zip(lines) {
            let text = text.map_err(|error| unreadable(path, &error))?;
            if let Some(full) = batch.push(number, text) {
                self.send(full)?;
            }
        }
        self.send(batch)
    }

    fn send(&mut self, batch: Batch) -> Result<(), Failure> {
        let mut body = Vec::new();
        if self.run.option("keys").is_some() {
            body = format!("{}\n", json!(Line::Select(self.total.missing.clone()))).into();
        }
        body.extend(batch.lines);
        let first_line = batch.first_line.to_string();
        let query = [self.run.kind(), ("first_line", Some(&*first_line))];
        let part = self.run.client.import(&query, body)?;
        for (key, reason) in &part.failures {
            self.progress.say(&format!("{key}: {reason}"));
        }
        let total = &mut self.total;
        total.created += part.created;
        total.missing = part.missing;
        total.existing += part.existing;
        total.existing_keys.extend(part.existing_keys);
        total.existing_keys.truncate(EXISTING_SHOWN);
        total.failed += part.failed;
        total.failures.extend(part.failures);
        let summary = self.summary();
        self.progress.show(|| summary);
        Ok(())
    }

    fn report(self) -> Result<(), Failure> {
        let summary = self.summary();
        let Self { run, total, progress, .. } = self;
        if 0 < total.existing {
            progress.say(&format!("the first that exist: {}", total.existing_keys.join(", ")));
        }
        for key in &total.missing {
            progress.say(&format!("{key}: not in the file, so it is unchanged"));
        }
        drop(progress);
        let printed = run.print(&total, || text::line(&summary));
        if total.is_complete() {
            return printed;
        }
        Err(Failure::Unmet(format!(
            "the import is incomplete: {} failed, {} not in the file",
            total.failed,
            total.missing.len()
        )))
    }

    fn summary(&self) -> String {
        let Imported { created, existing, failed, .. } = self.total;
        format!("created {created} entities, skipped {existing} that exist, and refused {failed}")
    }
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
