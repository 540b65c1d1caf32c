//! Keyspaces in ScyllaDB and Cassandra: those named in a URL, and temporary ones.

use std::time::Duration;

use anyhow::Context;
use backends::{__private::cql, Config, Cql, ErrorKind};
use bench::{Usage, print_error};

use crate::{Keyspace, Target, TargetBuilder, servers};

/// The timeout for schema changes, which are slow on a busy server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Splits a URL into the URL without its keyspace, and the keyspace, if it has one.
// For example, `scylla://h/shop?timeout=2s` gives `scylla://h?timeout=2s` and `shop`.
fn split(url: &str) -> (String, Option<&str>) {
    let (address, options) = split_options(url);
    let hosts_start = address.find("://").map_or(0, |index| index + "://".len());
    let (scheme, hosts_and_path) = address.split_at(hosts_start);
    let (hosts, path) = hosts_and_path.split_once('/').unwrap_or((hosts_and_path, ""));

    let keyspace = (!path.is_empty()).then_some(path);
    (format!("{scheme}{hosts}{options}"), keyspace)
}

/// Splits a URL before its `?`.
fn split_options(url: &str) -> (&str, &str) {
    url.split_at(url.find('?').unwrap_or(url.len()))
}

/// Creates the keyspace of a URL if it is missing. `flag` is the flag that has the URL.
///
/// # Errors
///
/// Returns a [`Usage`] for a URL without a valid keyspace, and the errors of the server.
pub async fn prepare(flag: &str, url: &str, config: &Config) -> anyhow::Result<()> {
    let (server, keyspace) = split(url);
    let Some(keyspace) = keyspace.filter(|keyspace| is_valid_name(keyspace)) else {
        let text = format!("{flag}: name a keyspace of letters, digits and _, like scylla://127.0.0.1/short");
        return Err(Usage(text).into());
    };

    match Cql::connect(config).await {
        Ok(_) => return Ok(()),
        // A missing keyspace is reported as an error of the configuration.
        Err(error) if error.kind() == ErrorKind::Config => {}
        Err(error) => return Err(error.into()),
    }

    let created = create(&server, keyspace).await;
    let (_, replicas) = created.with_context(|| format!("the keyspace of {flag} does not exist"))?;
    print_error(&format!(
        "created the keyspace {keyspace} with replication factor {replicas}"
    ));
    Ok(())
}

/// Creates the keyspace that `flags` call for, and returns the URL with it.
pub(crate) fn select(flags: &TargetBuilder, target: &mut Target) -> anyhow::Result<String> {
    let flag = flags.url_flag;
    let url = &match (flags.location.url(), flags.keyspace) {
        (None, Keyspace::Permanent(name)) => format!("{}/{name}", flags.url()),
        _ => flags.url().to_owned(),
    };
    let config = servers::config(flag, url)?;

    let mistake = match (flags.keyspace, split(url)) {
        (Keyspace::Permanent(_), _) => {
            target.block_on(prepare(flag, url, &config))?;
            return Ok(url.to_owned());
        }
        (Keyspace::Existing | Keyspace::ExistingOrTemporary, (_, Some(_))) => return Ok(url.to_owned()),
        (Keyspace::Existing, _) => "the url names no keyspace, like scylla://127.0.0.1:9042/shop",
        (Keyspace::Temporary, (_, Some(_))) => {
            "each run creates its own keyspace; remove the keyspace from the URL"
        }
        (_, (server, None)) => return create_temporary(target, &server),
    };
    Err(Usage(format!("{flag}: {mistake}")).into())
}

/// Creates a keyspace that is dropped after the run, and returns its URL.
fn create_temporary(target: &mut Target, server: &str) -> anyhow::Result<String> {
    let name = target.name().replace([':', '-'], "_");
    let (cql, _) = target.block_on(create(server, &name))?;
    let (address, options) = split_options(server);
    let url = format!("{address}/{name}{options}");

    target.temporary_keyspace = Some(name.clone());
    target.defer(async move {
        let statement = format!("DROP KEYSPACE {name}");
        let dropped = cql::query_unpaged(&*cql.session()?, statement.into()).await;
        dropped.with_context(|| format!("the keyspace {name} was not dropped"))
    });
    Ok(url)
}

/// Whether CQL accepts this name for a keyspace.
fn is_valid_name(keyspace: &str) -> bool {
    keyspace.len() <= 48 && keyspace.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Creates a keyspace if it is missing, on the server of a URL without one. Returns the connection, and the
/// number of replicas in each datacentre for a new keyspace.
///
/// # Errors
///
/// The errors of the server.
async fn create(server: &str, keyspace: &str) -> anyhow::Result<(Cql, usize)> {
    let cql = Cql::connect(&Config::parse(server)?.request_timeout(REQUEST_TIMEOUT)).await?;
    let created = cql.create_keyspace(keyspace).await;
    let replicas = created.with_context(|| format!("cannot create the keyspace {keyspace}"))?;
    Ok((cql, replicas))
}

#[test]
fn split_separates_the_keyspace_from_the_url() {
    for (url, server, keyspace) in [
        ("scylla://h:1,i", "scylla://h:1,i", None),
        ("scylla://h/?timeout=1s", "scylla://h?timeout=1s", None),
        (
            "scylla://ann:pw@h,i/shop?timeout=2s",
            "scylla://ann:pw@h,i?timeout=2s",
            Some("shop"),
        ),
        ("h/shop", "h", Some("shop")),
    ] {
        assert_eq!(split(url), (server.to_owned(), keyspace), "{url}");
    }
}

#[test]
fn a_keyspace_has_letters_digits_and_underscores() {
    assert!(is_valid_name("short_2"));
    assert!(!is_valid_name("a-b") && !is_valid_name("b\"c") && !is_valid_name(&"x".repeat(49)));
}
