//! The turns in which an entity counts its versions for an operator, and rewrites them.
//!
//! The first turn covers the state. Each turn covers one page of the rows of its collections.

use ordu_core::internal::{Map, Sort as _};
use ordu_core::wire::PackedState;
use ordu_core::{Blob, wire};
use ordu_shards::store::{RowRange, Selection};
use ordu_shards::{RollbackCause, TURN_BYTES_MAX};
use serde::{Deserialize, Serialize};

use crate::encoding::message::Message;
use crate::encoding::{census, decode_own, encode_onto};
use crate::entity::collections::listing::Listing;
use crate::entity::collections::place::Place;
use crate::entity::collections::turn_rows::TurnRows;
use crate::entity::collections::value::rewrite;

/// Not a valid Rust identifier, so it cannot collide with a user's method.
const METHOD: &str = "$versions";

const ROWS_PER_TURN: usize = 1_000;

/// An upgrade can enlarge each value, so a turn can end before its page.
const WRITTEN_BYTES_MAX: usize = TURN_BYTES_MAX / 2;

/// Asks an entity for a [`VersionCounts`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VersionScan {
    /// Whether the entity first writes all in the versions of its node's release.
    pub(crate) rewrites: bool,
    /// The row at which the previous turn has stopped; `None` in the first turn.
    pub(crate) from: Option<Blob>,
}

impl VersionScan {
    pub(crate) fn to_message(&self, kind: &str) -> Blob {
        let mut message = wire::encode(&(kind, METHOD));
        encode_onto(self, &mut message).expect("a scan has only plain fields");
        message.into()
    }

    /// Returns `None` for each other message.
    pub(crate) fn from_message(message: &Message) -> Option<Self> {
        let (_, offset) = message.header().filter(|((_, method), _)| *method == METHOD)?;
        decode_own(&message.bytes()[offset..]).ok()
    }

    /// Counts the next page of the rows in `listings`. Returns whether it has written one.
    pub(crate) async fn visit_page(
        &self,
        rows: &TurnRows,
        mut listings: Vec<Listing>,
        counts: &mut VersionCounts,
    ) -> Result<bool, RollbackCause> {
        let from = self.from.clone().unwrap_or_default();
        listings.retain(|listing| from < listing.rows.end);
        listings.order_by(|a, b| a.rows.start.cmp(&b.rows.start));
        let Some(Listing { rows: all, codec }) = listings.first() else { return Ok(false) };
        let range = RowRange { start: from.max(all.start.clone()), end: all.end.clone() };
        let limit = ROWS_PER_TURN;
        let page = rows.read(Selection::Range { range, is_reversed: false, limit }).await;

        let next_collection = listings.get(1).map(|listing| listing.rows.start.clone());
        counts.next = page.rest.map(|rest| rest.start).or(next_collection);
        let mut written_bytes = 0;
        for (row, stored) in page.found {
            if WRITTEN_BYTES_MAX <= written_bytes {
                counts.next = Some(row);
                break;
            }
            let value =
                if self.rewrites { rewrite(codec.values, &stored)? } else { stored.clone() };
            counts.add_values(&|| {
                (codec.read)(&value).map_err(|error| Place::any_entry().undecodable(&error))
            })?;
            if value != stored {
                written_bytes += row.len() + value.len();
                rows.overwrite(row, value);
            }
        }
        Ok(0 < written_bytes)
    }
}

/// The versions that one turn has found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct VersionCounts {
    /// `None` after the first turn, and if the entity has no stored state.
    pub(crate) state: Option<u32>,
    /// The number of values for each name of a type and each version.
    pub(crate) values: Map<(String, u32), u64>,
    /// The row with which the next turn begins; `None` after the last turn.
    pub(crate) next: Option<Blob>,
}

impl VersionCounts {
    /// Counts a `packed` state, and the values that `unpack` meets in it.
    pub(crate) fn add_state(
        &mut self,
        packed: &[u8],
        unpack: &dyn Fn() -> Result<(), RollbackCause>,
    ) -> Result<(), RollbackCause> {
        self.state = PackedState::decode(packed).ok().map(|packed| packed.own().0);
        self.add_values(unpack)
    }

    /// Adds the `later` turn of the same entity.
    pub(crate) fn extend(&mut self, later: Self) {
        self.state = self.state.or(later.state);
        self.next = later.next;
        for (key, count) in later.values {
            *self.values.get_or_default(key) += count;
        }
    }

    fn add_values(
        &mut self,
        decode: &dyn Fn() -> Result<(), RollbackCause>,
    ) -> Result<(), RollbackCause> {
        let (result, counts) = census::take(decode);
        for ((name, version), count) in counts {
            *self.values.get_or_default((name.to_owned(), version)) += count;
        }
        result
    }
}
