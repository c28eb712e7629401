//! Encodes what a turn leaves behind, and checks that each unknown field is still with its value.

use ordu_core::Blob;
use ordu_shards::{RollbackCause, RowChanges};

use crate::encoding::unknown::footprint::Footprint;
use crate::encoding::{EncodingError, unknown};
use crate::entity::api::Entity;
use crate::entity::api::turn::Turn;
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::process::state::{State, StateOwner};

/// Returns the packed state and the changes of the rows, at the end of a turn that can write.
pub(crate) fn finish<E: Entity>(
    cx: &mut Turn<E>,
    value: &E,
    rows: &TurnRows,
) -> Result<(Blob, RowChanges), RollbackCause> {
    let (state, changes) = rows.finish(|| visit(value), || pack(cx, value))?;
    let mut footprint = rows.footprints().finish(!changes.garbage.is_empty());
    match cx.take_footprint() {
        Some(of_state) => footprint.join(of_state),
        // An entry can have moved into a state that has no unknown fields itself.
        None if footprint.has_unknown_fields() => footprint.join(compare(value, rows)?),
        None => (),
    }
    check(cx, &footprint).map(|()| (state, changes))
}

/// Fails if a turn that deletes its entity has sent values without their unknown fields.
pub(crate) fn check_deletion<E: Entity>(
    cx: &mut Turn<E>,
    rows: &TurnRows,
) -> Result<(), RollbackCause> {
    let mut footprint = rows.footprints().finish(true);
    footprint.join(cx.unknown().copying());
    if cx.unknown().is_nested() {
        footprint.join(cx.unknown().removal());
    }
    check(cx, &footprint)
}

fn check<E: Entity>(cx: &Turn<E>, footprint: &Footprint) -> Result<(), RollbackCause> {
    let Some(doubt) = footprint.doubt() else { return Ok(()) };
    cx.report_doubt(&format!("{} has rolled back a turn that {doubt}", cx.describe()));
    Err(RollbackCause::UnknownField { field: doubt.field().to_owned() })
}

/// Fails unless the next wake can read the result.
pub(crate) fn pack<E: Entity>(cx: &mut Turn<E>, value: &E) -> Result<Blob, RollbackCause> {
    Ok(cx.pack(value, true).map_err(unencodable)?.expect("an entity has a state"))
}

/// Lets each collection in `value` meet the encoder exactly once.
pub(crate) fn visit<E: Entity>(value: &E) -> Result<(), RollbackCause> {
    codec().encode_current(value).map(drop).map_err(unencodable)
}

/// Decodes a second copy of a state.
pub(crate) fn read<E: Entity>(packed: &[u8], rows: &TurnRows) -> Result<E, RollbackCause> {
    match rows.with(Purpose::State, || codec().unpack(rows.node(), packed)) {
        Ok((value, _)) => Ok(value),
        Err(error) => Err(RollbackCause::Undecodable { reason: error.to_string() }),
    }
}

/// Returns what the turn has done to the stored state.
fn compare<E: Entity>(value: &E, rows: &TurnRows) -> Result<Footprint, RollbackCause> {
    let stored = rows.stored_state().map(|packed| read(packed, rows)).transpose()?;
    let encode = |value| codec::<E>().encode_current(value).map_err(unencodable);
    let stored = stored.unwrap_or_default();
    rows.with(Purpose::State, || Ok(unknown::plain_change(&encode(&stored)?, &encode(value)?)))
}

fn codec<E: Entity>() -> State<E> {
    E::STATE.expect("an entity has a state")
}

fn unencodable(error: EncodingError) -> RollbackCause {
    RollbackCause::Unencodable { reason: error.to_string() }
}
