//! Creates the keyspace that a URL of ScyllaDB or Cassandra names.

use anyhow::Context;
use backends::{Config, Cql, ErrorKind};
use bench::{Usage, print_error};
use binkit::keyspace::{create, split};

/// Creates the keyspace of a URL if it is missing.
pub(crate) async fn prepare(flag: &str, url: &str, config: &Config) -> anyhow::Result<()> {
    let (server, keyspace) = split(url);
    let keyspace = keyspace.filter(|keyspace| is_name(keyspace)).ok_or_else(|| {
        Usage(format!(
            "{flag}: name a keyspace of letters, digits and _, like scylla://127.0.0.1/short"
        ))
    })?;

    // A missing keyspace is an error of the configuration. Any other result is final.
    match Cql::connect(config).await {
        Err(error) if error.kind() == ErrorKind::Config => {}
        connected => return Ok(connected.map(drop)?),
    }

    let created = create(&server, keyspace).await;
    let (_, replicas) = created.with_context(|| format!("the keyspace of {flag} does not exist"))?;
    print_error(&format!(
        "created the keyspace {keyspace} with replication factor {replicas}"
    ));
    Ok(())
}

/// Whether CQL accepts this name for a keyspace.
fn is_name(keyspace: &str) -> bool {
    keyspace.len() <= 48 && keyspace.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[test]
fn a_keyspace_has_letters_digits_and_underscores() {
    assert!(is_name("short_2"));
    assert!(!is_name("a-b") && !is_name("b\"c") && !is_name(&"x".repeat(49)));
}
