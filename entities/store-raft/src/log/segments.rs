//! The files of the log.
//!
//! A **segment** is a file with one frame for each entry. Only the last segment can be open for
//! appends. The **manifest** lists the segments, and has the vote. The **mark** says how many
//! entries of the open segment were synced. That distinguishes corruption from a torn write: an
//! entry missing below the mark is never mistaken for the end of the log.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::disk::Directory;
use crate::engine::{File, Volume, damage};
use crate::frame::{self, HEADER_BYTES, parse, read_small_file, small_file};
use crate::protocol::own_form::{self, HasForm};
use crate::protocol::{Entry, LogId, Vote, encode_onto, weight};

const MANIFEST: &str = "log";
const MARK: &str = "log-mark";
const SEGMENT_PREFIX: &str = "segment-";

/// Once a segment reaches this size, the next append starts a new one.
const SEGMENT_BYTES: u64 = 8 << 20;

/// A sync is about twice as slow if the file has grown, so a small append that reaches the end of
/// the file preallocates zeros for the following ones.
const SMALL_APPEND_BYTES: usize = 32 << 10;
const PADDING_BYTES: u64 = 256 << 10;

#[derive(Default, Serialize, Deserialize)]
struct LogManifest {
    #[serde(with = "own_form")]
    vote: Option<Vote>,
    /// The last entry that was removed from the beginning.
    #[serde(with = "own_form")]
    purged: Option<LogId>,
    /// The oldest comes first.
    segments: VecDeque<Segment>,
    /// Whether the last segment may have more entries than the stored manifest records.
    is_open: bool,
    /// No number is used twice.
    next_number: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    /// Names the file, and seeds its checksums.
    number: u64,
    /// The indices of its entries. Further frames in the file do not count.
    pub(crate) entries: Range<u64>,
    /// The size of its frames.
    pub(crate) bytes: u64,
}

impl Segment {
    fn name(&self) -> String {
        format!("{SEGMENT_PREFIX}{}", self.number)
    }
}

/// How much of the open segment is durable. The mark is written after each sync of the segment, and
/// is itself synced later. So it never overstates, but after a power failure it can miss the last
/// appends.
#[derive(Default)]
struct Mark {
    /// The number of the segment.
    segment: u64,
    /// How many of its entries were synced.
    entries: u64,
}

impl Mark {
    /// The file is overwritten in place. Its length must never change, because a power loss could
    /// keep the new bytes with the old length. MessagePack gives each `u128` the same length.
    fn encode(&self) -> Vec<u8> {
        small_file(&((u128::from(self.segment) << u64::BITS) | u128::from(self.entries)))
    }

    fn read(volume: &dyn Volume) -> io::Result<Self> {
        let both: u128 = read_small_file(volume, MARK)?;
        Ok(Self { segment: (both >> u64::BITS) as u64, entries: both as u64 })
    }
}

/// The intact frames at the start of a segment file.
struct Frames {
    number: u64,
    bytes: Vec<u8>,
    /// The offset of each frame, and that of their end.
    offsets: Vec<usize>,
}

impl Frames {
    fn read(volume: &dyn Volume, segment: &Segment) -> io::Result<Self> {
        let bytes = volume.read(&segment.name())?;
        let mut offsets = vec![0];
        let mut offset = 0;
        while let Some(content) = frame::first(&bytes[offset..], segment.number) {
            offset += HEADER_BYTES + content.len();
            offsets.push(offset);
        }
        Ok(Self { number: segment.number, bytes, offsets })
    }

    fn count(&self) -> u64 {
        self.offsets.len() as u64 - 1
    }

    fn require(&self, count: u64) -> io::Result<()> {
        if count <= self.count() {
            return Ok(());
        }
        let Self { number, .. } = self;
        Err(damage(format!(
            "only {} of {count} entries of segment {number} are intact",
            self.count()
        )))
    }

    fn content(&self, position: usize) -> &[u8] {
        &self.bytes[self.offsets[position] + HEADER_BYTES..self.offsets[position + 1]]
    }
}

struct OpenFile {
    file: Box<dyn File>,
    /// The end of the last padding.
    padded: u64,
}

pub(crate) struct Segments {
    manifest: LogManifest,
    /// The last segment, if it is open.
    open: Option<OpenFile>,
    mark: Box<dyn File>,
    /// The segment that was read last.
    cache: Option<Frames>,
}

impl Segments {
    /// Opens or creates the log. Reads only the open segment, and closes it.
    pub(crate) fn open(directory: &Directory) -> io::Result<Self> {
        let volume = directory.volume();
        let names = volume.names()?;
        if directory.label().identity.is_none() && !names.iter().any(|name| name == MANIFEST) {
            volume.replace(MARK, &Mark::default().encode())?;
            volume.replace(MANIFEST, &small_file(&LogManifest::default()))?;
        }
        let mut manifest: LogManifest = read_small_file(volume, MANIFEST)?;
        let mark = Mark::read(volume)?;
        let listed = Vec::from_iter(manifest.segments.iter().map(Segment::name));
        if let Some(missing) = listed.iter().find(|name| !names.contains(name)) {
            return Err(damage(format!("it has no file {missing}")));
        }
        // Remove leftover files before the first write, which may need their space.
        for name in &names {
            if name.starts_with(SEGMENT_PREFIX) && !listed.contains(name) {
                volume.remove(name)?;
            }
        }
        if let Some(last) = manifest.segments.back_mut().filter(|_| manifest.is_open) {
            recover(volume, last, &mark)?;
        }
        let mut log = Self { manifest, open: None, mark: volume.open_file(MARK)?, cache: None };
        log.close_segment(volume)?;
        Ok(log)
    }

    /// Removes a log that is not open.
    pub(crate) fn remove(volume: &dyn Volume) -> io::Result<()> {
        for name in volume.names()? {
            if name == MANIFEST || name == MARK || name.starts_with(SEGMENT_PREFIX) {
                volume.remove(&name)?;
            }
        }
        Ok(())
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.manifest.vote
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.manifest.purged
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> Option<u64> {
        self.manifest.segments.back().map(|segment| segment.entries.end - 1)
    }

    pub(crate) fn closed_segments(&self) -> impl Iterator<Item = &Segment> {
        let LogManifest { segments, is_open, .. } = &self.manifest;
        segments.iter().take(segments.len() - usize::from(*is_open))
    }

    /// Returns the first entries within `indices`, until they exceed `bytes_max`.
    pub(crate) fn read(
        &mut self,
        volume: &dyn Volume,
        indices: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let start = indices.start.max(self.manifest.purged.map_or(0, |last| last.index + 1));
        let mut found = Vec::new();
        let mut sum = 0;
        for segment in &self.manifest.segments {
            for index in start.max(segment.entries.start)..indices.end.min(segment.entries.end) {
                if bytes_max <= sum {
                    return Ok(found);
                }
                let position = index - segment.entries.start;
                let has_it =
                    |frames: &Frames| frames.number == segment.number && position < frames.count();
                let frames = match self.cache.take().filter(has_it) {
                    Some(frames) => frames,
                    None => Frames::read(volume, segment)?,
                };
                frames.require(position + 1)?;
                let content = self.cache.insert(frames).content(position as usize);
                let entry = Entry::from_form(parse(content)?);
                let entry = entry.ok_or_else(|| damage("an entry is invalid"))?;
                if entry.log_id.index != index {
                    return Err(damage(format!("entry {index} is out of place")));
                }
                sum += content.len();
                found.push(entry);
            }
        }
        Ok(found)
    }

    /// Appends entries with consecutive indices, durably.
    pub(crate) fn append(&mut self, volume: &dyn Volume, entries: &[Entry]) -> io::Result<()> {
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else { return Ok(()) };
        assert!(self.last() < Some(first), "an append replaces no entry");
        let has_capacity = |last: &Segment| last.entries.end == first && last.bytes < SEGMENT_BYTES;
        if self.open.is_none() || !self.manifest.segments.back().is_some_and(has_capacity) {
            self.begin_segment(volume, first)?;
        }
        let segment = self.manifest.segments.back_mut().expect("a segment is open");
        let OpenFile { file, padded } = self.open.as_mut().expect("a segment is open");
        let mut bytes = Vec::with_capacity(entries.iter().map(weight).sum());
        for entry in entries {
            assert_eq!(entry.log_id.index, segment.entries.end, "a segment has no gap");
            frame::push(&mut bytes, segment.number, |bytes| encode_onto(&entry.to_form(), bytes));
            segment.entries.end += 1;
        }
        let offset = segment.bytes;
        segment.bytes += bytes.len() as u64;
        if *padded < segment.bytes && bytes.len() < SMALL_APPEND_BYTES {
            *padded = segment.bytes + PADDING_BYTES;
            file.pad(segment.bytes..*padded)?;
        }
        file.write_at(offset, &bytes)?;
        file.sync()?;
        let entries = segment.entries.end - segment.entries.start;
        self.mark.write_at(0, &Mark { segment: segment.number, entries }.encode())
    }

    pub(crate) fn sync_mark(&mut self) -> io::Result<()> {
        self.mark.sync()
    }

    fn begin_segment(&mut self, volume: &dyn Volume, first: u64) -> io::Result<()> {
        let segment =
            Segment { number: self.manifest.next_number, entries: first..first, bytes: 0 };
        let mut file = volume.open_file(&segment.name())?;
        file.sync()?;
        self.open = Some(OpenFile { file, padded: 0 });
        self.manifest.next_number += 1;
        self.manifest.segments.push_back(segment);
        self.manifest.is_open = true;
        self.save(volume)
    }

    /// Makes the next append start a new segment, so that no frame is ever overwritten by another.
    pub(crate) fn close_segment(&mut self, volume: &dyn Volume) -> io::Result<()> {
        self.open = None;
        self.manifest.is_open = false;
        self.retain(volume, |segment| !segment.entries.is_empty())
    }

    pub(crate) fn save_vote(&mut self, volume: &dyn Volume, vote: Vote) -> io::Result<()> {
        self.manifest.vote = Some(vote);
        self.save(volume)
    }

    /// Removes the entries from `first` on.
    pub(crate) fn truncate(&mut self, volume: &dyn Volume, first: u64) -> io::Result<()> {
        let start = self.manifest.purged.map_or(0, |last| last.index + 1);
        for Segment { entries, .. } in &mut self.manifest.segments {
            entries.end = if first <= start { entries.start } else { entries.end.min(first) };
        }
        self.close_segment(volume)
    }

    /// Removes the entries up to `last`. A file stays until all its entries are removed.
    pub(crate) fn purge(&mut self, volume: &dyn Volume, last: LogId) -> io::Result<()> {
        self.manifest.purged = Some(last);
        if self.last() <= Some(last.index) {
            self.open = None;
            self.manifest.is_open = false;
        }
        self.retain(volume, |segment| last.index + 1 < segment.entries.end)
    }

    fn retain(&mut self, volume: &dyn Volume, keeps: impl Fn(&Segment) -> bool) -> io::Result<()> {
        let (kept, removed): (VecDeque<_>, _) = self.manifest.segments.drain(..).partition(keeps);
        self.manifest.segments = kept;
        self.cache = None;
        self.save(volume)?;
        removed.iter().try_for_each(|segment| volume.remove(&segment.name()))
    }

    fn save(&self, volume: &dyn Volume) -> io::Result<()> {
        volume.replace(MANIFEST, &small_file(&self.manifest))
    }
}

/// Finds the end of the segment that was open.
fn recover(volume: &dyn Volume, segment: &mut Segment, mark: &Mark) -> io::Result<()> {
    let marked = if mark.segment == segment.number { mark.entries } else { 0 };
    let synced = marked.max(segment.entries.end - segment.entries.start);
    let frames = Frames::read(volume, segment)?;
    frames.require(synced)?;
    // Rewrite the frames that are not known to be synced. They may exist only in the page cache,
    // for example after a failed sync.
    let rest = frames.offsets[synced as usize]..frames.offsets[frames.count() as usize];
    segment.entries.end = segment.entries.start + frames.count();
    segment.bytes = rest.end as u64;
    let mut file = volume.open_file(&segment.name())?;
    file.write_at(rest.start as u64, &frames.bytes[rest])?;
    file.sync()
}
