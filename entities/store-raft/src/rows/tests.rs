use std::collections::BTreeMap;

use ordu::store::{RowRange, Shard};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::disk::SimulatedDisk;
use crate::engine::Tree;

fn save(changes: &Changes, tree: &dyn Tree) {
    let removals = changes.removals(&*tree.view()).unwrap();
    tree.write(changes.to_batch(removals, Vec::new())).unwrap();
}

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
    /// Begins a checkpoint, after it has ended the previous one.
    Checkpoint,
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
        1 => Just(Step::Checkpoint),
    ]
}

fn check_range(
    layers: &Layers,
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
        let order = if is_reversed { Order::Falling } else { Order::Rising };
        let expected = rows.take_page(order.arrange(selected));
        let read = Read { shard: Shard::new(&start.kind, 0, 1), key: start.key.clone(), rows };
        assert_eq!(layers.select(&read).unwrap(), expected);
    }
}

fn check_indices(layers: &Layers, model: &BTreeMap<RowId, Row>, after: &RowId, limit: usize) {
    let of_kind = model.iter().filter(|(id, _)| id.kind == after.kind);
    let listed = of_kind.clone().filter(|(id, row)| id.is_record() && row.is_listed);
    for after_key in [None, Some(&after.key)] {
        let keys = listed.clone().map(|(id, _)| id.key.clone()).filter(|key| after_key < Some(key));
        let found = layers.scan(&after.kind, after_key, limit).unwrap();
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
        assert_eq!(layers.due(&[query]).unwrap(), [expected]);
    }
}

proptest! {
    #[test]
    fn layers_read_like_one_map(
        steps in vec(any_step(), 0..80),
        probes in vec((any_id(), any_text(), 1..8_usize), 4),
    ) {
        let tree = SimulatedDisk::new().attach().create_tree("rows").unwrap();
        let mut layers = Layers::new(tree.view());
        let mut model = BTreeMap::new();
        for step in steps {
            match step {
                Step::Write(id, row) => {
                    layers.recent.write(&id, row.clone(), 1);
                    match row {
                        Some(row) => model.insert(id, row),
                        None => model.remove(&id),
                    };
                }
                Step::Checkpoint => {
                    save(&layers.saving, &*tree);
                    layers = Layers { saving: layers.recent, ..Layers::new(tree.view()) };
                }
            }
        }
        prop_assert_eq!(layers.export(None, usize::MAX).unwrap(), Vec::from_iter(model.clone()));
        for (id, end, limit) in probes {
            let found = layers.get(&keys::row(&id.kind, &id.key, &id.row)).unwrap();
            prop_assert_eq!(found.as_ref(), model.get(&id));
            let following = model.clone().into_iter().filter(|(other, _)| id < *other).take(limit);
            prop_assert_eq!(layers.export(Some(&id), limit).unwrap(), Vec::from_iter(following));
            check_range(&layers, &model, &id, &end, limit);
            check_indices(&layers, &model, &id, limit);
        }
    }
}

/// The old state of an entity must leave the disk, also if a new entity has its key by now.
#[test]
fn deletion_counts_the_old_bytes_and_an_update_does_not() {
    let id = Shard::new("k", 0, 1).record_id(Key::new("a"));
    let record = |is_listed| Some(Row { bytes: [7; 100].into(), due: None, is_listed });
    let deleted_by = |old, writes: &[Option<Row>]| {
        let tree = SimulatedDisk::new().attach().create_tree("rows").unwrap();
        let mut changes = Changes::default();
        changes.write(&id, old, 1);
        save(&changes, &*tree);
        let mut changes = Changes::default();
        for row in writes {
            changes.write(&id, row.clone(), 1);
        }
        changes.removals(&*tree.view()).unwrap().deleted_bytes()
    };
    assert_eq!(deleted_by(record(true), &[record(true)]), 0);
    assert_eq!(deleted_by(record(false), &[record(false)]), 0);
    assert_eq!(deleted_by(None, &[None]), 0);
    assert!(100 < deleted_by(record(true), &[None]));
    assert!(100 < deleted_by(record(true), &[record(false)]));
    assert!(100 < deleted_by(record(true), &[record(false), record(true)]));
}
