//! Decides how many arguments a Rust value stands for.

use std::convert::Infallible;
use std::fmt;

use serde::ser::{Impossible, Serializer};
use serde::{Serialize, ser};

/// The number of arguments that a value stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Nothing,
    One,
    Several,
}

impl Shape {
    pub(super) fn of(value: &(impl Serialize + ?Sized)) -> Self {
        match value.serialize(Probe) {
            Err(Probed(shape)) => shape,
            Ok(never) => match never {},
        }
    }
}

/// A serializer that stops as soon as it knows the value's outermost type.
struct Probe;

#[derive(Debug)]
struct Probed(Shape);

impl std::error::Error for Probed {}

impl fmt::Display for Probed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the shape of a value: {:?}", self.0)
    }
}

impl ser::Error for Probed {
    /// The value's own code reported an error before its type was known. The value then counts as
    /// one argument, and the real encoding reports the error again.
    fn custom<T: fmt::Display>(_message: T) -> Self {
        Self(Shape::One)
    }
}

type Compound = Impossible<Infallible, Probed>;

macro_rules! one_argument {
    ($($method:ident($($argument:ty),*) -> $ok:ty;)*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$ok, Probed> {
            Err(Probed(Shape::One))
        })*
    };
}

impl Serializer for Probe {
    type Ok = Infallible;
    type Error = Probed;
    type SerializeSeq = Compound;
    type SerializeTuple = Compound;
    type SerializeTupleStruct = Compound;
    type SerializeTupleVariant = Compound;
    type SerializeMap = Compound;
    type SerializeStruct = Compound;
    type SerializeStructVariant = Compound;

    one_argument! {
        serialize_bool(bool) -> Infallible;
        serialize_i8(i8) -> Infallible;
        serialize_i16(i16) -> Infallible;
        serialize_i32(i32) -> Infallible;
        serialize_i64(i64) -> Infallible;
        serialize_u8(u8) -> Infallible;
        serialize_u16(u16) -> Infallible;
        serialize_u32(u32) -> Infallible;
        serialize_u64(u64) -> Infallible;
        serialize_f32(f32) -> Infallible;
        serialize_f64(f64) -> Infallible;
        serialize_char(char) -> Infallible;
        serialize_str(&str) -> Infallible;
        serialize_bytes(&[u8]) -> Infallible;
        serialize_none() -> Infallible;
        serialize_unit_struct(&'static str) -> Infallible;
        serialize_unit_variant(&'static str, u32, &'static str) -> Infallible;
        serialize_seq(Option<usize>) -> Compound;
        serialize_map(Option<usize>) -> Compound;
        serialize_struct(&'static str, usize) -> Compound;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Compound;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Compound;
    }

    fn serialize_unit(self) -> Result<Infallible, Probed> {
        Err(Probed(Shape::Nothing))
    }

    fn serialize_tuple(self, _len: usize) -> Result<Compound, Probed> {
        Err(Probed(Shape::Several))
    }

    fn serialize_tuple_struct(self, _name: &'static str, _len: usize) -> Result<Compound, Probed> {
        Err(Probed(Shape::Several))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _value: &T) -> Result<Infallible, Probed> {
        Err(Probed(Shape::One))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _value: &T,
    ) -> Result<Infallible, Probed> {
        Err(Probed(Shape::One))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _index: u32,
        _variant: &'static str,
        _value: &T,
    ) -> Result<Infallible, Probed> {
        Err(Probed(Shape::One))
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _value: &T) -> Result<Infallible, Probed> {
        Err(Probed(Shape::One))
    }
}
