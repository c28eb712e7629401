//! Splits an encoded value into its parts, without its type and without a copy.

use memchr::memchr_iter;
use ordu_core::internal::{hash64, hash64_seeded};
use rmp::Marker;

pub(super) const DEPTH_MAX: usize = 128;

pub(crate) const NIL: &[u8] = &[0xc0];

/// What precedes the content of a `Result`.
pub(crate) const OK: &[u8] = b"\x81\xa2Ok";
pub(crate) const ERR: &[u8] = b"\x81\xa3Err";

/// The header of an extension that stands for a nil within `Some`. Its one byte counts the `Some`.
pub(super) const SOME: &[u8] = &[0xd4, b'S'];

/// The header of an extension with the version of a value, in four bytes.
pub(super) const VERSION: &[u8] = &[0xd6, b'V'];

/// The only key of the map in which a `Redacted` keeps its secret.
pub(crate) const REDACT: &str = "$redact";

pub(super) const TOO_DEEP: &str = "the value has more than 128 levels";

const TRUNCATED: &str = "the bytes end within a value";

/// The top level of an encoded value. A struct is a map, and so is a variant with content.
pub(crate) enum Parts<'a> {
    Scalar,
    List(Vec<&'a [u8]>),
    Map(Vec<Entry<'a>>),
}

/// An encoded key and its encoded value.
pub(crate) type Entry<'a> = (&'a [u8], &'a [u8]);

/// What follows the header of a value.
enum Content {
    Bytes(usize),
    Elements(usize),
    Entries(usize),
}

fn take_header(bytes: &mut &[u8]) -> Option<Content> {
    use Content::{Bytes, Elements, Entries};

    let marker = Marker::from_u8(*bytes.split_off_first()?);
    let mut length = |width: usize| {
        Some(bytes.split_off(..width)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    Some(match marker {
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::Reserved => Bytes(0),
        Marker::True | Marker::False => Bytes(0),
        Marker::U8 | Marker::I8 => Bytes(1),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => Bytes(2),
        Marker::U32 | Marker::I32 | Marker::F32 => Bytes(4),
        Marker::U64 | Marker::I64 | Marker::F64 => Bytes(8),
        Marker::FixStr(length) => Bytes(length.into()),
        Marker::Str8 | Marker::Bin8 => Bytes(length(1)?),
        Marker::Str16 | Marker::Bin16 => Bytes(length(2)?),
        Marker::Str32 | Marker::Bin32 => Bytes(length(4)?),
        Marker::FixExt2 => Bytes(3),
        Marker::FixExt4 => Bytes(5),
        Marker::FixExt8 => Bytes(9),
        Marker::FixExt16 => Bytes(17),
        Marker::Ext8 => Bytes(length(1)? + 1),
        Marker::Ext16 => Bytes(length(2)? + 1),
        Marker::Ext32 => Bytes(length(4)?.saturating_add(1)),
        Marker::FixArray(length) => Elements(length.into()),
        Marker::Array16 => Elements(length(2)?),
        Marker::Array32 => Elements(length(4)?),
        Marker::FixMap(length) => Entries(length.into()),
        Marker::Map16 => Entries(length(2)?),
        Marker::Map32 => Entries(length(4)?),
    })
}

/// Removes the first value from `bytes`, and returns it. The value may have `depth` levels.
fn take_value<'a>(bytes: &mut &'a [u8], depth: usize) -> Result<&'a [u8], &'static str> {
    let all = *bytes;
    take_values(bytes, 1, depth)?;
    Ok(&all[..all.len() - bytes.len()])
}

/// Removes `count` values from `bytes`, and returns the number of entries in all their maps.
fn take_values(bytes: &mut &[u8], count: usize, depth: usize) -> Result<usize, &'static str> {
    let mut entries = 0;
    for _ in 0..count {
        if let Some(length) = bytes.first().copied().and_then(short_length) {
            bytes.split_off(..length).ok_or(TRUNCATED)?;
            continue;
        }
        let values = match take_header(bytes).ok_or(TRUNCATED)? {
            Content::Bytes(length) => bytes.split_off(..length).map(|_| 0).ok_or(TRUNCATED)?,
            Content::Elements(count) => count,
            Content::Entries(count) => {
                entries += count;
                count.saturating_mul(2)
            }
        };
        if 0 < values {
            entries += take_values(bytes, values, depth.checked_sub(1).ok_or(TOO_DEEP)?)?;
        }
    }
    Ok(entries)
}

/// Returns the whole length of a short text or an unsigned number that begins with `marker`. These
/// make up most of a value.
#[inline]
fn short_length(marker: u8) -> Option<usize> {
    match marker {
        0..=0x7f => Some(1),
        0xa0..=0xbf => Some(1 + usize::from(marker & 0x1f)),
        0xcc..=0xcf => Some(1 + (1 << (marker & 3))),
        _ => None,
    }
}

/// Like [`take_value`], but faster, for bytes whose depth has been checked.
fn skip_value<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (all, mut end, mut values) = (*bytes, 0, 1);
    while values > 0 {
        values -= 1;
        if let Some(length) = short_length(*all.get(end)?) {
            end += length;
            continue;
        }
        let mut rest = &all[end..];
        let content = take_header(&mut rest)?;
        end = all.len() - rest.len();
        match content {
            Content::Bytes(length) => end += length,
            Content::Elements(count) => values += count,
            Content::Entries(count) => values += 2 * count,
        }
    }
    bytes.split_off(..end)
}

/// Returns whether two valid values are equal apart from the order within their lists and maps.
pub(crate) fn is_permutation(one: &[u8], other: &[u8]) -> bool {
    // Usually one hash map is all that differs in a struct, so the other fields need no hashing.
    let has_same_fields = |mut one: &[u8], mut other: &[u8]| {
        let headers = (take_header(&mut one)?, take_header(&mut other)?);
        let (Content::Entries(count), Content::Entries(same)) = headers else { return None };
        for _ in 0..count {
            other = other.strip_prefix(skip_value(&mut one)?)?;
            let value = skip_value(&mut one)?;
            match other.strip_prefix(value) {
                Some(rest) => other = rest,
                None => (digest(value) == digest(skip_value(&mut other)?)).then_some(())?,
            }
        }
        (count == same).then_some(())
    };
    one == other
        || one.len() == other.len()
            && (has_same_fields(one, other).is_some() || digest(one) == digest(other))
}

/// Checks that `bytes` are one whole value within the limit of the depth.
pub(crate) fn check(bytes: &[u8]) -> Result<(), &'static str> {
    count_entries(bytes).map(drop)
}

/// Like [`check`], and returns the number of entries in all maps of the value.
pub(super) fn count_entries(mut bytes: &[u8]) -> Result<usize, &'static str> {
    let entries = take_values(&mut bytes, 1, DEPTH_MAX)?;
    if bytes.is_empty() { Ok(entries) } else { Err("more bytes follow the value") }
}

/// Returns whether the valid value `bytes` is a map with `count` entries, whose keys are all among
/// the `names`.
pub(super) fn has_only_keys(mut bytes: &[u8], count: usize, names: &[&str]) -> bool {
    if !matches!(take_header(&mut bytes), Some(Content::Entries(own)) if own == count) {
        return false;
    }
    (0..count).all(|index| {
        if 0 < index {
            skip_value(&mut bytes);
        }
        let Ok(length) = rmp::decode::read_str_len(&mut bytes) else { return false };
        let key = bytes.split_off(..length as usize);
        names.iter().any(|name| Some(name.as_bytes()) == key)
    })
}

pub(super) fn has_some(bytes: &[u8]) -> bool {
    has_extension(bytes, SOME)
}

/// Returns whether a value within `bytes` begins with `header`.
pub(super) fn has_extension(mut bytes: &[u8], header: &[u8]) -> bool {
    if !memchr_iter(header[0], bytes).any(|at| bytes[at..].starts_with(header)) {
        return false;
    }
    while !bytes.starts_with(header) {
        match take_header(&mut bytes) {
            Some(Content::Bytes(length)) => bytes = bytes.get(length..).unwrap_or_default(),
            Some(Content::Elements(_) | Content::Entries(_)) => (),
            None => return false,
        }
    }
    true
}

/// Returns the text of a key, if it is one.
pub(crate) fn name_of(key: &[u8]) -> Option<&str> {
    rmp::decode::read_str_from_slice(key).ok().map(|(name, _)| name)
}

/// Returns the number in a key, if it is the version of a value.
pub(crate) fn version_of(key: &[u8]) -> Option<u32> {
    key.strip_prefix(VERSION)?.try_into().ok().map(u32::from_be_bytes)
}

/// Bytes that are no valid value count as a scalar.
pub(crate) fn split(mut bytes: &[u8]) -> Parts<'_> {
    let header = take_header(&mut bytes);
    let mut next = || take_value(&mut bytes, DEPTH_MAX).ok();
    let parts = match header {
        None | Some(Content::Bytes(_)) => None,
        Some(Content::Elements(count)) => {
            (0..count).map(|_| next()).collect::<Option<_>>().map(Parts::List)
        }
        Some(Content::Entries(count)) => {
            (0..count).map(|_| next().zip(next())).collect::<Option<_>>().map(Parts::Map)
        }
    };
    parts.unwrap_or(Parts::Scalar)
}

/// Describes a value for a message, as in `{SoldOut: {missing: 2}}`.
pub(crate) fn describe(bytes: &[u8]) -> String {
    let join = |parts: Vec<String>| parts.join(", ");
    match split(bytes) {
        Parts::List(elements) => {
            format!("[{}]", join(elements.into_iter().map(describe).collect()))
        }
        Parts::Map(entries) => {
            let entry = |(key, value)| format!("{}: {}", describe(key), describe(value));
            format!("{{{}}}", join(entries.into_iter().map(entry).collect()))
        }
        Parts::Scalar => {
            let number = || rmp::decode::read_int::<i128, _>(&mut &*bytes).ok();
            let flag = || rmp::decode::read_bool(&mut &*bytes).ok();
            let text = name_of(bytes).map(str::to_owned);
            let text = text.or_else(|| Some(number()?.to_string()));
            let narrow = || Some(rmp::decode::read_f32(&mut &*bytes).ok()?.to_string());
            let wide = || Some(rmp::decode::read_f64(&mut &*bytes).ok()?.to_string());
            let text = text.or_else(narrow).or_else(wide);
            text.or_else(|| Some(flag()?.to_string())).unwrap_or_else(|| "..".into())
        }
    }
}

/// Returns the version of a value, and its plain encoding.
pub(super) fn split_version(bytes: &[u8]) -> (u32, &[u8]) {
    let versioned = || {
        // A map with one entry, whose key has the header and four bytes.
        let (key, plain) = bytes.strip_prefix(&[0x81])?.split_at_checked(VERSION.len() + 4)?;
        Some((version_of(key)?, plain))
    };
    versioned().unwrap_or((1, bytes))
}

/// Encodes a list of encoded `elements`.
pub(crate) fn join_list(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    rmp::encode::write_array_len(&mut bytes, elements.len() as u32).expect("a vector has room");
    elements.iter().for_each(|element| bytes.extend(element.as_ref()));
    bytes
}

/// Encodes a map of encoded keys and values.
pub(crate) fn join_map(entries: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    rmp::encode::write_map_len(&mut bytes, entries.len() as u32).expect("a vector has room");
    for (key, value) in entries {
        bytes.extend(key.as_ref());
        bytes.extend(value.as_ref());
    }
    bytes
}

/// Returns a hash that ignores the order within maps and lists. Equal hash maps and hash sets are
/// encoded in different orders. `bytes` must be a valid value.
pub fn digest(mut bytes: &[u8]) -> u64 {
    take_digest(&mut bytes)
}

fn take_digest(bytes: &mut &[u8]) -> u64 {
    let all = *bytes;
    match take_header(bytes) {
        None => 0,
        Some(Content::Bytes(length)) => {
            *bytes = &bytes[length..];
            hash64(&all[..all.len() - bytes.len()])
        }
        Some(Content::Elements(count)) => {
            let sum = (0..count).map(|_| take_digest(bytes)).fold(0, u64::wrapping_add);
            hash64_seeded(&sum.to_le_bytes(), 1)
        }
        Some(Content::Entries(count)) => {
            let entry = |_| {
                let key = hash64(skip_value(bytes).unwrap_or_default());
                hash64_seeded(&take_digest(bytes).to_le_bytes(), key)
            };
            let sum = (0..count).map(entry).fold(0, u64::wrapping_add);
            hash64_seeded(&sum.to_le_bytes(), 2)
        }
    }
}

/// Returns whether two encodings are equal, apart from the order of the entries of their maps.
pub(crate) fn is_same_value(one: &[u8], other: &[u8]) -> bool {
    if one == other || check(one).and(check(other)).is_err() {
        return one == other;
    }
    match (split(one), split(other)) {
        (Parts::List(one), Parts::List(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_same_value(a, b))
        }
        (Parts::Map(mut one), Parts::Map(mut other)) => {
            one.sort_unstable();
            other.sort_unstable();
            one.len() == other.len()
                && one.iter().zip(other).all(|(a, b)| a.0 == b.0 && is_same_value(a.1, b.1))
        }
        (_, _) => false,
    }
}
