//! Writes all entities of a kind as JSON lines, while the cluster serves.

use std::mem;

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use ordu::Name;
use ordu::admin::{CallRole, EntityAdmin, EntityFilter, StoredCall, StoredEntity, StoredState};
use ordu::internal::admin::{EntrySelection, StoredCollection};
use tokio::sync::OwnedSemaphorePermit;

use crate::access::Granted;
use crate::convert::text::key_text;
use crate::entities::gateway::SharedGateway;
use crate::entities::lines::{LineWriter, encode, respond};
use crate::entities::list::filter_of;
use crate::entities::views;
use crate::http::{HttpResult, parameters};
use crate::model::{ApiError, ExportedEntity, Json, Line};

/// The version in [`Line::Export`].
pub(super) const FORMAT: u32 = 1;

const PAGE: usize = 1_000;
const ENTITIES_AT_ONCE: usize = 32;

/// How often to read an entity that keeps changing during its export. A retry is only possible
/// while none of its lines have been sent, so the export buffers them up to the second limit.
const ATTEMPTS: usize = 10;
const HELD_BYTES_MAX: usize = 8 << 20;

pub(super) async fn export(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, _, since, before] =
        parameters(&uri, ["kind", "where", "changed_since", "changed_before"])?;
    let filter = filter_of(&uri, since, before)?;
    let admin = gateway.reader(&holder, kind).await?;
    let permit = gateway.open_stream()?;
    Ok(respond(|writer| {
        Export { admin, writer, held: Vec::new(), has_begun: false, entities: 0, failed: 0 }
            .run(filter, permit)
    }))
}

struct Export {
    admin: EntityAdmin,
    writer: LineWriter,
    /// The last lines of the current entity. They are sent only if they are consistent.
    held: Vec<u8>,
    /// Whether earlier lines of that entity have been sent.
    has_begun: bool,
    entities: u64,
    failed: u64,
}

impl Export {
    async fn run(mut self, filter: EntityFilter, _: OwnedSemaphorePermit) -> Result<(), ApiError> {
        let kind = self.admin.kind().to_owned();
        self.writer.write_line(&Line::Export { format: FORMAT, kind }).await?;
        let mut page = self.keys_after(&filter, None).await?;
        loop {
            let (keys, next) = page;
            for keys in keys.chunks(ENTITIES_AT_ONCE) {
                for entity in self.admin.read_many(keys).await? {
                    self.write_entity(entity).await?;
                }
            }
            let Some(next) = next else { break };
            page = self.keys_after(&filter, Some(&next)).await?;
        }
        self.writer.write_line(&Line::End { entities: self.entities, failed: self.failed }).await
    }

    /// Returns the next keys that pass `filter`, and where the list goes on.
    async fn keys_after(
        &self,
        filter: &EntityFilter,
        after: Option<&Name>,
    ) -> Result<(Vec<Name>, Option<Name>), ApiError> {
        if *filter == EntityFilter::new() {
            let keys = self.admin.keys(after, PAGE).await?;
            let next = keys.last().cloned();
            return Ok((keys, next));
        }
        let page = self.admin.list(filter, after, PAGE).await?;
        Ok((page.entities.into_iter().map(|entity| entity.key).collect(), page.next))
    }

    async fn write_entity(&mut self, mut entity: StoredEntity) -> Result<(), ApiError> {
        self.has_begun = false;
        for _ in 0..ATTEMPTS {
            let Some(state) = &entity.state else { break };
            if self.try_entity(&entity, state).await? {
                self.entities += 1;
                return self.writer.write(mem::take(&mut self.held)).await;
            }
            if self.has_begun {
                break;
            }
            entity = self.admin.read(entity.key).await?;
        }
        let reason = match (entity.defect, entity.state) {
            (Some(defect), _) => defect,
            (None, Some(_)) => {
                "its entries or timers have changed during the export; retry it".to_owned()
            }
            // It was deleted after its key was listed.
            (None, None) => return Ok(()),
        };
        self.failed += 1;
        self.writer
            .write_line(&Line::Failure { key: key_text(entity.key.as_bytes()), reason })
            .await
    }

    /// Returns whether the timers and the entries fit the state.
    async fn try_entity(
        &mut self,
        entity: &StoredEntity,
        state: &StoredState,
    ) -> Result<bool, ApiError> {
        let Some(calls) = self.calls_with_all_timers(entity).await? else { return Ok(false) };
        let others = calls.iter().filter(|call| call.timer.is_none());
        self.held = encode(&Line::Entity(ExportedEntity {
            key: key_text(entity.key.as_bytes()),
            version: Some(state.version()),
            state: Json::from_stored(state.value()),
            timers: calls.iter().filter_map(|call| call.timer.as_ref()).map(views::timer).collect(),
            calls: others.map(|call| views::stored_call(call, None)).collect(),
        }));
        let mut has_map = false;
        let mut collections = state.collections();
        collections.push(state.history());
        for collection in collections.iter().filter(|found| 0 < found.entries()) {
            has_map |= collection.numbers().is_none();
            if !self.try_entries(&entity.key, state, collection).await? {
                return Ok(false);
            }
        }
        // The entries of a log never change.
        if !has_map {
            return Ok(true);
        }
        // The states also differ if a turn has only replaced an entry.
        let later = self.admin.read(entity.key.clone()).await?;
        Ok(later.state == entity.state)
    }

    /// Returns `None` if the state has changed between the pages. A timer that has fired meanwhile
    /// would otherwise be missing from the export together with its effect.
    async fn calls_with_all_timers(
        &self,
        entity: &StoredEntity,
    ) -> Result<Option<Vec<StoredCall>>, ApiError> {
        let mut calls = entity.calls.clone();
        if !entity.has_more_calls {
            return Ok(Some(calls));
        }
        calls.retain(|call| call.role != CallRole::Timer);
        let mut page = self.admin.stored_calls(entity, CallRole::Timer, None).await?;
        while let Some(last) = page.last() {
            let next = self.admin.stored_calls(entity, CallRole::Timer, Some(&last.id)).await?;
            calls.extend(mem::replace(&mut page, next));
        }
        let later = self.admin.read(entity.key.clone()).await?;
        Ok((later.state == entity.state).then_some(calls))
    }

    async fn try_entries(
        &mut self,
        key: &Name,
        state: &StoredState,
        collection: &StoredCollection,
    ) -> Result<bool, ApiError> {
        let mut which = EntrySelection::First;
        let mut count = 0;
        loop {
            let page = self.admin.entries(key, state, collection, which, PAGE).await?;
            // Each turn of a busy entity drops the oldest entry of its history, which nobody needs.
            let is_history = collection.path() == StoredCollection::HISTORY;
            let Some(last) = page.last() else {
                return Ok(count == collection.entries() || is_history);
            };
            which = EntrySelection::After(last.raw_key.clone());
            count += page.len() as u64;
            if collection.entries() < count {
                return Ok(false);
            }
            if HELD_BYTES_MAX < self.held.len() {
                self.has_begun = true;
                self.writer.write(mem::take(&mut self.held)).await?;
            }
            for entry in &page {
                self.held.extend(encode(&Line::Entry(views::entry(collection, entry))));
            }
            if count == collection.entries() && collection.numbers().is_some() {
                return Ok(true);
            }
        }
    }
}
