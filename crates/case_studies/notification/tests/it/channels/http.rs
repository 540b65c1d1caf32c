//! How text messages and pushes use their connections, and what they make of a broken one.

use std::{
    assert_matches,
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use notification::{Center, Channel::Sms, Outcome, RecipientId};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::Barrier,
};

use super::{attempt, gateway::gateway, skip, sms::sms_center};

pub(super) const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// Reads a request, whose body is one JSON object.
pub(super) async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    while stream.read_u8().await? != b'}' {}
    Ok(())
}

/// Starts a server that hands each connection to `serve`, and returns its URL.
async fn server<F>(mut serve: impl FnMut(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    url
}

async fn outcome_at(url: &str) -> Outcome {
    let (center, ada) = sms_center(url).await;
    attempt(&center, Sms, ada).await
}

/// A center with three idle connections that break at their next use, as if a NAT gateway had forgotten them.
async fn center_with_dead_connections() -> (Center, RecipientId) {
    const CONNECTIONS: usize = 3;

    let all_open = Arc::new(Barrier::new(CONNECTIONS));
    let mut accepted = 0;
    let url = server(move |mut stream| {
        accepted += 1;
        let all_open = (accepted <= CONNECTIONS).then(|| Arc::clone(&all_open));
        async move {
            read_request(&mut stream).await?;
            let Some(all_open) = all_open else {
                return stream
                    .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
                    .await;
            };

            all_open.wait().await;
            stream.write_all(OK).await?;
            read_request(&mut stream).await
        }
    });

    let (center, ada) = sms_center(&url.await).await;
    let send = || attempt(&center, Sms, ada);
    let outcomes = tokio::join!(send(), send(), send());
    assert_eq!(outcomes, (Outcome::Sent, Outcome::Sent, Outcome::Sent));
    (center, ada)
}

#[tokio::test]
async fn a_message_after_a_quiet_time_gets_a_new_connection() {
    let (center, ada) = center_with_dead_connections().await;
    skip(Duration::from_secs(65)).await;

    assert_eq!(attempt(&center, Sms, ada).await, Outcome::Sent);
}

#[tokio::test]
async fn dead_connections_cost_one_attempt_in_all() {
    let (center, ada) = center_with_dead_connections().await;

    let outcome = attempt(&center, Sms, ada).await;
    assert_matches!(outcome, Outcome::Unknown { .. });
    assert_eq!(attempt(&center, Sms, ada).await, Outcome::Sent);
}

#[tokio::test]
async fn a_request_without_a_connection_was_not_sent_and_its_reason_hides_the_url() {
    // This keeps the port, but does not listen.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();

    let outcome = outcome_at(&format!("http://{}/?key=314159", closed.local_addr().unwrap())).await;
    assert_matches!(&outcome, Outcome::Later { why, .. } if why.contains("refused") && !why.contains("key="));
}

#[tokio::test]
async fn a_request_without_a_response_may_have_arrived_and_is_sent_once() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let url = server(move |mut stream| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move { read_request(&mut stream).await }
    });

    let outcome = outcome_at(&(url.await + "/?key=314159")).await;
    assert_matches!(&outcome, Outcome::Unknown { why, .. } if !why.contains("key="));
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let (elsewhere, asked) = gateway(&[(200, "")]).await;
    let url = server(move |mut stream| {
        let response = format!("HTTP/1.1 307 Moved\r\nlocation: {elsewhere}\r\ncontent-length: 0\r\n\r\n");
        async move {
            read_request(&mut stream).await?;
            stream.write_all(response.as_bytes()).await
        }
    });

    let outcome = outcome_at(&url.await).await;
    assert_matches!(outcome, Outcome::Later { why, .. } if why.ends_with("HTTP 307"));
    assert!(asked.lock().unwrap().is_empty());
}

#[tokio::test]
async fn the_start_of_an_endless_response_is_the_reason() {
    let url = server(async |mut stream| {
        read_request(&mut stream).await?;
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\nx").await?;
        loop {
            stream.write_all(&[b'x'; 1_000]).await?;
        }
    });

    let why = format!("HTTP 400: {}", "x".repeat(200)).into();
    assert_eq!(outcome_at(&url.await).await, Outcome::Refused { why });
}

#[tokio::test]
async fn a_success_counts_although_its_body_never_comes() {
    let url = server(async |mut stream| {
        read_request(&mut stream).await?;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n")
            .await?;
        pending().await
    });

    assert_eq!(outcome_at(&url.await).await, Outcome::Sent);
}
