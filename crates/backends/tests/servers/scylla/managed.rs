//! A node as a managed service runs it: it wants TLS, a client certificate and a password, and reports an
//! address at which the client cannot reach it. All checks share one node, whose start is expensive.

use std::{fs, future::pending, time::Duration};

use backends::{Config, Cql, Error, ErrorKind, Retry};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use testkit::{CassandraServer, Failed, FaultProxy, Scratch, fast_forward};
use tokio::time::timeout;

const LONG: Duration = Duration::from_mins(1);
/// The address that the node reports. Nothing listens there.
const REPORTED: &str = "127.0.0.9";
const LOGIN: &str = "cassandra:cassandra";

pub(crate) async fn tls_logins_and_tunnels_work_on_a_managed_server(jars: &str) -> Result<(), Failed> {
    let node = Node::start(jars)?;
    timeout(LONG, node.wait_for_user())
        .await
        .map_err(|_| "the login is still refused")?;

    a_certificate_is_accepted_for_what_the_url_names(&node).await?;
    other_certificates_are_refused(&node).await?;
    the_node_checks_the_client(&node).await?;
    addresses_are_translated(&node).await?;
    a_silent_connection_is_replaced(&node).await?;
    unusable_files_are_named(&node)
}

async fn a_certificate_is_accepted_for_what_the_url_names(node: &Node) -> Result<(), Failed> {
    for (host, option) in [
        ("localhost", ""),
        ("127.0.0.1", "server_name=node1.cql.example"),
        ("127.0.0.1", &format!("server_name={REPORTED}")),
    ] {
        connect(&node.url(host, option)).await?.health().await?;
    }
    Ok(())
}

async fn other_certificates_are_refused(node: &Node) -> Result<(), Failed> {
    let url = node.url("localhost", "");

    for (url, cause) in [
        (node.url("127.0.0.1", ""), r#"not for ["127.0.0.1"]"#),
        (
            node.url("localhost", "server_name=cql.example"),
            r#"not for ["cql.example"]"#,
        ),
        (url.replace("trusted-ca.pem", "other-ca.pem"), "is not trusted"),
    ] {
        check_refusal(&url, cause).await;
    }

    // No system trusts the authority of this test. A system without authorities says so.
    let ca = format!("ca={}/trusted-ca.pem", node.files.path().display());
    check_refusal(&url.replace(&ca, ""), "trusted").await;
    Ok(())
}

async fn the_node_checks_the_client(node: &Node) -> Result<(), Failed> {
    let url = node.url("localhost", "");

    let wrong_password = url.replace(LOGIN, "ann:s3cret");
    let error = check_refusal(&wrong_password, "the login was refused").await;
    let shown = format!("{error:?}");
    assert!(!shown.contains("s3cret") && !shown.contains(" ann "), "{shown}");
    check_refusal(&url.replace(&format!("{LOGIN}@"), ""), "wants a login").await;

    let later = Cql::connect_later(&config(&wrong_password)?)?;
    let error = later.health().await.unwrap_err();
    assert!(error.to_string().contains("the login was refused"), "{error}");

    // The alert of the node may be lost when it closes the connection, so the kind of these errors varies.
    let port = node.server.addr().port();
    let (without_certificate, _) = url.split_once("&cert=").unwrap();
    for (url, cause) in [
        (&*url.replace("client.", "stranger."), "client certificate"),
        (without_certificate, "client certificate"),
        (&format!("scylla://{LOGIN}@localhost:{port}"), "scylla+ssl://"),
    ] {
        let error = connect(url).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{url}: {error}");
    }
    Ok(())
}

async fn a_silent_connection_is_replaced(node: &Node) -> Result<(), Failed> {
    let tunnel = FaultProxy::start(node.server.addr())?;
    let rule = format!("translate={REPORTED}={}", tunnel.addr());
    let cql = Cql::connect(&Config::parse(&node.url("127.0.0.1", &rule))?).await?;
    cql.health().await?;

    // No request is made during these nine seconds.
    tunnel.abandon();
    let _ = fast_forward(timeout(Duration::from_secs(9), pending::<()>())).await;

    // Calls may be refused until there is a new connection.
    let recovery = async {
        while cql.health().await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(15), recovery)
        .await
        .map_err(|_| "the silent connection is still used")?;
    Ok(())
}

async fn addresses_are_translated(node: &Node) -> Result<(), Failed> {
    // The host of the URL serves the list of nodes, and the tunnel serves the statements.
    let tunnel = FaultProxy::start(node.server.addr())?;
    let rule = format!("translate={REPORTED}={}", tunnel.addr());
    let cql = connect(&node.url("127.0.0.1", &rule)).await?;

    let before = tunnel.traffic();
    cql.health().await?;
    assert_ne!(tunnel.traffic(), before);

    // A rule for another node leaves the reported address, and no process listens on port 1.
    let port = node.server.addr().port();
    for (rule, address) in [
        (
            "translate=127.0.0.8=127.0.0.1:1".to_owned(),
            format!("{REPORTED}:{port}"),
        ),
        (
            format!("translate={REPORTED}=127.0.0.1:1"),
            "127.0.0.1:1".to_owned(),
        ),
    ] {
        let error = connect(&node.url("localhost", &rule)).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe)
        );
        assert!(error.to_string().contains(&address), "{error}");
    }
    Ok(())
}

fn unusable_files_are_named(node: &Node) -> Result<(), Failed> {
    for (file, replacement) in [
        ("trusted-ca.pem", "missing.pem"),
        ("trusted-ca.pem", "client.key"),
        ("client.pem", "missing.pem"),
        ("client.key", "stranger.key"),
        ("client.key", "other-ca.pem"),
    ] {
        let url = node.url("localhost", "").replace(file, replacement);
        let error = Cql::connect_later(&config(&url)?).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(replacement), "{error}");
    }
    Ok(())
}

/// Checks that connecting fails for good, and that the error names the host and the cause.
async fn check_refusal(url: &str, cause: &str) -> Error {
    let error = connect(url).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{url}: {error:?}");
    assert!(error.to_string().contains(cause), "{url}: {error}");
    error
}

fn config(url: &str) -> backends::Result<Config> {
    Ok(Config::parse(url)?
        .request_timeout(LONG)
        .connect_timeout(LONG / 4))
}

async fn connect(url: &str) -> backends::Result<Cql> {
    Cql::connect(&config(url)?).await
}

struct Node {
    server: CassandraServer,
    files: Scratch,
}

impl Node {
    fn start(jars: &str) -> Result<Self, Failed> {
        let files = Scratch::new()?;
        let trusted = authority(&files, "trusted-ca")?;
        let other = authority(&files, "other-ca")?;
        issue(
            &files,
            &trusted,
            "node",
            &["localhost", "*.cql.example", REPORTED],
        )?;
        issue(&files, &trusted, "client", &[])?;
        issue(&files, &other, "stranger", &[])?;

        let folder = files.path().display();
        let settings = format!(
            "broadcast_rpc_address: {REPORTED}\n\
             authenticator: PasswordAuthenticator\n\
             client_encryption_options: {{enabled: true, optional: false, require_client_auth: true,\n \
             ssl_context_factory: {{class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}},\n \
             keystore: {folder}/node.store, truststore: {folder}/trusted-ca.pem}}\n"
        );

        let server = CassandraServer::start(jars, &settings)?;
        Ok(Self { server, files })
    }

    /// The node creates its first user in the background.
    async fn wait_for_user(&self) {
        let url = self.url("localhost", "");
        let is_refused = |error: Error| error.to_string().contains("the login was refused");
        while connect(&url).await.is_err_and(is_refused) {}
    }

    /// A URL with all that the node wants, and with a further `option`.
    fn url(&self, host: &str, option: &str) -> String {
        let port = self.server.addr().port();
        let folder = self.files.path().display();
        format!(
            "scylla+ssl://{LOGIN}@{host}:{port}?{option}&ca={folder}/trusted-ca.pem\
             &cert={folder}/client.pem&key={folder}/client.key"
        )
    }
}

type Authority = CertifiedIssuer<'static, KeyPair>;

/// Writes `NAME.pem`.
fn authority(files: &Scratch, name: &str) -> Result<Authority, Failed> {
    let mut parameters = CertificateParams::new(Vec::new())?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.distinguished_name.push(DnType::CommonName, name);

    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
    fs::write(files.path().join(format!("{name}.pem")), authority.pem())?;
    Ok(authority)
}

/// Writes the certificate `NAME.pem`, its key `NAME.key`, and both as `NAME.store`.
fn issue(files: &Scratch, authority: &Authority, name: &str, subjects: &[&str]) -> Result<(), Failed> {
    let subjects: Vec<String> = subjects.iter().map(ToString::to_string).collect();
    let mut parameters = CertificateParams::new(subjects)?;
    parameters.distinguished_name.push(DnType::CommonName, name);

    let key = KeyPair::generate()?;
    let certificate = parameters.signed_by(&key, authority)?.pem();
    let key = key.serialize_pem();

    let path = files.path().join(name);
    fs::write(path.with_extension("pem"), &certificate)?;
    fs::write(path.with_extension("key"), &key)?;
    Ok(fs::write(path.with_extension("store"), key + &certificate)?)
}
