//! Creates the keyspace that a URL of ScyllaDB or Cassandra names.

use anyhow::Context;
use backends::{Config, Cql, ErrorKind};
use bench::{Usage, print_error};
use binkit::keyspace::{create, split};

/// Creates the keyspace of a URL if it is missing.
pub(crate) async fn prepare(flag: &str, url: &str, config: &Config) -> anyhow::Result<()> {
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

/// Whether CQL accepts this name for a keyspace.
fn is_valid_name(keyspace: &str) -> bool {
    keyspace.len() <= 48 && keyspace.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[test]
fn a_keyspace_has_letters_digits_and_underscores() {
    assert!(is_valid_name("short_2"));
    assert!(!is_valid_name("a-b") && !is_valid_name("b\"c") && !is_valid_name(&"x".repeat(49)));
}
