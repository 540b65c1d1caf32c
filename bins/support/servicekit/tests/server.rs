//! A service from its start to its end, as clients see it.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{net::SocketAddr, sync::Arc};

use axum::{Extension, Router, http::StatusCode, routing::get};
use backends::{Error, ErrorKind};
use clap::Parser;
use servicekit::{Server, Service, ServiceArgs};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::watch,
};

const SERVICE: Service = Service {
    title: "Boards",
    name: "boards",
    folder: "out/boards",
    cookie: "boards-token",
    open: "change all points",
    servers: &["redis", "kafka"],
};

#[derive(Parser)]
struct Args {
    #[command(flatten)]
    service: ServiceArgs,
}

/// Sends `GET path`, and returns the status and the whole response.
async fn request(address: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    (response.split(' ').nth(1).unwrap().parse().unwrap(), response)
}

#[tokio::test]
async fn a_service_responds_while_it_waits_and_says_when_it_is_ready() {
    let log = testkit::Log::start();

    let flags = [
        "boards",
        "--listen",
        "127.0.0.1:0",
        "--public-url",
        "https://example.com/go",
        "--trust-proxy=none",
        "--tokens=none",
    ];

    let args = Args::parse_from(flags).service;
    let server = Server::start(&args, &SERVICE).await.unwrap();
    let address = server.address();
    server.wait_for("standing by");

    // An alert on the increase of this counter would miss the first errors if it began with them.
    let (_, metrics) = request(address, "/metrics").await;
    assert!(
        metrics.contains("patterns_http_requests{status=\"5xx\"} 0\n"),
        "{metrics}"
    );
    assert!(metrics.contains("# HELP patterns_http_requests "), "{metrics}");

    for (path, status) in [("/", 503), ("/readyz", 503), ("/healthz", 200)] {
        let (actual, text) = request(address, path).await;
        assert_eq!(actual, status, "{text}");
        assert!(status == 200 || text.contains("application/problem+json"));
        assert_eq!(text.contains("standing by"), path == "/readyz", "{text}");
    }

    let (is_up, storage) = watch::channel(true);
    let full = async || {
        let error = Error::new(ErrorKind::Unavailable, "disk", "put", "the disk is full");
        (StatusCode::SERVICE_UNAVAILABLE, Extension(Arc::new(error)))
    };

    let routes = Router::new()
        .route("/hello", get(async || "hello"))
        .route("/full", get(full));

    server.serve(routes, move || {
        let is_up = *storage.borrow();
        async move {
            is_up
                .then_some(())
                .ok_or_else(|| Error::new(ErrorKind::Unavailable, "any", "ping", ""))
        }
    });

    for (path, status) in [
        ("/hello", 200),
        ("/go/hello", 200),
        ("/go/healthz", 200),
        ("/readyz", 200),
        ("/", 404),
    ] {
        assert_eq!(request(address, path).await.0, status, "{path}");
    }

    is_up.send_replace(false);
    assert_eq!(request(address, "/readyz").await.0, 503);
    is_up.send_replace(true);
    assert_eq!(request(address, "/readyz").await.0, 200);

    let (_, metrics) = request(address, "/metrics").await;
    for line in [
        "patterns_http_requests{status=\"2xx\"} 2\n",
        "patterns_http_requests{status=\"5xx\"} 1\n",
        "patterns_http_seconds_count 4\n",
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }

    for _ in 0..3 {
        assert_eq!(request(address, "/full").await.0, 503);
    }

    let log = log.text();
    for line in [
        "not ready: ",
        "ready again",
        "requests fail: disk put: the disk is full",
    ] {
        assert_eq!(log.matches(line).count(), 1, "{line}: {log}");
    }

    server.close().await.unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}
