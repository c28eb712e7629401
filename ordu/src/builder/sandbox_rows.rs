//! The rows of an entity that runs outside a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use ordu_core::Blob;
use ordu_core::internal::hash64;
use ordu_core::transport::BoxFuture;
use ordu_shards::store::Selection;
use ordu_shards::{EntityRecord, Generation, Rows};

use crate::collections::turn_rows::{Purpose, RowSource, TurnRows};
use crate::encoding::parts::digest;
use crate::node::Node;
use crate::process::Actor;
use crate::store::{Key, MemoryStore, Store};
use crate::util::locks::lock;

/// The entries in the maps and logs of one entity. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SandboxRows(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    generation: Generation,
    rows: BTreeMap<Blob, Blob>,
    /// The sum of the hashes of the written rows, less those of the replaced ones.
    digest: u64,
}

impl SandboxRows {
    /// Returns the packed state and a copy of the rows of each entity of `kind` in `store`, which
    /// must have no faults.
    pub fn of_kind(store: &MemoryStore, kind: &str) -> BTreeMap<Key, (Blob, Self)> {
        let rows = store.export(None, usize::MAX).now_or_never().and_then(Result::ok);
        let rows = rows.expect("a store without faults answers at once");
        let mut entities = BTreeMap::<_, (_, Self)>::new();
        // The record of an entity precedes its other rows.
        for (id, row) in rows.into_iter().filter(|(id, _)| *id.kind == *kind) {
            if let Some((_, rows)) = entities.get(&id.key) {
                lock(&rows.0).rows.insert(id.row, row.bytes);
            } else if row.is_listed
                && let Ok(record) = EntityRecord::decode(&row.bytes)
                && let Some(state) = record.state()
            {
                let content = Content { generation: record.generation(), ..Content::default() };
                entities.insert(id.key, (state.clone(), Self(Arc::new(Mutex::new(content)))));
            }
        }
        entities
    }

    /// Returns a number that changes with the content.
    pub fn digest(&self) -> u64 {
        lock(&self.0).digest
    }

    /// Returns the value in a packed state. Its collections have all their entries in memory.
    ///
    /// # Errors
    ///
    /// Fails if `P` cannot read the state.
    pub fn unpack<P: Actor>(&self, node: &Node, packed: &[u8]) -> Result<P, String> {
        let codec = P::STATE.ok_or_else(|| format!("the kind {:?} is stateless", P::KIND))?;
        let rows = self.begin_turn(node, 0, Some(packed.into()));
        let unpacked = rows.enter(|| rows.with(Purpose::Copy, || codec.unpack(node, packed)));
        let unpacked = unpacked.map_err(|cause| cause.to_string())?;
        unpacked.map(|(state, _)| state).map_err(|error| error.to_string())
    }

    pub(super) fn begin_turn(&self, node: &Node, seed: u64, state: Option<Blob>) -> Arc<TurnRows> {
        let source = Source { node: node.clone(), rows: self.clone() };
        TurnRows::new(Arc::new(source), lock(&self.0).generation, seed, state)
    }

    /// Garbage stays, because no turn can reach it.
    pub(super) fn commit(&self, writes: Vec<(Blob, Option<Blob>)>) {
        let mut content = lock(&self.0);
        for (row, bytes) in writes {
            let hash = |bytes: Option<&Blob>| {
                bytes.map_or(0, |bytes| {
                    hash64(&[row.as_bytes(), &digest(bytes).to_be_bytes()].concat())
                })
            };
            let change = hash(bytes.as_ref()).wrapping_sub(hash(content.rows.get(&row)));
            content.digest = content.digest.wrapping_add(change);
            match bytes {
                Some(bytes) => content.rows.insert(row, bytes),
                None => content.rows.remove(&row),
            };
        }
    }
}

struct Source {
    node: Node,
    rows: SandboxRows,
}

impl RowSource for Source {
    fn node(&self) -> &Node {
        &self.node
    }

    fn read(self: Arc<Self>, selection: Selection) -> BoxFuture<Rows> {
        let rows = &lock(&self.rows.0).rows;
        let entry = |(row, bytes): (&Blob, &Blob)| (row.clone(), bytes.clone());
        let page = match &selection {
            Selection::One(row) => Vec::from_iter(rows.get_key_value(row).map(entry)),
            Selection::Range { range, is_reversed, .. } => {
                let rows = rows.range::<Blob, _>(&range.start..&range.end).map(entry);
                if *is_reversed {
                    selection.take_page(rows.rev())
                } else {
                    selection.take_page(rows)
                }
            }
        };
        Box::pin(std::future::ready(Rows::from_page(&selection, page)))
    }
}
