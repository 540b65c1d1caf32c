//! Values of serde types as payloads.

use std::collections::HashMap;

use pubsub::{Bus, ErrorKind, Event, Memory, Message, Options, RetryClass};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order<'a> {
    customer: &'a str,
}

#[tokio::test]
async fn a_subscriber_gets_the_value_that_was_published() {
    let bus = Memory::new();
    let mut orders = bus
        .subscribe(&"orders.*".parse().unwrap(), Options::new())
        .await
        .unwrap();

    let order = Order { customer: "ann" };
    bus.publish(Message::from_json(&"orders.eu".parse().unwrap(), &order).unwrap())
        .await
        .unwrap();

    let Some(Event::Message(message)) = orders.next().await else {
        panic!("no message")
    };

    assert_eq!(message.payload(), r#"{"customer":"ann"}"#);
    assert_eq!(message.json::<Order<'_>>().unwrap(), order);
}

#[test]
fn numbers_that_json_lacks_are_refused() {
    let topic = "readings".parse().unwrap();
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let error = Message::from_json(&topic, &[Some(0.5), Some(number)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }

    let message = Message::from_json(&topic, &[Some(0.5), None]).unwrap();
    assert_eq!(message.payload(), "[0.5,null]");
}

#[test]
fn errors_name_their_cause() {
    let topic = "orders.eu".parse().unwrap();

    let error = Message::new(&topic, "{}").json::<Order<'_>>().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(
        error.to_string().contains("orders.eu") && error.to_string().contains("`customer`"),
        "{error}"
    );

    let error = Message::from_json(&topic, &HashMap::from([((1, 2), 3)])).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("key must be a string"), "{error}");
}

#[test]
fn a_payload_that_cannot_be_parsed_is_permanent_and_is_not_repeated() {
    let payload = format!("\"{}\"", "x".repeat(4 << 20));
    let error = Message::new(&"orders".parse().unwrap(), payload)
        .json::<u64>()
        .unwrap_err();
    assert_eq!(RetryClass::of(&error), Some(RetryClass::Permanent));

    let text = error.to_string();
    assert!(text.len() < 300, "{} bytes", text.len());
    assert!(text.contains("expected u64"), "{text}");
}
