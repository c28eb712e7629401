use std::collections::BTreeMap;

use ordu::internal::store::{RowRange, Shard};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::disk::SimulatedDisk;

/// Texts that are prefixes of each other, and that contain the bytes of an escape.
fn any_text() -> impl Strategy<Value = Blob> {
    vec(select(&[0, 1, 0xff][..]), 0..3).prop_map(Blob::from)
}

fn any_id() -> impl Strategy<Value = RowId> {
    let row = prop_oneof![Just(Blob::default()), any_text()];
    (select(&["k", "k\0"][..]), select(vec![&b""[..], b"\0", b"\xff"]), row).prop_map(
        |(kind, key, row)| RowId { kind: kind.into(), key: Key::from_parts(7, key.into()), row },
    )
}

#[derive(Clone, Debug)]
enum Step {
    Write(RowId, Option<Row>),
    /// Takes the next of the three steps of a checkpoint: begin, write, end.
    Checkpoint,
    /// Ends the running read, whose gaps then count, and begins the next one.
    Read(RowId, Blob, usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    // Most rows are in the queue that the test queries.
    let due = (select(vec![0, 1, 1, 1, 2]), 0..3_u64);
    let due = due.prop_map(|(queue, at)| Due { queue, at: WallTime::from_millis(at) });
    let due = prop::option::of(due);
    let row = (any_text(), due, any::<bool>());
    let row = row.prop_map(|(bytes, due, is_listed)| Row { bytes, due, is_listed });
    let write = (any_id(), prop::option::weighted(0.7, row));
    prop_oneof![
        8 => write.prop_map(|(id, row)| Step::Write(id, row)),
        3 => Just(Step::Checkpoint),
        2 => (any_id(), any_text(), 1..8_usize)
            .prop_map(|(id, end, limit)| Step::Read(id, end, limit)),
    ]
}

fn check_range(
    snapshot: &RowsSnapshot,
    model: &BTreeMap<RowId, Row>,
    start: &RowId,
    end: &Blob,
    limit: usize,
) {
    let range = RowRange { start: start.row.clone(), end: end.clone() };
    for is_reversed in [false, true] {
        let rows = Selection::Range { range: range.clone(), is_reversed, limit };
        let is_selected =
            |id: &RowId| id.kind == start.kind && id.key == start.key && range.contains(&id.row);
        let selected = model.iter().filter(|(id, _)| is_selected(id));
        let selected = selected.map(|(id, row)| (id.row.clone(), row.bytes.clone()));
        let order = if is_reversed { ScanOrder::Descending } else { ScanOrder::Ascending };
        let expected = rows.take_page(order.arrange(selected));
        let read = Read { shard: Shard::new(&start.kind, 0, 1), key: start.key.clone(), rows };
        assert_eq!(snapshot.select(&read).unwrap(), expected);
    }
}

fn check_indices(
    snapshot: &RowsSnapshot,
    model: &BTreeMap<RowId, Row>,
    after: &RowId,
    limit: usize,
) {
    let of_kind = model.iter().filter(|(id, _)| id.kind == after.kind);
    let listed = of_kind.clone().filter(|(id, row)| id.is_record() && row.is_listed);
    for after_key in [None, Some(&after.key)] {
        let keys = listed.clone().map(|(id, _)| id.key.clone()).filter(|key| after_key < Some(key));
        let found = snapshot.scan(&after.kind, after_key, limit).unwrap();
        assert_eq!(found, Vec::from_iter(keys.take(limit)));
    }

    let due_row = |id: &RowId, due| DueRow { due, key: id.key.clone(), row: id.row.clone() };
    let mut all = Vec::from_iter(of_kind.filter_map(|(id, row)| Some(due_row(id, row.due?))));
    all.sort();
    let shard = Shard::new(&after.kind, 0, 1);
    let until = Due { queue: 1, at: WallTime::from_millis(2) };
    for after in [None, Some(due_row(after, Due { queue: 1, at: WallTime::from_millis(0) }))] {
        let query = DueQuery { shard: shard.clone(), after, until, limit };
        let expected =
            Vec::from_iter(all.iter().filter(|row| query.matches(row)).take(limit).cloned());
        assert_eq!(snapshot.due(&[query]).unwrap(), [expected]);
    }
}

fn check_all(
    snapshot: &RowsSnapshot,
    model: &BTreeMap<RowId, Row>,
    id: &RowId,
    end: &Blob,
    limit: usize,
) {
    let found = snapshot.get(&keys::row(&id.kind, &id.key, &id.row)).unwrap();
    assert_eq!(found.as_ref(), model.get(id));
    let following = model.clone().into_iter().filter(|(other, _)| id < other).take(limit);
    assert_eq!(snapshot.export(Some(id), limit).unwrap(), Vec::from_iter(following));
    check_range(snapshot, model, id, end, limit);
    check_indices(snapshot, model, id, limit);
}

proptest! {
    #[test]
    fn layers_read_like_one_map(
        steps in vec(any_step(), 0..160),
        probes in vec((any_id(), any_text(), 1..8_usize), 4),
    ) {
        let tree = SimulatedDisk::new().attach().create_tree("rows").unwrap();
        let mut snapshot = RowsSnapshot::new(Arc::clone(&tree));
        let mut model = BTreeMap::new();
        let mut checkpoint_steps = 0;
        let mut reader = None::<(RowsSnapshot, BTreeMap<_, _>)>;
        let mut is_reader_earlier = false;
        for step in steps {
            match step {
                Step::Write(id, row) => {
                    snapshot.recent.write(&id, row.clone(), 1);
                    match row {
                        Some(row) => model.insert(id, row),
                        None => model.remove(&id),
                    };
                }
                Step::Checkpoint => {
                    match checkpoint_steps % 3 {
                        0 => {
                            snapshot.begin_checkpoint();
                            is_reader_earlier = true;
                        }
                        1 => {
                            reader.take_if(|_| is_reader_earlier);
                            snapshot.saving.save(&*tree, Vec::new()).unwrap();
                        }
                        _ => snapshot.end_checkpoint(),
                    }
                    checkpoint_steps += 1;
                }
                Step::Read(id, end, limit) => {
                    if let Some((rows, expected)) = &reader {
                        check_all(rows, expected, &id, &end, limit);
                        snapshot.learn_from(rows);
                    }
                    reader = Some((snapshot.clone(), model.clone()));
                    is_reader_earlier = false;
                }
            }
        }
        prop_assert_eq!(snapshot.export(None, usize::MAX).unwrap(), Vec::from_iter(model.clone()));
        for (id, end, limit) in probes {
            check_all(&snapshot, &model, &id, &end, limit);
        }
    }
}

#[test]
fn only_the_first_read_passes_a_drained_backlog() {
    let tree = SimulatedDisk::new().attach().create_tree("rows").unwrap();
    let mut snapshot = RowsSnapshot::new(Arc::clone(&tree));
    let write = |snapshot: &mut RowsSnapshot, numbers: Range<u8>, row: Option<Row>| {
        for number in numbers {
            let id = Shard::new("k", 0, 1).row_id(Key::new("a"), [number].into());
            snapshot.recent.write(&id, row.clone(), 1);
        }
    };
    let checkpoint = |snapshot: &mut RowsSnapshot| {
        snapshot.begin_checkpoint().save(&*tree, Vec::new()).unwrap();
        snapshot.end_checkpoint();
    };
    let message = Some(Row::plain("message".into()));
    write(&mut snapshot, 0..200, message.clone());
    checkpoint(&mut snapshot);
    write(&mut snapshot, 0..200, None);
    let reader = snapshot.clone();
    assert_eq!(reader.export(None, 999).unwrap(), []);
    snapshot.learn_from(&reader);

    let before = tree.clock();
    write(&mut snapshot, 100..150, message);
    assert_eq!(snapshot.export(None, 999).unwrap().len(), 50);
    assert_eq!(tree.clock(), before);
    checkpoint(&mut snapshot);
    assert_eq!(snapshot.export(None, 999).unwrap().len(), 50);
}
