//! Turns the parts of a stored entity into the model.

use ordu::WallTime;
use ordu::admin::{StoredCollection, StoredEntry, StoredJob, StoredMessage, StoredTimer};
use ordu::inspect::EntityPlace;

use crate::convert::text::millis;
use crate::hex::to_hex;
use crate::model::{Collection, Entry, Job, Json, Message, Place, Timer, Turn};

pub(super) fn place(EntityPlace { node, shard, presence, .. }: EntityPlace) -> Place {
    Place {
        node: node.to_string(),
        shard,
        awake: presence.is_awake,
        turn: presence.turn.map(|(runs, time)| Turn { runs, for_ms: millis(time) }),
        waiting: presence.waiting,
        timer_failure: presence.timer_failure,
    }
}

pub(super) fn collection(collection: &StoredCollection) -> Collection {
    Collection {
        path: collection.path().to_owned(),
        is_log: collection.numbers().is_some(),
        entries: collection.entries(),
    }
}

pub(super) fn entry(collection: &StoredCollection, entry: &StoredEntry) -> Entry {
    Entry {
        path: collection.path().to_owned(),
        key: entry.key.as_deref().map(Json::from_stored).unwrap_or_default(),
        raw_key: entry.key.is_none().then(|| to_hex(&entry.raw_key)),
        value: Json::from_stored(&entry.value),
    }
}

pub(super) fn timer(timer: &StoredTimer) -> Timer {
    Timer {
        name: timer.name.clone(),
        method: timer.call.method.clone(),
        arguments: Json::from_stored(&timer.call.arguments),
        due_ms: timer.due.as_millis(),
        period_ms: timer.period.map(millis),
        schedule: timer.schedule.clone(),
        retry_ms: timer.retry_at.map(WallTime::as_millis),
    }
}

pub(super) fn job(job: &StoredJob) -> Job {
    Job {
        name: job.name.clone(),
        id: job.id.to_string(),
        method: job.call.method.clone(),
        arguments: Json::from_stored(&job.call.arguments),
        attempts: job.attempts,
        retry_ms: job.waits_until.map(WallTime::as_millis),
        ending: job.is_ending,
        failure: job.failure.clone(),
    }
}

pub(super) fn message(message: &StoredMessage) -> Message {
    Message {
        id: message.id.clone(),
        sender: message.sender.clone(),
        method: message.call.method.clone(),
        arguments: Json::from_stored(&message.call.arguments),
        sent_ms: message.sent_at.map(WallTime::as_millis),
        failure: message.failure.clone(),
    }
}
