//! Keeps an entry small, whatever its turn has done.

use ordu_core::Blob;
use ordu_shards::EntityName;

use crate::encoding::parts::{Parts, describe, split};
use crate::entity::history::entry::Value;
use crate::entity::redaction::marker::{PLACEHOLDER, without_secrets};

/// A larger value is abbreviated.
const VALUE_BYTES_MAX: usize = 1 << 10;

/// The room for each list of an entry. The lists don't share it, so that large arguments cannot
/// crowd out the changes.
const LIST_BYTES_MAX: usize = 8 << 10;

/// What an item of a list costs beside its texts and its values.
const ITEM_BYTES: usize = 48;

/// The length of the text of an abbreviated value.
const ABBREVIATION_BYTES: usize = 120;

/// The room that is left in one list of an entry. The last item may exceed it.
pub(super) struct Budget {
    bytes: usize,
    is_exceeded: bool,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self { bytes: LIST_BYTES_MAX, is_exceeded: false }
    }

    /// Returns whether a further item fits. If not, the list is incomplete.
    pub(super) fn admits_item(&mut self) -> bool {
        self.is_exceeded |= self.bytes == 0;
        self.spend(ITEM_BYTES);
        !self.is_exceeded
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub(super) fn value(&mut self, bytes: &[u8]) -> Value {
        let bytes = &*without_secrets(bytes);
        if bytes == PLACEHOLDER {
            return Value::Redacted;
        }
        if bytes.len() <= VALUE_BYTES_MAX {
            self.spend(bytes.len());
            return Value::Whole(bytes.into());
        }
        let mut text = String::new();
        describe_start(bytes, &mut text);
        self.spend(ABBREVIATION_BYTES);
        Value::Abbreviated { text: cut(&text, ABBREVIATION_BYTES).into(), bytes: bytes.len() }
    }

    /// Returns a name or a path. A path can be of any length, because it has the keys of maps.
    pub(super) fn text(&mut self, text: &str) -> String {
        let text = cut(text, VALUE_BYTES_MAX);
        self.spend(text.len());
        text.to_owned()
    }

    pub(super) fn entity(&mut self, entity: &EntityName) -> (String, Blob) {
        self.spend(entity.kind.len() + entity.key.bytes().len());
        name_of(entity)
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

pub(super) fn name_of(entity: &EntityName) -> (String, Blob) {
    (entity.kind.to_string(), entity.key.bytes().clone())
}

/// Like [`describe`], but stops soon after the text is long enough.
fn describe_start(bytes: &[u8], text: &mut String) {
    let (open, items, close) = match split(bytes) {
        Parts::Scalar => return text.push_str(cut(&describe(bytes), ABBREVIATION_BYTES)),
        Parts::List(all) => ('[', Vec::from_iter(all.into_iter().map(|value| (None, value))), ']'),
        Parts::Map(all) => {
            ('{', Vec::from_iter(all.into_iter().map(|(key, value)| (Some(key), value))), '}')
        }
    };
    text.push(open);
    for (index, (key, value)) in items.into_iter().enumerate() {
        if ABBREVIATION_BYTES <= text.len() {
            return;
        }
        text.push_str(if index == 0 { "" } else { ", " });
        if let Some(key) = key {
            describe_start(key, text);
            text.push_str(": ");
        }
        describe_start(value, text);
    }
    text.push(close);
}

/// Returns the longest start of `text` that has at most `bytes`.
fn cut(text: &str, bytes: usize) -> &str {
    let end = (0..=bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
