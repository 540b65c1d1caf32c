//! Events as JSON are read back as they were given, also by a release that has renamed their variants.

use cqrs::{ErrorKind, Event, NewEvents, read_event};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Plain {
    MoneyDeposited {
        cents: u128,
    },
    /// Has taken over the name under which deposits were stored.
    Deposited {
        cents: u128,
    },
    AccountClosed,
    Rated(f64),
    Changed(Option<serde_json::Value>),
    Noted {
        #[serde(skip_serializing_if = "String::is_empty")]
        text: String,
    },
}

cqrs::json_event!(Plain {
    MoneyDeposited = "deposited" 1,
    Deposited = "pledged" 1,
    AccountClosed = "closed" 1,
    Rated = "rated" 1,
    Changed = "changed" 1,
    Noted = "noted" 1,
});

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Tagged {
    MoneyWithdrawn { by: String },
    MoneyDeposited { by: String },
}

cqrs::json_event!(Tagged { MoneyWithdrawn = "withdrawn" 1, MoneyDeposited = "deposited" 1 });

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
enum Adjacent {
    MoneyDeposited(u64),
}

cqrs::json_event!(Adjacent { MoneyDeposited = "deposited" 1 });

/// Only the kind tells its variants apart.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum OneKind {
    Up(u64),
    Down(u64),
}

cqrs::json_event!(OneKind { Up = "moved" 1, Down = "moved" 1 });

fn read<E: Event>(name: &str, payload: &str) -> Option<E> {
    read_event(name, 1, payload.as_bytes()).ok()
}

#[test]
fn the_stored_kind_decides_the_variant() {
    let cents = u128::MAX;
    for tag in ["MoneyDeposited", "Deposited", "PaidIn"] {
        let payload = format!(r#"{{"{tag}":{{"cents":{cents}}}}}"#);
        assert_eq!(read("deposited", &payload), Some(Plain::MoneyDeposited { cents }));
    }

    assert_eq!(read("closed", r#""Closed""#), Some(Plain::AccountClosed));
    assert_eq!(
        read("deposited", r#"{"type":"deposited","by":"ann"}"#),
        Some(Tagged::MoneyDeposited { by: "ann".into() })
    );
    assert_eq!(
        read("deposited", r#"{"t":"Deposited","c":5}"#),
        Some(Adjacent::MoneyDeposited(5))
    );
}

#[test]
fn an_event_whose_variant_is_in_doubt_is_an_error() {
    assert_eq!(read("moved", r#"{"Down":1}"#), Some(OneKind::Down(1)));
    assert_eq!(read::<OneKind>("moved", r#"{"Fell":1}"#), None);
    assert_eq!(read::<Plain>("deposited", r#"{"PaidIn":{"units":5}}"#), None);
}

/// Earlier releases and other programs read this form.
#[test]
fn the_payload_is_what_serde_writes() {
    let mut payload = Vec::new();
    Plain::MoneyDeposited { cents: 5 }.encode(&mut payload).unwrap();
    assert_eq!(payload, br#"{"MoneyDeposited":{"cents":5}}"#);
}

#[test]
fn an_event_that_cannot_be_read_back_is_refused() {
    let mut events = NewEvents::new();
    for event in [
        Plain::Rated(f64::NAN),
        Plain::Rated(f64::INFINITY),
        Plain::Noted { text: String::new() },
    ] {
        let error = events.add(&[Plain::AccountClosed, event], None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }

    assert!(events.is_empty());
    assert!(cqrs::json::encode(&f64::NAN, &mut Vec::new()).is_err());
}

#[test]
fn an_explicit_null_is_stored() {
    let mut events = NewEvents::new();
    let event = Plain::Changed(Some(serde_json::Value::Null));
    events.add(&[event], None).unwrap();

    let (kind, payload) = events.iter().next().unwrap();
    assert_eq!(payload, br#"{"Changed":null}"#);
    assert_eq!(read_event(kind.name(), 1, payload), Ok(Plain::Changed(None)));
}
