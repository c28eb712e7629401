//! A value that carries its own mark, and the placeholder that replaces any secret.

use std::borrow::Cow;
use std::fmt;

use memchr::memmem;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::encoding::error::REDACTED_REASON;
use crate::encoding::parts::{Parts, join_list, join_map, split};

/// What precedes the value in the encoding of a [`Redacted`]: a map with one key.
const MARK: &[u8] = b"\x81\xa7$redact";

/// What a reader gets in the place of a secret: `{"$redacted": null}`.
pub(crate) const PLACEHOLDER: &[u8] = b"\x81\xa9$redacted\xc0";

/// A secret, such as an access token that a [step](crate::Job::step) returns.
///
/// The history leaves it out, and a `Read` token of the console never gets it. The mark is a part
/// of its encoding, so it also holds for each copy: in a field, in the entry of a map, in an
/// argument, or in [`FinishedSteps`](crate::FinishedSteps). The store has the value in clear, and
/// operators can read it.
///
/// ```
/// use ordu::{Job, JobResult, Redacted};
///
/// # async fn log_in() -> std::io::Result<String> { Ok("token".into()) }
/// # async fn upload(_: &str) -> std::io::Result<()> { Ok(()) }
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Report;
/// #[ordu::entity(kind = "report", history)]
/// impl Report {
///     #[ordu(job)]
///     async fn publish(job: &Job<Self>) -> JobResult<()> {
///         let Redacted(token) = job.step("log in", async |_| Ok(Redacted(log_in().await?))).await?;
///         job.step("upload", async |_| Ok(upload(&token).await?)).await
///     }
/// }
/// ```
///
/// It is encoded as `{"$redact": value}`, so wrapping a stored value is a change of its type. To
/// mark an existing field or parameter, use [`redact`](macro@crate::entity) instead.
#[derive(Clone, Copy, Default, Eq, Hash, PartialEq)]
pub struct Redacted<T>(pub T);

#[derive(Serialize, Deserialize)]
#[serde(rename = "Redacted")]
struct Marked<T> {
    #[serde(rename = "$redact")]
    value: T,
}

impl<T: Serialize> Serialize for Redacted<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Marked { value: &self.0 }.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Redacted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The decoder of the value can quote it.
        let marked =
            Marked::deserialize(deserializer).map_err(|_| D::Error::custom(REDACTED_REASON))?;
        Ok(Self(marked.value))
    }
}

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Redacted(..)")
    }
}

/// Returns whether the encoded `value` is a [`Redacted`].
pub(crate) fn is_marked(value: &[u8]) -> bool {
    value.starts_with(MARK)
}

/// Returns whether a secret was taken out of the encoded `value`.
pub(crate) fn has_placeholder(value: &[u8]) -> bool {
    memmem::find(value, PLACEHOLDER).is_some()
}

/// Replaces each [`Redacted`] in an encoded `value` by the [`PLACEHOLDER`].
pub(crate) fn without_secrets(value: &[u8]) -> Cow<'_, [u8]> {
    // The search leaves out the header of the map, which `flatten` and `tag` change.
    let key = &MARK[1..];
    if memmem::find(value, key).is_none() {
        return value.into();
    }
    match split(value) {
        Parts::List(elements) => {
            join_list(&Vec::from_iter(elements.into_iter().map(without_secrets))).into()
        }
        Parts::Map(entries) if entries.iter().all(|(name, _)| *name != key) => {
            let clean = |(name, value)| (without_secrets(name), without_secrets(value));
            join_map(&Vec::from_iter(entries.into_iter().map(clean))).into()
        }
        // Bytes can contain an encoded value, as those of `FinishedSteps` do.
        Parts::Map(_) | Parts::Scalar => PLACEHOLDER.into(),
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::Blob;

    use super::*;
    use crate::encoding::parts::describe;
    use crate::encoding::{decode, encode};

    #[test]
    fn only_marked_values_are_replaced_at_any_depth() {
        let secret = encode(&Redacted("pin")).unwrap();
        assert_eq!(decode(&secret), Ok(Redacted("pin".to_owned())));
        let value = encode(&("costs $redact", Some(Redacted(7)), Blob::from(secret))).unwrap();
        let shown = describe(&without_secrets(&value));
        assert_eq!(shown, "[costs $redact, {$redacted: ..}, {$redacted: ..}]");
        assert!(has_placeholder(&without_secrets(&value)) && !has_placeholder(&value));
    }
}
