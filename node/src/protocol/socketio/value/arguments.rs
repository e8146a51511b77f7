//! Deserializes the arguments of a payload into one value.

use bytes::Bytes;
use serde::de;
use serde::de::{DeserializeSeed, Deserializer, SeqAccess, Visitor};
use serde_json::Value;

use super::binary::{needs_to_value, to_value};
use super::value_context::without_context;
use super::with_bytes::{BytesFor, RAW_VALUE, ValueWithBytes};
use crate::protocol::socketio::Elements;

/// Deserializes arguments. A tuple takes one argument for each field, any other type takes the
/// first argument.
pub(super) struct ArgumentListDeserializer<'a> {
    elements: Elements<'a>,
    /// The number of arguments that have been read.
    taken: usize,
    reading: Reading<'a>,
}

/// How the arguments are read. `decode` in `mod.rs` tries the cheapest way first.
#[derive(Clone, Copy)]
pub(super) enum Reading<'a> {
    /// Directly from the text.
    Text,
    /// By way of a [`Value`], where this is needed to read all strings and these attachments.
    Value(&'a [Bytes]),
    /// Like `Value`, and the attachments can be read as serde's bytes.
    Bytes(&'a [Bytes], BytesFor),
}

impl<'a> ArgumentListDeserializer<'a> {
    pub(super) fn new(elements: Elements<'a>, reading: Reading<'a>) -> Self {
        Self { elements, taken: 0, reading }
    }

    fn next(&mut self) -> (ArgumentDeserializer<'a>, Position) {
        self.taken += 1;
        let element = self.elements.next();
        let position = Position { number: self.taken, is_missing: element.is_none() };
        (ArgumentDeserializer::new(element.unwrap_or("null"), self.reading), position)
    }
}

/// The position of an argument, from 1.
#[derive(Clone, Copy)]
struct Position {
    number: usize,
    is_missing: bool,
}

impl Position {
    /// Adds the position to the message of an error. Removes the line and the column, because they
    /// refer to the text of this argument only.
    fn add_to(self, error: serde_json::Error) -> serde_json::Error {
        let mut message = error.to_string();
        if error.line() > 0
            && let Some(end) = message.rfind(" at line ")
        {
            message.truncate(end);
        }
        let number = self.number;
        let what = if self.is_missing { " is missing" } else { "" };
        de::Error::custom(format_args!("{message} (argument {number}{what})"))
    }
}

/// Deserializes one argument.
pub(super) struct ArgumentDeserializer<'a> {
    text: &'a str,
    reading: Reading<'a>,
}

/// Where the value of an argument is read from.
enum Source<'a> {
    Text(&'a str),
    Value(Value),
    Bytes(ValueWithBytes),
}

impl<'a> ArgumentDeserializer<'a> {
    pub(super) fn new(text: &'a str, reading: Reading<'a>) -> Self {
        Self { text, reading }
    }

    fn source(&self) -> Result<Source<'a>, serde_json::Error> {
        match self.reading {
            Reading::Value(attachments) if needs_to_value(self.text, attachments) => {
                to_value(self.text, attachments).map(Source::Value)
            }
            Reading::Bytes(attachments, bytes_for) if needs_to_value(self.text, attachments) => {
                let value = to_value(self.text, attachments)?;
                Ok(Source::Bytes(ValueWithBytes { value, bytes_for }))
            }
            _ => Ok(Source::Text(self.text)),
        }
    }
}

/// Calls a method of the deserializer that belongs to a [`Source`].
macro_rules! read {
    ($source:expr, $method:ident($($argument:expr),*)) => {
        match $source {
            Source::Text(text) => {
                serde_json::Deserializer::from_str(text).$method($($argument),*)
            }
            // The value contains no placeholders, so it is read like any JSON.
            Source::Value(value) => without_context(|| value.$method($($argument),*)),
            Source::Bytes(value) => without_context(|| value.$method($($argument),*)),
        }
    };
}

macro_rules! read_argument {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {
        $(fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, serde_json::Error> {
            read!(self.source()?, $method($($argument,)* visitor))
        })*
    };
}

macro_rules! read_first {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {
        $(fn $method<V: Visitor<'de>>(
            mut self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, serde_json::Error> {
            let (first, position) = self.next();
            first.$method($($argument,)* visitor).map_err(|error| position.add_to(error))
        })*
    };
}

/// Passes the methods that [`ArgumentDeserializer`] and [`ArgumentListDeserializer`] implement in
/// the same way to a macro.
macro_rules! with_common_methods {
    ($implement:ident) => {
        $implement! {
            deserialize_any();
            deserialize_bool();
            deserialize_i8();
            deserialize_i16();
            deserialize_i32();
            deserialize_i64();
            deserialize_i128();
            deserialize_u8();
            deserialize_u16();
            deserialize_u32();
            deserialize_u64();
            deserialize_u128();
            deserialize_f32();
            deserialize_f64();
            deserialize_char();
            deserialize_str();
            deserialize_string();
            deserialize_bytes();
            deserialize_byte_buf();
            deserialize_option();
            deserialize_unit_struct(name: &'static str);
            deserialize_seq();
            deserialize_map();
            deserialize_struct(name: &'static str, fields: &'static [&'static str]);
            deserialize_enum(name: &'static str, variants: &'static [&'static str]);
            deserialize_identifier();
            deserialize_ignored_any();
        }
    };
}

impl<'de> Deserializer<'de> for ArgumentDeserializer<'de> {
    type Error = serde_json::Error;

    with_common_methods!(read_argument);

    read_argument! {
        deserialize_unit();
        deserialize_tuple(len: usize);
        deserialize_tuple_struct(name: &'static str, len: usize);
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, serde_json::Error> {
        // A `RawValue` takes any text unchanged.
        let source = if name == RAW_VALUE { Source::Text(self.text) } else { self.source()? };
        read!(source, deserialize_newtype_struct(name, visitor))
    }
}

impl<'de> Deserializer<'de> for ArgumentListDeserializer<'de> {
    type Error = serde_json::Error;

    with_common_methods!(read_first);

    read_first! {
        deserialize_newtype_struct(name: &'static str);
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, serde_json::Error> {
        visitor.visit_unit()
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, serde_json::Error> {
        visitor.visit_seq(FirstArguments { len, arguments: self })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, serde_json::Error> {
        visitor.visit_seq(FirstArguments { len, arguments: self })
    }
}

/// The first `len` arguments.
struct FirstArguments<'a> {
    len: usize,
    arguments: ArgumentListDeserializer<'a>,
}

impl<'de> SeqAccess<'de> for FirstArguments<'de> {
    type Error = serde_json::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, serde_json::Error> {
        if self.len == 0 {
            return Ok(None);
        }
        self.len -= 1;
        let (argument, position) = self.arguments.next();
        seed.deserialize(argument).map(Some).map_err(|error| position.add_to(error))
    }
}
