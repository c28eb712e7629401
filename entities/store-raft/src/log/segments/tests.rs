use std::sync::Arc;

use openraft::EntryPayload;
use ordu::internal::store::Shard;
use ordu_fixtures::golden::Samples;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::disk::SimulatedDisk;
use crate::protocol::{Command, ReplicaIdentity};

/// Has about `bytes` bytes. The term tells entries with one index apart.
fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let log_id = LogId::new(Vote::new(term.into(), 1).leader_id, index);
    let command = Command::Open(vec![Shard::new(&"k".repeat(bytes), 0, 1)], 1);
    Entry { log_id, payload: EntryPayload::Normal(command) }
}

/// What a log holds.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Content {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<LogId>,
}

impl Content {
    fn of(volume: &Arc<dyn Volume>) -> io::Result<Self> {
        let mut log = Segments::open(&Directory::open(Arc::clone(volume))?)?;
        let entries = log.read(&**volume, 0..u64::MAX, usize::MAX)?;
        let entries = entries.iter().map(|entry| entry.log_id).collect();
        Ok(Self { vote: log.vote(), purged: log.purged(), entries })
    }

    fn next_index(&self) -> u64 {
        self.entries.last().copied().or(self.purged).map_or(0, |last| last.index + 1)
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// The size of each entry.
    Append(Vec<usize>),
    Vote,
    /// The number of entries to remove.
    Truncate(usize),
    /// The number of entries to remove, less one.
    Purge(usize),
    Close,
    SyncMark,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        // The count in the mark then needs more than one byte.
        1 => Just(Step::Append(vec![0; 130])),
        6 => vec(prop_oneof![Just(100), 0..1_500_usize], 1..4).prop_map(Step::Append),
        1 => Just(Step::Vote),
        1 => (0..4_usize).prop_map(Step::Truncate),
        1 => (0..4_usize).prop_map(Step::Purge),
        1 => Just(Step::Close),
        1 => Just(Step::SyncMark),
    ]
}

/// Changes `content` also if the step fails.
fn take(
    step: &Step,
    term: u64,
    log: &mut Segments,
    volume: &dyn Volume,
    content: &mut Content,
) -> io::Result<()> {
    match step {
        Step::Append(sizes) => {
            let indices = (content.next_index()..).zip(sizes);
            let entries = Vec::from_iter(indices.map(|(index, bytes)| entry(term, index, *bytes)));
            content.entries.extend(entries.iter().map(|entry| entry.log_id));
            log.append(volume, &entries)
        }
        Step::Vote => log.save_vote(volume, *content.vote.insert(Vote::new(term.into(), 1))),
        Step::Truncate(count) => {
            content.entries.truncate(content.entries.len().saturating_sub(*count));
            log.truncate(volume, content.next_index())
        }
        Step::Purge(position) => {
            let Some(&last) = content.entries.get(*position) else { return Ok(()) };
            content.entries.drain(..=position);
            log.purge(volume, *content.purged.insert(last))
        }
        Step::Close => log.close_segment(volume),
        Step::SyncMark => log.sync_mark(),
    }
}

proptest! {
    /// Each run ends after some writes, and the disk keeps any of the sectors that were not synced.
    #[test]
    fn power_loss_keeps_each_finished_step(
        runs in vec((vec(any_step(), 1..12), 0..40_u32, any::<(u64, bool)>()), 1..6),
    ) {
        let disk = SimulatedDisk::new();
        let mut content = Content::default();
        let mut term = 0;
        for (steps, writes, (mut kept, reopens)) in runs {
            let volume = disk.attach();
            let mut before = content.clone();
            disk.fail_after(Some(writes));
            let run = || {
                let mut log = Segments::open(&Directory::open(Arc::clone(&volume))?)?;
                for step in &steps {
                    term += 1;
                    take(step, term, &mut log, &*volume, &mut content)?;
                    before = content.clone();
                }
                io::Result::Ok(())
            };
            let failure = { run }().err().map(|error| error.kind());
            prop_assert!(failure.is_none_or(|kind| kind == io::ErrorKind::StorageFull));
            disk.fail_after(None);
            // What a replica finds after an error must also survive the next power loss.
            let reopened = reopens.then(|| Content::of(&volume).unwrap());
            disk.tear(|| {
                kept = kept.rotate_right(1);
                kept & 1 == 1
            });

            let found = Content::of(&disk.attach()).unwrap();
            prop_assert!(reopened.is_none_or(|reopened| reopened == found));
            let is_part_of_append = found.entries.starts_with(&before.entries)
                && content.entries.starts_with(&found.entries)
                && Content { entries: Vec::new(), ..found.clone() }
                    == Content { entries: Vec::new(), ..before.clone() };
            prop_assert!(found == before || found == content || is_part_of_append, "{found:?}");
            content = found;
        }
    }
}

/// Returns a replica with a vote, a closed segment and an open one.
fn small_log() -> Arc<dyn Volume> {
    let volume = SimulatedDisk::new().attach();
    let directory = Directory::open(Arc::clone(&volume)).unwrap();
    let mut log = Segments::open(&directory).unwrap();
    let identity = Some(ReplicaIdentity { group_id: 1, replica: 1 });
    directory.relabel(|label| label.identity = identity).unwrap();
    log.save_vote(&*volume, Vote::new(3.into(), 1)).unwrap();
    log.append(&*volume, &[entry(1, 0, 3), entry(1, 1, 3)]).unwrap();
    log.close_segment(&*volume).unwrap();
    log.append(&*volume, &[entry(2, 2, 3), entry(3, 3, 3)]).unwrap();
    volume
}

#[test]
fn each_damage_to_each_file_is_noticed() {
    let whole = small_log();
    let mut files = Vec::new();
    for name in whole.names().unwrap() {
        let mut bytes = whole.read(&name).unwrap();
        let mut end = 0;
        let seed = name.strip_prefix(SEGMENT_PREFIX).map_or(0, |number| number.parse().unwrap());
        while let Some(content) = frame::first(&bytes[end..], seed) {
            end += HEADER_BYTES + content.len();
        }
        bytes.truncate(end);
        files.push((name, bytes));
    }
    let open_with = |victim: &str, damaged: Option<&[u8]>| {
        let volume = SimulatedDisk::new().attach();
        for (name, bytes) in &files {
            if let Some(bytes) = if name == victim { damaged } else { Some(&bytes[..]) } {
                volume.replace(name, bytes).unwrap();
            }
        }
        Content::of(&volume)
    };
    assert_eq!(open_with("", None).unwrap().entries.len(), 4);
    for (name, bytes) in &files {
        assert!(open_with(name, None).is_err(), "{name} is missing");
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(open_with(name, Some(&flipped)).is_err(), "{name} has a flipped bit at {at}");
            assert!(open_with(name, Some(&bytes[..at])).is_err(), "{name} ends at {at}");
        }
    }
}

#[test]
fn golden_manifest_and_mark_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add_variants::<LogManifest>("manifest", small_file);
    samples.add("mark", &Mark { segment: 1, entries: 2 }.encode());
    samples.assert_golden("format-1/log.txt");
}
