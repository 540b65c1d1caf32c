//! Checks the description of the interface against the service.

use std::collections::BTreeSet;

use notification::{Channel::Email, Outcome, OutgoingMessage, State};
use serde_json::{Value, json};

use super::{sends, serve};
use crate::world::{LONG, Scripted};

/// What `value` stands for, if it is a reference to a component.
fn resolved<'a>(description: &'a Value, value: &'a Value) -> &'a Value {
    let reference = value["$ref"]
        .as_str()
        .and_then(|reference| reference.strip_prefix('#'));
    reference.map_or(value, |pointer| description.pointer(pointer).unwrap())
}

fn validator(description: &Value, schema: &Value) -> jsonschema::Validator {
    let mut schema = schema.clone();
    schema["components"] = description["components"].clone();
    jsonschema::validator_for(&schema).unwrap()
}

#[tokio::test]
async fn every_operation_answers_as_it_is_described() {
    let refuses = |message: &OutgoingMessage| {
        let is_refused = message.content.as_ref().and_then(|content| content.field("text")) == Some("no");
        Some(if is_refused {
            Outcome::Refused { why: "554".into() }
        } else {
            Outcome::Sent
        })
    };

    let service = serve(Scripted::new(refuses)).await;
    let description = service.json("GET", "/openapi.json", &Value::Null).await.1;
    let refused = json!({ "to": "ada", "text": "no", "channels": ["email"] });
    let new_dead_letter = async || {
        let id = service.json("POST", "/notifications", &refused).await.1["id"].clone();
        let status = async || service.center.queue().status(id.as_u64().unwrap()).await.unwrap();
        let is_dead = async { while status().await.unwrap().states[Email as usize] != State::Dead {} };
        tokio::time::timeout(LONG, is_dead).await.unwrap();
        id.to_string()
    };
    new_dead_letter().await;

    let link = service.links.unsubscribe(
        service.center.recipients(),
        service.center.recipients().find("ada").unwrap(),
        0,
        Email,
    );
    let repeated = json!({ "to": "ada", "text": "Hi", "repeat": "daily 09:00" });
    let id = service.json("POST", "/notifications", &repeated).await.1["id"].to_string();
    let whole = json!({ "name": "ada", "reach": {}, "opt_outs": { "sms": ["news"] } });

    let bodies = [
        json!({ "to": "ada", "text": "Hi", "channels": ["email"], "at": "2199-01-01T09:00" }),
        repeated,
        json!({ "to": ["ada", "ben"], "text": "Hi" }),
        json!({ "email": "ada@example.com" }),
        whole,
        json!({ "address": "ada@example.com" }),
        json!({ "to": "x".repeat(100_000) }),
        json!(7),
    ];

    let mut seen = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        // Earlier operations have sent their dead letters again, or discarded them.
        let id = if path.starts_with("/dead-letters") {
            &new_dead_letter().await
        } else {
            &id
        };

        let refused = service.head("OPTIONS", path).await;
        let allowed = refused
            .lines()
            .find_map(|line| line.strip_prefix("allow: "))
            .unwrap();

        let allowed: BTreeSet<_> = allowed
            .split(',')
            .filter(|method| *method != "HEAD")
            .map(str::to_lowercase)
            .collect();

        let described = methods.as_object().unwrap();
        assert_eq!(allowed, described.keys().cloned().collect(), "{path}");

        // What is removed comes last.
        for method in ["get", "post", "put", "patch", "delete"]
            .into_iter()
            .filter(|method| described.contains_key(*method))
        {
            let operation = &described[method];
            let own = path.replace("{name}", "ada").replace("{category}", "news");
            let own = own
                .replace("{channel}", "email")
                .replace("/unsubscribe/{token}", &link);

            for path in [
                own.replace("{id}", id),
                own.replace("{id}", "7")
                    .replace("ada", "nobody")
                    .replace("email", "fax"),
            ] {
                let bodies = if operation["requestBody"].is_object() {
                    &bodies[..]
                } else {
                    &[Value::Null]
                };

                for body in bodies {
                    let (status, text) = service
                        .request(&method.to_uppercase(), &path, "", &body.to_string())
                        .await;
                    let what = format!("{method} {path}: {status} {text}");
                    let response = resolved(&description, &operation["responses"][status.to_string()]);
                    assert!(response.is_object(), "not described: {what}");

                    if response["content"]["text/html"].is_object() {
                        assert!(text.starts_with("<!DOCTYPE html>"), "{what}");
                        seen.insert((
                            operation["operationId"].as_str().unwrap().to_owned(),
                            status < 400,
                        ));
                        continue;
                    }

                    let kind = if status < 400 {
                        "application/json"
                    } else {
                        "application/problem+json"
                    };

                    match response["content"].get(kind) {
                        None => assert_eq!(text, "", "{what}"),
                        Some(content) => {
                            let response = serde_json::from_str(&text).unwrap();
                            let validator = validator(&description, &content["schema"]);
                            let errors: Vec<_> = validator
                                .iter_errors(&response)
                                .map(|error| error.to_string())
                                .collect();

                            assert!(errors.is_empty(), "{errors:?}: {what}");
                        }
                    }

                    seen.insert((
                        operation["operationId"].as_str().unwrap().to_owned(),
                        status < 400,
                    ));
                }
            }
        }
    }

    for (operation, _) in &seen {
        assert!(
            seen.contains(&(operation.clone(), true)),
            "{operation} never succeeds"
        );
    }
}

#[tokio::test]
async fn what_a_notification_may_have_is_described() {
    let service = serve(sends()).await;
    let description = service.json("GET", "/openapi.json", &Value::Null).await.1;
    let validator = validator(
        &description,
        &description["components"]["schemas"]["NewNotification"],
    );

    for (more, is_valid) in [
        (json!({}), true),
        (
            json!({ "subject": "Hello", "priority": "high", "channels": ["email"], "tenant": 7, "key": "k" }),
            true,
        ),
        (
            json!({ "category": "news", "at": "2999-01-01T09:00", "zone": "Europe/Berlin", "within_s": 60 }),
            true,
        ),
        (json!({ "repeat": "every 6h", "until": "2999-01-01T09:00" }), true),
        (json!({ "digest_s": 3600 }), true),
        (json!({ "digest_s": 0 }), false),
        (json!({ "priority": "urgent" }), false),
        (json!({ "channels": [] }), false),
        (json!({ "template": "message" }), false),
        (json!({ "colour": "red" }), false),
        (json!({ "to": ["ada", "ben@example.com"] }), true),
        (json!({ "to": [] }), false),
        (json!({ "fields": { "name": "Ada" } }), true),
        (json!({ "within_s": 0 }), false),
        (json!({ "tenant": 1_u64 << 32 }), false),
    ] {
        let mut order = json!({ "to": "ada", "text": "Hi" });
        order
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());

        let (status, response) = service.json("POST", "/notifications", &order).await;
        assert_eq!(
            (status == 202, validator.is_valid(&order)),
            (is_valid, is_valid),
            "{order}: {response}"
        );
    }
}
