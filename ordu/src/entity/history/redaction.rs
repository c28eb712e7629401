//! Checks the names of redacted fields. A misspelt or renamed one would silently be recorded.

use crate::encoding::codec::Codec;
use crate::encoding::encode;
use crate::encoding::parts::{NIL, Parts, join_map, name_of, split};

/// Fails unless the `state` stores each `redacted` field under that name.
///
/// The encoded `default` shows the stored names, but lacks the fields that are skipped while they
/// are empty. The type declares those too, unless it uses `flatten`.
pub(crate) fn check(redacted: &[&str], state: Codec, default: &[u8]) -> Result<(), String> {
    let fields = match split(default) {
        Parts::Map(fields) => fields,
        Parts::List(_) | Parts::Scalar => Vec::new(),
    };
    let mut stored = Vec::from_iter(fields.iter().filter_map(|(key, _)| name_of(key)));
    // The decoder reveals an alias, because it reports a duplicate by the field's own name.
    let is_alias = |name: &str| {
        let key = encode(&name).expect("a text has an encoding");
        let twice = join_map(&[&fields[..], &[(&key[..], NIL); 2]].concat());
        let error = state.check_decodes(&twice).err().map(|error| error.to_string());
        let error = error.unwrap_or_default();
        error.contains("duplicate field") && !error.contains(&format!("duplicate field `{name}`"))
    };
    for name in state.field_names().unwrap_or_default() {
        if !stored.contains(name) && !is_alias(name) {
            stored.push(name);
        }
    }
    match redacted.iter().find(|name| !stored.contains(name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "`redact` names {name:?}, but its top-level fields are stored as {stored:?}"
        )),
    }
}
