//! Each condition under which node 0 may drop or must adopt a write.

use super::*;

/// The version of every write in its journal. All journals end at `HEAD`.
const VERSION: Version = 5;
const HEAD: Version = 9;

fn dot(writer: usize) -> Dot {
    Dot { stamp: Stamp::from_u64(10), writer: member(writer, 1).key() }
}

/// Puts the write of `writer` into the journal of `holder`. It supersedes the writes of `seen`.
fn hold(
    entries: &mut SharedEntries,
    holder: usize,
    writer: usize,
    value: Option<&str>,
    seen: &[usize],
) -> Vec<Effect> {
    let seen = seen.iter().map(|other| (dot(*other).writer, dot(*other).stamp)).collect();
    let write = Write { value: value.map(Blob::from), seen };
    entries.handle_write(
        &member(holder, 1),
        &entry(0),
        dot(writer),
        Some(WriteEntry { previous: None, write }),
    );
    let before_report = entries.value(&entry(0)).cloned();
    let mut effects = VecDeque::new();
    while entries.poll_change(Some(&member(0, 1)), &mut effects).is_some() {}
    assert_eq!(before_report.as_ref(), entries.value(&entry(0)), "reads are never stale");
    effects.into()
}

/// Removes superseded writes, when all members have the journals of nodes 0 and 1 up to `copied`.
fn remove_superseded(entries: &SharedEntries, copied: [Version; 2]) -> Vec<Effect> {
    let me = member(0, 1);
    let journals = JournalView {
        version: &|_, _| Some(VERSION),
        is_everywhere: &|owner, version| version <= copied[usize::from(*owner != me)],
    };
    let mut effects = VecDeque::new();
    entries.remove_superseded(&me, &journals, &mut effects);
    effects.into()
}

#[test]
fn tombstone_is_in_use_again_when_a_superseded_write_turns_up() {
    for value in [None, Some("new")] {
        let mut entries = SharedEntries::default();
        hold(&mut entries, 0, 0, value, &[2]);
        assert_eq!(entries.unused_tombstones(&member(0, 1)).count(), 1);
        hold(&mut entries, 1, 2, Some("old"), &[]);
        assert_eq!(entries.unused_tombstones(&member(0, 1)).count(), 0);
    }
}

#[test]
fn superseded_write_waits_until_all_members_have_its_successor() {
    for successor in [None, Some("new")] {
        let mut entries = SharedEntries::default();
        hold(&mut entries, 0, 0, Some("old"), &[2]);
        assert_eq!(hold(&mut entries, 1, 1, successor, &[0]), []);
        assert_eq!(remove_superseded(&entries, [HEAD, VERSION - 1]), []);
        assert_eq!(remove_superseded(&entries, [0, VERSION]), [delete(&entry(0), dot(0))]);
    }
}

#[test]
fn ended_write_does_not_appear_and_one_that_is_shown_waits_for_its_successor() {
    let mut superseding = SharedEntries::default();
    superseding.end(dot(0));
    let ended = &superseding.ended.pages()[0];
    let dropped = [delete(&entry(0), dot(0))];

    let mut entries = SharedEntries::default();
    entries.merge_ended(ended);
    assert_eq!(hold(&mut entries, 0, 0, Some("old"), &[]), dropped);
    assert_eq!(entries.value(&entry(0)), None);

    let mut entries = SharedEntries::default();
    hold(&mut entries, 0, 0, Some("old"), &[]);
    entries.merge_ended(ended);
    let mut effects = VecDeque::new();
    assert_eq!(entries.poll_change(Some(&member(0, 1)), &mut effects), None);
    assert_eq!(entries.take_stale(), Set::from_iter([entry(0)]));
    entries.drop_ended(&member(0, 1), &entry(0), &mut effects);
    assert_eq!(entries.poll_change(Some(&member(0, 1)), &mut effects), Some((entry(0), None)));
    assert_eq!(effects, dropped);
}

#[test]
fn orphans_are_the_current_writes_without_a_living_holder() {
    let mut entries = SharedEntries::default();
    hold(&mut entries, 1, 1, Some("superseded"), &[]);
    hold(&mut entries, 2, 2, None, &[1]);
    hold(&mut entries, 3, 3, Some("concurrent"), &[]);
    hold(&mut entries, 4, 4, Some("adopted"), &[]);
    hold(&mut entries, 0, 4, Some("adopted"), &[]);
    let orphans = entries.orphans(&entry(0), |holder| *holder == member(0, 1));
    assert_eq!(orphans, Set::from_iter([dot(2), dot(3)]));
}

#[test]
fn adopted_write_outlives_the_original() {
    let mut entries = SharedEntries::default();
    hold(&mut entries, 1, 1, Some("kept"), &[]);
    assert_eq!(hold(&mut entries, 0, 1, Some("kept"), &[]), []);
    entries.handle_write(&member(1, 1), &entry(0), dot(1), None);
    assert_eq!(entries.value(&entry(0)), Some(&"kept".into()));
}

#[test]
fn newer_write_of_the_same_writer_does_not_hide_a_superseded_one_from_cleanup() {
    let mut entries = SharedEntries::default();
    let newer = Dot { stamp: Stamp::from_u64(11), ..dot(2) };
    let write = Write { value: None, seen: vec![] };
    entries.handle_write(
        &member(2, 1),
        &entry(0),
        newer,
        Some(WriteEntry { previous: None, write }),
    );
    hold(&mut entries, 1, 2, Some("old"), &[]);
    assert_eq!(entries.value(&entry(0)), None, "a write supersedes its writer's earlier ones");
    hold(&mut entries, 0, 0, None, &[2]);
    assert_eq!(entries.unused_tombstones(&member(0, 1)).count(), 0);
}
