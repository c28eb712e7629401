//! Recognises a retried call by the values of its arguments.

use crate::encoding::codec::Codec;
use crate::encoding::fingerprint::fingerprint;
use crate::encoding::loss::Verdict;
use crate::encoding::scope::Form;

/// Returns a hash that ignores the order within hash maps and hash sets, and the widths of numbers.
/// A parameter that is missing counts as its default.
///
/// Returns `None` if the type refuses the arguments or misreads a value, because different calls
/// could then look alike. Like the call itself, this ignores an unknown parameter.
pub(crate) fn fingerprint_of_arguments(codec: Codec, arguments: &[u8]) -> Option<u64> {
    let is_misread = codec
        .compare(arguments)
        .ok()?
        .iter()
        .any(|found| found.verdict == Verdict::Lost && found.loss().change.is_some());
    let marked = codec.recode(Form::Marked, arguments).ok().filter(|_| !is_misread)?;
    Some(fingerprint(&marked))
}
