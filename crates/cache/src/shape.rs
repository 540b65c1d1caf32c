//! Finds out what the JSON of a value does not show: which fields it omits, and whether any of its objects is a map.
//!
//! This is a serializer that writes nothing. For a type without maps and omitted fields, it compiles to almost no code.

use std::fmt::{Display, Error};

use serde::{Serialize, Serializer, ser};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// What was found in a value.
#[derive(Debug, Default)]
pub(crate) struct Shape {
    /// Identifies each field that `skip_serializing_if` omits, once. These numbers are stored with entries.
    pub(crate) skipped_fields: Vec<u32>,
    pub(crate) has_map: bool,
}

impl Shape {
    /// Returns the shape of `value`, as far as it can be serialized.
    pub(crate) fn of(value: &impl Serialize) -> Self {
        let mut shape = Self::default();
        let root = Position {
            shape: &mut shape,
            holder: "",
            position: 0,
        };

        // Writing the JSON reports such an error.
        _ = value.serialize(root);
        shape
    }
}

/// The name of a type, a variant or a field.
type Name = &'static str;

/// A place in a value. It tells apart the fields of different structs that have the same name. The names of types
/// cannot do that, because programs that share entries may name their types differently.
struct Position<'a> {
    shape: &'a mut Shape,
    /// The innermost field or variant that contains this place.
    holder: Name,
    /// The position in the innermost tuple within `holder`, from 1, or 0 outside of tuples.
    position: u64,
}

impl Position<'_> {
    fn visit<T: Serialize + ?Sized>(&mut self, holder: Name, position: u64, part: &T) -> Result<(), Error> {
        part.serialize(Position {
            shape: self.shape,
            holder,
            position,
        })
    }

    fn within(self, holder: Name) -> Self {
        Self {
            holder,
            position: 0,
            ..self
        }
    }

    fn record_skipped(&mut self, field: Name) {
        let index = xxh3_64(self.holder.as_bytes()).wrapping_add(self.position);
        let id = xxh3_64_with_seed(field.as_bytes(), index) as u32;
        if !self.shape.skipped_fields.contains(&id) {
            self.shape.skipped_fields.push(id);
        }
    }
}

/// Defines the methods for values without parts.
macro_rules! ignore {
    ($($method:ident($($type:ty),*);)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<(), Error> {
            Ok(())
        }
    )*};
}

impl Serializer for Position<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignore! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_f32(f32);
        serialize_f64(f64);
        serialize_char(char);
        serialize_str(&str);
        serialize_bytes(&[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(Name);
        serialize_unit_variant(Name, u32, Name);
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.within(variant))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(Self { position: 0, ..self })
    }

    fn serialize_tuple_struct(self, _: Name, len: usize) -> Result<Self, Error> {
        self.serialize_tuple(len)
    }

    fn serialize_tuple_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        Ok(self.within(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        self.shape.has_map = true;
        Ok(self)
    }

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        Ok(self.within(variant))
    }
}

/// Implements the trait of a collection with the given methods.
macro_rules! collection {
    ($collection:ident { $($methods:tt)* }) => {
        impl ser::$collection for Position<'_> {
            type Ok = ();
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    };
}

/// Implements the traits of tuples, whose parts are told apart by their positions.
macro_rules! tuples {
    ($($collection:ident::$method:ident),*) => {$(
        collection!($collection {
            fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
                self.position += 1;
                self.visit(self.holder, self.position, part)
            }
        });
    )*};
}

/// Implements the traits of structs.
macro_rules! structs {
    ($($collection:ident),*) => {$(
        collection!($collection {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, field: Name, part: &T) -> Result<(), Error> {
                self.visit(field, 0, part)
            }

            fn skip_field(&mut self, field: Name) -> Result<(), Error> {
                self.record_skipped(field);
                Ok(())
            }
        });
    )*};
}

tuples!(
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);
structs!(SerializeStruct, SerializeStructVariant);

collection!(SerializeSeq {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Error> {
        self.visit(self.holder, self.position, element)
    }
});

collection!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.visit(self.holder, self.position, value)
    }
});
