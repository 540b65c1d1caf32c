//! Converts rows between the JSON of PostgreSQL and the types of serde. They differ only for binary columns:
//! PostgreSQL writes `bytea` as the string `\x0102`, and serde writes bytes as the array `[1,2]`.

use std::{
    collections::{BTreeMap, btree_map},
    fmt::Write,
};

use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, Error as _, IntoDeserializer, MapAccess, Visitor,
        value::{MapAccessDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, Value as Json, value::RawValue};

use super::table::{Column, ColumnKind};

/// Reads a row that PostgreSQL's function `to_json` has written.
pub(super) fn decode<V: DeserializeOwned>(
    json: &str,
    columns: &BTreeMap<String, Column>,
) -> Result<V, Error> {
    if !columns.values().any(Column::is_binary) {
        return serde_json::from_str(json);
    }

    // The values stay unparsed, so that each can be read as its column requires.
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
    V::deserialize(RowDeserializer {
        fields: fields.into_iter(),
        columns,
        pending: None,
    })
}

/// Converts the value of a field to the form that `json_to_record` needs for a column with this `kind`.
/// Returns `None` if the value does not suit the column, such as an object for a text column, which would
/// store its JSON text.
pub(super) fn encode(value: Json, kind: ColumnKind) -> Option<Json> {
    match (kind, value) {
        (ColumnKind::Bytes, Json::Array(numbers)) => {
            let mut text = "\\x".to_owned();
            for number in numbers {
                let byte = u8::try_from(number.as_u64()?).ok()?;
                write!(text, "{byte:02x}").ok()?;
            }
            Some(Json::String(text))
        }
        (ColumnKind::ArrayOfBytes, Json::Array(elements)) => elements
            .into_iter()
            .map(|element| encode(element, ColumnKind::Bytes))
            .collect(),
        (ColumnKind::Bytes, Json::Bool(_) | Json::Number(_) | Json::Object(_))
        | (ColumnKind::Text, Json::Array(_) | Json::Object(_)) => None,
        (_, value) => Some(value),
    }
}

/// A deserializer for a row with binary columns, which passes those to [`Bytea`].
struct RowDeserializer<'a> {
    fields: btree_map::IntoIter<String, &'a RawValue>,
    columns: &'a BTreeMap<String, Column>,
    /// Serde reads the name of a field and its value in two calls. This is the value between them.
    pending: Option<FieldValue<'a>>,
}

enum FieldValue<'a> {
    Binary(&'a RawValue),
    Other(&'a RawValue),
}

impl<'a> MapAccess<'a> for RowDeserializer<'a> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some((name, value)) = self.fields.next() else {
            return Ok(None);
        };

        let is_binary = self.columns.get(&name).is_some_and(Column::is_binary);
        self.pending = Some(if is_binary {
            FieldValue::Binary(value)
        } else {
            FieldValue::Other(value)
        });
        seed.deserialize(name.into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<S::Value, Error> {
        match self.pending.take() {
            Some(FieldValue::Binary(value)) => seed.deserialize(Bytea(serde_json::from_str(value.get())?)),
            Some(FieldValue::Other(value)) => seed.deserialize(value),
            None => Err(Error::custom("a column's value was read before its name")),
        }
    }
}

impl<'a> Deserializer<'a> for RowDeserializer<'a> {
    type Error = Error;

    fn deserialize_any<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        MapAccessDeserializer::new(self).deserialize_any(visitor)
    }

    /// A row is never `null`, so an `Option` of it is always `Some`.
    fn deserialize_option<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<T: Visitor<'a>>(self, _: &str, visitor: T) -> Result<T::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map
        struct enum identifier ignored_any
    }
}

/// A value of `bytea` or `bytea[]`. A type that requests bytes or a sequence gets the bytes, and a string
/// gets `\x0102`.
struct Bytea(Json);

impl Bytea {
    /// Returns `None` for `NULL` and for an array.
    fn bytes(&self) -> Result<Option<Vec<u8>>, Error> {
        let Json::String(text) = &self.0 else {
            return Ok(None);
        };

        match parse_hex(text) {
            Some(bytes) => Ok(Some(bytes)),
            None => Err(Error::custom(
                "a bytea value is not in hexadecimal format: set bytea_output = hex",
            )),
        }
    }
}

/// Parses a text such as `\x0102`.
fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("\\x")?;

    let mut bytes = Vec::with_capacity(digits.len() / 2);
    for pair in digits.as_bytes().chunks(2) {
        let pair = str::from_utf8(pair).ok()?;
        bytes.push(u8::from_str_radix(pair, 16).ok()?);
    }
    Some(bytes)
}

impl<'a> Deserializer<'a> for Bytea {
    type Error = Error;

    fn deserialize_any<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        match self.0 {
            // A `bytea[]`: each element is read as a `Bytea` again.
            Json::Array(elements) => {
                SeqDeserializer::new(elements.into_iter().map(Self)).deserialize_any(visitor)
            }
            value => value.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        match self.bytes()? {
            Some(bytes) => visitor.visit_byte_buf(bytes),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_bytes<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_seq<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        match self.bytes()? {
            Some(bytes) => SeqDeserializer::new(bytes.into_iter()).deserialize_any(visitor),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<T: Visitor<'a>>(self, _: usize, visitor: T) -> Result<T::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_option<T: Visitor<'a>>(self, visitor: T) -> Result<T::Value, Error> {
        if self.0.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<T: Visitor<'a>>(self, _: &str, visitor: T) -> Result<T::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string unit unit_struct tuple_struct map struct enum identifier
        ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Bytea {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
