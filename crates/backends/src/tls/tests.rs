//! Handshakes with the certificates that servers have in practice.

use std::{fs, path::Path, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey, date_time_ymd};
use testkit::Scratch;
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig, SupportedProtocolVersion,
        pki_types::{PrivateKeyDer, ServerName},
        sign::{CertifiedKey, SingleCertAndKey},
        version::{TLS12, TLS13},
    },
};
use x509_cert::der::{Any, Decode, Encode, asn1::BitString};

use crate::Config;

/// The parameters of a certificate with these names.
fn params(common_name: &str, alternative_names: &[&str]) -> CertificateParams {
    let names: Vec<String> = alternative_names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// The parameters of a certificate that may sign others.
fn authority(common_name: &str) -> CertificateParams {
    let mut params = params(common_name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2020, 1, 1);
    params
}

/// The certificate without its version and extensions, as `openssl x509 -req` makes it.
fn version_1(der: &[u8], issuer: &KeyPair) -> Vec<u8> {
    let parts = Vec::<Any>::from_der(der).unwrap();
    let fields: Vec<Any> = parts[0].decode_as().unwrap();

    // Skips the version, and keeps the six fields from the serial number to the public key.
    let signed = Any::encode_from(&fields[1..7].to_vec()).unwrap();
    let signature = BitString::from_bytes(&issuer.sign(&signed.to_der().unwrap()).unwrap()).unwrap();
    let parts = vec![signed, parts[1].clone(), Any::encode_from(&signature).unwrap()];
    parts.to_der().unwrap()
}

/// Whether a client of `db.example` with this URL accepts a server that shows `certificate` and signs
/// with `key`.
async fn accepts(
    url: &str,
    certificate: &[u8],
    key: &KeyPair,
    version: &'static SupportedProtocolVersion,
) -> bool {
    let provider = Arc::new(super::provider());
    let key = provider
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .unwrap();
    let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.to_vec().into()], key));
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap();

    let server = TlsAcceptor::from(Arc::new(
        server
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(identity)),
    ));

    let client = super::connector(&Config::parse_with_env(url, |_| None).unwrap())
        .unwrap()
        .unwrap();

    // Both sides shake hands through a pipe in memory. Only the client's result counts.
    let (near, far) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from("db.example").unwrap();
    tokio::join!(client.connect(name, near), server.accept(far))
        .0
        .is_ok()
}

#[tokio::test]
async fn each_mode_accepts_the_certificates_that_libpq_does() {
    // `key` belongs to the server, and `root_key` to the trusted authority. The impostor has the name of that
    // authority, but signs with `other_key`.
    let [key, root_key, other_key] = [(); 3].map(|()| KeyPair::generate().unwrap());
    let root = Issuer::new(authority("root"), &root_key);
    let impostor = Issuer::new(authority("root"), &other_key);
    let signed = |params: CertificateParams, issuer| params.signed_by(&key, issuer).unwrap().der().to_vec();

    // Self-signed certificates that are themselves in the file of trusted ones.
    let pinned = [
        authority("db.example"),
        authority("other"),
        expired(authority("db.example")),
    ];

    let pinned = pinned.map(|params| params.self_signed(&key).unwrap());
    let root_pem = authority("root").self_signed(&root_key).unwrap().pem();
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("root.crt");

    fs::write(
        &file,
        root_pem + &pinned.each_ref().map(rcgen::Certificate::pem).concat(),
    )
    .unwrap();

    let named = signed(params("db.example", &[]), &root);
    let old = version_1(&named, &root_key);
    let old_and_expired = version_1(&signed(expired(params("db.example", &[])), &root), &root_key);

    // OpenSSL accepts a serial number of more than 20 bytes, and a date before 1970.
    let mut unusual = params("db.example", &[]);
    unusual.serial_number = Some(vec![0xff; 32].into());
    unusual.not_before = date_time_ymd(1969, 12, 31);
    let old_and_unusual = version_1(&signed(unusual, &root), &root_key);

    // Each case has a label, the certificate, whether that is trusted and unexpired, and whether it names the
    // host `db.example`.
    for (what, certificate, is_trusted, has_name) in [
        (
            "alternative name",
            signed(params("x", &["db.example"]), &root),
            true,
            true,
        ),
        (
            "other alternative name",
            signed(params("db.example", &["other.example"]), &root),
            true,
            false,
        ),
        ("common name", named.clone(), true, true),
        ("wildcard", signed(params("*.example", &[]), &root), true, true),
        (
            "other common name",
            signed(params("*.db.example", &[]), &root),
            true,
            false,
        ),
        (
            "expired",
            signed(expired(params("x", &["db.example"])), &root),
            false,
            true,
        ),
        (
            "other issuer",
            signed(params("x", &["db.example"]), &impostor),
            false,
            true,
        ),
        ("version 1", old.clone(), true, true),
        (
            "version 1, other issuer",
            version_1(&named, &other_key),
            false,
            true,
        ),
        ("version 1, unusual fields", old_and_unusual, true, true),
        ("version 1, expired", old_and_expired, false, true),
        ("self-signed", pinned[0].der().to_vec(), true, true),
        ("self-signed, other name", pinned[1].der().to_vec(), true, false),
        ("self-signed, expired", pinned[2].der().to_vec(), false, true),
        (
            "self-signed, unknown",
            authority("db.example").self_signed(&key).unwrap().der().to_vec(),
            false,
            true,
        ),
    ] {
        assert!(
            // Without a file of trusted certificates, `prefer` verifies nothing.
            accepts("postgres://db.example?sslmode=prefer", &certificate, &key, &TLS13).await,
            "{what}"
        );

        let is_proven = is_trusted && has_name;
        for (url, expected) in [
            ("postgres://db.example?sslmode=verify-ca&sslrootcert", is_trusted),
            ("postgres://db.example?sslmode=verify-full&sslrootcert", is_proven),
            // With a file of trusted certificates, `require` verifies as `verify-full` does.
            ("postgres://db.example?sslmode=require&sslrootcert", is_proven),
            ("rediss://db.example?ca", is_proven),
        ] {
            let url = format!("{url}={}", file.display());
            assert_eq!(
                accepts(&url, &certificate, &key, &TLS13).await,
                expected,
                "{what}, {url}"
            );
        }
    }

    // A copy of a certificate is of no use without its key.
    let url = format!(
        "postgres://db.example?sslmode=verify-full&sslrootcert={}",
        file.display()
    );
    for version in [&TLS12, &TLS13] {
        for certificate in [&old[..], pinned[0].der()] {
            assert!(accepts(&url, certificate, &key, version).await);
            assert!(!accepts(&url, certificate, &other_key, version).await);
        }
    }
}

#[test]
fn a_client_certificate_of_any_version_is_taken_with_its_own_key_only() {
    let [key, other_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let scratch = Scratch::new().unwrap();
    let [cert_file, key_file] = ["client.pem", "client.key"].map(|name| scratch.path().join(name));
    let url = format!(
        "postgres://db.example?sslcert={}&sslkey={}",
        cert_file.display(),
        key_file.display()
    );
    let error_with = |key: String| {
        fs::write(&key_file, key).unwrap();
        let connector = super::connector(&Config::parse_with_env(&url, |_| None).unwrap());
        connector.err().map(|error| error.to_string())
    };

    let current = params("app", &[]).self_signed(&key).unwrap().der().to_vec();
    for certificate in [version_1(&current, &key), current] {
        let text = BASE64_STANDARD.encode(certificate);
        fs::write(
            &cert_file,
            format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"),
        )
        .unwrap();

        assert_eq!(error_with(key.serialize_pem()), None);
        assert!(
            error_with(other_key.serialize_pem())
                .unwrap()
                .contains("KeyMismatch")
        );
    }

    let encrypted = key.serialize_pem().replace("PRIVATE", "ENCRYPTED PRIVATE");
    assert!(error_with(encrypted).unwrap().contains("passphrase"));
}

#[test]
fn a_key_in_place_of_a_file_name_is_never_shown() {
    let (certificate, key, _) = new_identity();
    let secret = key.lines().nth(1).unwrap();
    let scratch = Scratch::new().unwrap();
    let cert_file = scratch.path().join("client.pem");
    fs::write(&cert_file, &certificate).unwrap();

    // Returns all that a program could log, if `variable` has `value`.
    let shown = |variable: &str, value: &str| {
        let env = |name: &str| match name {
            _ if name == variable => Some(value.to_owned()),
            "PGSSLCERT" | "PGSSLKEY" => Some(cert_file.display().to_string()),
            _ => None,
        };
        let config = Config::parse_with_env("postgres://db.example", env).unwrap();
        let error = super::connector(&config).err().unwrap();
        [format!("{config:?}"), error.to_string(), format!("{error:?}")]
    };

    for variable in ["PGSSLKEY", "PGSSLCERT", "PGSSLROOTCERT"] {
        for text in shown(variable, &format!("\n{certificate}{key}")) {
            assert!(!text.contains(secret) && text.contains("PEM text"), "{text}");
        }
    }

    // A missing certificate that a variable names is skipped, but its key is needed.
    for text in shown("PGSSLKEY", "missing/file.pem") {
        assert!(text.contains("missing/file.pem"), "{text}");
    }
    for options in [
        "sslrootcert=missing.pem",
        "sslcert=missing.pem&sslkey=missing.pem",
    ] {
        let config = Config::parse_with_env(&format!("postgres://db.example?{options}"), |_| None).unwrap();
        let error = super::connector(&config).err().unwrap().to_string();
        assert!(error.contains("missing.pem"), "{error}");
    }
}

/// Returns a new client certificate and its key in PEM, and the certificate in DER.
fn new_identity() -> (String, String, Vec<u8>) {
    let key = KeyPair::generate().unwrap();
    let certificate = params("app", &[]).self_signed(&key).unwrap();
    (certificate.pem(), key.serialize_pem(), certificate.der().to_vec())
}

/// Creates a client, and returns a function that tells which certificate it shows in its next handshake.
fn client_with(cert: &Path, key: &Path) -> impl Fn() -> Vec<u8> + use<> {
    let url = format!(
        "postgres://db.example?sslcert={}&sslkey={}",
        cert.display(),
        key.display()
    );
    let connector = super::connector(&Config::parse_with_env(&url, |_| None).unwrap())
        .unwrap()
        .unwrap();
    let resolver = Arc::clone(&connector.config().client_auth_cert_resolver);
    move || resolver.resolve(&[], &[]).unwrap().cert[0].to_vec()
}

#[test]
fn the_last_good_client_certificate_is_used_until_a_renewal_is_complete() {
    let scratch = Scratch::new().unwrap();
    let [cert_file, key_file] = ["client.pem", "client.key"].map(|name| scratch.path().join(name));
    let (cert, key, mut last_good) = new_identity();
    fs::write(&cert_file, cert).unwrap();
    fs::write(&key_file, key).unwrap();
    let shown = client_with(&cert_file, &key_file);

    for (cert, key, renewed) in [new_identity(), new_identity()] {
        fs::write(&cert_file, &cert).unwrap();
        assert!(shown() == last_good, "a new certificate beside the old key");

        fs::remove_file(&cert_file).unwrap();
        fs::write(&key_file, key).unwrap();
        assert!(shown() == last_good, "a missing certificate");

        let chain = cert.repeat(2);
        for length in [0, cert.len() / 2, cert.len() * 3 / 2] {
            fs::write(&cert_file, &chain[..length]).unwrap();
            assert!(shown() == last_good, "a chain that ends after {length} bytes");
        }

        fs::write(&cert_file, chain).unwrap();
        assert!(shown() == renewed, "a complete renewal");
        last_good = renewed;
    }
}

#[cfg(unix)]
#[test]
fn a_client_key_from_a_pipe_is_read_only_once() {
    use std::{process::Command, sync::mpsc, thread, time::Duration};

    let scratch = Scratch::new().unwrap();
    let [cert_file, pipe] = ["client.pem", "client.key"].map(|name| scratch.path().join(name));
    let (cert, key, expected) = new_identity();
    fs::write(&cert_file, cert).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

    let writing_end = pipe.clone();
    thread::spawn(move || fs::write(writing_end, key));
    let shown = client_with(&cert_file, &pipe);

    // A second read would block its thread.
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || sender.send(shown()));
    assert!(receiver.recv_timeout(Duration::from_secs(20)).unwrap() == expected);
}
