//! Decodes the arguments of a call, and refuses those that this release would drop.
//!
//! Serde skips a field that a type doesn't know. So during a deploy, an old node would run
//! `withdraw(100, dry_run: true)` as `withdraw(100)`. Ordu refuses such a call instead, unless the
//! skipped value is blank, the receiver lists it as `removed`, or the sender lists it as
//! `ignorable`. The sender's list travels with the arguments, because old code cannot know it.
//!
//! An enum variant or a struct, such as a `Duration`, is never blank, so a sender leaves its usual
//! value out with `skip_serializing_if`. An `alias` inside a tagged enum or beside `flatten` looks
//! like an unknown field, so the receiver lists the old name as `removed`.

use serde::{Serialize, Serializer};

use crate::encoding::codec::Codec;
use crate::encoding::field_names::Names;
use crate::encoding::fingerprint::fingerprint;
use crate::encoding::loss::{Difference, Verdict, is_blank};
use crate::encoding::parts::{
    Entry, Parts, count_entries, has_only_keys, is_permutation, name_of, split,
};
use crate::encoding::scope::Form;
use crate::encoding::{Data, EncodingError, buffers, decode_valid, encode};

/// The name under which a call carries the paths of its ignorable arguments.
pub(crate) const IGNORABLE: &str = "$ignorable";

/// Limits the time that the check of one call takes. The attribute has the same limit.
const IGNORABLE_MAX: usize = 64;

/// The paths of the ignorable arguments of a method, as a field of its arguments.
#[derive(Debug)]
pub struct Ignorable(pub Names);

impl Serialize for Ignorable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// Where the arguments of a call come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Source {
    /// A type with `#[serde(other)]` or `skip_deserializing` has chosen how to answer a caller.
    Caller,
    /// A stored call can wait for a release that reads such a value too.
    Store,
}

/// Decodes arguments of the type of `codec`, and fails if that drops a value. `parameters` are the
/// names that the type reads, if they are known.
pub(crate) fn decode<T: Data>(
    bytes: &[u8],
    codec: &Codec,
    parameters: Option<Names>,
    source: Source,
) -> Result<T, EncodingError> {
    let entries = count_entries(bytes).map_err(|error| codec.error(error))?;
    let arguments = decode_valid(bytes)?;
    // Most calls have no struct among their arguments, so the names show that none was skipped.
    let is_plain = |parameters| entries == 0 || has_only_keys(bytes, entries, parameters);
    if source == Source::Store || !is_plain(parameters.unwrap_or_default()) {
        check_unless_equal(codec, bytes, encode(&arguments)?, source)?;
    }
    Ok(arguments)
}

/// `known` is the encoding of the decoded `arguments`.
fn check_unless_equal(
    codec: &Codec,
    arguments: &[u8],
    known: Vec<u8>,
    source: Source,
) -> Result<(), EncodingError> {
    let is_equal = is_permutation(arguments, &known);
    buffers::recycle(known);
    if is_equal { Ok(()) } else { check(codec, arguments, source) }
}

/// Fails unless the type of `codec` reads the `arguments` without dropping a value.
pub(crate) fn check(codec: &Codec, arguments: &[u8], source: Source) -> Result<(), EncodingError> {
    let differences = match source {
        Source::Caller => codec.without_guesses().compare(arguments)?,
        // A caller can retry once the deploy has ended, but a stored call keeps its old names.
        Source::Store => codec.compare(arguments)?,
    };
    let ignorable = ignorable_paths(&entries_of(arguments));
    let is_ignorable =
        |found: &Difference| ignorable.iter().chain(&[IGNORABLE]).any(|path| found.drops(path));
    let is_harmful = |found: &&Difference| match found.verdict {
        Verdict::Lost if found.is_blank || is_ignorable(found) => false,
        Verdict::Lost => source == Source::Store || found.is_drop() && !found.is_written,
        Verdict::Respelt | Verdict::Added | Verdict::Obsolete => false,
    };
    let Some(found) = differences.iter().find(is_harmful) else { return Ok(()) };
    let loss = found.loss();
    let remedy = match found.is_drop() {
        true => {
            ", so it has refused the call; retry once all nodes know the field, or if the \
             field is obsolete, list it as `removed` in this release"
        }
        false => "",
    };
    Err(codec.error(format!("this release {loss}{remedy}")).about(loss.top_field()))
}

/// Returns the names of the `arguments` that a receiver must know to accept the call.
pub(crate) fn required_names(arguments: &[u8]) -> Vec<&str> {
    let entries = entries_of(arguments);
    let ignorable = ignorable_paths(&entries);
    let filled = entries.iter().filter(|(_, value)| !is_blank(value));
    let names = filled.filter_map(|(key, _)| name_of(key));
    names.filter(|name| *name != IGNORABLE && !ignorable.contains(name)).collect()
}

/// Returns the named arguments. A reply method and a log have them as the first value of a pair.
fn entries_of(arguments: &[u8]) -> Vec<Entry<'_>> {
    let named = match split(arguments) {
        Parts::List(pair) => pair.first().map_or(Parts::Scalar, |first| split(first)),
        other @ (Parts::Map(_) | Parts::Scalar) => other,
    };
    if let Parts::Map(entries) = named { entries } else { Vec::new() }
}

fn ignorable_paths<'a>(entries: &[Entry<'a>]) -> Vec<&'a str> {
    let list = entries.iter().find(|(key, _)| name_of(key) == Some(IGNORABLE));
    let Some(Parts::List(paths)) = list.map(|(_, paths)| split(paths)) else { return Vec::new() };
    paths.into_iter().take(IGNORABLE_MAX).filter_map(name_of).collect()
}

/// Returns a hash by which a retried call is recognised. It ignores the order within hash maps and
/// hash sets, and the widths of numbers. A parameter that is missing counts as its default.
///
/// Returns `None` if the type refuses the arguments or misreads a value, because different calls
/// could then look alike. An unknown parameter doesn't count, because the call is either refused,
/// or runs without it.
pub(crate) fn fingerprint_of_arguments(codec: Codec, arguments: &[u8]) -> Option<u64> {
    let is_misread = codec
        .compare(arguments)
        .ok()?
        .iter()
        .any(|found| found.verdict == Verdict::Lost && !found.is_drop());
    let marked = codec.recode(Form::Marked, arguments).ok().filter(|_| !is_misread)?;
    Some(fingerprint(&marked))
}
