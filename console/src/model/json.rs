//! The values of users as JSON, without their types and without a loss.

use std::fmt;

use rmpv::Value;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hex::{from_hex, to_hex};

const TAGS: [&str; 6] = ["$int", "$float", "$bytes", "$map", "$version", "$ext"];

/// With its feature `arbitrary_precision`, `serde_json` passes a fraction under this key.
const PRECISE_NUMBER: &str = "$serde_json::private::Number";

/// How many fields of a state a list shows, and how much of each.
const CELLS_MAX: usize = 32;
const CELL_CHARS_MAX: usize = 60;

/// JavaScript and jq round a larger integer.
const EXACT_MAX: u64 = 1 << 53;

/// The type of the extension that has the version of a value.
const VERSION: i8 = b'V'.cast_signed();

/// A state, an argument, a reply or an entry. Fields keep their order. What JSON lacks is an object
/// with one field:
///
/// | value | JSON |
/// |---|---|
/// | an integer beyond ±2⁵³ | `{"$int": "9007199254740993"}`; the input can also be plain |
/// | a float that is not finite | `{"$float": "NaN"}` |
/// | bytes, or an integer of 128 bits | `{"$bytes": "00ff"}` |
/// | a map with other keys than texts | `{"$map": [[1, "one"]]}` |
/// | a `Versioned` value after its first version | `{"$version": [2, {"cents": 5}]}` |
/// | `Some(None)`, `Some(())` | `{"$ext": [83, "01"]}` |
/// | a secret that the token may not see | `{"$redacted": null}` |
#[derive(Clone, Debug, PartialEq)]
pub struct Json(Value);

impl Json {
    /// Bytes that are no MessagePack stay bytes.
    pub(crate) fn from_stored(bytes: &[u8]) -> Self {
        let mut rest = bytes;
        let value = rmpv::decode::read_value(&mut rest).ok().filter(|_| rest.is_empty());
        Self(value.unwrap_or_else(|| bytes.into()))
    }

    /// Splits a stored `Result`. Any other value counts as a success.
    pub(crate) fn from_stored_result(bytes: &[u8]) -> Result<Self, Self> {
        let whole = Self::from_stored(bytes);
        let Some([(variant, content)]) = whole.0.as_map().map(Vec::as_slice) else {
            return Ok(whole);
        };
        match variant.as_str() {
            Some("Ok") => Ok(Self(content.clone())),
            Some("Err") => Err(Self(content.clone())),
            Some(_) | None => Ok(whole),
        }
    }

    pub(crate) fn number(number: u64) -> Self {
        Self(number.into())
    }

    pub(crate) fn text(text: String) -> Self {
        Self(text.into())
    }

    pub(crate) fn object(fields: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self(Value::Map(fields.into_iter().map(|(name, value)| (name.into(), value.0)).collect()))
    }

    /// Returns the names of the first top-level fields, each with a short text for a table.
    pub(crate) fn cells(&self) -> Vec<(String, String)> {
        let is_struct =
            |fields: &&Vec<(Value, Value)>| fields.iter().all(|(name, _)| name.is_str());
        let Some(fields) =
            self.0.as_map().filter(is_struct).filter(|_| length_of(&self.0).is_none())
        else {
            return vec![(String::new(), cell(&self.0))];
        };
        let named = |(name, value): &(Value, Value)| (cell(name), cell(value));
        fields.iter().take(CELLS_MAX).map(named).collect()
    }

    /// Returns the fields of an object; none for another value.
    pub fn fields(&self) -> Vec<(String, Self)> {
        let named =
            |(name, value): &(Value, Value)| Some((name.as_str()?.into(), Self(value.clone())));
        self.0.as_map().into_iter().flatten().filter_map(named).collect()
    }

    pub(crate) fn to_stored(&self) -> ordu::Blob {
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &self.0).expect("a vector has room");
        bytes.into()
    }
}

/// Returns a text without its quotes, so that it can be copied into a filter.
fn cell(value: &Value) -> String {
    let text = match (value.as_str(), length_of(value)) {
        (Some(text), _) => text.to_owned(),
        (None, Some(1)) => "1 entry".to_owned(),
        (None, Some(length)) => format!("{length} entries"),
        (None, None) if is_redacted(value) => "(redacted)".to_owned(),
        (None, None) => serde_json::to_string(&Shown(value)).unwrap_or_default(),
    };
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn is_redacted(value: &Value) -> bool {
    matches!(value.as_map().map(Vec::as_slice), Some([(key, _)]) if key.as_str() == Some("$redacted"))
}

/// Returns the number of entries if `value` stands for a map or a log.
fn length_of(value: &Value) -> Option<u64> {
    let in_log = || value["last"].as_u64()?.checked_sub(value["truncated"].as_u64()?);
    value["$rows"].as_str().and(value["len"].as_u64().or_else(in_log))
}

impl Default for Json {
    fn default() -> Self {
        Self(Value::Nil)
    }
}

/// Writes one line, or with `{:#}` an indented text.
impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let write =
            if f.alternate() { serde_json::to_string_pretty } else { serde_json::to_string };
        f.write_str(&write(self).map_err(|_| fmt::Error)?)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Shown(&self.0).serialize(serializer)
    }
}

struct Shown<'a>(&'a Value);

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Nil => serializer.serialize_unit(),
            Value::Boolean(value) => serializer.serialize_bool(*value),
            Value::Integer(value) => match value.as_i64() {
                Some(exact) if exact.unsigned_abs() <= EXACT_MAX => serializer.serialize_i64(exact),
                Some(_) | None => serializer.collect_map([("$int", value.to_string())]),
            },
            Value::F32(value) => Shown(&Value::F64((*value).into())).serialize(serializer),
            Value::F64(value) if value.is_finite() => serializer.serialize_f64(*value),
            Value::F64(value) => serializer.collect_map([("$float", value.to_string())]),
            Value::String(text) => match text.as_str() {
                Some(text) => serializer.serialize_str(text),
                None => serializer.collect_map([("$bytes", to_hex(text.as_bytes()))]),
            },
            Value::Binary(bytes) => serializer.collect_map([("$bytes", to_hex(bytes))]),
            Value::Array(elements) => serializer.collect_seq(elements.iter().map(Shown)),
            Value::Map(entries) => serialize_map(entries, serializer),
            Value::Ext(sort, bytes) => serializer.collect_map([("$ext", (sort, to_hex(bytes)))]),
        }
    }
}

fn serialize_map<S: Serializer>(
    entries: &[(Value, Value)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if let [(Value::Ext(VERSION, version), value)] = entries
        && let Ok(version) = version.as_slice().try_into()
    {
        return serializer.collect_map([("$version", (u32::from_be_bytes(version), Shown(value)))]);
    }
    let shown = entries.iter().map(|(key, value)| (Shown(key), Shown(value)));
    if tagged(entries).is_none() && entries.iter().all(|(key, _)| key.is_str()) {
        return serializer.collect_map(shown);
    }
    serializer.collect_map([("$map", Vec::from_iter(shown))])
}

/// A value must not outgrow its limit on the way through JSON. Each float type reads both sizes.
fn narrowed(value: f64) -> Value {
    let narrow = value as f32;
    if f64::from(narrow) == value || value.is_nan() { narrow.into() } else { value.into() }
}

fn tagged(entries: &[(Value, Value)]) -> Option<(&str, &Value)> {
    let [(key, content)] = entries else { return None };
    Some((key.as_str().filter(|key| TAGS.contains(key) || *key == PRECISE_NUMBER)?, content))
}

fn untag(tag: &str, content: &Value) -> Option<Value> {
    let pair = |value: &Value| match value.as_array()?.as_slice() {
        [first, second] => Some((first.clone(), second.clone())),
        _ => None,
    };
    Some(match tag {
        "$int" => {
            let digits = content.as_str()?;
            digits
                .parse::<u64>()
                .map(Value::from)
                .or(digits.parse::<i64>().map(Value::from))
                .ok()?
        }
        "$float" | PRECISE_NUMBER => narrowed(content.as_str()?.parse().ok()?),
        "$bytes" => Value::Binary(from_hex(content.as_str()?)?),
        "$map" => Value::Map(content.as_array()?.iter().map(pair).collect::<Option<_>>()?),
        "$version" => {
            let (version, value) = pair(content)?;
            let version = u32::try_from(version.as_u64()?).ok()?;
            Value::Map(vec![(Value::Ext(VERSION, version.to_be_bytes().into()), value)])
        }
        _ => {
            let (sort, bytes) = pair(content)?;
            Value::Ext(sort.as_i64()?.try_into().ok()?, from_hex(bytes.as_str()?)?)
        }
    })
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor).map(Self)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Nil)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(narrowed(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(Json(element)) = seq.next_element()? {
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, Json(value))) = map.next_entry::<String, _>()? {
            entries.push((key.into(), value));
        }
        let Some((tag, content)) = tagged(&entries) else { return Ok(Value::Map(entries)) };
        untag(tag, content).ok_or_else(|| de::Error::custom(format!("invalid content of {tag}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_returns_from_its_stored_form() {
        for text in [
            r#"{"b":null,"a":[true,-1,9007199254740992,1.0,1.0715660391465826e-75,"é"],"1":{}}"#,
            r#"[{"$int":"18446744073709551615"},{"$int":"-9007199254740993"},{"$float":"-inf"}]"#,
            r#"[{"$bytes":"00ff"},{"$ext":[83,"01"]},{"$version":[2,{"cents":5}]}]"#,
            r#"[{"$map":[[1,"one"],[[2,3],"pair"]]},{"$map":[["$int","no number"]]}]"#,
            r#"{"$int":1,"other":2}"#,
        ] {
            let stored = serde_json::from_str::<Json>(text).unwrap().to_stored();
            assert_eq!(Json::from_stored(&stored).to_string(), text);
        }
    }

    #[test]
    fn narrow_float_keeps_its_size() {
        let narrow = Json(Value::F32(0.1));
        assert_eq!(serde_json::from_str::<Json>(&narrow.to_string()).unwrap(), narrow);
    }

    #[test]
    fn wrong_content_of_a_tag_is_named() {
        for tag in TAGS {
            let error = serde_json::from_str::<Json>(&format!(r#"{{"{tag}":[1]}}"#)).unwrap_err();
            assert!(error.to_string().contains(tag), "{error}");
        }
    }
}
