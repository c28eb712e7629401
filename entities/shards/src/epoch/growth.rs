//! Estimates whether a turn adds data to the store.
//!
//! A full store must stay usable, or nobody could make room in it. So it only refuses the turns
//! that write more than they remove. For example, a turn may still increment a counter, remove an
//! entry of a map, or replace the message that it handles by a smaller one. It may not append to a
//! log. The shard does not know the old values of rows, so each written entry counts as a new one.

use ordu_core::internal::counted_bytes;

use crate::epoch::commands::{CALL_BYTES, bytes_of};
use crate::epoch::{Purpose, Running};
use crate::interface::{CallCommand, Finished, Shell, StateChange};
use crate::records::entity_record::EntityRecord;
use crate::rows::WRITE_BYTES;
use crate::stored_calls::message::Argument;
use crate::stored_calls::row::{CallRow, RoleData};
use crate::stored_calls::timer::Repeat;

/// `message` is the first one in the entity's inbox.
pub(super) fn adds_data<S: Shell>(
    record: &EntityRecord,
    Running { key, purpose, .. }: &Running<S>,
    message: Option<&CallRow>,
    finished: &Finished<S>,
) -> bool {
    let (mut added, mut removed) = match &finished.change {
        StateChange::Delete => return false,
        StateChange::State(state) => (counted_bytes(state), record.size()),
        StateChange::None => (0, 0),
    };
    match purpose {
        // Hooks also run for reads, which must still work. So they may change the state and set
        // timers, which do not pile up with each wake.
        Purpose::Start { .. } | Purpose::Stop => {
            let is_new_call = |command: &CallCommand| {
                matches!(command, CallCommand::Send(_) | CallCommand::StartJob(_))
            };
            return finished.commands.iter().any(is_new_call)
                || finished.rows.writes.iter().any(|(_, value)| value.is_some());
        }
        Purpose::Call(call) if call.idempotency_key.is_some() => added += WRITE_BYTES,
        Purpose::Call(_) => (),
        // A one-shot timer counts as removed, so it can reschedule itself even if the store is
        // full.
        Purpose::Timer(timer, _) => {
            if matches!(timer.role, RoleData::Timer { repeat: Repeat::Never, .. }) {
                removed += WRITE_BYTES + key.bytes().len() + stored_bytes(timer);
            }
        }
        Purpose::Message => {
            let message = message.expect("the message stays in the inbox during its turn");
            removed += key.bytes().len() + stored_bytes(message);
            if let Some(Argument::Encoded(argument)) = &message.envelope().argument {
                removed += argument.len();
            }
        }
    }
    removed += WRITE_BYTES * finished.rows.garbage.len();
    for (row, value) in &finished.rows.writes {
        match value {
            Some(value) => added += WRITE_BYTES + row.len() + value.len(),
            None => removed += WRITE_BYTES + row.len(),
        }
    }
    for command in &finished.commands {
        match command {
            CallCommand::Send(_) | CallCommand::SetTimer(_) | CallCommand::StartJob(_) => {
                added += bytes_of(command, key)
            }
            CallCommand::CancelTimer(_) | CallCommand::CancelJob(_) => (),
        }
    }
    removed < added
}

fn stored_bytes(row: &CallRow) -> usize {
    CALL_BYTES + row.call.message.len()
}
