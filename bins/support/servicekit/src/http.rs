//! Serves a web page or an API.

use std::{
    future::pending,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::Context;
use axum::{Router, serve::ListenerExt};
use backends::BoxFuture;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::watch,
    time::sleep,
};

/// How long responses in progress may take after the process was asked to end.
const DRAIN: Duration = Duration::from_secs(3);

/// Parses the address of a flag: `10.0.0.1:8090`, `localhost:8090`, or only a port, which other machines
/// cannot reach.
///
/// # Errors
///
/// Returns an example for the user.
pub fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let local = text.strip_prefix("localhost:").unwrap_or(text);
    match local.parse() {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => text
            .parse()
            .map_err(|_| "write it like 127.0.0.1:8090, or like 0.0.0.0:8090 to let other machines connect"),
    }
}

/// Listens on the address of `flag`; port 0 selects a free port.
///
/// # Errors
///
/// Returns an error with a remedy if the address is in use.
pub async fn listen(flag: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listening = TcpListener::bind(address).await;
    listening.with_context(|| format!("{flag}: cannot listen on {address}; name another port, or 0 for any"))
}

/// Serves requests until `ended` completes, and then finishes responses in progress for at most three
/// seconds: the event stream of a page never ends by itself.
///
/// # Errors
///
/// Returns an error if the listener fails.
pub fn serve(
    listener: TcpListener,
    app: Router,
    ended: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    // Boxed, so that the server is compiled once, in this crate, for all binaries.
    Box::pin(serve_until(listener, app, ended))
}

async fn serve_until(
    listener: TcpListener,
    app: Router,
    ended: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    let (tell, mut told) = watch::channel(());
    let ended = async move {
        ended.await;
        drop(tell);
    };

    let app = app.into_make_service_with_connect_info::<SocketAddr>();
    let listener = listener.tap_io(|stream| {
        // An event is a small packet, which must not be delayed.
        let _ = stream.set_nodelay(true);
    });
    let serving = axum::serve(listener, app).with_graceful_shutdown(ended);

    tokio::select! {
        served = serving => served.context("the listener failed"),
        () = async { while told.changed().await.is_ok() {} sleep(DRAIN).await } => Ok(()),
    }
}

/// Waits for Ctrl-C or `SIGTERM`. The handlers are installed by the call, before the future is polled.
pub fn asked_to_end() -> impl Future<Output = ()> {
    let wait = |kind| {
        let signal = signal(kind);
        async move {
            match signal {
                Ok(mut signal) => _ = signal.recv().await,
                Err(_) => pending().await,
            }
        }
    };

    let interrupt = wait(SignalKind::interrupt());
    let terminate = wait(SignalKind::terminate());

    async move {
        tokio::select! {
            () = interrupt => {}
            () = terminate => {}
        }
    }
}

#[test]
fn an_address_may_be_a_port_of_this_machine() {
    for (text, address) in [
        ("8090", "127.0.0.1:8090"),
        ("localhost:0", "127.0.0.1:0"),
        ("0.0.0.0:80", "0.0.0.0:80"),
        ("[::1]:80", "[::1]:80"),
    ] {
        assert_eq!(
            parse_address(text).map(|address| address.to_string()).as_deref(),
            Ok(address)
        );
    }

    for text in [
        "",
        "localhost",
        ":8090",
        "10.0.0.1",
        "http://127.0.0.1:8090",
        "127.0.0.1:99999",
        "99999",
    ] {
        assert!(parse_address(text).is_err(), "{text}");
    }
}
