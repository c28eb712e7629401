//! Gives the collections of a restored state new rows.
//!
//! A map in a backup usually has the same id as the damaged map that it replaces. Writing into
//! those rows would keep every entry that was added after the backup. So the restored map gets a
//! new id, and the old rows become garbage, just as when a method assigns a new map to a field.

use ordu_shards::EntityGeneration;
use ordu_shards::store::RowRange;

use crate::encoding::parts::{Parts, join_list, join_map, name_of, split};
use crate::encoding::{decode_own, encode};
use crate::entity::collections::id::{CollectionId, ids_in};
use crate::entity::collections::log::LogHeader;
use crate::entity::collections::stored::Header;

/// The bits of an id that number the collections of one restore. No state has room for more.
const COUNTER_MASK: u64 = (1 << 20) - 1;

/// The new ids of one restore. They are consecutive and follow from its random token, so the token
/// alone tells which rows an interrupted restore has left behind.
pub(crate) struct Relocation {
    last_id: u64,
}

impl Relocation {
    pub(crate) fn new(token: [u8; 8]) -> Self {
        Self { last_id: u64::from_be_bytes(token) & !COUNTER_MASK }
    }

    /// Returns all rows that this restore can write.
    pub(crate) fn rows(&self, generation: EntityGeneration) -> RowRange {
        RowRange {
            start: generation.collection(self.last_id & !COUNTER_MASK).rows().start,
            end: generation.collection(self.last_id | COUNTER_MASK).rows().end,
        }
    }

    /// Returns `value`, which must be valid MessagePack, with a new id for each used collection.
    pub(crate) fn apply(&mut self, value: &[u8]) -> Vec<u8> {
        let entries = match split(value) {
            Parts::Scalar => return value.to_vec(),
            Parts::List(elements) => {
                return join_list(&Vec::from_iter(elements.iter().map(|inner| self.apply(inner))));
            }
            Parts::Map(entries) => entries,
        };
        if !Header::decode(value).is_some_and(|header| header.has_id()) {
            let entries = entries.into_iter().map(|(key, inner)| (key, self.apply(inner)));
            return join_map(&Vec::from_iter(entries));
        }
        self.last_id += 1;
        let id = CollectionId::new(self.last_id);
        if let Ok(log) = decode_own::<LogHeader>(value) {
            return encode(&log.moved_to(id)).expect("a header has only plain fields");
        }
        let id = encode(&id).expect("an id is a text");
        let fields = entries
            .into_iter()
            .map(|(key, inner)| (key, if name_of(key) == Some("$rows") { &id[..] } else { inner }));
        join_map(&Vec::from_iter(fields))
    }
}

/// Returns the rows of all collections in a `state`, even if no release can decode that state.
pub(crate) fn rows_in(state: &[u8], generation: EntityGeneration) -> Vec<RowRange> {
    ids_in(state).iter().map(|id| generation.collection(id.get()).rows()).collect()
}
