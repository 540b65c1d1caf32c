//! An HTTP server that stands in for an SMS gateway or a push service.

use std::sync::{Arc, Mutex};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode},
};
use tokio::net::TcpListener;

/// The requests that an HTTP provider got.
pub(super) type Asked = Arc<Mutex<Vec<(HeaderMap, Bytes)>>>;

/// An HTTP provider on loopback that gives one response after the other, and then repeats the last one. Each has
/// a status and a `Retry-After`.
pub(super) async fn gateway(answers: &[(u16, &'static str)]) -> (String, Asked) {
    let answers = answers.to_vec();
    let asked = Asked::default();
    let seen = Arc::clone(&asked);

    let app = Router::new().fallback(async move |headers: HeaderMap, body: Bytes| {
        let mut seen = seen.lock().unwrap();
        let (status, after) = answers[seen.len().min(answers.len() - 1)];
        seen.push((headers, body));

        (
            StatusCode::from_u16(status).unwrap(),
            [("retry-after", after)],
            "as the test wants it",
        )
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await.unwrap() });
    (url, asked)
}
