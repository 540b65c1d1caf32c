//! Checks the description of the API against the service.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Response, Site, TOKENS, order};

/// Checks a value against a schema of the description.
pub(super) fn matches(description: &Value, schema: &Value, value: &Value) {
    let mut schema = schema.clone();
    schema["components"] = description["components"].clone();
    let validator = jsonschema::validator_for(&schema).unwrap();
    let errors: Vec<_> = validator
        .iter_errors(value)
        .map(|error| error.to_string())
        .collect();

    assert!(errors.is_empty(), "{errors:?}: {value:#}");
}

fn check(description: &Value, operation: &Value, response: &Response) {
    let described = &operation["responses"][response.status.to_string()];
    assert!(
        described.is_object(),
        "{} is not described: {}",
        response.status,
        response.text
    );

    let kind = response.headers["content-type"].to_str().unwrap();
    let schema = &described["content"][kind]["schema"];
    assert!(schema.is_object(), "{kind} is not described");
    matches(description, schema, &response.json());
}

#[tokio::test]
async fn every_operation_answers_as_it_is_described() {
    let site = Site::open(TOKENS);
    let description = site.get("", "/openapi.json").await;
    let null = Value::Null;

    for (trader, new) in [
        ("ben", order("a", "sell", 1_000, 4)),
        ("ann", order("a", "buy", 1_000, 10)),
    ] {
        assert_eq!(site.request(trader, "POST /orders", &new).await.status, 201);
    }

    let bodies = [
        order("b", "buy", 900, 1),
        order("a", "buy", 1_000, 10),
        order("a", "sell", 1_000, 10),
        json!({"symbol": "OAK", "side": "buy", "type": "market", "quantity": 1}),
        order("c", "sell", 1_000, 1_000),
        json!({"price": 1_001, "quantity": 9}),
        json!({"price": 0, "quantity": 9}),
        json!(1),
    ];

    let resume = [json!({"paused": false})];

    let mut statuses = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let own = path.replace("{id}", "a").replace("{symbol}", "OAK");
        let unknown = path.replace("{id}", "nothing").replace("{symbol}", "FIR");

        // The refusal of an unknown method lists the supported ones.
        let refused = site.request("ann", &format!("PUT {own}"), &null).await;
        assert_eq!(refused.status, 405, "{path}");

        let allowed = refused.headers["allow"]
            .to_str()
            .unwrap()
            .split(',')
            .filter(|method| *method != "HEAD");

        let allowed: BTreeSet<String> = allowed.map(str::to_lowercase).collect();
        let described: BTreeSet<String> = methods.as_object().unwrap().keys().cloned().collect();
        assert_eq!(allowed, described, "{path}");

        // Cancel last.
        for method in ["get", "post", "patch", "delete"] {
            let Some(operation) = methods.get(method) else {
                continue;
            };

            let name = operation["operationId"].as_str().unwrap();
            let bodies = if name == "setTrading" {
                &resume[..]
            } else if operation.get("requestBody").is_some() {
                &bodies[..]
            } else {
                std::slice::from_ref(&null)
            };

            for path in [&unknown, &own, &format!("{own}?limit=0&depth=0&trader=ben")] {
                for (trader, body) in [("ann", bodies), ("ops", &bodies[..1]), ("", &bodies[..1])]
                    .into_iter()
                    .flat_map(|(trader, bodies)| bodies.iter().map(move |body| (trader, body)))
                {
                    let response = site
                        .request(trader, &format!("{} {path}", method.to_uppercase()), body)
                        .await;
                    check(&description, operation, &response);
                    statuses.insert((name.to_owned(), response.status));
                }
            }
        }
    }

    // The orders above reach every response that has a body of its own.
    for (name, statuses_of) in [
        ("placeOrder", [200, 201, 400, 401, 403, 409, 422].as_slice()),
        ("replaceOrder", &[200, 400, 404, 422]),
        ("cancelOrder", &[200, 404]),
        ("getState", &[200, 403]),
        ("listAccounts", &[200, 400, 403]),
        ("getTrading", &[200, 401]),
        ("setTrading", &[200, 400, 403]),
        ("openSocket", &[426, 401]),
    ] {
        for status in statuses_of {
            assert!(
                statuses.contains(&(name.to_owned(), *status)),
                "{name} {status}: {statuses:?}"
            );
        }
    }

    site.service.close().await;

    check(
        &description,
        &description["paths"]["/account"]["get"],
        &site.request("ann", "GET /account", &null).await,
    );
}
