//! Runs the decoders of a kind outside its turns.

use std::sync::Arc;

use ordu_core::Blob;
use ordu_core::transport::BoxFuture;
use ordu_shards::{EntityGeneration, Rows};

use crate::entity::collections::listing::{EntryCodec, Listing};
use crate::entity::collections::stored::StoredCollection;
use crate::entity::collections::turn_rows::{RowSource, TurnRows};
use crate::entity::execution::kind::EntityKind;
use crate::entity::redaction::fields::FieldMarks;
use crate::entity::store::Selection;
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::telemetry::observer::TurnSeed;
use crate::util::panics::catch;

/// The collections of a state that this release reads, and the context in which their entries
/// decode.
pub(crate) struct Decoded {
    turn: Arc<TurnRows>,
    generation: EntityGeneration,
    listings: Vec<Listing>,
}

impl Decoded {
    pub(crate) fn new(
        node: &Node,
        kind: &EntityKind,
        generation: EntityGeneration,
        packed: Option<&Blob>,
    ) -> Result<Self, String> {
        let turn = TurnRows::new(
            Arc::new(NoRows { node: node.clone(), field_marks: kind.field_marks().clone() }),
            generation,
            TurnSeed::default(),
            packed.cloned(),
        );
        let mut decoded = Self { turn, generation, listings: Vec::new() };
        if let Some(packed) = packed {
            decoded.listings = decoded.run(|| kind.list_collections(packed, &decoded.turn))?;
        }
        Ok(decoded)
    }

    /// Returns the value in `packed` as this release would write it.
    pub(crate) fn upgrade(&self, kind: &EntityKind, packed: &[u8]) -> Result<Vec<u8>, String> {
        self.run(|| kind.upgrade(packed, &self.turn))
    }

    pub(crate) fn listings(&self) -> &[Listing] {
        &self.listings
    }

    /// Returns `None` if the collection is empty, or lies in a field of another release.
    pub(crate) fn codec_of(&self, collection: &StoredCollection) -> Option<EntryCodec> {
        let rows = collection.rows(self.generation);
        Some(self.listings.iter().find(|listing| listing.rows.overlaps(&rows))?.codec.clone())
    }

    /// Runs a decoder of the user, which can panic.
    pub(crate) fn run<T, E: ToString>(
        &self,
        decoder: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, String> {
        let result = catch(|| self.turn.enter(|| on_node(self.turn.node(), decoder)))?;
        result.map_err(|cause| cause.to_string())?.map_err(|error| error.to_string())
    }
}

/// A decoder cannot await, so it reads no rows.
struct NoRows {
    node: Node,
    field_marks: FieldMarks,
}

impl RowSource for NoRows {
    fn node(&self) -> &Node {
        &self.node
    }

    fn field_marks(&self) -> Option<&FieldMarks> {
        Some(&self.field_marks)
    }

    fn read(self: Arc<Self>, _: Selection) -> BoxFuture<Rows> {
        Box::pin(std::future::pending())
    }
}
