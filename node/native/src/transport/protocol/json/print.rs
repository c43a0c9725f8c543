//! Streaming conversion from protobuf to JSON text.
//!
//! A response may have any size, and only part of it may be available. A [`Printer`] converts the available input until
//! its output limit is reached, and later resumes from there. It keeps only its position in the message, and no message
//! data.
//!
//! The items of a repeated field must be adjacent, which is how every protobuf library writes them. Fields without a
//! value are omitted. Field names are those in the `.proto` file.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Write;

/// Number of bytes that are base64-encoded at a time. It must be a multiple of three.
const BLOCK_BYTES: usize = 12 << 10;
/// Maximum nesting depth, which matches the limit of prost.
const MAX_NESTING: usize = 100;

/// The error for bytes that are not a valid message of the expected type.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

/// The field layouts (shapes) of all message types in a descriptor pool. A field refers to its message type by index.
pub struct Shapes {
    places: HashMap<String, usize>,
    shapes: Vec<Vec<Field>>,
}

struct Field {
    number: u32,
    /// The JSON key with its colon: `"name":`.
    label: String,
    is_list: bool,
    /// This field's bit in [`Frame::printed`]. It is 0 from the 65th field on.
    bit: u64,
    /// The field tracks presence, so a zero value is printed and not treated as unset.
    has_presence: bool,
    kind: Kind,
    /// Index of the field's shape, if the field is a message.
    shape: usize,
}

impl Shapes {
    /// Builds the shapes of all messages in `pool`. Returns an error for map and group fields, which cannot be printed.
    pub fn new(pool: &DescriptorPool) -> Result<Self, String> {
        let messages = pool.all_messages().enumerate();
        let places: HashMap<_, _> = messages
            .map(|(place, message)| (message.full_name().to_owned(), place))
            .collect();
        let field = |(place, field): (usize, FieldDescriptor)| {
            if field.is_map() || field.is_group() {
                return Err(format!(
                    "{}: map and group fields are not supported",
                    field.full_name()
                ));
            }
            let shape = field
                .kind()
                .as_message()
                .map(|kind| places[kind.full_name()]);
            Ok(Field {
                number: field.number(),
                label: format!("\"{}\":", field.name()),
                is_list: field.is_list(),
                bit: 1_u64.checked_shl(place as u32).unwrap_or(0),
                has_presence: field.supports_presence(),
                kind: field.kind(),
                shape: shape.unwrap_or(0),
            })
        };
        let shapes = pool
            .all_messages()
            .map(|kind| kind.fields().enumerate().map(field).collect());
        let shapes = shapes.collect::<Result<_, _>>()?;
        Ok(Shapes { places, shapes })
    }

    /// Returns the shape index of the message type `full_name`.
    pub fn place(&self, full_name: &str) -> Option<usize> {
        self.places.get(full_name).copied()
    }
}

/// The state of one message, possibly nested, that is being printed.
struct Frame {
    shape: usize,
    /// Number of bytes of the message that have not been processed yet.
    left: usize,
    /// Field number of the repeated field whose JSON array is open.
    list: Option<u32>,
    /// Bit set of the fields that have been printed.
    printed: u64,
    is_empty: bool,
}

/// The state of an incremental conversion of one message to JSON.
#[derive(Default)]
pub struct Printer {
    frames: Vec<Frame>,
    /// Number of bytes remaining in the `bytes` field that is being printed, if there is one.
    bytes_left: Option<usize>,
    /// Whether to print a space after each comma, as Go's library does.
    is_spaced: bool,
}

/// The wire value of a numeric field, or the length of a length-delimited field.
enum Raw {
    Number(u64),
    Length(usize),
}

impl Printer {
    pub fn new(is_spaced: bool) -> Self {
        Printer {
            is_spaced,
            ..Self::default()
        }
    }

    /// Returns whether a message has been started and is not completely printed.
    pub fn is_open(&self) -> bool {
        !self.frames.is_empty()
    }

    /// Starts printing a message of type `shape` whose encoding has `bytes` bytes.
    pub fn begin(&mut self, shape: usize, bytes: usize, text: &mut String) {
        text.push('{');
        self.frames.push(Frame {
            shape,
            left: bytes,
            list: None,
            printed: 0,
            is_empty: true,
        });
    }

    /// Prints the available `input` of the current message until `text` reaches the length `most`. Returns the number
    /// of input bytes consumed.
    pub fn print(
        &mut self,
        shapes: &Shapes,
        input: &[u8],
        text: &mut String,
        most: usize,
    ) -> Result<usize, Malformed> {
        let mut at = 0;
        while text.len() < most {
            let here = &input[at..];
            if let Some(left) = self.bytes_left {
                let n = left.min(here.len()).min(BLOCK_BYTES);
                let n = if n < left { n - n % 3 } else { n };
                if n == 0 && left > 0 {
                    break;
                }
                BASE64_STANDARD.encode_string(&here[..n], text);
                at += n;
                self.bytes_left = Some(left - n).filter(|left| *left > 0);
                if self.bytes_left.is_none() {
                    text.push('"');
                }
                continue;
            }
            let Some(frame) = self.frames.last() else {
                break;
            };
            if frame.left == 0 {
                text.push_str(if frame.list.is_some() { "]}" } else { "}" });
                self.frames.pop();
                continue;
            }
            let whole = here.len() >= frame.left;
            match self.field(shapes, &here[..here.len().min(frame.left)], text)? {
                0 if whole => return Err(Malformed),
                0 => break,
                n => at += n,
            }
        }
        Ok(at)
    }

    /// Prints one field, or only its opening if it is a message or `bytes` field. Returns the number of input bytes
    /// consumed, which is 0 if more input is needed.
    fn field(
        &mut self,
        shapes: &Shapes,
        input: &[u8],
        text: &mut String,
    ) -> Result<usize, Malformed> {
        let mut rest = input;
        let Some((number, raw)) = raw_field(&mut rest)? else {
            return Ok(0);
        };
        let before = input.len() - rest.len();
        let frame = self.frames.last_mut().ok_or(Malformed)?;
        let value_bytes = match raw {
            Raw::Number(_) => 0,
            Raw::Length(length) => length,
        };
        if value_bytes > frame.left - before {
            return Err(Malformed);
        }
        let field = shapes.shapes[frame.shape]
            .iter()
            .find(|f| f.number == number);
        let is_streamed =
            matches!(field, Some(f) if matches!(f.kind, Kind::Bytes | Kind::Message(_)));
        if !is_streamed && rest.len() < value_bytes {
            return Ok(0);
        }
        let Some(field) = field else {
            frame.left -= before + value_bytes;
            return Ok(before + value_bytes);
        };
        let is_nothing = match raw {
            Raw::Number(bits) => bits == 0,
            Raw::Length(length) => length == 0,
        };
        // Printing the separator for a packed run without numbers would produce `[,1]`.
        let is_packed = matches!(raw, Raw::Length(_)) && !is_streamed && field.kind != Kind::String;
        if is_nothing && !field.has_presence && (!field.is_list || is_packed) {
            frame.left -= before;
            return Ok(before);
        }
        let comma = if self.is_spaced { ", " } else { "," };
        frame.label(field, comma, text)?;
        frame.left -= before + value_bytes;
        match (raw, &field.kind) {
            (Raw::Length(length), Kind::Message(_)) => {
                if self.frames.len() >= MAX_NESTING {
                    return Err(Malformed);
                }
                self.begin(field.shape, length, text);
                Ok(before)
            }
            (Raw::Length(length), Kind::Bytes) => {
                text.push('"');
                self.bytes_left = Some(length);
                Ok(before)
            }
            (Raw::Length(length), Kind::String) => {
                text.push_str(&quoted(&String::from_utf8_lossy(&rest[..length])));
                Ok(before + length)
            }
            (Raw::Length(length), kind) if field.is_list => {
                let mut packed = &rest[..length];
                let mut separator = "";
                while !packed.is_empty() {
                    text.push_str(separator);
                    separator = comma;
                    number_text(kind, packed_number(kind, &mut packed)?, text)?;
                }
                Ok(before + length)
            }
            (Raw::Number(bits), kind) => {
                number_text(kind, bits, text)?;
                Ok(before)
            }
            _ => Err(Malformed),
        }
    }
}

impl Frame {
    /// Prints the text that precedes a value of `field`: separators, array brackets and the key, as needed.
    fn label(&mut self, field: &Field, comma: &str, text: &mut String) -> Result<(), Malformed> {
        if self.list == Some(field.number) {
            text.push_str(comma);
            return Ok(());
        }
        if self.list.take().is_some() {
            text.push(']');
        }
        if !std::mem::take(&mut self.is_empty) {
            text.push_str(comma);
        }
        if self.printed & field.bit != 0 {
            return Err(Malformed); // the key would appear twice
        }
        self.printed |= field.bit;
        text.push_str(&field.label);
        if field.is_list {
            text.push('[');
            self.list = Some(field.number);
        }
        Ok(())
    }
}

/// Returns `text` as a quoted and escaped JSON string.
pub fn quoted(text: &str) -> Cow<'static, str> {
    serde_json::to_string(text).map_or(Cow::Borrowed("\"\""), Cow::Owned)
}

/// Decodes a field number, and the field's value or length. Returns `None` if the input is incomplete.
fn raw_field(rest: &mut &[u8]) -> Result<Option<(u32, Raw)>, Malformed> {
    let Some(tag) = varint(rest)? else {
        return Ok(None);
    };
    let raw = match tag & 7 {
        0 => varint(rest)?.map(Raw::Number),
        1 => fixed::<8>(rest).map(|b| Raw::Number(u64::from_le_bytes(b))),
        2 => varint(rest)?.map(|n| Raw::Length(usize::try_from(n).unwrap_or(usize::MAX))),
        5 => fixed::<4>(rest).map(|b| Raw::Number(u32::from_le_bytes(b).into())),
        _ => return Err(Malformed),
    };
    let number = u32::try_from(tag >> 3).map_err(|_| Malformed)?;
    Ok(raw.map(|raw| (number, raw)))
}

fn packed_number(kind: &Kind, rest: &mut &[u8]) -> Result<u64, Malformed> {
    let bits = match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => fixed::<8>(rest).map(u64::from_le_bytes),
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => {
            fixed::<4>(rest).map(|b| u32::from_le_bytes(b).into())
        }
        _ => varint(rest)?,
    };
    bits.ok_or(Malformed)
}

/// Decodes a varint. Returns `None` if the input is incomplete.
fn varint(rest: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    let mut value = 0;
    for (i, byte) in rest.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte & 0x80 == 0 {
            *rest = &rest[i + 1..];
            return Ok(Some(value));
        }
    }
    match rest.len() {
        0..10 => Ok(None),
        _ => Err(Malformed),
    }
}

fn fixed<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*first)
}

/// Prints a numeric, bool or enum value. 64-bit integers are printed as strings, because some JSON parsers cannot
/// represent them as numbers.
fn number_text(kind: &Kind, bits: u64, text: &mut String) -> Result<(), Malformed> {
    let unfolded = (bits >> 1) as i64 ^ -((bits & 1) as i64);
    // Writing to a String cannot fail.
    let _ = match kind {
        Kind::Int32 | Kind::Sfixed32 => write!(text, "{}", bits as i32),
        Kind::Uint32 | Kind::Fixed32 => write!(text, "{}", bits as u32),
        Kind::Sint32 => write!(text, "{}", unfolded as i32),
        Kind::Int64 | Kind::Sfixed64 => write!(text, "\"{}\"", bits as i64),
        Kind::Uint64 | Kind::Fixed64 => write!(text, "\"{bits}\""),
        Kind::Sint64 => write!(text, "\"{unfolded}\""),
        Kind::Bool => write!(text, "{}", bits != 0),
        Kind::Double => write_float(text, f64::from_bits(bits)),
        Kind::Float => write_float(text, f32::from_bits(bits as u32).into()),
        Kind::Enum(kind) => match kind.get_value(bits as i32) {
            Some(value) => write!(text, "\"{}\"", value.name()),
            None => write!(text, "{}", bits as i32),
        },
        Kind::String | Kind::Bytes | Kind::Message(_) => return Err(Malformed),
    };
    Ok(())
}

fn write_float(text: &mut String, value: f64) -> std::fmt::Result {
    match value {
        _ if value.is_finite() => write!(text, "{value}"),
        _ if value.is_nan() => write!(text, "\"NaN\""),
        _ if value > 0.0 => write!(text, "\"Infinity\""),
        _ => write!(text, "\"-Infinity\""),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{read, samples};
    use super::*;

    /// Prints `message`, supplying `piece` input bytes and allowing `limit` output bytes at a time.
    fn print(message: &[u8], piece: usize, limit: usize) -> Result<String, Malformed> {
        let shapes = Shapes::new(&samples::pool()).unwrap();
        let mut printer = Printer::default();
        let mut text = String::new();
        printer.begin(
            shapes.place("sample.All").unwrap(),
            message.len(),
            &mut text,
        );
        let (mut at, mut come) = (0, 0);
        while printer.is_open() {
            come = (come + piece).min(message.len());
            loop {
                let most = text.len() + limit;
                let before = (at, text.len(), printer.is_open());
                at += printer.print(&shapes, &message[at..come], &mut text, most)?;
                if before == (at, text.len(), printer.is_open()) || !printer.is_open() {
                    break;
                }
            }
        }
        assert_eq!(at, message.len());
        Ok(text)
    }

    const ALL: &str = concat!(
        r#"{"whole":"-9007199254740993","natural":"18446744073709551615","long_name":true,"text":"a\"\n<ü","#,
        r#""bytes":"AAEC/w==","order":"DOWN","inner":{"list":[{},{"small":-7}],"choice":"0"},"#,
        r#""list":[{"bytes":"YQ=="},{"inner":{}}],"numbers":[1,0,300],"names":["","x"],"blobs":["","YWI="],"#,
        r#""odd":-3,"half":0.5,"fixed":"7","choice":"0"}"#
    );

    #[test]
    fn in_pieces_of_any_size_it_is_the_same() {
        let message = read::message(&samples::kind("sample.All"), ALL).unwrap();
        for piece in [1, 2, 3, 7, 1000] {
            for limit in [1, 10, 1000] {
                assert_eq!(
                    print(&message, piece, limit).as_deref(),
                    Ok(ALL),
                    "{piece} {limit}"
                );
            }
        }
    }

    #[test]
    fn large_bytes_need_little_memory() {
        let value = BASE64_STANDARD.encode(vec![7; 100_000]);
        let text = format!(r#"{{"bytes":"{value}"}}"#);
        let message = read::message(&samples::kind("sample.All"), &text).unwrap();
        assert_eq!(print(&message, 1000, 5000).as_deref(), Ok(&text[..]));
        let shapes = Shapes::new(&samples::pool()).unwrap();
        let (mut printer, mut some) = (Printer::default(), String::new());
        printer.begin(
            shapes.place("sample.All").unwrap(),
            message.len(),
            &mut some,
        );
        printer.print(&shapes, &message, &mut some, 100).unwrap();
        assert!(some.len() <= 100 + BLOCK_BYTES * 4 / 3);
    }

    #[test]
    fn unknown_fields_are_left_out_and_zeros_too() {
        assert_eq!(
            print(b"\xf8\x07\x05\xfa\x07\x02ab\x08\x00", 1, 9).as_deref(),
            Ok("{}")
        );
    }

    #[test]
    fn an_empty_packed_run_adds_nothing_to_a_list() {
        for (message, text) in [
            (&b"\x4a\x00"[..], "{}"),
            (b"\x4a\x00\x48\x01", r#"{"numbers":[1]}"#),
            (b"\x48\x00\x4a\x00", r#"{"numbers":[0]}"#),
        ] {
            assert_eq!(print(message, 1, 9).as_deref(), Ok(text));
        }
    }

    #[test]
    fn what_is_no_message_is_told() {
        for bad in [
            &b"\x08"[..],                        // a field without a value
            b"\x0b\x01",                         // a group
            b"\x42\x05a",                        // longer than what it is in
            b"\x08\x01\x10\x01\x08\x02",         // a field that stands there twice
            b"\x09\x01\x02\x03\x04\x05\x06\x07", // half a number
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ] {
            assert_eq!(print(bad, 100, 100), Err(Malformed), "{bad:?}");
        }
    }
}
