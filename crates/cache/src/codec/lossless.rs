//! Detects values that would not survive a round trip through JSON.
//!
//! JSON writes NaN, infinity and `Some(None)` as `null`, which is read back as another value. The check is a
//! serde serializer that writes nothing, and fails when it meets one of these.

use std::fmt;

use serde::{Serialize, Serializer, ser};

/// Returns the reason if JSON cannot restore `value`.
pub(crate) fn check(value: &impl Serialize) -> Result<(), &'static str> {
    value.serialize(Lossless::default()).map_err(|_| {
        "the value cannot be restored from JSON: a number in it is not finite, or a `Some` in it holds nothing"
    })
}

/// A serializer that refuses values which JSON writes as `null` although they are not empty: numbers that are
/// not finite, and a `Some` that contains an empty value.
#[derive(Clone, Copy, Debug, Default)]
struct Lossless {
    /// Whether the value is directly inside of a `Some`.
    in_some: bool,
}

const LOSSY: Result<(), fmt::Error> = Err(fmt::Error);

impl Lossless {
    /// Checks a value that JSON writes as `null`. Inside of a `Some`, it would be read back as `None`.
    fn check_null(self) -> Result<(), fmt::Error> {
        if self.in_some { LOSSY } else { Ok(()) }
    }
}

/// Implements the methods for values that JSON always restores.
macro_rules! accept_primitives {
    ($($method:ident: $type:ty,)*) => {$(
        fn $method(self, _: $type) -> Result<(), fmt::Error> {
            Ok(())
        }
    )*};
}

/// Implements the methods that begin a sequence, a map or a struct. Their elements are not directly in a
/// `Some`, so the methods return a serializer without `in_some`. They ignore their arguments.
macro_rules! begin_compounds {
    ($($method:ident($($arg:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($arg: $type),*) -> Result<Self, fmt::Error> {
            $(let _ = $arg;)*
            Ok(Self::default())
        }
    )*};
}

impl Serializer for Lossless {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept_primitives! {
        serialize_bool: bool,
        serialize_i8: i8,
        serialize_i16: i16,
        serialize_i32: i32,
        serialize_i64: i64,
        serialize_i128: i128,
        serialize_u8: u8,
        serialize_u16: u16,
        serialize_u32: u32,
        serialize_u64: u64,
        serialize_u128: u128,
        serialize_char: char,
        serialize_str: &str,
        serialize_bytes: &[u8],
    }

    begin_compounds! {
        serialize_seq(length: Option<usize>);
        serialize_tuple(length: usize);
        serialize_tuple_struct(name: &'static str, length: usize);
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, length: usize);
        serialize_map(length: Option<usize>);
        serialize_struct(name: &'static str, length: usize);
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, length: usize);
    }

    fn serialize_f32(self, number: f32) -> Result<(), fmt::Error> {
        if number.is_finite() { Ok(()) } else { LOSSY }
    }

    fn serialize_f64(self, number: f64) -> Result<(), fmt::Error> {
        if number.is_finite() { Ok(()) } else { LOSSY }
    }

    fn serialize_none(self) -> Result<(), fmt::Error> {
        self.check_null()
    }

    fn serialize_some<T: ?Sized + Serialize>(self, value: &T) -> Result<(), fmt::Error> {
        value.serialize(Self { in_some: true })
    }

    fn serialize_unit(self) -> Result<(), fmt::Error> {
        self.check_null()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), fmt::Error> {
        self.check_null()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, _: &'static str) -> Result<(), fmt::Error> {
        Ok(())
    }

    fn serialize_newtype_struct<T: ?Sized + Serialize>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), fmt::Error> {
        // JSON writes a newtype as its content, so `in_some` still applies.
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: ?Sized + Serialize>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), fmt::Error> {
        // JSON wraps the content in an object with the name of the variant, so it is not directly in a
        // `Some`.
        value.serialize(Self::default())
    }
}

/// Implements the traits for compound values, by checking each element.
macro_rules! check_elements {
    ($($trait_name:ident: $method:ident($($name:ident: $type:ty)?);)*) => {$(
        impl ser::$trait_name for Lossless {
            type Ok = ();
            type Error = fmt::Error;

            fn $method<T: ?Sized + Serialize>(&mut self, $($name: $type,)? value: &T) -> Result<(), fmt::Error> {
                $(let _ = $name;)?
                value.serialize(Self::default())
            }

            fn end(self) -> Result<(), fmt::Error> {
                Ok(())
            }
        }
    )*};
}

check_elements! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStruct: serialize_field(name: &'static str);
    SerializeStructVariant: serialize_field(name: &'static str);
}

impl ser::SerializeMap for Lossless {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_key<T: ?Sized + Serialize>(&mut self, key: &T) -> Result<(), fmt::Error> {
        key.serialize(Self::default())
    }

    fn serialize_value<T: ?Sized + Serialize>(&mut self, value: &T) -> Result<(), fmt::Error> {
        value.serialize(Self::default())
    }

    fn end(self) -> Result<(), fmt::Error> {
        Ok(())
    }
}
