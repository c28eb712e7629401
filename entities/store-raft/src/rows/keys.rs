//! The keys and the values in the tree. Keys sort like the values that they encode.
//!
//! | tag | rest of the key | value |
//! |---|---|---|
//! | `d` | kind, shard, queue, due time, entity, row | none; the index by due time |
//! | `h` | none | the head |
//! | `l` | kind, entity | none; the index of listed records |
//! | `r` | kind, entity, row | the bytes, the queue, the due time, and flags |
//! | `t` | kind, entity, row | the key of that row in the index by due time |

use std::io;
use std::ops::Range;

use ordu::WallTime;
use ordu::internal::store::{Due, DueRow, Key, Row, RowId};

use crate::engine::damage;

const DUE: u8 = b'd';
pub(crate) const HEAD: &[u8] = b"h";
const LISTED: u8 = b'l';
const ROW: u8 = b'r';
const TIMER: u8 = b't';

const IS_LISTED: u8 = 1;
const IS_DUE: u8 = 2;

/// The size of a queue and a due time.
const DUE_BYTES: usize = 9;

/// In a text, this byte follows each zero. Two zeros end the text.
const ESCAPE: u8 = 0xff;

fn push_text(bytes: &mut Vec<u8>, text: &[u8]) {
    for byte in text {
        bytes.push(*byte);
        if *byte == 0 {
            bytes.push(ESCAPE);
        }
    }
    bytes.extend([0, 0]);
}

fn take_text(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    loop {
        let byte = *bytes.split_off_first()?;
        if byte == 0 && *bytes.split_off_first()? != ESCAPE {
            return Some(text);
        }
        text.push(byte);
    }
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn push_entity(bytes: &mut Vec<u8>, key: &Key) {
    bytes.extend(key.hash().to_be_bytes());
    push_text(bytes, key.bytes());
}

fn take_entity(bytes: &mut &[u8]) -> Option<Key> {
    let hash = u32::from_be_bytes(take_array(bytes)?);
    Some(Key::from_parts(hash, take_text(bytes)?.into()))
}

fn push_due(bytes: &mut Vec<u8>, Due { queue, at }: Due) {
    bytes.push(queue);
    bytes.extend(at.as_millis().to_be_bytes());
}

fn take_due(bytes: &mut &[u8]) -> Option<Due> {
    let [queue] = take_array(bytes)?;
    Some(Due { queue, at: WallTime::from_millis(u64::from_be_bytes(take_array(bytes)?)) })
}

fn prefix(tag: u8, kind: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.push(tag);
    push_text(&mut bytes, kind.as_bytes());
    bytes
}

/// Returns the lowest key above `key`.
pub(super) fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

pub(super) fn row(kind: &str, key: &Key, row: &[u8]) -> Vec<u8> {
    let mut bytes = prefix(ROW, kind);
    push_entity(&mut bytes, key);
    bytes.extend_from_slice(row);
    bytes
}

pub(super) fn all_rows() -> Range<Vec<u8>> {
    vec![ROW]..vec![ROW + 1]
}

/// Takes the key of a row, or that of a record in the index of listed records.
pub(super) fn parse_id(key: &[u8]) -> io::Result<RowId> {
    let parse = || {
        let mut rest = key.get(1..)?;
        let kind = String::from_utf8(take_text(&mut rest)?).ok()?.into();
        let key = take_entity(&mut rest)?;
        Some(RowId { kind, key, row: rest.into() })
    };
    parse().ok_or_else(|| damage("the key of a row is invalid"))
}

pub(super) fn listed(row_key: &[u8]) -> Vec<u8> {
    [&[LISTED], &row_key[1..]].concat()
}

/// Maps a key range in the index of listed records to the corresponding range of row keys. Returns
/// `None` if `keys` is not within that index.
pub(super) fn records_listed_in(keys: &Range<Vec<u8>>) -> Option<Range<Vec<u8>>> {
    let row = |key: &[u8]| Some([&[ROW], key.strip_prefix(&[LISTED])?].concat());
    Some(row(&keys.start)?..row(&keys.end)?)
}

pub(super) fn all_listed(kind: &str) -> Range<Vec<u8>> {
    let start = prefix(LISTED, kind);
    let mut end = start.clone();
    *end.last_mut().expect("a text ends with zeros") = 1;
    start..end
}

pub(super) fn timer(row_key: &[u8]) -> Vec<u8> {
    [&[TIMER], &row_key[1..]].concat()
}

/// Returns the lowest key of the rows of a shard with the queue and the time of `due`.
pub(super) fn due_at(kind: &str, shard: u32, due: Due) -> Vec<u8> {
    let mut bytes = prefix(DUE, kind);
    bytes.extend(shard.to_be_bytes());
    push_due(&mut bytes, due);
    bytes
}

pub(super) fn due(kind: &str, shard: u32, due: Due, key: &Key, row: &[u8]) -> Vec<u8> {
    let mut bytes = due_at(kind, shard, due);
    push_entity(&mut bytes, key);
    bytes.extend_from_slice(row);
    bytes
}

pub(super) fn parse_due(key: &[u8]) -> io::Result<DueRow> {
    let parse = || {
        let mut rest = key.get(1..)?;
        take_text(&mut rest)?;
        take_array::<4>(&mut rest)?;
        let due = take_due(&mut rest)?;
        let key = take_entity(&mut rest)?;
        Some(DueRow { due, key, row: rest.into() })
    };
    parse().ok_or_else(|| damage("the key of a due row is invalid"))
}

pub(super) fn value(Row { bytes, due, is_listed }: &Row) -> Vec<u8> {
    let mut value = Vec::with_capacity(bytes.len() + DUE_BYTES + 1);
    value.extend_from_slice(bytes);
    let mut flags = if *is_listed { IS_LISTED } else { 0 };
    if let Some(due) = due {
        push_due(&mut value, *due);
        flags |= IS_DUE;
    }
    value.push(flags);
    value
}

pub(super) fn parse_value(value: &[u8]) -> io::Result<Row> {
    let parse = || {
        let (flags, rest) = value.split_last()?;
        let is_listed = flags & IS_LISTED != 0;
        if flags & IS_DUE == 0 {
            return Some(Row { bytes: rest.into(), due: None, is_listed });
        }
        let (bytes, due) = rest.split_last_chunk::<DUE_BYTES>()?;
        let due = Some(take_due(&mut due.as_slice())?);
        Some(Row { bytes: bytes.into(), due, is_listed })
    };
    parse().ok_or_else(|| damage("a row is invalid"))
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;

    #[test]
    fn golden_keys_and_values_keep_their_bytes() {
        // A zero needs an escape.
        let key = Key::new("a\0b");
        let time = Due { queue: 6, at: WallTime::from_millis(5) };
        let row_key = row("jar", &key, b"r");
        let mut samples = Samples::default();
        samples.add("row", &row_key);
        samples.add("listed", &listed(&row("jar", &key, b"")));
        samples.add("timer", &timer(&row_key));
        samples.add("due", &due("jar", 3, time, &key, b"r"));
        let plain = Row::plain("xyz".into());
        samples.add("plain value", &value(&plain));
        samples.add("listed value", &value(&Row { is_listed: true, ..plain.clone() }));
        samples.add("due value", &value(&Row { due: Some(time), ..plain }));
        samples.assert_golden("format-1/tree.txt");
    }
}
