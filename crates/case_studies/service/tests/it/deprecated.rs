//! Former names keep working.

use service::{News, Update, response::Answer};

#[test]
fn former_names_are_the_new_types() {
    let update: Update<str, str> = News::State("1:0".into());
    assert!(matches!(update, News::State(_)));

    let result: service::response::HandlerResult = Answer::Err(service::Problem::not_found("no"));
    assert!(result.is_err());

    let response = service::response::answer(axum::http::StatusCode::OK, "text/csv", "".into());
    assert_eq!(response.headers()["content-type"], "text/csv");
}
