//! The turns in which an operator changes an entity. No hook and no method runs in them.

use ordu_core::internal::hash64;
use ordu_core::wire::{PACKED_BYTES_MAX, PackedState};
use ordu_core::{Blob, CallFailure, wire};
use ordu_shards::store::RowRange;
use ordu_shards::{
    CallCommand, ENTRY_KEY_BYTES_MAX, EntityGeneration, Finished, RowChanges, Shell, StateChange,
    Timer, Turn, TurnOutcome,
};
use serde::{Deserialize, Serialize};

use crate::encoding::loss::Loss;
use crate::encoding::preserved::field_paths;
use crate::encoding::{EncodingError, decode_own, encode};
use crate::entity::collections::relocation::{Relocation, rows_in};
use crate::entity::collections::stored::{headers_in, keeps_collections};
use crate::process::state::{UNFINISHED_IMPORT, fields_of};

/// The versions of a placeholder, which tell what sort of import has written it.
const CREATING: u32 = 0;
const OVERWRITING: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(crate) enum Edit {
    Replace { tag: u64, splice: Splice },
    Import(ImportStep),
}

/// The difference between two states. A whole state can exceed a message.
#[derive(Serialize, Deserialize)]
pub(crate) struct Splice {
    /// This many bytes stay at the start and at the end.
    start: usize,
    end: usize,
    middle: Blob,
}

/// One turn of the import of an entity. Between two steps, the entity has a **placeholder** as its
/// state, so that no call sees a part of its rows. That has the token, and the state so far.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ImportStep {
    /// The same in each step, and different in each import.
    pub(crate) token: [u8; 8],
    pub(crate) is_first: bool,
    /// Whether the import replaces the data of an existing entity, instead of creating one.
    pub(crate) overwrites: bool,
    pub(crate) entries: Vec<ImportedEntry>,
    pub(crate) state_part: Blob,
    pub(crate) timers: Vec<Timer>,
    /// The last step has the version of the state.
    pub(crate) end: Option<u32>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ImportedEntry {
    pub(crate) collection: u64,
    pub(crate) key: Blob,
    pub(crate) value: Blob,
}

/// The reply to an [`Edit`].
#[derive(Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Done,
    /// The entity of an import exists. Nothing has changed.
    Needless,
    /// The turn has only deleted the rest of an earlier import, so the step must be repeated.
    Cleared,
    Stale,
    Invalid(String),
    /// The entity is in no condition for this import. Nothing has changed.
    Refused(String),
}

/// A state after this release has decoded and encoded it.
pub(crate) struct Rewritten {
    pub(crate) packed: Blob,
    pub(crate) version: u32,
    pub(crate) unknown_fields: Vec<String>,
    pub(crate) losses: Vec<Loss>,
}

type Rewrite<'a> = &'a dyn Fn(&[u8]) -> Result<Rewritten, EncodingError>;

impl Splice {
    pub(crate) fn between(old: &[u8], new: &[u8]) -> Self {
        let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
        let end = ends.take_while(|(old, new)| old == new).count();
        Self { start, end, middle: new[start..new.len() - end].into() }
    }

    fn apply(&self, old: &[u8]) -> Option<Vec<u8>> {
        let end = old.len().checked_sub(self.end)?;
        Some([old.get(..self.start)?, &self.middle, &old[end..]].concat())
    }
}

/// Returns a number that changes with the state, and with a deletion.
pub(crate) fn tag_of(generation: EntityGeneration, packed: &[u8]) -> u64 {
    hash64(packed) ^ hash64(&wire::encode(&generation))
}

pub(crate) fn pack(kind: &str, version: u32, state: Blob) -> Blob {
    PackedState::encode(kind, version, state, None, PACKED_BYTES_MAX)
}

/// Keeps the decoder of edits out of the generic [`run`], which users' crates compile.
fn decode_edit(message: &[u8]) -> Result<Edit, EncodingError> {
    decode_own(message)
}

pub(crate) fn run<S: Shell>(
    turn: &Turn<S>,
    message: &[u8],
    rewrite: Rewrite<'_>,
) -> TurnOutcome<S> {
    let edit = match decode_edit(message) {
        Ok(edit) => edit,
        Err(error) => {
            return TurnOutcome::Refused(CallFailure::Malformed { reason: error.to_string() });
        }
    };
    let mut editor = Editor { turn, rewrite, rows: RowChanges::default(), commands: Vec::new() };
    let (change, verdict) = match editor.apply(edit) {
        Ok(StateChange::Delete) => (StateChange::Delete, Verdict::Cleared),
        Ok(change) => (change, Verdict::Done),
        Err(verdict) => (StateChange::None, verdict),
    };
    TurnOutcome::Finished(Finished {
        change,
        rows: editor.rows,
        commands: editor.commands,
        ..Finished::replying(encode(&verdict).expect("it has only plain fields").into())
    })
}

/// A method that fails leaves the rows and the timers as they are.
struct Editor<'a, S: Shell> {
    turn: &'a Turn<S>,
    rewrite: Rewrite<'a>,
    rows: RowChanges,
    commands: Vec<CallCommand>,
}

impl<S: Shell> Editor<'_, S> {
    fn apply(&mut self, edit: Edit) -> Result<StateChange, Verdict> {
        match edit {
            Edit::Replace { tag, splice } => self.replace(tag, &splice).map(StateChange::State),
            Edit::Import(step) => self.import(step),
        }
    }

    fn replace(&self, tag: u64, splice: &Splice) -> Result<Blob, Verdict> {
        let is_shown = |packed: &&Blob| tag_of(self.turn.generation, packed) == tag;
        let packed = self.turn.state.as_ref().filter(is_shown).ok_or(Verdict::Stale)?;
        let packed = PackedState::decode(packed).map_err(Verdict::Invalid)?;
        let (version, old) = packed.own();
        let new = splice.apply(old).ok_or(Verdict::Stale)?;
        let rewritten = self.check(*version, &new)?;
        if !keeps_collections(old, &new) {
            let reason = "it changes a map or a log; leave each object with `$rows` as it is";
            return Err(Verdict::Invalid(reason.into()));
        }
        // A field of another release may stay, but a new one is a slip of the operator.
        let old_fields = field_paths(old);
        let is_new = |field: &&String| !old_fields.contains(*field);
        if let Some(field) = rewritten.unknown_fields.iter().find(is_new) {
            return Err(no_field(field));
        }
        let old_losses = self.check(*version, old).map(|old| old.losses).unwrap_or_default();
        // What an encrypted field is read as differs each time, so only the stored side counts.
        let stored = |loss: &Loss| Some((loss.field.clone(), loss.change.clone()?.0));
        let is_old = |loss: &Loss| old_losses.iter().any(|old| stored(old) == stored(loss));
        let is_slip = |loss: &&Loss| loss.change.is_some() && !is_old(loss);
        if let Some(loss) = rewritten.losses.iter().find(is_slip) {
            return Err(misread(loss));
        }
        // An upgrade would silently drop such a field.
        if rewritten.version != *version
            && self.check(*version, old).is_ok()
            && let Some(field) = field_paths(&new).iter().find(is_new)
        {
            let advice = "save it without that first, which upgrades it";
            return Err(Verdict::Invalid(format!("an old version cannot get `{field}`; {advice}")));
        }
        Ok(rewritten.packed)
    }

    fn import(&mut self, step: ImportStep) -> Result<StateChange, Verdict> {
        let stored = self.turn.state.as_ref().and_then(|packed| PackedState::decode(packed).ok());
        let placeholder = stored.filter(|stored| stored.kind() == UNFINISHED_IMPORT);
        let mut garbage = Vec::new();
        let earlier = match (step.is_first, &placeholder) {
            (true, _) if step.overwrites => {
                garbage = self.overwritten_rows(placeholder.as_ref())?;
                &[]
            }
            // Clearing this placeholder would also delete the timers of the entity.
            (true, Some(stored)) if stored.own().0 == OVERWRITING => {
                return Err(Verdict::Refused(
                    "an overwrite of it was interrupted; retry that".into(),
                ));
            }
            (true, Some(_)) => return Ok(StateChange::Delete),
            (true, None) if self.turn.state.is_some() => return Err(Verdict::Needless),
            (true, None) => &[],
            (false, Some(stored)) => {
                stored.own().1.strip_prefix(&step.token).ok_or(Verdict::Stale)?
            }
            (false, None) => return Err(Verdict::Stale),
        };
        let is_ordered =
            step.entries.is_sorted_by(|a, b| (a.collection, &a.key) < (b.collection, &b.key));
        if !is_ordered || step.entries.iter().any(|entry| ENTRY_KEY_BYTES_MAX < entry.key.len()) {
            return Err(Verdict::Invalid("a key is too long, or occurs twice".into()));
        }
        let state = [earlier, &step.state_part].concat();
        let packed = match &step.end {
            Some(version) => {
                let Rewritten { packed, losses, .. } = self.check(*version, &state)?;
                losses.first().map_or(Ok(packed), |loss| Err(misread(loss)))?
            }
            None => {
                let version = if step.overwrites { OVERWRITING } else { CREATING };
                pack(UNFINISHED_IMPORT, version, [&step.token[..], &state].concat().into())
            }
        };
        self.rows.garbage = garbage;
        self.commands.extend(step.timers.into_iter().map(CallCommand::SetTimer));
        for ImportedEntry { collection, key, value } in step.entries {
            let row = self.turn.generation.collection(collection).row(&key);
            self.rows.writes.push((row, Some(value)));
        }
        Ok(StateChange::State(packed))
    }

    /// Checks that an overwrite may begin, and returns the rows that it replaces.
    ///
    /// Only the first step needs the pause. If someone resumes the entity after that, its stored
    /// calls fail on the placeholder and back off, so finishing is the best that can happen.
    fn overwritten_rows(
        &self,
        placeholder: Option<&PackedState>,
    ) -> Result<Vec<RowRange>, Verdict> {
        let generation = self.turn.generation;
        let rows = match (&self.turn.state, placeholder.map(PackedState::own)) {
            (Some(state), None) => rows_in(state, generation),
            (_, Some((OVERWRITING, earlier))) => {
                let token = earlier.first_chunk().ok_or(Verdict::Stale)?;
                vec![Relocation::new(*token).rows(generation)]
            }
            _ => {
                let reason = "it does not exist; an import without overwrite creates it again";
                return Err(Verdict::Refused(reason.into()));
            }
        };
        if !self.turn.is_paused {
            return Err(Verdict::Refused("it is not paused; pause it or its kind first".into()));
        }
        Ok(rows)
    }

    /// Fails unless this release reads `state`.
    fn check(&self, version: u32, state: &[u8]) -> Result<Rewritten, Verdict> {
        let given = pack(self.turn.entity.shard.kind(), version, state.into());
        let rewritten = (self.rewrite)(&given);
        let mut rewritten = rewritten.map_err(|error| Verdict::Invalid(error.to_string()))?;
        // An upgrade can fill or drop a collection, and only an ordinary turn commits those rows.
        if headers_in(&fields_of(&rewritten.packed).unwrap_or_default()) != headers_in(state) {
            rewritten.packed = given;
        }
        Ok(rewritten)
    }
}

fn misread(loss: &Loss) -> Verdict {
    match loss.change {
        None => no_field(&loss.field),
        Some(_) => Verdict::Invalid(format!("its type {loss}")),
    }
}

fn no_field(field: &str) -> Verdict {
    Verdict::Invalid(format!("its type has no field `{field}`"))
}
