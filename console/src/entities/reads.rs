//! The routes that show entities.

use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::response::IntoResponse;
use futures_util::future::{OptionFuture, try_join_all};
use ordu::admin::{CallRole, EntityAdmin, StoredState};
use ordu::internal::admin::{BacklogQueue, EntrySelection, StoredCollection};
use ordu::{Name, WallTime};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use crate::access::{AccessLevel, Granted};
use crate::convert::text::key_text;
use crate::entities::gateway::{SharedGateway, key_of, not_found, required};
use crate::entities::lines::{LineWriter, SILENCE_MAX, encode, respond};
use crate::entities::views;
use crate::hex::{from_hex, to_hex};
use crate::http::{HttpResult, JSON, bad_request, flag_of, json, limit_of, parameters};
use crate::live::recording::now_ms;
use crate::model::{ApiError, Backlog, Entity, ErrorCode, Json, Kind, Line, Rows, Steps};

pub(super) const PAGE_DEFAULT: usize = 100;
pub(super) const PAGE_MAX: usize = 1_000;

/// A job cannot have more steps.
const STEPS_MAX: usize = 4_096;

/// How long to wait for the owner of an entity. The page can do without its part.
const OWNER_TIMEOUT: Duration = Duration::from_millis(500);

/// How many past entries a subscriber gets first, and how often it polls for new ones.
const FOLLOW_BEGINS_WITH: u64 = 10;
const FOLLOW_PERIOD: Duration = Duration::from_millis(250);

pub(super) async fn kinds(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [fresh] = parameters(&uri, ["fresh"])?;
    let mut kinds = gateway.live().kinds(flag_of(fresh, "fresh")?).await;
    if !holder.access.includes(AccessLevel::Read) {
        kinds = kinds.into_iter().map(Kind::without_keys).collect();
    }
    Ok(json(&kinds))
}

pub(super) async fn backlog(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, limit] = parameters(&uri, ["kind", "limit"])?;
    let limit = limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?;
    let admin = gateway.reader(&holder, kind).await?;
    let (messages, jobs) =
        tokio::try_join!(admin.backlog(BacklogQueue::Messages), admin.backlog(BacklogQueue::Jobs))?;
    let shown = |(key, count): &(Name, usize)| (key_text(key.as_bytes()), *count);
    Ok(json(&Backlog {
        messages: messages.entities.iter().map(|(_, count)| count).sum(),
        with_messages: messages.entities.iter().take(limit).map(shown).collect(),
        jobs: jobs.entities.len(),
        with_jobs: jobs.entities.iter().take(limit).map(shown).map(|(key, _)| key).collect(),
        complete: messages.is_complete && jobs.is_complete,
    }))
}

pub(super) async fn find(State(gateway): SharedGateway, uri: Uri) -> HttpResult {
    let [key] = parameters(&uri, ["key"])?;
    let key = key_of(key)?;
    let readers = gateway.readers();
    let entities = try_join_all(readers.iter().map(|admin| admin.read(key.clone()))).await?;
    let found = readers.iter().zip(entities).filter(|(_, entity)| !entity.is_absent());
    Ok(json(&Vec::from_iter(found.map(|(admin, _)| admin.kind()))))
}

pub(super) async fn entity(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key] = parameters(&uri, ["kind", "key"])?;
    let key = key_of(key)?;
    let admin = gateway.reader(&holder, kind).await?;
    let quick = admin.clone().timeout(OWNER_TIMEOUT);
    let locate = OptionFuture::from(admin.is_in_use().then(|| quick.locate(key.clone())));
    let (entity, location) = tokio::join!(admin.read(key.clone()), locate);
    let entity = entity?;
    let location = location.and_then(Result::ok);
    let calls =
        entity.calls.iter().map(|call| views::stored_call(call, location.as_ref())).collect();
    let location = location.map(views::location);
    // An entity can hang in its first turn.
    if entity.is_absent() && location.as_ref().is_none_or(|location| location.turn.is_none()) {
        return Err(no_state(&admin, &key));
    }
    let state = entity.state.as_ref();
    let collections = state.map(StoredState::collections).unwrap_or_default();
    Ok(json(&Entity {
        time_ms: now_ms(),
        changed_ms: entity.changed_at.map(WallTime::as_millis),
        location,
        state: state.map(|state| Json::from_stored(state.value())).unwrap_or_default(),
        tag: state.map(tag_of),
        version: state.map(StoredState::version),
        problem: entity.defect.or_else(|| admin.check(state?)),
        bytes: entity.bytes,
        collections: collections.iter().map(views::collection).collect(),
        history: state.map_or(0, |state| state.history().entries()),
        calls,
        has_more_calls: entity.has_more_calls,
    }))
}

/// Steps have a route of their own, because one job can hold megabytes of results.
pub(super) async fn steps(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key, id, last] = parameters(&uri, ["kind", "key", "id", "last"])?;
    let last = limit_of(last, PAGE_DEFAULT, STEPS_MAX)?;
    let key = key_of(key)?;
    let id = required(id, "id")?;
    let admin = gateway.reader(&holder, kind).await?;
    let calls = admin.read(key.clone()).await?.calls;
    let job = calls.iter().find(|call| call.id == id && call.role == CallRole::Job);
    let job = job.and_then(|job| job.job_id);
    let job = job.ok_or_else(|| not_found(format!("the entity lists no job {id} now")))?;
    let all = admin.steps(&key, job).await?;
    let earlier = all.len().saturating_sub(last);
    Ok(json(&Steps {
        steps: all[earlier..].iter().map(|step| views::step(job, step)).collect(),
        earlier,
    }))
}

/// Returns the text for an editor. A parser in the client could reorder its fields.
pub(super) async fn state(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key] = parameters(&uri, ["kind", "key"])?;
    let state = read_state(&gateway.reader(&holder, kind).await?, &key_of(key)?).await?;
    let headers = [(CONTENT_TYPE, JSON.to_owned()), (ETAG, format!("\"{}\"", tag_of(&state)))];
    Ok((headers, format!("{:#}\n", Json::from_stored(state.value()))).into_response())
}

pub(super) async fn rows(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key, path, after, limit, last] =
        parameters(&uri, ["kind", "key", "path", "after", "limit", "last"])?;
    let which = match (after.as_deref().map(from_hex), &last) {
        (None, None) => EntrySelection::First,
        (None, Some(_)) => EntrySelection::Last,
        (Some(Some(raw_key)), None) => EntrySelection::After(raw_key.into()),
        (Some(_), _) => return Err(bad_request("give `last`, or a page's `next` as `after`")),
    };
    let limit = limit_of(last.or(limit), PAGE_DEFAULT, PAGE_MAX)?;
    let admin = gateway.reader(&holder, kind).await?;
    let key = key_of(key)?;
    let state = read_state(&admin, &key).await?;
    let collection = collection_at(&state, &required(path, "path")?)?;
    let page = admin.entries(&key, &state, &collection, which, limit).await?;
    Ok(json(&Rows {
        entries: page.iter().map(|entry| views::entry(&collection, entry)).collect(),
        // Only a map with the key `()` has no digits, and it has no further entry.
        next: page.last().map(|entry| to_hex(&entry.raw_key)).filter(|next| !next.is_empty()),
    }))
}

pub(super) async fn follow(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key, path, after] = parameters(&uri, ["kind", "key", "path", "after"])?;
    let after = after.map(|number| number.parse::<u64>()).transpose();
    let after = after.map_err(|_| bad_request("after must be the number of an entry"))?;
    let admin = gateway.reader(&holder, kind).await?;
    let key = key_of(key)?;
    let log = collection_at(&read_state(&admin, &key).await?, &required(path, "path")?)?;
    let numbers = log.numbers().ok_or_else(|| bad_request("only a log can be followed"))?;
    let recent = numbers.end.saturating_sub(FOLLOW_BEGINS_WITH).max(numbers.start);
    let subscription = Subscription { admin, key, log, after: after.unwrap_or(recent - 1) };
    let permit = gateway.open_stream()?;
    Ok(respond(|writer| subscription.run(writer, permit)))
}

struct Subscription {
    admin: EntityAdmin,
    key: Name,
    log: StoredCollection,
    /// The number of the last entry that the client has.
    after: u64,
}

impl Subscription {
    async fn run(mut self, writer: LineWriter, _: OwnedSemaphorePermit) -> Result<(), ApiError> {
        let mut written_at = Instant::now();
        loop {
            let lines = self.read().await?;
            if lines.is_empty() && written_at.elapsed() < SILENCE_MAX {
                sleep(FOLLOW_PERIOD).await;
                continue;
            }
            writer.write(if lines.is_empty() { b"\n".into() } else { lines }).await?;
            written_at = Instant::now();
        }
    }

    /// Fails rather than skip an entry.
    async fn read(&mut self) -> Result<Vec<u8>, ApiError> {
        let state = read_state(&self.admin, &self.key).await?;
        let log = collection_at(&state, self.log.path())?;
        if ![0, log.id()].contains(&self.log.id()) {
            return Err(ApiError::new(ErrorCode::Stale, "another log has replaced this one"));
        }
        self.log = log;
        let which = EntrySelection::After(self.after.to_be_bytes().into());
        let mut lines = Vec::new();
        for entry in self.admin.entries(&self.key, &state, &self.log, which, PAGE_MAX).await? {
            self.after += 1;
            if *entry.raw_key != self.after.to_be_bytes() {
                let message = format!("the log has dropped its entry {}", self.after);
                return Err(ApiError::new(ErrorCode::Stale, message));
            }
            lines.extend(encode(&Line::Entry(views::entry(&self.log, &entry))));
        }
        Ok(lines)
    }
}

async fn read_state(admin: &EntityAdmin, key: &Name) -> Result<StoredState, ApiError> {
    let entity = admin.read(key.clone()).await?;
    match entity.defect {
        Some(defect) => Err(ApiError::new(ErrorCode::Refused, defect)),
        None => entity.state.ok_or_else(|| no_state(admin, key)),
    }
}

/// The first slash of `path` is optional.
fn collection_at(state: &StoredState, path: &str) -> Result<StoredCollection, ApiError> {
    let all = state.collections();
    let found = all.iter().find(|found| [found.path(), &found.path()[1..]].contains(&path));
    found.cloned().ok_or_else(|| {
        let paths = Vec::from_iter(all.iter().take(PAGE_DEFAULT).map(StoredCollection::path));
        not_found(format!("the state has no map or log at {path:?}, but at {paths:?}"))
    })
}

fn tag_of(state: &StoredState) -> String {
    format!("{:016x}", state.tag())
}

fn no_state(admin: &EntityAdmin, key: &Name) -> ApiError {
    not_found(format!("{} {} has no stored state", admin.kind(), key_text(key.as_bytes())))
}
