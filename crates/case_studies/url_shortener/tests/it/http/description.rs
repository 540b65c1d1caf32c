//! Checks the description of the API against the service.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Answer, Site};

/// Checks that `operation` describes the status and the body of the response.
fn check(description: &Value, operation: &Value, answer: &Answer) {
    let response = &operation["responses"][answer.status.to_string()];
    assert!(
        response.is_object(),
        "{} is not described: {}",
        answer.status,
        answer.text
    );

    let kind = answer.header("content-type").split(';').next().unwrap();
    match response.get("content") {
        None => assert_eq!(answer.text, ""),
        Some(content) if !kind.ends_with("json") => assert!(content[kind].is_object(), "{kind}"),
        Some(content) => {
            let mut schema = content[kind]["schema"].clone();
            assert!(schema.is_object(), "{kind} is not described");
            schema["components"] = description["components"].clone();

            let body = answer.json();
            let errors: Vec<_> = jsonschema::validator_for(&schema)
                .unwrap()
                .iter_errors(&body)
                .map(|error| error.to_string())
                .collect();
            assert!(errors.is_empty(), "{errors:?}: {body:#}");
        }
    }
}

#[tokio::test]
async fn every_operation_answers_as_it_is_described() {
    let site = Site::new();
    let description = site.get("/openapi.json").await.json();
    let code = site.make(&json!({"url": "https://example.com/"})).await;
    site.get(&format!("/{code}")).await;
    site.shortener.flush().await.unwrap();

    let mut operations = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let own = path.replace("{code}", &code);
        // The refusal of an unknown method lists the supported ones.
        let refused = site.ask(&format!("OPTIONS {own}"), &[], "").await;
        assert_eq!(refused.status, 405, "{path}");

        let allowed = refused
            .header("allow")
            .split(',')
            .filter(|method| *method != "HEAD");
        let allowed: BTreeSet<String> = allowed.map(str::to_lowercase).collect();
        let described: BTreeSet<String> = methods.as_object().unwrap().keys().cloned().collect();
        assert_eq!(allowed, described, "{path}");

        for method in ["get", "post"]
            .into_iter()
            .filter(|method| described.contains(*method))
        {
            let operation = &methods[method];
            operations.insert(operation["operationId"].as_str().unwrap().to_owned());
            let unknown = path.replace("{code}", "nothing");

            let mut asks = vec![(own.clone(), json!({"url": "https://example.com/"}))];
            if method == "post" {
                asks.push((own.clone(), json!({"url": "https://example.com/new"})));
                asks.push((own.clone(), json!({"url": "javascript:1"})));
                asks.push((own.clone(), json!(1)));
            } else if unknown != own {
                asks.insert(0, (unknown, json!(null)));
            }

            for (path, body) in asks {
                let what = format!("{} {path}", method.to_uppercase());
                let answer = site
                    .ask(&what, &["content-type: application/json"], &body.to_string())
                    .await;
                check(&description, operation, &answer);
            }

            if path == "/api/reassign" {
                for (from, to, status) in [
                    ("", "ann", 200),
                    ("", "ann", 404),
                    ("ann", "a b", 422),
                    ("ann", "", 200),
                ] {
                    let body = json!({"from": from, "to": to}).to_string();
                    let answer = site
                        .ask("POST /api/reassign", &["content-type: application/json"], &body)
                        .await;
                    assert_eq!(answer.status, status);
                    check(&description, operation, &answer);
                }
            }

            if path == "/api/import" {
                for (file, status) in [("url\nhttps://example.com/new\n", 200), ("url\nnew\n", 422)] {
                    let answer = site
                        .ask("POST /api/import", &["content-type: text/csv"], file)
                        .await;
                    assert_eq!(answer.status, status);
                    check(&description, operation, &answer);
                }
            }
        }
    }

    let change = &description["paths"]["/api/links/{code}"]["patch"];
    for (code, changes, status) in [
        (&*code, json!({"title": "Example", "passes_query": true}), 200),
        (&code, json!({"url": "javascript:1"}), 422),
        (&code, json!({"alias": "a"}), 400),
        ("nothing", json!({}), 404),
    ] {
        let what = format!("PATCH /api/links/{code}");
        let answer = site
            .ask(&what, &["content-type: application/json"], &changes.to_string())
            .await;
        assert_eq!(answer.status, status, "{}", answer.text);
        check(&description, change, &answer);
    }

    // Test the removal last.
    let remove = &description["paths"]["/api/links/{code}"]["delete"];
    for status in [204, 404] {
        let answer = site.ask(&format!("DELETE /api/links/{code}"), &[], "").await;
        assert_eq!(answer.status, status);
        check(&description, remove, &answer);
    }

    assert_eq!(operations.len(), 14, "{operations:?}");
}

#[tokio::test]
async fn what_a_new_link_may_have_is_described() {
    let site = Site::new();
    let description = site.get("/openapi.json").await.json();
    let mut schema = description["components"]["schemas"]["NewLink"].clone();
    schema["components"] = description["components"].clone();

    let validator = jsonschema::validator_for(&schema).unwrap();
    for link in [
        json!({"url": "https://example.com/"}),
        json!({"url": "https://example.com/", "alias": "abc", "expires_in": 315_619_200, "unique": true}),
        json!({"url": "https://example.com/", "alias": "a", "title": "One", "passes_query": true}),
        json!({"url": "https://example.com/", "alias": null, "expires_in": null}),
        json!({"url": "https://example.com/", "alias": ""}),
        json!({"url": "https://example.com/", "expires_in": 315_619_201}),
        json!({"url": "https://example.com/", "expires_in": 0}),
        json!({"url": "https://example.com/", "more": 1}),
        json!({"alias": "abcd"}),
    ] {
        assert_eq!(
            site.post(&[], &link).await.status < 300,
            validator.is_valid(&link),
            "{link}"
        );
    }
}

#[tokio::test]
async fn an_unknown_path_below_api_is_a_problem_in_json() {
    let site = Site::new();
    for path in ["/api/nothing", "/api/links/abc/nothing"] {
        let answer = site.get(path).await;
        assert_eq!(
            (answer.status, answer.header("content-type")),
            (404, "application/problem+json")
        );
    }
}

#[tokio::test]
async fn a_wrong_method_is_a_problem_that_names_the_right_ones() {
    let answer = Site::new().ask("PUT /api/links", &[], "").await;

    assert_eq!((answer.status, answer.header("allow")), (405, "GET,HEAD,POST"));
    assert_eq!(answer.header("content-type"), "application/problem+json");
    assert_eq!(answer.json()["status"], 405);
}
