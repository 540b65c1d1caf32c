//! A bank and a printer to try the shop with: they accept everything, and say what.

use axum::{Router, http::Uri};
use tokio::net::TcpListener;

#[expect(clippy::print_stdout, reason = "an example")]
#[tokio::main]
async fn main() -> std::io::Result<()> {
    let answer = async |what: Uri, order: String| println!("{what} {order}");
    axum::serve(
        TcpListener::bind("127.0.0.1:8081").await?,
        Router::new().fallback(answer),
    )
    .await
}
