//! Refuses writes with query parameters that the OpenAPI description of a service does not list. Feature
//! `http`.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::Method,
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use serde_json::Value;
use url::form_urlencoded;

use crate::{Problem, quote};

/// The member by which an operation accepts any query parameter.
const EXEMPTION: &str = "x-ignores-unknown-parameters";

/// Makes the routes of `router` refuse a write with a query parameter that `description` does not list for
/// it, or with the same parameter twice. The response is a 400 that names the parameter.
///
/// Otherwise `DELETE /boards/game?season=1` would remove the whole board of a service that knows no seasons.
/// A write is a request by any method but `GET`, `HEAD` and `OPTIONS`. A route that is not described takes no
/// parameters. An operation with `"x-ignores-unknown-parameters": true` takes all.
///
/// ```
/// use axum::{Router, routing::delete};
///
/// let description = r#"{"paths": {"/boards/{board}": {
///     "delete": {"parameters": [{"name": "season", "in": "query"}]}
/// }}}"#;
/// let routes: Router = Router::new().route("/boards/{board}", delete(async || "removed"));
/// let router = service::openapi::refuse_unknown_parameters(routes, description);
/// ```
///
/// # Panics
///
/// Panics if `description` is not JSON, or if `router` has no routes.
pub fn refuse_unknown_parameters<S>(router: Router<S>, description: &str) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
{
    let description = serde_json::from_str(description).expect("an OpenAPI description is JSON");
    router.route_layer(from_fn_with_state(operations(&description), check))
}

/// A method on a path, as the description has it.
struct Operation {
    method: String,
    /// Such as `/boards/{board}`.
    path: String,
    query_parameters: Vec<String>,
    is_exempt: bool,
}

impl Operation {
    fn matches(&self, method: &Method, path: &str) -> bool {
        if !self.method.eq_ignore_ascii_case(method.as_str()) {
            return false;
        }

        let patterns = self.path.trim_end_matches('/').split('/');
        let segments = path.trim_end_matches('/').split('/');
        if patterns.clone().count() != segments.clone().count() {
            return false;
        }

        // A variable, such as `{board}`, matches any segment.
        patterns
            .zip(segments)
            .all(|(pattern, segment)| pattern == segment || pattern.contains('{'))
    }
}

/// The operations of a description. Of two that match a request, the one with fewer variables comes first.
fn operations(description: &Value) -> Arc<[Operation]> {
    let mut operations = Vec::new();
    for (path, path_item) in members(&description["paths"]) {
        // The other members of a path, such as `parameters` and `summary`, are not objects.
        for (method, operation) in members(path_item).filter(|(_, member)| member.is_object()) {
            // The parameters of a path apply to all of its operations.
            let mut parameters = query_parameters(description, path_item);
            parameters.extend(query_parameters(description, operation));

            operations.push(Operation {
                method: method.clone(),
                path: path.clone(),
                query_parameters: parameters,
                is_exempt: operation[EXEMPTION] == true,
            });
        }
    }

    operations.sort_by_key(|operation| operation.path.matches('{').count());
    operations.into()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The names of the query parameters that a path or an operation lists.
fn query_parameters(description: &Value, path_or_operation: &Value) -> Vec<String> {
    let parameters = path_or_operation["parameters"].as_array().into_iter().flatten();
    parameters
        .filter_map(|parameter| match parameter["$ref"].as_str() {
            Some(reference) => description.pointer(reference.trim_start_matches('#')),
            None => Some(parameter),
        })
        .filter(|parameter| parameter["in"] == "query")
        .filter_map(|parameter| parameter["name"].as_str().map(str::to_owned))
        .collect()
}

/// The middleware.
async fn check(State(operations): State<Arc<[Operation]>>, request: Request, next: Next) -> Response {
    match check_query(&operations, &request) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

fn check_query(operations: &[Operation], request: &Request) -> Result<(), Problem> {
    let method = request.method();
    if method.is_safe() {
        return Ok(());
    }
    let Some(query) = request.uri().query() else {
        return Ok(());
    };

    let path = request.uri().path();
    let operation = operations
        .iter()
        .find(|operation| operation.matches(method, path));
    let known = match operation {
        Some(operation) if operation.is_exempt => return Ok(()),
        Some(operation) => &operation.query_parameters[..],
        None => &[],
    };

    let mut seen = Vec::new();
    for (name, _) in form_urlencoded::parse(query.as_bytes()) {
        if !known.iter().any(|parameter| *parameter == name) {
            let accepted = if known.is_empty() {
                "none".to_owned()
            } else {
                known.join(", ")
            };
            let detail = format!(
                "unknown parameter {}; this request takes {accepted}",
                quote(&name)
            );
            return Err(Problem::bad_request(detail));
        }
        if seen.contains(&name) {
            return Err(Problem::bad_request(format!(
                "the parameter {name} is given twice"
            )));
        }
        seen.push(name);
    }

    Ok(())
}
