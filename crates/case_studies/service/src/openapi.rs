//! Checks the query parameters of writes against the OpenAPI description of a service. Feature `http`.
//!
//! A *write* is a request by any method but `GET`, `HEAD` and `OPTIONS`. A parameter is *unknown* if the
//! description does not list it for the operation.

use std::{borrow::Cow, sync::Arc};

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
/// The member by which an operation accepts no unknown query parameter.
const STRICT: &str = "x-refuses-unknown-parameters";

/// Makes the routes of `router` refuse a write that would do something other than was meant if a parameter were
/// ignored. The response is a 400 that names the parameter.
///
/// | unknown parameter | example | |
/// |---|---|---|
/// | any, on `DELETE` | `DELETE /boards/game?saeson=1` | refused |
/// | one that [`resembles`] a known one | `POST /api/import?dryrun=true` | refused |
/// | a member of the body, also of a route above this one | `POST /notifications?priority=low` | refused |
/// | a parameter of any route with the same first segment | `POST /boards/game/points?season=1` | refused |
/// | another one | `POST /notifications?source=shop` | ignored |
///
/// Names are compared without case, punctuation and a final `s`. A known
/// parameter with two different values is refused, too. An operation with
/// `"x-ignores-unknown-parameters": true` takes all parameters, and one with
/// `"x-refuses-unknown-parameters": true` only those that it lists.
///
/// ```
/// use axum::{Router, routing::delete};
///
/// let description = r#"{"paths": {"/boards/{board}": {
///     "delete": {"parameters": [{"name": "season", "in": "query"}]}
/// }}}"#;
/// let routes: Router = Router::new().route("/boards/{board}", delete(async || "removed"));
/// let router = service::openapi::refuse_misleading_parameters(routes, description);
/// ```
///
/// # Panics
///
/// Panics if `description` is not JSON, or if `router` has no routes.
pub fn refuse_misleading_parameters<S>(router: Router<S>, description: &str) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
{
    let description = serde_json::from_str(description).expect("an OpenAPI description is JSON");
    let rules = Rules {
        operations: operations(&description),
    };
    router.route_layer(from_fn_with_state(Arc::new(rules), check))
}

/// Whether the parameter `given` was probably meant as `known`. The two may differ in case, punctuation and a
/// final `s`. From five letters on, they may also differ by one typing error.
///
/// ```
/// use service::openapi::resembles;
///
/// assert!(resembles("dryRun", "dry_run") && resembles("trder", "trader") && resembles("onwer", "owner"));
/// assert!(!resembles("trace", "trader"));
/// ```
#[must_use]
pub fn resembles(given: &str, known: &str) -> bool {
    const MIN_LEN_FOR_TYPO: usize = 5;

    let given = stem(given).into_bytes();
    let known = stem(known).into_bytes();
    given == known || (known.len() >= MIN_LEN_FOR_TYPO && differ_by_one_typo(&given, &known))
}

/// Whether one letter is added, missing or replaced, or two are swapped.
fn differ_by_one_typo(one: &[u8], other: &[u8]) -> bool {
    let common = one.iter().zip(other).take_while(|(a, b)| a == b).count();

    match (&one[common..], &other[common..]) {
        ([a, b, rest @ ..], [c, d, other_rest @ ..]) if (a, b, rest) == (d, c, other_rest) => true,
        (one, other) => {
            one.get(1..) == Some(other) || other.get(1..) == Some(one) || one.get(1..) == other.get(1..)
        }
    }
}

fn stem(name: &str) -> String {
    let mut stem = name.to_lowercase();
    stem.retain(char::is_alphanumeric);
    stem.trim_end_matches('s').to_owned()
}

struct Rules {
    operations: Vec<Operation>,
}

/// A method on a path, as the description has it.
struct Operation {
    method: String,
    /// Such as `/boards/{board}`.
    path: String,
    query_parameters: Vec<String>,
    path_parameters: Vec<String>,
    body_members: Vec<String>,
    is_exempt: bool,
    is_strict: bool,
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
fn operations(description: &Value) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (path, path_item) in members(&description["paths"]) {
        // The other members of a path, such as `parameters` and `summary`, are not objects.
        for (method, operation) in members(path_item).filter(|(_, member)| member.is_object()) {
            // The parameters of a path apply to all of its operations.
            let parameters = |location| {
                [path_item, operation]
                    .map(|owner| parameter_names(description, owner, location))
                    .concat()
            };

            let mut body_members = Vec::new();
            for (_, media_type) in members(&resolve(description, &operation["requestBody"])["content"]) {
                collect_properties(description, &media_type["schema"], 0, &mut body_members);
            }

            operations.push(Operation {
                method: method.clone(),
                path: path.clone(),
                query_parameters: parameters("query"),
                path_parameters: parameters("path"),
                body_members,
                is_exempt: operation[EXEMPTION] == true,
                is_strict: operation[STRICT] == true,
            });
        }
    }

    operations.sort_by_key(|operation| operation.path.matches('{').count());
    operations
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Follows a `$ref` within the description.
fn resolve<'a>(description: &'a Value, value: &'a Value) -> &'a Value {
    let reference = value["$ref"].as_str();
    let target = reference.and_then(|reference| description.pointer(reference.trim_start_matches('#')));
    target.unwrap_or(value)
}

/// The names of the parameters in `location`, such as `query`, that a path or an operation lists.
fn parameter_names(description: &Value, path_or_operation: &Value, location: &str) -> Vec<String> {
    let parameters = path_or_operation["parameters"].as_array().into_iter().flatten();
    parameters
        .map(|parameter| resolve(description, parameter))
        .filter(|parameter| parameter["in"] == location)
        .filter_map(|parameter| parameter["name"].as_str().map(str::to_owned))
        .collect()
}

/// Adds the members of the objects that `schema` allows, also as the items of an array.
fn collect_properties(description: &Value, schema: &Value, depth: usize, names: &mut Vec<String>) {
    /// A schema may refer to itself.
    const MAX_DEPTH: usize = 4;

    let schema = resolve(description, schema);
    names.extend(members(&schema["properties"]).map(|(name, _)| name.clone()));
    if depth == MAX_DEPTH {
        return;
    }

    let alternatives = ["oneOf", "anyOf", "allOf"].map(|keyword| schema[keyword].as_array());
    for part in alternatives
        .into_iter()
        .flatten()
        .flatten()
        .chain(schema.get("items"))
    {
        collect_properties(description, part, depth + 1, names);
    }
}

/// The middleware.
async fn check(State(rules): State<Arc<Rules>>, request: Request, next: Next) -> Response {
    match rules.check_query(&request) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

impl Rules {
    fn check_query(&self, request: &Request) -> Result<(), Problem> {
        let method = request.method();
        let Some(query) = request.uri().query().filter(|_| !method.is_safe()) else {
            return Ok(());
        };

        let path = request.uri().path();
        let operation = self
            .operations
            .iter()
            .find(|operation| operation.matches(method, path));
        let (known, body_members) = match operation {
            Some(operation) if operation.is_exempt => return Ok(()),
            Some(operation) => (&operation.query_parameters[..], &operation.body_members[..]),
            None => (&[][..], &[][..]),
        };

        let refuses_all = method == Method::DELETE || operation.is_some_and(|operation| operation.is_strict);
        let member_stems: Vec<String> = body_members.iter().map(|member| stem(member)).collect();
        let neighbour_stems: Vec<String> = self
            .parameters_near(path)
            .chain(self.members_above(path))
            .map(stem)
            .collect();

        let mut seen: Vec<(Cow<'_, str>, Cow<'_, str>)> = Vec::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if !known.iter().any(|parameter| *parameter == name) {
                let stem = stem(&name);
                let is_member = member_stems.contains(&stem);
                let is_misspelt = known.iter().any(|parameter| resembles(&name, parameter));
                if refuses_all || is_member || is_misspelt || neighbour_stems.contains(&stem) {
                    return Err(unknown_parameter(&name, known, is_member));
                }
                continue;
            }

            match seen.iter().find(|(earlier, _)| *earlier == name) {
                None => seen.push((name, value)),
                Some((_, earlier)) if *earlier == value => {}
                Some(_) => {
                    return Err(Problem::bad_request(format!(
                        "the parameter {name} is given twice"
                    )));
                }
            }
        }

        Ok(())
    }

    /// The members of the bodies of the routes above `path`. Those of `/orders` describe `/orders/17`, too.
    fn members_above<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        let is_above = move |operation: &&Operation| {
            let mut segments = path.split('/');
            operation.path.split('/').all(|pattern| {
                segments
                    .next()
                    .is_some_and(|segment| pattern == segment || pattern.contains('{'))
            })
        };

        let above = self.operations.iter().filter(is_above);
        above
            .flat_map(|operation| &operation.body_members)
            .map(String::as_str)
    }

    /// The parameters of all operations whose path begins with the same segment as `path`.
    fn parameters_near<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        self.operations
            .iter()
            .filter(move |operation| operation.path.split('/').nth(1) == path.split('/').nth(1))
            .flat_map(|operation| {
                operation
                    .query_parameters
                    .iter()
                    .chain(&operation.path_parameters)
            })
            .map(String::as_str)
    }
}

fn unknown_parameter(name: &str, known: &[String], is_member: bool) -> Problem {
    let accepted = if known.is_empty() {
        "none".to_owned()
    } else {
        known.join(", ")
    };
    let hint = if is_member {
        "; this one belongs in the request body"
    } else {
        ""
    };

    Problem::bad_request(format!(
        "unknown parameter {}; this request takes {accepted}{hint}",
        quote(name)
    ))
}
