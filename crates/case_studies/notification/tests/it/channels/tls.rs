//! Encrypted connections to mail servers and gateways.

use std::{assert_matches, env, fs, path::Path, process::Command, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use notification::{
    Channel::{Email, Sms},
    Outcome,
};
use testkit::Scratch;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpSocket},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use super::{
    attempt,
    http::{OK, read_request},
    mail_center,
    sms::sms_center,
    smtp::Sink,
};

/// An offer of `STARTTLS`, and of no login before it.
const OFFER: &str = "250-sink\r\n250 STARTTLS";

/// A self-signed certificate and its key, in PEM.
pub(super) struct Identity(String);

impl Identity {
    pub(super) fn new(host: &str) -> Self {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        Self(made.cert.pem() + &made.signing_key.serialize_pem())
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let certificate = CertificateDer::from_pem_slice(self.0.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(self.0.as_bytes()).unwrap();

        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}

#[tokio::test]
async fn a_mail_without_a_login_is_encrypted_if_the_server_offers_that() {
    for (offer, query, data) in [
        (OFFER, "", "TLS DATA"),
        (OFFER, "?tls=none", "DATA"),
        ("250 sink", "", "DATA"),
    ] {
        let sink = Sink::start(0).await;
        sink.enable_tls();
        sink.refuse("EHLO", offer);
        let (center, ada) = mail_center(&(sink.url() + query)).await;

        assert_eq!(attempt(&center, Email, ada).await, Outcome::Sent);
        assert_eq!(sink.commands().last().unwrap(), data, "{offer}{query}");
    }
}

#[tokio::test]
async fn a_mail_waits_if_the_offered_encryption_fails_and_the_reason_names_the_way_out() {
    let sink = Sink::start(0).await;
    sink.refuse("EHLO", OFFER);
    let (center, ada) = mail_center(&sink.url()).await;

    let outcome = attempt(&center, Email, ada).await;
    assert_matches!(&outcome, Outcome::Later { why, .. } if why.contains("?tls=none"));
    assert!(sink.mails().is_empty());
}

/// The trusted roots and the proxies come from the environment, so this runs itself in another process.
#[tokio::test]
async fn servers_with_a_trusted_certificate_are_reached_directly() {
    const NAME: &str = "channels::tls::servers_with_a_trusted_certificate_are_reached_directly";
    const IDENTITY: &str = "NOTIFICATION_TEST_IDENTITY";

    if let Some(path) = env::var_os(IDENTITY) {
        let trusted = Identity(fs::read_to_string(Path::new(&path)).unwrap());
        logs_in_after_starttls(&trusted).await;

        assert_eq!(post_over_https(&trusted).await, Outcome::Sent);
        let outcome = post_over_https(&Identity::new("127.0.0.1")).await;
        assert_matches!(outcome, Outcome::Later { .. });
        return;
    }

    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("identity.pem");
    fs::write(&path, Identity::new("127.0.0.1").0).unwrap();

    // This keeps the port, but does not listen.
    let proxy = TcpSocket::new_v4().unwrap();
    proxy.bind(([127, 0, 0, 1], 0).into()).unwrap();

    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", NAME])
        .envs([(IDENTITY, &path), ("SSL_CERT_FILE", &path)])
        .env("HTTPS_PROXY", format!("http://{}", proxy.local_addr().unwrap()))
        .env_remove("NO_PROXY")
        .env_remove("no_proxy")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}

async fn logs_in_after_starttls(identity: &Identity) {
    let sink = Sink::start(0).await;
    sink.enable_tls_with(identity.acceptor());
    sink.refuse("EHLO", OFFER);
    let url = sink.url().replace("//", "//shop:made%2Fup@") + "?tls=required";
    let (center, ada) = mail_center(&url).await;

    assert_eq!(attempt(&center, Email, ada).await, Outcome::Sent);
    let login = format!("TLS AUTH PLAIN {}", BASE64_STANDARD.encode("\0shop\0made/up"));
    let expected = [
        "EHLO example.com",
        "STARTTLS",
        "TLS EHLO example.com",
        &login,
        "TLS MAIL FROM:<shop@example.com>",
        "TLS RCPT TO:<ada@example.com>",
        "TLS DATA",
    ];
    assert_eq!(sink.commands(), expected);
}

async fn post_over_https(identity: &Identity) -> Outcome {
    let acceptor = identity.acceptor();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (center, ada) = sms_center(&format!("https://{}", listener.local_addr().unwrap())).await;

    tokio::spawn(async move {
        let mut stream = acceptor.accept(listener.accept().await?.0).await?;
        read_request(&mut stream).await?;
        stream.write_all(OK).await?;
        stream.shutdown().await
    });
    attempt(&center, Sms, ada).await
}
