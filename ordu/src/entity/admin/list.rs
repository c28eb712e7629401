//! Lists the entities of a kind that match a filter, by reading all their records.

use ordu_core::{Blob, Name, WallTime};

use crate::encoding::parts::{NIL, Parts, describe, split, version_of};
use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::reads::{PAGE_MAX, RECORDS_AT_ONCE};
use crate::entity::admin::stored::StoredEntity;
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::store::Selection;

/// A page ends once its records have this size.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Which entities [`EntityAdmin::list`] returns. An entity must meet all conditions.
///
/// A condition names a value by its path, such as `status`, `purchase.customer` or `lines.0.sku`.
/// It compares the text of that value: a string without quotes, a number, `true`, `false`, `null`,
/// or the name of a variant. An entity that lacks the path meets no condition on it.
///
/// ```
/// let open_orders_of_ann = ordu::admin::EntityFilter::new()
///     .equal("customer", "ann")
///     .equal("status", "Reserving")
///     .equal("status", "Charging");
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[must_use = "pass it to `EntityAdmin::list`"]
pub struct EntityFilter {
    fields: Vec<FieldFilter>,
    since: Option<WallTime>,
    before: Option<WallTime>,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct FieldFilter {
    path: String,
    /// Empty if any value may match.
    allowed: Vec<String>,
    excluded: Vec<String>,
}

/// One page of [`EntityAdmin::list`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct EntityList {
    /// The entities that match, in the order of the hashes of their keys. Their stored calls are
    /// not read. An entity with a [defect](StoredEntity::defect) is included, because it may match.
    pub entities: Vec<StoredEntity>,
    /// The parameter `after` for the next page; `None` on the last one. A page can be empty
    /// although more follow.
    pub next: Option<Name>,
    /// How many entities this page has looked at.
    pub scanned: usize,
    /// The paths of the filter that none of those has. If every page names one, it is misspelt.
    pub absent_paths: Vec<String>,
    /// The same for the values of the filter, each with its path. Case and spaces matter, so a
    /// condition that excludes `paid` lets all entities with `Paid` pass.
    pub absent_values: Vec<(String, String)>,
}

impl EntityFilter {
    /// Returns a filter that all entities pass.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires the value at `path` to be `value`. Several values for one path are alternatives.
    pub fn equal(mut self, path: &str, value: &str) -> Self {
        self.field(path).allowed.push(value.to_owned());
        self
    }

    /// Requires the value at `path` to differ from `value`.
    pub fn not_equal(mut self, path: &str, value: &str) -> Self {
        self.field(path).excluded.push(value.to_owned());
        self
    }

    /// Requires the [last change](StoredEntity::changed_at) to be at `time` or later.
    pub fn changed_since(self, time: WallTime) -> Self {
        Self { since: Some(time), ..self }
    }

    /// Requires the [last change](StoredEntity::changed_at) to be before `time`.
    pub fn changed_before(self, time: WallTime) -> Self {
        Self { before: Some(time), ..self }
    }

    fn field(&mut self, path: &str) -> &mut FieldFilter {
        let index = self.fields.iter().position(|field| field.path == path).unwrap_or_else(|| {
            self.fields.push(FieldFilter { path: path.to_owned(), ..FieldFilter::default() });
            self.fields.len() - 1
        });
        &mut self.fields[index]
    }

    /// Returns a list for which no entity has been looked at.
    fn empty_list(&self) -> EntityList {
        let mut list = EntityList::default();
        for FieldFilter { path, allowed, excluded } in &self.fields {
            list.absent_paths.push(path.clone());
            let values = allowed.iter().chain(excluded);
            list.absent_values.extend(values.map(|value| (path.clone(), value.clone())));
        }
        list
    }

    /// Also removes the paths and the values that `entity` has from the absent ones of `list`.
    fn matches(&self, entity: &StoredEntity, list: &mut EntityList) -> bool {
        let is_in_time = entity.changed_at.is_none_or(|at| {
            self.since.is_none_or(|since| since <= at) && self.before.is_none_or(|end| at < end)
        });
        let Some(state) = &entity.state else { return entity.defect.is_some() && is_in_time };
        let mut matches = is_in_time;
        for FieldFilter { path, allowed, excluded } in &self.fields {
            let text = value_at(state.value(), path).map(text_of);
            if let Some(text) = &text {
                list.absent_paths.retain(|absent| absent != path);
                list.absent_values.retain(|(at, value)| (at, value) != (path, text));
            }
            matches &= text.is_some_and(|text| {
                (allowed.is_empty() || allowed.contains(&text)) && !excluded.contains(&text)
            });
        }
        matches
    }
}

impl EntityAdmin {
    /// Returns up to `limit` entities that follow the key `after` and pass `filter`.
    ///
    /// There is no index, so a page looks at up to 1,000 entities, and a whole list reads every
    /// record of the kind. It wakes none of them. To leave the store to live calls, it reads 32
    /// records at a time, and pauses after each read for as long as that took. To cancel a list,
    /// stop asking for pages. It is no snapshot: each entity is seen as of the moment of its read.
    pub async fn list(
        &self,
        filter: &EntityFilter,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<EntityList> {
        if let Some(field) = filter.fields.iter().find(|field| self.hides_field(&field.path)) {
            let reason =
                format!("`{}` is redacted, so only an operator can filter by it", field.path);
            return Err(EntityAdminError::invalid("filter", reason));
        }
        let limit = limit.clamp(1, PAGE_MAX);
        let wanted = if *filter == EntityFilter::new() { limit } else { PAGE_MAX };
        let keys = self.keys(after, wanted).await?;
        let mut list = filter.empty_list();
        let (store, runtime) = (self.store()?, self.node.runtime());
        let mut bytes = 0;
        for keys in keys.chunks(RECORDS_AT_ONCE) {
            let began = runtime.now();
            let record_of = |key| self.read_of(key, Selection::One(Blob::default()));
            let reads = Vec::from_iter(keys.iter().map(record_of));
            for (key, page) in keys.iter().zip(self.limited(store.read(&reads)).await?) {
                let entity = self.shown_entity(key.clone(), page.into_bytes());
                list.scanned += 1;
                if filter.matches(&entity, &mut list) {
                    bytes += entity.bytes;
                    list.entities.push(StoredEntity { has_more_calls: true, ..entity });
                }
                if limit <= list.entities.len() || PAGE_BYTES_MAX <= bytes {
                    return Ok(EntityList { next: Some(key.clone()), ..list });
                }
            }
            let now = runtime.now();
            runtime.sleep_until(now + now.since(began)).await;
        }
        Ok(EntityList { next: keys.get(wanted - 1).cloned(), ..list })
    }
}

fn value_at<'a>(value: &'a [u8], path: &str) -> Option<&'a [u8]> {
    let mut segments = path.split('.').filter(|_| !path.is_empty());
    segments.try_fold(value, |value, segment| match split(without_version(value)) {
        Parts::Map(entries) => {
            Some(entries.into_iter().find(|(key, _)| describe(key) == segment)?.1)
        }
        Parts::List(elements) => elements.get(segment.parse::<usize>().ok()?).copied(),
        Parts::Scalar => None,
    })
}

fn without_version(value: &[u8]) -> &[u8] {
    match split(value) {
        Parts::Map(entries) if entries.len() == 1 && version_of(entries[0].0).is_some() => {
            entries[0].1
        }
        Parts::Map(_) | Parts::List(_) | Parts::Scalar => value,
    }
}

fn text_of(value: &[u8]) -> String {
    let value = without_version(value);
    match split(value) {
        // This is how a variant with content is encoded.
        Parts::Map(entries) if entries.len() == 1 => describe(entries[0].0),
        Parts::Scalar if value == NIL => "null".into(),
        Parts::Map(_) | Parts::List(_) | Parts::Scalar => describe(value),
    }
}
