//! A serializer in front of another, which refuses the numbers that JSON lacks.
//!
//! A separate pass over the value would be shorter, but some values can be serialized only once, such as
//! those that drain an iterator.

use std::{cell::Cell, fmt::Display};

use serde::{Serialize, Serializer, ser};

/// Wraps a value, a serializer, or the serializer of a collection, and passes itself on to their parts.
pub(super) struct Strict<'a, T> {
    inner: T,
    /// Counts each `Some` that is written as `null`.
    null_somes: &'a Cell<usize>,
    /// Whether `inner` is the content of a `Some`.
    is_in_some: bool,
}

impl<'a, T> Strict<'a, T> {
    pub(super) fn new(inner: T, null_somes: &'a Cell<usize>) -> Self {
        Self {
            inner,
            null_somes,
            is_in_some: false,
        }
    }

    /// Wraps what stands in the place of `inner` in the JSON text.
    fn in_place<U>(&self, inner: U) -> Strict<'a, U> {
        Strict {
            inner,
            null_somes: self.null_somes,
            is_in_some: self.is_in_some,
        }
    }

    fn count_null(&self) {
        self.null_somes
            .set(self.null_somes.get() + usize::from(self.is_in_some));
    }
}

impl<T: Serialize + ?Sized> Serialize for Strict<'_, &T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(self.in_place(serializer))
    }
}

/// Defines methods that call `inner` as they were called.
macro_rules! forward {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )*};
}

/// Defines methods that begin a collection, and wrap its serializer.
macro_rules! begin {
    ($($method:ident($($argument:ident: $type:ty),*) -> $collection:ident;)*) => {$(
        type $collection = Strict<'a, S::$collection>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$collection, S::Error> {
            Ok(Strict::new(self.inner.$method($($argument),*)?, self.null_somes))
        }
    )*};
}

/// The name of a type, a variant or a field.
type Name = &'static str;

impl<'a, S: Serializer> Serializer for Strict<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    forward! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    begin! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }

    fn serialize_f32(self, value: f32) -> Result<S::Ok, S::Error> {
        check_finite(value.into())?;
        self.inner.serialize_f32(value)
    }

    fn serialize_f64(self, value: f64) -> Result<S::Ok, S::Error> {
        check_finite(value)?;
        self.inner.serialize_f64(value)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.count_null();
        self.inner.serialize_none()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.count_null();
        self.inner.serialize_unit()
    }

    fn serialize_unit_struct(self, name: Name) -> Result<S::Ok, S::Error> {
        self.count_null();
        self.inner.serialize_unit_struct(name)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let content = Strict {
            is_in_some: true,
            ..self.in_place(value)
        };
        self.inner.serialize_some(&content)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let content = self.in_place(value);
        self.inner.serialize_newtype_struct(name, &content)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let content = Strict::new(value, self.null_somes);
        self.inner
            .serialize_newtype_variant(name, index, variant, &content)
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.collect_str(value)
    }
}

/// Implements the traits of collections, whose methods wrap each part.
macro_rules! collections {
    ($($collection:ident { $($method:ident($($field:ident)?);)+ })*) => {$(
        impl<C: ser::$collection> ser::$collection for Strict<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: Name,)? part: &T) -> Result<(), C::Error> {
                self.inner.$method($($field,)? &Strict::new(part, self.null_somes))
            })+

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

collections! {
    SerializeSeq { serialize_element(); }
    SerializeTuple { serialize_element(); }
    SerializeTupleStruct { serialize_field(); }
    SerializeTupleVariant { serialize_field(); }
    SerializeMap { serialize_key(); serialize_value(); }
    SerializeStruct { serialize_field(field); }
    SerializeStructVariant { serialize_field(field); }
}

fn check_finite<E: ser::Error>(number: f64) -> Result<(), E> {
    if number.is_finite() {
        Ok(())
    } else {
        Err(E::custom(format_args!("json has no number {number}")))
    }
}
