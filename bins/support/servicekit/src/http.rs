//! The address in a flag, and a bare server for the page of a load test.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use axum::Router;
use backends::BoxFuture;
use binkit::Runtime;
use service::server::{self, Limits};
use tokio::net::TcpListener;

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

/// Listens on the address of `flag`; port 0 selects a free port. Cancel safe.
pub(crate) async fn listen(flag: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    server::listen(address).await.context(flag.to_owned())
}

/// Serves `routes` at the address of `--serve` in a task of `runtime`, until `shutdown` completes. Returns the
/// address with its port. The server has the default limits, and no paths for health and metrics.
///
/// # Errors
///
/// Returns an error with a remedy if the address is in use.
pub fn serve(
    runtime: &Runtime,
    address: SocketAddr,
    routes: Router,
    shutdown: BoxFuture<'static, ()>,
) -> anyhow::Result<SocketAddr> {
    let listener = runtime.block_on(listen("--serve", address))?;
    let address = listener.local_addr()?;
    runtime.spawn(server::serve(listener, routes, Limits::default(), shutdown));
    Ok(address)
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
