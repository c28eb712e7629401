//! The turns in which an operator changes an entity. No hook and no method runs in them.

use ordu_core::internal::hash64;
use ordu_core::wire::{PACKED_BYTES_MAX, PackedState};
use ordu_core::{Blob, CallFailure, WallTime, wire};
use ordu_shards::{
    CallCommand, ENTRY_KEY_BYTES_MAX, EntityGeneration, Finished, RowChanges, Shell, StateChange,
    Timer, Turn, TurnOutcome,
};
use serde::{Deserialize, Serialize};

use crate::encoding::field_names::Names;
use crate::encoding::loss::Loss;
use crate::encoding::preserved::field_paths;
use crate::encoding::{EncodingError, decode_own, encode};
use crate::entity::collections::stored::{headers_in, keeps_collections};
use crate::entity::history::entry::Event;
use crate::entity::history::recorder::Recorder;
use crate::process::state::{UNFINISHED_IMPORT, fields_of};

#[derive(Serialize, Deserialize)]
pub(crate) enum Edit {
    Replace { tag: u64, state: Blob },
    Import(ImportStep),
}

/// One turn of the import of an entity. Between two steps, the entity has a **placeholder** as its
/// state, so that no call sees a part of its rows. That has the token, and the state so far.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ImportStep {
    /// The same in each step, and different in each import.
    pub(crate) token: [u8; 8],
    pub(crate) is_first: bool,
    pub(crate) entries: Vec<ImportedEntry>,
    /// Entries of the history, which follow those of the earlier steps.
    pub(crate) history: Vec<Blob>,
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
}

/// A state after this release has decoded and encoded it.
pub(crate) struct Rewritten {
    pub(crate) packed: Blob,
    pub(crate) version: u32,
    pub(crate) unknown_fields: Vec<String>,
    pub(crate) losses: Vec<Loss>,
}

type Rewrite<'a> = &'a dyn Fn(&[u8]) -> Result<Rewritten, EncodingError>;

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

/// The history gets the time `now`, and leaves out the `redacted` fields.
pub(crate) fn run<S: Shell>(
    turn: &Turn<S>,
    message: &[u8],
    rewrite: Rewrite<'_>,
    (now, redacted): (WallTime, Names),
) -> TurnOutcome<S> {
    let edit = match decode_edit(message) {
        Ok(edit) => edit,
        Err(error) => {
            return TurnOutcome::Refused(CallFailure::Malformed { reason: error.to_string() });
        }
    };
    let mut editor = Editor {
        turn,
        rewrite,
        now,
        redacted,
        rows: RowChanges::default(),
        commands: Vec::new(),
        history: Vec::new(),
    };
    let (change, verdict) = match editor.apply(edit) {
        Ok(StateChange::Delete) => (StateChange::Delete, Verdict::Cleared),
        Ok(change) => (change, Verdict::Done),
        Err(verdict) => (StateChange::None, verdict),
    };
    TurnOutcome::Finished(Finished {
        change,
        rows: editor.rows,
        commands: editor.commands,
        history: editor.history,
        ..Finished::replying(encode(&verdict).expect("it has only plain fields").into())
    })
}

/// A method that fails leaves the rows and the timers as they are.
struct Editor<'a, S: Shell> {
    turn: &'a Turn<S>,
    rewrite: Rewrite<'a>,
    now: WallTime,
    redacted: Names,
    rows: RowChanges,
    commands: Vec<CallCommand>,
    history: Vec<Blob>,
}

impl<S: Shell> Editor<'_, S> {
    fn apply(&mut self, edit: Edit) -> Result<StateChange, Verdict> {
        match edit {
            Edit::Replace { tag, state } => self.replace(tag, &state).map(StateChange::State),
            Edit::Import(step) => self.import(step),
        }
    }

    fn replace(&mut self, tag: u64, new: &[u8]) -> Result<Blob, Verdict> {
        let is_shown = |packed: &&Blob| tag_of(self.turn.generation, packed) == tag;
        let packed = self.turn.state.as_ref().filter(is_shown).ok_or(Verdict::Stale)?;
        let packed = PackedState::decode(packed).map_err(Verdict::Invalid)?;
        let (version, old) = packed.own();
        let rewritten = self.check(*version, new)?;
        if !keeps_collections(old, new) {
            let reason = "it changes a map or a log; leave each object with `$rows` as it is";
            return Err(Verdict::Invalid(reason.into()));
        }
        // A field of another release may stay, but a new one is a slip of the operator.
        let old_fields = field_paths(old);
        let is_new = |field: &&String| !old_fields.contains(*field);
        if let Some(field) = rewritten.unknown_fields.iter().find(is_new) {
            return Err(no_field(field));
        }
        let before = self.check(*version, old).ok();
        let old_losses = before.as_ref().map_or(&[][..], |before| &before.losses);
        // What an encrypted field is read as differs each time, so only the stored side counts.
        let stored = |loss: &Loss| Some((loss.field.clone(), loss.change.clone()?.0));
        let is_old = |loss: &Loss| old_losses.iter().any(|old| stored(old) == stored(loss));
        let is_slip = |loss: &&Loss| loss.change.is_some() && !is_old(loss);
        if let Some(loss) = rewritten.losses.iter().find(is_slip) {
            return Err(misread(loss));
        }
        // An upgrade would silently drop such a field.
        if rewritten.version != *version
            && before.is_some()
            && let Some(field) = field_paths(new).iter().find(is_new)
        {
            let advice = "save it without that first, which upgrades it";
            return Err(Verdict::Invalid(format!("an old version cannot get `{field}`; {advice}")));
        }
        self.record_edit(old, before.as_ref(), &rewritten);
        Ok(packed_for_store(self.kind(), (*version, new), rewritten))
    }

    /// `before` is missing if this release cannot read the `old` state.
    fn record_edit(&mut self, old: &Blob, before: Option<&Rewritten>, after: &Rewritten) {
        let Some(mut recorder) = self.recorder(Event::Edited) else { return };
        // This release's encoding has the names that `redact` knows. A state that it cannot read
        // may have a redacted value under any name, and an unknown field may be a redacted one.
        let readable = before.and_then(|before| fields_of(&before.packed));
        let old = readable
            .or_else(|| (self.redacted.is_empty() && !self.turn.is_redacted).then(|| old.clone()));
        let unknown = before.into_iter().chain([after]).flat_map(|state| &state.unknown_fields);
        let redacted = self.redacted.iter().copied().chain(unknown.map(String::as_str));
        if let Some((old, new)) = old.zip(fields_of(&after.packed)) {
            let rows = (self.turn.generation, &self.rows);
            recorder.add_changes((&old, &new), &Vec::from_iter(redacted), rows);
        }
        self.history.extend(recorder.finish(true));
    }

    fn kind(&self) -> &str {
        self.turn.entity.shard.kind()
    }

    fn recorder(&self, event: Event) -> Option<Recorder> {
        self.turn.cause.as_deref().map(|cause| Recorder::new(self.now, cause, event))
    }

    fn import(&mut self, step: ImportStep) -> Result<StateChange, Verdict> {
        let stored = self.turn.state.as_ref().and_then(|packed| PackedState::decode(packed).ok());
        let placeholder = stored.filter(|stored| stored.kind() == UNFINISHED_IMPORT);
        let earlier = match (step.is_first, &placeholder) {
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
                let rewritten = self.check(*version, &state)?;
                if let Some(loss) = rewritten.losses.first() {
                    return Err(misread(loss));
                }
                packed_for_store(self.kind(), (*version, &state), rewritten)
            }
            None => pack(UNFINISHED_IMPORT, 0, [&step.token[..], &state].concat().into()),
        };
        self.history = step.history;
        if let Some(recorder) = self.recorder(Event::Imported).filter(|_| step.end.is_some()) {
            self.history.extend(recorder.finish(true));
        }
        self.commands.extend(step.timers.into_iter().map(CallCommand::SetTimer));
        for ImportedEntry { collection, key, value } in step.entries {
            let row = self.turn.generation.collection(collection).row(&key);
            self.rows.writes.push((row, Some(value)));
        }
        Ok(StateChange::State(packed))
    }

    /// Fails unless this release reads `state`.
    fn check(&self, version: u32, state: &[u8]) -> Result<Rewritten, Verdict> {
        let rewritten = (self.rewrite)(&pack(self.kind(), version, state.into()));
        rewritten.map_err(|error| Verdict::Invalid(error.to_string()))
    }
}

/// Returns the `rewritten` form of a state, unless its upgrade fills or drops a collection. Only an
/// ordinary turn commits those rows.
fn packed_for_store(kind: &str, (version, state): (u32, &[u8]), rewritten: Rewritten) -> Blob {
    match headers_in(&fields_of(&rewritten.packed).unwrap_or_default()) == headers_in(state) {
        true => rewritten.packed,
        false => pack(kind, version, state.into()),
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
