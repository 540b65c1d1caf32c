//! Encrypted connections to mail servers and gateways.

use std::{assert_matches, env, fs, path::Path, process::Command, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use notification::{
    Channel::{Email, Sms},
    Outcome,
};
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use testkit::Scratch;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpSocket},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ALL_VERSIONS, ServerConfig, SupportedProtocolVersion,
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        sign::{CertifiedKey, SingleCertAndKey},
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
async fn a_certificate_of_version_1_encrypts_a_mail_unless_the_url_asks_for_a_valid_one() {
    for version in ALL_VERSIONS {
        for (query, last_command) in [
            ("", "TLS DATA"),
            ("?tls=required", "STARTTLS"),
            ("?tls=opportunistic", "STARTTLS"),
        ] {
            let sink = Sink::start(0).await;
            sink.enable_tls_with(acceptor_of_version_1(version));
            sink.refuse("EHLO", OFFER);
            let (center, ada) = mail_center(&(sink.url() + query)).await;

            let outcome = attempt(&center, Email, ada).await;
            assert_eq!(outcome == Outcome::Sent, query.is_empty(), "{query}: {outcome:?}");
            assert_eq!(sink.commands().last().unwrap(), last_command, "{query}");
        }
    }
}

/// Shows a self-signed certificate without a version and extensions, as `exim-gencert` of Debian 12 makes it.
fn acceptor_of_version_1(version: &'static SupportedProtocolVersion) -> TlsAcceptor {
    const SERIAL_NUMBER: &[u8] = b"\x02\x01\x01";
    const ECDSA_WITH_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
    const NAME: &[u8] = b"\x30\x0f\x31\x0d\x30\x0b\x06\x03\x55\x04\x03\x0c\x04mail";
    const VALIDITY: &[u8] = b"\x30\x1e\x17\x0d200101000000Z\x17\x0d490101000000Z";

    // A sequence of DER, for a length from 128 to 65,535 bytes.
    let sequence = |parts: &[&[u8]]| {
        let content = parts.concat();
        match u16::try_from(content.len()).unwrap().to_be_bytes() {
            [0, low] => [&[0x30, 0x81, low], &*content].concat(),
            [high, low] => [&[0x30, 0x82, high, low], &*content].concat(),
        }
    };

    let key = KeyPair::generate().unwrap();
    let key_info = key.subject_public_key_info();
    let signed = sequence(&[SERIAL_NUMBER, ECDSA_WITH_SHA256, NAME, VALIDITY, NAME, &key_info]);
    let signature = key.sign(&signed).unwrap();
    let bit_string = [0x03, signature.len() as u8 + 1, 0];
    let certificate = sequence(&[&signed, ECDSA_WITH_SHA256, &bit_string, &signature]);

    let provider = Arc::new(aws_lc_rs::default_provider());
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let key = provider.key_provider.load_private_key(key).unwrap();
    let identity = CertifiedKey::new(vec![certificate.into()], key);
    let refusal = identity.keys_match().unwrap_err().to_string();
    assert!(refusal.contains("UnsupportedCertVersion"), "{refusal}");

    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    TlsAcceptor::from(Arc::new(config))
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
