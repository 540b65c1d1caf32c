//! Former names keep working.

use service::{News, Update};

#[test]
fn former_names_are_the_new_types() {
    let update: Update<str, str> = News::State("1:0".into());
    assert!(matches!(update, News::State(_)));

    let response = service::response::typed(axum::http::StatusCode::OK, "text/csv", "".into());
    assert_eq!(response.headers()["content-type"], "text/csv");
}
