//! Encodes the state at the end of a turn, and checks that it does not overwrite data that this
//! release misread.

use ordu_core::Blob;
use ordu_shards::{RollbackCause, RowChanges};

use crate::encoding::EncodingError;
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
    rows.finish(|| visit(value), || pack(cx, value))
}

/// A turn may delete an entity that it has misread. But if it has taken misread values out of the
/// state first, it is probably moving them to another entity, without the parts that it lacks.
pub(crate) fn check_deletion<E: Entity>(
    cx: &mut Turn<E>,
    value: &E,
    rows: &TurnRows,
) -> Result<(), RollbackCause> {
    if cx.preserved().misread().is_some() {
        rows.with(Purpose::State, || pack(cx, value))?;
    }
    Ok(())
}

/// Fails unless the next wake can read the result.
pub(crate) fn pack<E: Entity>(cx: &mut Turn<E>, value: &E) -> Result<Blob, RollbackCause> {
    let packed = cx.pack(value, true).map_err(unencodable)?.expect("an entity has a state");
    let Some(loss) = cx.take_overwritten() else { return Ok(packed) };
    let reason = format!("this release {loss}");
    cx.node().record_misread(&format!("{} has rolled back a turn: {reason}", cx.describe()));
    Err(RollbackCause::Misread { field: loss.field, reason })
}

/// Passes each collection in `value` through the encoder exactly once.
pub(crate) fn visit<E: Entity>(value: &E) -> Result<(), RollbackCause> {
    encode_current(value).map(drop)
}

/// Encodes `value` in this release's version alone, without the fields that it does not know.
pub(crate) fn encode_current<E: Entity>(value: &E) -> Result<Vec<u8>, RollbackCause> {
    codec().encode_current(value).map_err(unencodable)
}

/// Decodes a second copy of a state.
pub(crate) fn read<E: Entity>(packed: &[u8], rows: &TurnRows) -> Result<E, RollbackCause> {
    match rows.with(Purpose::State, || codec().unpack(rows.node(), packed)) {
        Ok((value, _)) => Ok(value),
        Err(error) => {
            let reason = error.redacted(|field| rows.hides(field)).to_string();
            Err(RollbackCause::Undecodable { reason })
        }
    }
}

fn codec<E: Entity>() -> State<E> {
    E::STATE.expect("an entity has a state")
}

fn unencodable(error: EncodingError) -> RollbackCause {
    RollbackCause::Unencodable { reason: error.to_string() }
}
