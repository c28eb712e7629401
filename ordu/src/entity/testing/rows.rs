//! Lets maps and logs read their entries from memory, outside a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use ordu_core::Blob;
use ordu_core::transport::BoxFuture;
use ordu_shards::store::Selection;
use ordu_shards::{EntityGeneration, EntityRecord, Rows};

use crate::builder::sandbox;
use crate::builder::sandbox_rows::SandboxRows;
use crate::entity::api::Entity;
use crate::entity::collections::turn_rows::{Purpose, RowSource, TurnRows};
use crate::entity::redaction::fields::FieldMarks;
use crate::entity::store::{Key, MemoryStore, Store};
use crate::node::Node;
use crate::process::Actor;
use crate::telemetry::observer::TurnSeed;

/// Returns a copy of each entity of the kind `E` in `store`, which must have no faults. Its maps
/// and logs have all their entries in memory.
///
/// # Errors
///
/// Fails if `E` cannot read a state.
pub fn stored_entities<E: Entity>(
    node: &Node,
    store: &MemoryStore,
) -> Result<Vec<(Key, E)>, String> {
    let rows = store.export(None, usize::MAX).now_or_never().and_then(Result::ok);
    let rows = rows.expect("a store without faults answers at once");
    let mut stored = BTreeMap::<Key, (EntityRecord, BTreeMap<Blob, Blob>)>::new();
    // The record of an entity precedes its other rows.
    for (id, row) in rows.into_iter().filter(|(id, _)| *id.kind == *E::KIND) {
        if let Some((_, rows)) = stored.get_mut(&id.key) {
            rows.insert(id.row, row.bytes);
        } else if row.is_listed
            && let Ok(record) = EntityRecord::decode(&row.bytes)
        {
            stored.insert(id.key, (record, BTreeMap::new()));
        }
    }
    let mut entities = Vec::new();
    for (key, (record, rows)) in stored {
        let Some(state) = record.state() else { continue };
        entities
            .push((key, unpack_with(node, state, &SandboxRows::new(rows), record.generation())?));
    }
    Ok(entities)
}

fn unpack_with<P: Actor>(
    node: &Node,
    packed: &[u8],
    rows: &SandboxRows,
    generation: EntityGeneration,
) -> Result<P, String> {
    let rows =
        TurnRows::new(row_source(node, rows), generation, TurnSeed::default(), Some(packed.into()));
    let unpacked = rows.enter(|| rows.with(Purpose::Copy, || sandbox::unpack_state(node, packed)));
    unpacked.map_err(|cause| cause.to_string())?
}

pub(crate) fn row_source(node: &Node, rows: &SandboxRows) -> Arc<dyn RowSource> {
    Arc::new(Source { node: node.clone(), rows: rows.clone() })
}

struct Source {
    node: Node,
    rows: SandboxRows,
}

impl RowSource for Source {
    fn node(&self) -> &Node {
        &self.node
    }

    fn field_marks(&self) -> Option<&FieldMarks> {
        None
    }

    fn read(self: Arc<Self>, selection: Selection) -> BoxFuture<Rows> {
        let entry = |(row, bytes): (&Blob, &Blob)| (row.clone(), bytes.clone());
        let page = self.rows.read(|rows| match &selection {
            Selection::One(row) => Vec::from_iter(rows.get_key_value(row).map(entry)),
            Selection::Range { range, is_reversed, .. } => {
                let rows = rows.range::<Blob, _>(&range.start..&range.end).map(entry);
                if *is_reversed {
                    selection.take_page(rows.rev())
                } else {
                    selection.take_page(rows)
                }
            }
        });
        Box::pin(std::future::ready(Rows::from_page(&selection, page)))
    }
}
