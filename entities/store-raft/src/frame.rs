//! Bytes with a checksum, for the log and the small files.
//!
//! A frame has the length of its content in 4 bytes, the XXH3 of it in 8, and then the content.

use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::{Volume, damage};
use crate::protocol::{decode, encode_onto};

/// The version of the file formats, stored as the first content byte of each small file.
const FORMAT: u8 = 1;

pub(crate) const HEADER_BYTES: usize = 12;

/// Appends a frame with the content that `write` appends. Only a reader with the same `seed`
/// accepts it.
pub(crate) fn push(bytes: &mut Vec<u8>, seed: u64, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.extend([0; HEADER_BYTES]);
    write(bytes);
    let (header, content) = bytes[start..].split_at_mut(HEADER_BYTES);
    let length = u32::try_from(content.len()).expect("a message is far shorter than 4 GiB");
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&xxh3_64_with_seed(content, seed).to_le_bytes());
}

/// Returns the content of the frame with which `bytes` begin, if it is intact.
pub(crate) fn first(bytes: &[u8], seed: u64) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let content = rest.get(..u32::from_le_bytes(*length) as usize)?;
    (xxh3_64_with_seed(content, seed) == u64::from_le_bytes(*checksum)).then_some(content)
}

/// Returns the bytes of a small file that holds `value`.
pub(crate) fn small_file(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    push(&mut bytes, 0, |bytes| {
        bytes.push(FORMAT);
        encode_onto(value, bytes);
    });
    bytes
}

pub(crate) fn read_small_file<T: DeserializeOwned>(
    volume: &dyn Volume,
    name: &str,
) -> io::Result<T> {
    match first(&volume.read(name)?, 0) {
        Some([FORMAT, value @ ..]) => parse(value),
        Some([format, ..]) => {
            Err(io::Error::new(ErrorKind::Unsupported, format!("it has format {format}")))
        }
        Some([]) | None => Err(damage(format!("{name} has a wrong checksum"))),
    }
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    decode(bytes).ok_or_else(|| damage("a value is invalid"))
}
