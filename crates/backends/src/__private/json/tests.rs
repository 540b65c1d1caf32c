use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(f64);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(u8, f64);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Fields {
    number: f64,
}

/// Has a number in each kind of place that serde knows.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Position {
    Plain(f64),
    Single(f32),
    Optional(Option<f64>),
    Newtype(Newtype),
    List(Vec<f64>),
    Tuple((u128, f64)),
    Pair(Pair),
    Map(BTreeMap<i8, f64>),
    Fields(Fields),
    TupleVariant(char, f64),
    StructVariant {
        number: f64,
    },
    Flattened {
        #[serde(flatten)]
        fields: Fields,
    },
}

fn positions(number: f64) -> [Position; 12] {
    [
        Position::Plain(number),
        Position::Single(number as f32),
        Position::Optional(Some(number)),
        Position::Newtype(Newtype(number)),
        Position::List(vec![1.0, number]),
        Position::Tuple((u128::MAX, number)),
        Position::Pair(Pair(1, number)),
        Position::Map([(-1, number)].into()),
        Position::Fields(Fields { number }),
        Position::TupleVariant('"', number),
        Position::StructVariant { number },
        Position::Flattened {
            fields: Fields { number },
        },
    ]
}

#[test]
fn ordinary_values_have_the_text_of_serde_json() {
    for index in positions(0.1) {
        let json = to_vec_checked(&index).unwrap();

        assert_eq!(json, serde_json::to_vec(&index).unwrap());
        assert_eq!(from_slice::<Position>(&json).unwrap(), index);
    }
}

#[test]
fn a_number_that_json_lacks_is_refused_wherever_it_stands() {
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        for index in positions(number) {
            let mut out = b"head".to_vec();
            let error = write(&mut out, &index).unwrap_err();

            assert_eq!(error.to_string(), format!("json has no number {number}"));
            assert_eq!(out, b"head");
        }
    }
}

#[test]
fn numbers_keep_their_last_digit() {
    for divisor in 1..=1000 {
        let number = 1000.0 / f64::from(divisor) * 1.19;
        let read: f64 = from_slice(&to_vec(&number).unwrap()).unwrap();

        assert_eq!(read.to_bits(), number.to_bits());
    }
}

#[test]
fn a_value_that_its_own_type_cannot_read_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Product {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    }

    let mut out = b"head".to_vec();
    let error = write_checked(&mut out, &Product { tags: Vec::new() }).unwrap_err();
    assert!(error.to_string().contains("missing field `tags`"), "{error}");
    assert_eq!(out, b"head");

    write_checked(&mut out, &Product { tags: vec![1] }).unwrap();
    assert_eq!(out, br#"head{"tags":[1]}"#);

    let too_deep = (0..200).fold(json!(1), |inner, _| json!([inner]));
    assert!(to_vec_checked(&too_deep).is_err());
}

#[test]
fn a_some_with_null_is_refused_only_if_it_is_read_as_none() {
    #[derive(Serialize, Deserialize)]
    struct Patch {
        #[serde(
            default,
            deserialize_with = "present",
            skip_serializing_if = "Option::is_none"
        )]
        title: Option<Value>,
    }

    fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
        Value::deserialize(deserializer).map(Some)
    }

    assert!(to_vec_checked(&vec![Some(None::<u8>)]).is_err());
    assert!(to_vec_checked(&Some(Value::Null)).is_err());
    assert_eq!(to_vec_checked(&Some(vec![None::<u8>])).unwrap(), b"[null]");

    let patch = Patch {
        title: Some(Value::Null),
    };
    assert_eq!(to_vec_checked(&patch).unwrap(), br#"{"title":null}"#);
}
