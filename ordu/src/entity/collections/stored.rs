//! Finds the maps and the logs in an encoded state, without its type.

use std::ops::Range;

use ordu_core::internal::{Map, Sort as _};
use ordu_shards::store::RowRange;
use ordu_shards::{EntityGeneration, HISTORY_COLLECTION};
use serde::Deserialize;

use crate::encoding::decode_own;
use crate::encoding::parts::{Parts, check, name_of, split, version_of};
use crate::entity::collections::id::CollectionId;
use crate::entity::collections::key::Shape;

/// A [`Map`](super::Map) or a [`Log`](super::Log) in a stored state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StoredCollection {
    path: String,
    header: Header,
}

/// What a state has in the place of a map or a log.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Deserialize)]
pub(crate) struct Header {
    #[serde(rename = "$rows")]
    id: CollectionId,
    len: Option<u64>,
    #[serde(default)]
    keys: Shape,
    truncated: Option<u64>,
    last: Option<u64>,
}

impl Header {
    /// Returns `None` if `value` is neither a map nor a log.
    fn decode(value: &[u8]) -> Option<Self> {
        let header = decode_own::<Self>(value).ok()?;
        header.len.or(header.truncated.and(header.last)).map(|_| header)
    }
}

pub(crate) fn is_header(value: &[u8]) -> bool {
    value.get(1..).is_some_and(|fields| fields.starts_with(b"\xa5$rows"))
}

impl StoredCollection {
    /// The [path](Self::path) of the history, which is no part of the state.
    pub const HISTORY: &str = "$history";

    /// Returns the history, which has the entries with these `numbers`.
    pub(crate) fn history(numbers: &Range<u64>) -> Self {
        let header = Header {
            id: CollectionId::new(HISTORY_COLLECTION),
            len: None,
            keys: Shape::default(),
            truncated: Some(numbers.start.saturating_sub(1)),
            last: Some(numbers.end.saturating_sub(1)),
        };
        Self { path: Self::HISTORY.into(), header }
    }

    /// Returns its place in the state: each field, key or index follows a slash, as in `/items`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns a number that no other collection of the entity ever has; 0 before its first entry.
    pub fn id(&self) -> u64 {
        self.header.id.get()
    }

    /// Returns the number of its entries.
    pub fn entries(&self) -> u64 {
        let of_log = self.numbers().map(|numbers| numbers.end.saturating_sub(numbers.start));
        of_log.or(self.header.len).unwrap_or(0)
    }

    /// Returns the numbers of the entries of a log; `None` for a map.
    pub fn numbers(&self) -> Option<Range<u64>> {
        Some(self.header.truncated?.saturating_add(1)..self.header.last?.saturating_add(1))
    }

    /// Returns a range with all its entries, and with no garbage.
    pub(crate) fn rows(&self, generation: EntityGeneration) -> RowRange {
        let collection = generation.collection(self.id());
        let Some(numbers) = self.numbers() else { return collection.rows() };
        let row = |number: u64| collection.row(&number.to_be_bytes());
        RowRange { start: row(numbers.start), end: row(numbers.end) }
    }
}

pub(crate) fn collections_in(state: &[u8]) -> Vec<StoredCollection> {
    let mut found = Vec::new();
    if check(state).is_ok() {
        search(state, "", &mut found);
    }
    found
}

/// Returns the headers of the collections that were ever used, in a fixed order.
pub(crate) fn headers_in(state: &[u8]) -> Vec<Header> {
    let is_used = |found: &StoredCollection| found.id() != 0 || found.entries() != 0;
    let used = collections_in(state).into_iter().filter(is_used);
    let mut headers = Vec::from_iter(used.map(|found| found.header));
    headers.order();
    headers
}

/// Returns whether both states have the same collections. One may move, but only to a new place,
/// as when its field gets another name.
pub(crate) fn keeps_collections(old: &[u8], new: &[u8]) -> bool {
    let places = Map::from_iter(collections_in(old).into_iter().map(|own| (own.path, own.header)));
    let stays = |own: &StoredCollection| places.get(&own.path).is_none_or(|old| *old == own.header);
    headers_in(old) == headers_in(new) && collections_in(new).iter().all(stays)
}

fn search(value: &[u8], path: &str, found: &mut Vec<StoredCollection>) {
    if !value.contains(&b'$') {
        return;
    }
    match split(value) {
        Parts::Scalar => (),
        Parts::List(elements) => {
            for (index, element) in elements.into_iter().enumerate() {
                search(element, &format!("{path}/{index}"), found);
            }
        }
        Parts::Map(entries) => {
            if let Some(header) = Header::decode(value) {
                let path = if path.is_empty() { "/" } else { path }.to_owned();
                found.push(StoredCollection { path, header });
            }
            for (key, inner) in entries {
                search(inner, &format!("{path}{}", segment(key)), found);
            }
        }
    }
}

/// A text has the escapes of a JSON pointer (RFC 6901).
fn segment(key: &[u8]) -> String {
    if let Some(name) = name_of(key) {
        format!("/{}", name.replace('~', "~0").replace('/', "~1"))
    } else if version_of(key).is_some() {
        String::new()
    } else if let Ok(number) = rmp::decode::read_int::<i128, _>(&mut { key }) {
        format!("/{number}")
    } else {
        format!("/{}", String::from_iter(key.iter().map(|byte| format!("{byte:02x}"))))
    }
}
