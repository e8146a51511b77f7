//! Deserializes a [`Value`] whose binary objects are serde's bytes, as `bytes::Bytes` expects.

use std::{fmt, iter, vec};

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{
    self, DeserializeSeed, Deserializer, IgnoredAny, IntoDeserializer, MapAccess, Visitor,
};
use serde_json::{Error, Map, Value};

use super::binary::bytes_of;

/// The name under which `serde_json` deserializes a `RawValue`. [`Raw`](crate::protocol::socketio::Raw) uses
/// one.
pub(super) const RAW_VALUE: &str = "$serde_json::private::RawValue";

/// Which types get bytes. The others get the binary object.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum BytesFor {
    /// The types that ask for bytes.
    ByteTypes,
    /// Also the types that take anything. Serde needs this for tagged and untagged enums, and for
    /// `flatten`. But a [`Value`] cannot hold bytes.
    AnyType,
    /// Like `AnyType`, with bytes that are not UTF-8. A `String` would accept all others there.
    AnyTypeButText,
}

pub(super) struct ValueWithBytes {
    pub(super) value: Value,
    pub(super) bytes_for: BytesFor,
}

impl ValueWithBytes {
    /// Visits an array or an object. `other` handles the remaining values.
    fn visit_container<'de, V: Visitor<'de>>(
        self,
        visitor: V,
        other: impl FnOnce(Value, V) -> Result<V::Value, Error>,
    ) -> Result<V::Value, Error> {
        let inner = |value| Self { value, bytes_for: self.bytes_for };
        match self.value {
            Value::Array(elements) => {
                SeqDeserializer::new(elements.into_iter().map(inner)).deserialize_any(visitor)
            }
            Value::Object(mut keys) => {
                let values: Vec<_> = keys.values_mut().map(Value::take).map(inner).collect();
                Value::Object(keys)
                    .deserialize_map(Entries { inner: visitor, values: values.into_iter() })
            }
            value => other(value, visitor),
        }
    }

    fn visit_variant<'de, V: Visitor<'de>>(
        variant: Map<String, Value>,
        bytes_for: BytesFor,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (name, value) = variant.into_iter().next().expect("the caller has checked the length");
        let entry = MapDeserializer::new(iter::once((name, Self { value, bytes_for })));
        visitor.visit_enum(MapAccessDeserializer::new(entry))
    }
}

macro_rules! forward {
    (scalars: $($scalar:ident)*; containers: $($container:ident($($argument:ident: $type:ty),*))*) => {
        $(fn $scalar<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.value.$scalar(visitor)
        })*

        $(fn $container<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, Error> {
            self.visit_container(visitor, |value, visitor| value.$container($($argument,)* visitor))
        })*
    };
}

impl<'de> Deserializer<'de> for ValueWithBytes {
    type Error = Error;

    forward! {
        scalars:
            deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
            deserialize_i128 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
            deserialize_u128 deserialize_f32 deserialize_f64 deserialize_char deserialize_str
            deserialize_string deserialize_unit deserialize_identifier deserialize_ignored_any;
        containers:
            deserialize_seq()
            deserialize_map()
            deserialize_tuple(len: usize)
            deserialize_tuple_struct(name: &'static str, len: usize)
            deserialize_struct(name: &'static str, fields: &'static [&'static str])
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.bytes_for != BytesFor::ByteTypes
            && let Some(mut bytes) = bytes_of(&self.value)
        {
            if self.bytes_for == BytesFor::AnyTypeButText {
                bytes = vec![u8::MAX; bytes.len().max(1)];
            }
            return visitor.visit_byte_buf(bytes);
        }
        self.visit_container(visitor, Value::deserialize_any)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match bytes_of(&self.value) {
            Some(bytes) => visitor.visit_byte_buf(bytes),
            None => self.value.deserialize_byte_buf(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.value.deserialize_unit_struct(name, visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == RAW_VALUE {
            return self.value.deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(variant) if variant.len() == 1 => {
                Self::visit_variant(variant, self.bytes_for, visitor)
            }
            value => value.deserialize_enum(name, variants, visitor),
        }
    }
}

impl IntoDeserializer<'_, Error> for ValueWithBytes {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Replaces the values of an object, while `serde_json` reads its keys. That library can read a key
/// as a number. `inner` is first the visitor of the object, and then the access to its keys.
struct Entries<T> {
    inner: T,
    values: vec::IntoIter<ValueWithBytes>,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Entries<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, keys: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Entries { inner: keys, values: self.values })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Entries<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        self.inner.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value::<IgnoredAny>()?;
        let value = self.values.next().expect("each key has a value");
        seed.deserialize(value).map_err(de::Error::custom)
    }
}
