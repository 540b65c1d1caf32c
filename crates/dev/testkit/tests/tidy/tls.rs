//! Checks that a crate which reaches a server can reach it encrypted, without a dependency on `backends` in
//! its user's manifest.

use std::collections::BTreeMap;

use cargo_metadata::{DependencyKind, Package};

use crate::{
    layers::{directory, metadata},
    report,
};

const SERVERS: [&str; 4] = ["redis", "kafka", "scylla", "postgres"];

type Features = BTreeMap<String, Vec<String>>;

/// The lines that a manifest lacks. `built_in` names the features that it always enables in its dependencies.
fn missing_lines(features: &Features, built_in: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for server in SERVERS {
        let is_optional = features.contains_key(server);
        if !is_optional && !built_in.contains(&server) {
            continue;
        }

        let mut needed = vec![format!("backends/{server}-tls")];
        if is_optional {
            needed.insert(0, server.to_owned());
        }

        let enabled = features.get(&format!("{server}-tls"));
        if !enabled.is_some_and(|enabled| needed.iter().all(|feature| enabled.contains(feature))) {
            lines.push(format!("{server}-tls = {needed:?}"));
        }
    }
    lines
}

fn built_in_features(package: &Package) -> Vec<&str> {
    package
        .dependencies
        .iter()
        .filter(|dependency| dependency.kind == DependencyKind::Normal && !dependency.optional)
        .flat_map(|dependency| dependency.features.iter().map(String::as_str))
        .collect()
}

#[test]
fn every_server_has_its_tls_feature() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        // Nobody selects the features of what the binaries share, or of a package for tests.
        let directory = directory(package);
        let is_internal = directory.starts_with("bins/support/") || directory.starts_with("crates/dev/");
        if directory == "crates/backends" || is_internal {
            continue;
        }

        for line in missing_lines(&package.features, &built_in_features(package)) {
            findings.push(format!(
                "{directory}/Cargo.toml:1: a server without its TLS feature: add `{line}`"
            ));
        }
    }

    report(&findings);
}

#[test]
fn missing_tls_features_are_found() {
    let mut features = Features::from([("kafka".to_owned(), Vec::new())]);
    let kafka = r#"kafka-tls = ["kafka", "backends/kafka-tls"]"#;
    let redis = r#"redis-tls = ["backends/redis-tls"]"#;
    assert_eq!(missing_lines(&features, &["disk", "redis"]), [redis, kafka]);

    let mut enabled = vec!["kafka".to_owned()];
    features.insert("kafka-tls".to_owned(), enabled.clone());
    assert_eq!(missing_lines(&features, &[]), [kafka]);

    enabled.push("backends/kafka-tls".to_owned());
    features.insert("kafka-tls".to_owned(), enabled);
    assert!(missing_lines(&features, &[]).is_empty());
}
