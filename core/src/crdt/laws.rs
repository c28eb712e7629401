//! Checks that replicas converge.

use crate::crdt::{Delta, DeltaLimits, HeldWrite, Journal, JournalCopy, SharedEntry};
use crate::types::{Blob, LawViolation, MemberId, Stamp};

/// Checks the merge of `writes` into a [`SharedEntry`].
///
/// * `commutative`: each rotation of the writes, and its reverse, gives the same replica.
/// * `idempotent`: a write that arrives again changes nothing.
///
/// A writer that uses a stamp twice breaks these laws. Makes O(n²) merges for n writes.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_merge(writes: &[HeldWrite]) -> Result<(), LawViolation> {
    let expected = merged(writes);
    for (place, write) in writes.iter().enumerate() {
        let rotated = writes[place..].iter().chain(&writes[..place]);
        for found in [merged(rotated.clone()), merged(rotated.rev())] {
            LawViolation::unless(
                found == expected,
                "commutative",
                format_args!("two orders give two replicas\na = {expected:?}\nb = {found:?}"),
            )?;
        }
        LawViolation::unless(
            merged(writes.iter().chain([write])) == expected,
            "idempotent",
            format_args!("applying {write:?} again changes {expected:?}"),
        )?;
    }
    Ok(())
}

/// Checks the next write of `writer` to a [`SharedEntry`] that has merged `writes`.
///
/// * `causal`: the new value or delete wins, even if the clock of `writer` is behind.
/// * `add-wins`: a delete that is concurrent with all `writes` does not remove the value, even if
///   it has a later stamp. This law applies only if none of `writes` is by `writer`.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_write(writes: &[HeldWrite], writer: &MemberId) -> Result<(), LawViolation> {
    let before = merged(writes);
    let value_after = |write| merged(writes.iter().chain([&write])).value().cloned();
    let own = writes.iter().filter(|held| held.dot.writer == writer.key());
    let last_stamp = own.map(|held| held.dot.stamp.as_u64()).max();
    let stamp = Stamp::from_u64(last_stamp.map_or(0, |stamp| stamp.saturating_add(1)));
    for value in [Some(Blob::from("next")), None] {
        let found = value_after(before.prepare(writer, stamp, value.clone()));
        LawViolation::unless(
            found == value,
            "causal",
            format_args!("{writer} writes {value:?} to {before:?}, and reads {found:?}"),
        )?;
    }
    let found =
        value_after(SharedEntry::default().prepare(writer, Stamp::from_u64(u64::MAX), None));
    LawViolation::unless(
        last_stamp.is_some() || found.as_ref() == before.value(),
        "add-wins",
        format_args!("a concurrent delete leaves {found:?} of {before:?}"),
    )
}

/// Checks a new [`JournalCopy`] that receives `deltas`, which may have gaps and duplicates, and may
/// be out of order.
///
/// `states` are those of the original journal, oldest first. They must include every state from
/// which a delta was taken.
///
/// * `valid`: the copy refuses no delta.
/// * `monotone`: the version of the copy never decreases.
/// * `atomic`: readers see nothing yet, or one of the states.
/// * `convergent`: if the copy then gets the deltas that it needs, it shows the last state.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_copy(states: &[Journal], deltas: &[Delta]) -> Result<(), LawViolation> {
    let mut copy = JournalCopy::new();
    for delta in deltas {
        check_delivery(states, &mut copy, delta)?;
    }
    let Some(last) = states.last() else { return Ok(()) };
    let Some(Delta { member_id, .. }) = deltas.first() else { return Ok(()) };
    // Each delta has at least one entry, or completes the transfer.
    for _ in 0..=last.len() {
        let needed = last.delta(member_id, copy.need(last.floor()), DeltaLimits::default());
        let Some(delta) = needed else { break };
        check_delivery(states, &mut copy, &delta)?;
    }
    LawViolation::unless(
        look_alike(copy.journal(), last),
        "convergent",
        format_args!("the journal is {last:?}, but the copy stays at {copy:?}"),
    )
}

fn check_delivery(
    states: &[Journal],
    copy: &mut JournalCopy,
    delta: &Delta,
) -> Result<(), LawViolation> {
    let head = copy.head();
    let result = copy.apply(delta.clone());
    LawViolation::unless(result.is_ok(), "valid", format_args!("{delta:?} gives {result:?}"))?;
    let shown = copy.journal();
    LawViolation::unless(
        head <= shown.head(),
        "monotone",
        format_args!("{delta:?} takes the copy from version {head} back to {shown:?}"),
    )?;
    LawViolation::unless(
        shown.head() == 0 || states.iter().any(|state| look_alike(shown, state)),
        "atomic",
        format_args!("after {delta:?}, the copy shows {shown:?}, which the journal never was"),
    )
}

/// Compares what readers see. Ignores tombstones, because replicas drop them at different times.
fn look_alike(copy: &Journal, original: &Journal) -> bool {
    copy.head() == original.head() && copy.iter().eq(original.iter())
}

fn merged<'a>(writes: impl IntoIterator<Item = &'a HeldWrite>) -> SharedEntry {
    let mut entry = SharedEntry::default();
    for write in writes {
        entry.merge(write.clone());
    }
    entry
}
