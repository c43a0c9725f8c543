//! Conversion from JSON to protobuf, with the same leniency as Go's library.
//!
//! Unknown fields are skipped, field names may be in proto or JSON spelling, and numbers may be strings.
//! `prost-reflect` does the conversion. This module adds error messages that name the field. It also accepts line
//! breaks within base64, which some encoders insert and Go's decoder skips.

use prost_reflect::prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::Deserializer;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::slice;

/// Maximum number of JSON values in a message. Each value costs memory, however short its text is.
const MAX_VALUES: usize = 1 << 18;
/// Maximum length of a text in which the offending value is located for an error message.
const MAX_SEARCHED_BYTES: usize = 64 << 10;

/// Splits `body` into its consecutive JSON documents. Yields an error at the first invalid one.
pub fn texts(body: &[u8]) -> impl Iterator<Item = Result<&str, String>> {
    let texts = serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>();
    texts.map(|text| match text {
        Ok(text) => Ok(text.get()),
        Err(error) if error.is_eof() => Err("unexpected EOF".to_owned()),
        Err(error) => Err(error.to_string()),
    })
}

/// Converts the JSON `text` to an encoded protobuf message of type `kind`. Returns an error message if the text is
/// invalid.
pub fn message(kind: &MessageDescriptor, text: &str) -> Result<Vec<u8>, String> {
    let values = text.bytes().filter(|b| matches!(b, b',' | b'{' | b'['));
    if values.count() > MAX_VALUES {
        return Err(format!("proto: more than {MAX_VALUES} values"));
    }
    let error = match encode(kind, &mut serde_json::Deserializer::from_str(text)) {
        Ok(message) => return Ok(message),
        Err(error) => error,
    };
    if text.contains("\\n") || text.contains("\\r") {
        let value = serde_json::from_str::<Value>(text);
        if let Some(mut value) = value.ok().filter(Value::is_object)
            && unfold(kind, &mut value)
        {
            return encode(kind, &value).map_err(|error| explain(kind, text, &error));
        }
    }
    Err(explain(kind, text, &error))
}

fn encode<'de, D: Deserializer<'de>>(
    kind: &MessageDescriptor,
    json: D,
) -> Result<Vec<u8>, D::Error> {
    const OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(kind.clone(), json, &OPTIONS)?;
    Ok(message.encode_to_vec())
}

fn named(kind: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    let field = kind.get_field_by_json_name(name);
    field.or_else(|| kind.get_field_by_name(name))
}

/// Removes line breaks from the base64 values of all `bytes` fields. Returns whether there were any.
fn unfold(kind: &MessageDescriptor, message: &mut Value) -> bool {
    let mut found = false;
    for (name, value) in message.as_object_mut().into_iter().flatten() {
        let Some(field) = named(kind, name) else {
            continue;
        };
        let items = match value {
            Value::Array(items) => items.as_mut_slice(),
            one => slice::from_mut(one),
        };
        for item in items {
            match (field.kind(), item) {
                (Kind::Bytes, Value::String(text)) if text.contains(['\r', '\n']) => {
                    text.retain(|c| c != '\r' && c != '\n');
                    found = true;
                }
                (Kind::Message(kind), item) => found |= unfold(&kind, item),
                _ => {}
            }
        }
    }
    found
}

/// Formats `error` in the wording of Go's library, with the invalid value, its field and the position where it starts.
fn explain(kind: &MessageDescriptor, text: &str, error: &serde_json::Error) -> String {
    let searched = Some(text).filter(|text| text.len() <= MAX_SEARCHED_BYTES);
    let value = searched.and_then(|text| serde_json::from_str::<Value>(text).ok());
    let Some((field, value)) = value
        .as_ref()
        .and_then(|value| find_invalid_field(kind, value))
    else {
        return format!("proto: {error}");
    };
    let value = value.to_string();
    // The parser reports the position at the end of the value.
    let place = match error.column().checked_sub(value.len()) {
        Some(before) if error.line() > 0 => format!("(line {}:{}): ", error.line(), before + 1),
        _ => String::new(),
    };
    let (kind, name) = (kind_name(&field.kind()), field.json_name());
    format!("proto: {place}invalid value for {kind} field {name}: {value}")
}

/// Returns the innermost value that is invalid for its field, together with that field.
fn find_invalid_field<'a>(
    kind: &MessageDescriptor,
    message: &'a Value,
) -> Option<(FieldDescriptor, &'a Value)> {
    for (name, value) in message.as_object()? {
        let Some(field) = named(kind, name) else {
            continue;
        };
        let items = match value {
            Value::Array(items) if field.is_list() => items.as_slice(),
            one => slice::from_ref(one),
        };
        if let Kind::Message(inner) = field.kind()
            && let Some(found) = items
                .iter()
                .find_map(|item| find_invalid_field(&inner, item))
        {
            return Some(found);
        }
        let alone = Value::Object(Map::from_iter([(name.clone(), value.clone())]));
        if encode(kind, &alone).is_err() {
            let fits = |item: &&Value| {
                let item = match field.is_list() {
                    true => Value::Array(vec![(*item).clone()]),
                    false => (*item).clone(),
                };
                encode(kind, &Value::Object(Map::from_iter([(name.clone(), item)]))).is_ok()
            };
            let invalid_item = items.iter().find(|item| !fits(item));
            return Some((field, invalid_item.unwrap_or(value)));
        }
    }
    None
}

fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Double => "double",
        Kind::Float => "float",
        Kind::Int32 => "int32",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::Sint32 => "sint32",
        Kind::Sint64 => "sint64",
        Kind::Fixed32 => "fixed32",
        Kind::Fixed64 => "fixed64",
        Kind::Sfixed32 => "sfixed32",
        Kind::Sfixed64 => "sfixed64",
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Message(_) => "message",
        Kind::Enum(_) => "enum",
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    /// Converts `text` to protobuf and back to JSON, so that tests can compare the fields.
    fn read(text: &str) -> Result<String, String> {
        let kind = samples::kind("sample.All");
        let bytes = message(&kind, text)?;
        let decoded = DynamicMessage::decode(kind, &bytes[..]).unwrap();
        Ok(serde_json::to_string(&decoded).unwrap())
    }

    #[test]
    fn numbers_are_exact_whether_they_are_strings_or_not() {
        let big = r#"{"whole":"9007199254740993","natural":"18446744073709551615"}"#;
        assert_eq!(read(big).as_deref(), Ok(big));
        let plain = r#"{"whole":9007199254740993,"natural":18446744073709551615}"#;
        assert_eq!(read(plain).as_deref(), Ok(big));
        assert_eq!(read(r#"{"whole":-5.0}"#).unwrap(), r#"{"whole":"-5"}"#);
        assert!(read(r#"{"whole":9223372036854775808}"#).is_err());
        assert!(read(r#"{"whole":1.5}"#).is_err());
    }

    #[test]
    fn names_of_either_kind_and_unknown_ones() {
        for name in ["long_name", "longName"] {
            let text = format!(r#"{{"{name}":true,"bogus":[{{"a":1}}],"text":null}}"#);
            assert_eq!(read(&text).unwrap(), r#"{"longName":true}"#);
        }
        for order in [r#""DOWN""#, "2"] {
            let text = format!(r#"{{"order":{order}}}"#);
            assert_eq!(read(&text).unwrap(), r#"{"order":"DOWN"}"#);
        }
    }

    #[test]
    fn base64_as_go_takes_it() {
        let same = r#"{"bytes":"+/8="}"#;
        for text in ["+/8=", "+/8", "-_8=", "-_8", "+/9", "+/\\r\\n8=\\n"] {
            assert_eq!(
                read(&format!(r#"{{"bytes":"{text}"}}"#)).as_deref(),
                Ok(same)
            );
        }
        let folded = r#"{"inner":{"list":[{"bytes":"YW\nI="}]},"text":"a\nb"}"#;
        let unfolded = r#"{"text":"a\nb","inner":{"list":[{"bytes":"YWI="}]}}"#;
        assert_eq!(read(folded).as_deref(), Ok(unfolded));
    }

    #[test]
    fn a_refusal_names_the_field_and_its_place() {
        for (text, message_text) in [
            (
                r#"{"bytes":"***"}"#,
                r#"(line 1:10): invalid value for bytes field bytes: "***""#,
            ),
            (
                r#"{"whole": 1.5}"#,
                "(line 1:11): invalid value for int64 field whole: 1.5",
            ),
            (
                "{\"inner\":\n {\"long_name\":\"yes\"}}",
                r#"(line 2:15): invalid value for bool field longName: "yes""#,
            ),
            (
                r#"{"list":[{"order":"UP"},{"bytes":"?"}]}"#,
                r#"(line 1:34): invalid value for bytes field bytes: "?""#,
            ),
        ] {
            assert_eq!(read(text), Err(format!("proto: {message_text}")));
        }
        assert!(read("[]").unwrap_err().starts_with("proto: "));
    }

    #[test]
    fn bodies_hold_any_number_of_texts() {
        let all = |body: &str| {
            texts(body.as_bytes())
                .map(|t| t.map(str::to_owned))
                .collect()
        };
        let found: Vec<Result<String, String>> = all(" {\"a\":1}\n{}  ");
        assert_eq!(found, [Ok("{\"a\":1}".to_owned()), Ok("{}".to_owned())]);
        let found: Vec<_> = all("{}{");
        assert_eq!(
            found,
            [Ok("{}".to_owned()), Err("unexpected EOF".to_owned())]
        );
        let found: Vec<_> = all(" ");
        assert_eq!(found, []);
    }

    #[test]
    fn what_would_cost_much_more_than_its_bytes_is_refused() {
        let many = format!(r#"{{"list":[{}{{}}]}}"#, "{},".repeat(MAX_VALUES));
        assert!(read(&many).unwrap_err().contains("values"));
        let deep = r#"{"inner":"#.repeat(100_000);
        assert!(read(&deep).is_err());
        let deep = format!("{}1{}", r#"{"inner":"#.repeat(1000), "}".repeat(1000));
        assert!(read(&deep).is_err());
    }
}
