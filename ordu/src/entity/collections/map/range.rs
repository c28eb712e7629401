//! Reads the entries of a map in pages, and checks that they come in the order of the key type.

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Bound, RangeBounds};

use ordu_core::Blob;
use ordu_shards::RollbackCause;
use ordu_shards::store::RowRange;

use crate::encoding::Data;
use crate::entity::collections::key::ordered::OrderedKey;
use crate::entity::collections::key::{self, EncodedKey};
use crate::entity::collections::limit::Limit;
use crate::entity::collections::map::Map;
use crate::entity::collections::table::end_of_keys;
use crate::entity::collections::turn_rows::{fail, or_discard};

/// The number of entries in a range's first read. It doubles with each further read, up to the
/// maximum.
const PAGE_MIN: usize = 32;
const PAGE_MAX: usize = 1_000;

/// Entries of a [`Map`], from [`Map::range`]. It reads them in pages of
/// up to 1,000 entries or 256 KiB, and holds one page.
#[must_use = "a range reads nothing before `next` or `take`"]
pub struct Range<'a, K: OrderedKey, V> {
    map: &'a Map<K, V>,
    /// The keys that no page has covered.
    rest: Option<RowRange>,
    is_reversed: bool,
    page: VecDeque<(RawAndKey<K>, Blob)>,
    page_length: usize,
    /// Each key that is read must compare with these keys as its bytes do.
    bounds: Vec<RawAndKey<K>>,
    /// The last key of the previous page.
    last: Option<RawAndKey<K>>,
}

type RawAndKey<K> = (Blob, K);

impl<'a, K: OrderedKey + Data, V: Data> Range<'a, K, V> {
    pub(super) fn new(map: &'a Map<K, V>, keys: &impl RangeBounds<K>) -> Self {
        let mut range = Range {
            map,
            rest: None,
            is_reversed: false,
            page: VecDeque::new(),
            page_length: PAGE_MIN,
            bounds: Vec::new(),
            last: None,
        };
        range.set_bounds(keys).unwrap_or_else(fail);
        range
    }

    /// Reverses the order of iteration.
    ///
    /// # Panics
    ///
    /// Panics if the range has returned an entry.
    pub fn rev(self) -> Self {
        assert_eq!(self.page_length, PAGE_MIN, "call `rev` before the first entry of a range");
        Self { is_reversed: !self.is_reversed, ..self }
    }

    /// Returns the next entry; `None` at the end.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, the range skips no entry.
    pub async fn next(&mut self) -> Option<(K, V)> {
        let length = self.page_length;
        if self.page.is_empty() {
            self.page_length = PAGE_MAX.min(2 * length);
        }
        or_discard(async { self.fill(length).await.and_then(|()| self.pop()) }).await
    }

    /// Returns the next entries, up to a [`Limit`] on their number or their bytes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future also drops the range. The map is not affected.
    pub async fn take(mut self, limit: impl Into<Limit>) -> Vec<(K, V)> {
        let mut limit = limit.into();
        let mut entries = Vec::new();
        while entries.len() < limit.entries {
            or_discard(self.fill(PAGE_MAX.min(limit.entries - entries.len()))).await;
            let Some(((raw, _), value)) = self.page.front() else { break };
            if !limit.admits(raw.len() + value.len(), entries.is_empty()) {
                break;
            }
            entries.extend(or_discard(async { self.pop() }).await);
        }
        entries
    }

    /// Reads the next page if none is left.
    async fn fill(&mut self, page_length: usize) -> Result<(), RollbackCause> {
        while self.page.is_empty()
            && let Some(keys) = self.rest.clone()
        {
            // It takes two keys to see a wrong order.
            let page = self.map.table.page(keys, self.is_reversed, page_length.max(2)).await?;
            self.rest = page.rest;
            self.add_page(page.found)?;
        }
        Ok(())
    }

    fn pop(&mut self) -> Result<Option<(K, V)>, RollbackCause> {
        let Some(((raw, key), bytes)) = self.page.pop_front() else { return Ok(None) };
        Ok(Some((key, self.map.decode_value(&raw, &bytes)?)))
    }

    fn add_page(&mut self, rows: Vec<(Blob, Blob)>) -> Result<(), RollbackCause> {
        for (raw, bytes) in rows {
            let key = (raw.clone(), self.map.decode_key(&raw)?);
            self.check_order(&key)?;
            self.page.push_back((key, bytes));
        }
        if let Some(((raw, _), _)) = self.page.back() {
            self.last = Some((raw.clone(), self.map.decode_key(raw)?));
        }
        Ok(())
    }

    fn set_bounds(&mut self, keys: &impl RangeBounds<K>) -> Result<(), RollbackCause> {
        let above = |raw: Blob| Blob::from([&raw, &[0][..]].concat());
        let start = match keys.start_bound() {
            Bound::Included(key) => self.add_bound(key)?,
            Bound::Excluded(key) => above(self.add_bound(key)?),
            Bound::Unbounded => Blob::default(),
        };
        let end = match keys.end_bound() {
            Bound::Included(key) => above(self.add_bound(key)?),
            Bound::Excluded(key) => self.add_bound(key)?,
            Bound::Unbounded => end_of_keys(),
        };
        self.rest = Some(RowRange { start, end });
        Ok(())
    }

    fn add_bound(&mut self, key: &K) -> Result<Blob, RollbackCause> {
        let mut shape = self.map.keys.clone();
        let raw = EncodedKey::new(key)?
            .fit::<K>(&mut shape)
            .map_err(|reason| self.map.misfit(&reason))?;
        // A bound need not be a valid key, such as an empty name.
        if let Ok(copy) = key::decode(&shape, &raw) {
            let bound = (raw.clone(), copy);
            self.check_order(&bound)?;
            self.bounds.push(bound);
        }
        Ok(raw)
    }

    fn check_order(&self, (raw, key): &RawAndKey<K>) -> Result<(), RollbackCause> {
        let previous = self.page.back().map(|(key, _)| key).or(self.last.as_ref());
        let agrees = |(other_raw, other): &RawAndKey<K>| {
            key.partial_cmp(other).is_none_or(|order| order == raw.cmp(other_raw))
        };
        if self.bounds.iter().chain(previous).all(agrees) {
            return Ok(());
        }
        Err(RollbackCause::Failed {
            reason: format!(
                "a range has found {} out of order, because the key type does not compare as its \
                 `serialize_key` writes it; correct that type, and migrate with `move_from`",
                self.map.describe(raw)
            ),
        })
    }
}

impl<K: OrderedKey, V> fmt::Debug for Range<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Range").field("is_reversed", &self.is_reversed).finish_non_exhaustive()
    }
}
