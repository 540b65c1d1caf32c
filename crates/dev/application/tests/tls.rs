//! The libraries' TLS works whichever provider of rustls the application has, and leaves its choice alone.
//!
//! The provider belongs to the process, so this program has only one test.

#![allow(deprecated, reason = "applications still call these")]

use std::sync::Arc;

use backends::Backend;
use notification::{Category, Email, Links, Recipients, Sms, Templates};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

/// The type of the record with which a client begins TLS.
const HANDSHAKE: u8 = 0x16;

#[tokio::test]
async fn the_libraries_need_no_installed_provider_and_install_none() {
    use_the_libraries().await;

    #[cfg(any(feature = "aws-lc", feature = "ring"))]
    {
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());

        // With ring, rustls has two providers, and the application has to choose.
        #[cfg(feature = "ring")]
        {
            assert!(std::panic::catch_unwind(rustls::ClientConfig::builder).is_err());
            rustls::crypto::ring::default_provider()
                .install_default()
                .unwrap();
        }
        let _ = rustls::ClientConfig::builder();
    }

    // The feature `channels` gives the application's own client TLS too.
    reqwest::Client::builder().build().unwrap();
    use_the_libraries().await;
}

async fn use_the_libraries() {
    assert_eq!(first_byte_of_tls("rediss://ADDRESS").await, HANDSHAKE);
    assert_eq!(
        first_byte_of_tls("postgres://ADDRESS/shop?sslmode=require").await,
        HANDSHAKE
    );

    // These set up TLS at once, and connect only for a message.
    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());
    let templates = Arc::new(Templates::new([]).unwrap());
    let links = Links::new("https://shop.example", [0; 32]);
    Sms::new("https://127.0.0.1:1", None, recipients.clone(), templates.clone()).unwrap();
    Email::new(
        "smtps://127.0.0.1:1",
        "shop@shop.example",
        recipients,
        templates,
        links,
    )
    .unwrap();
}

/// Opens `url` with the address of a listener, and returns what that receives when TLS should begin.
async fn first_byte_of_tls(url: &str) -> u8 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url.replace("ADDRESS", &listener.local_addr().unwrap().to_string());

    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        if url.starts_with("postgres:") {
            // The client first asks whether the server has TLS.
            stream.read_u64().await.unwrap();
            stream.write_u8(b'S').await.unwrap();
        }
        stream.read_u8().await.unwrap()
    };
    let client = async { Backend::open(&url).await?.health().await };

    tokio::select! {
        byte = server => byte,
        result = client => panic!("{url} has ended before its handshake: {result:?}"),
    }
}
