//! Recognises a retried call by the values of its arguments, also across releases.

use std::collections::BTreeSet;

use ordu_core::internal::Sort as _;

use crate::encoding::codec::{Codec, loss_of};
use crate::encoding::fingerprint::{ORDERED, UNORDERED, fingerprint};
use crate::encoding::parts::{Parts, join_list, join_map, name_of, split};
use crate::encoding::scope::Form;

/// How many fields of a call are tested for their default values. Each test decodes the call.
const FIELDS_MAX: usize = 64;
const NESTED_BYTES_MAX: usize = 16 << 10;

/// Like [`fingerprint`], but leaves out the fields that have their default values. So a call keeps
/// its fingerprint when a release adds such a parameter. Returns `None` if the type
/// misreads a value, because different calls could then look alike.
pub(crate) fn fingerprint_of_arguments(codec: Codec, arguments: &[u8]) -> Option<u64> {
    let loss = loss_of(arguments, &|form, bytes| codec.recode(form, bytes)).ok()?;
    if loss.is_some_and(|loss| loss.change.is_some()) {
        return None;
    }
    let marked = codec.recode(Form::Marked, arguments).ok()?;
    let whole = fingerprint(&marked);
    let mut fields = BTreeSet::new();
    rebuild(&marked, &[], true, &mut |path| {
        fields.insert(path.to_vec());
        true
    });
    let has_default = |field: &Vec<&str>| {
        let without = rebuild(&marked, &[], false, &mut |path| path != field);
        codec.recode(Form::Marked, &without).is_ok_and(|back| {
            back == marked || back.len() == marked.len() && fingerprint(&back) == whole
        })
    };
    let mut fields = Vec::from_iter(fields);
    fields.order_by_key(Vec::len);
    // Of a large call, only the parameters themselves are tested.
    fields.retain(|field| field.len() == 1 || marked.len() <= NESTED_BYTES_MAX);
    fields.truncate(FIELDS_MAX);
    fields.retain(has_default);
    Some(fingerprint(&rebuild(&marked, &[], true, &mut |path| {
        fields.iter().all(|field| field != path)
    })))
}

/// Copies a marked value, with those struct fields whose paths `keeps` accepts.
fn rebuild<'a>(
    value: &'a [u8],
    path: &[&'a str],
    keeps_marks: bool,
    keeps: &mut dyn FnMut(&[&'a str]) -> bool,
) -> Vec<u8> {
    let is_mark = |part: &[u8]| part == ORDERED || part == UNORDERED;
    match split(value) {
        Parts::Scalar => value.to_vec(),
        Parts::List(mut all) => {
            all.retain(|element| keeps_marks || !is_mark(element));
            if all.iter().all(|element| matches!(split(element), Parts::Scalar)) {
                return join_list(&all);
            }
            join_list(&Vec::from_iter(
                all.iter().map(|element| rebuild(element, path, keeps_marks, keeps)),
            ))
        }
        Parts::Map(all) => {
            let is_struct = all.first().is_some_and(|(key, _)| !is_mark(key));
            let mut entries = Vec::new();
            for (key, inner) in all.into_iter().filter(|(key, _)| keeps_marks || !is_mark(key)) {
                let field = name_of(key).filter(|_| is_struct).map(|name| [path, &[name]].concat());
                if field.as_deref().is_none_or(&mut *keeps) {
                    let path = field.as_deref().unwrap_or(path);
                    entries.push((key, rebuild(inner, path, keeps_marks, keeps)));
                }
            }
            join_map(&entries)
        }
    }
}
