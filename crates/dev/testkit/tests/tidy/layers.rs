//! Checks that dependencies point downwards, and that drivers are off by default.

use std::{env, process::Command};

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package, TargetKind};

use crate::{
    lists::{LAYERS, entries},
    report,
    source::root,
};

const DRIVERS: [&str; 4] = ["redis", "rdkafka", "scylla", "tokio-postgres"];

/// The layer of a crate; dependencies point from higher to lower layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Base,
    Filters,
    Pattern,
    /// The reader of files, which the services share with the binaries.
    Table,
    /// What the services share.
    Service,
    /// One of the four services. They share a layer, so none may import another.
    CaseStudy,
    /// The crate that re-exports them.
    Facade,
    Binary,
}

fn layer(directory: &str) -> Layer {
    match directory {
        "crates/clock" | "crates/backends" => Layer::Base,
        "crates/filters" => Layer::Filters,
        "crates/table" => Layer::Table,
        "crates/case_studies/service" => Layer::Service,
        "crates/case_studies" => Layer::Facade,
        _ if directory.starts_with("crates/case_studies/") => Layer::CaseStudy,
        _ if is_program(directory) => Layer::Binary,
        _ => Layer::Pattern,
    }
}

/// Whether a directory holds a program, and not a library.
fn is_program(directory: &str) -> bool {
    directory.starts_with("bins/")
        || directory.starts_with("examples/")
        || directory == "crates/dev/partition-client"
}

/// The metadata without resolved dependencies, so that nothing has to be downloaded.
pub(crate) fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata reads the manifests")
}

/// The directory of a package, such as `crates/clock`.
pub(crate) fn directory(package: &Package) -> String {
    let directory = package
        .manifest_path
        .parent()
        .expect("a manifest has a directory");
    let root = root().canonicalize().expect("the workspace exists");
    let directory = directory.canonicalize().expect("the package exists");

    let relative = directory.strip_prefix(root).expect("members are below the root");
    relative.display().to_string()
}

/// A finding if a dependency is not allowed. `from` and `to` are the name and the directory of a package.
fn wrong_arrow(from: (&str, &str), to: (&str, &str), kind: DependencyKind) -> Option<String> {
    let (name, directory) = from;
    let (to_name, to_directory) = to;
    let advice = "arrows go from binaries to case studies to `service` to `table` to patterns to filters to backends and clock";
    let is_binary = directory.starts_with("bins/");

    let allowed = match to_name {
        // It names every library, to enable their features in the builds of tests.
        _ if name == "workspace-hack" => kind == DependencyKind::Development,
        // Its tests open the data of every library.
        _ if name == "stored_data" => kind == DependencyKind::Development,
        "testkit" | "stored_data" => kind == DependencyKind::Development,
        "bench" | "binkit" | "cachekit" | "servicekit" | "tracekit" => is_binary,
        "launcher" => is_binary || name == "testkit",
        // `patterns` includes every binary.
        _ if name == "patterns" => true,
        _ if name == "testkit" => false,
        // A pattern's binary reads a log without any part of a service.
        _ if name == "tracekit" => layer(to_directory) <= Layer::Table,
        _ => layer(to_directory) < layer(directory),
    };

    let excepted = entries(LAYERS).contains(&format!("{name} -> {to_name}").as_str());
    (!allowed && !excepted).then(|| format!("{directory}/Cargo.toml:1: depends on {to_name}: {advice}"))
}

#[test]
fn arrows_go_downwards() {
    let metadata = metadata();
    let members: Vec<_> = metadata
        .packages
        .iter()
        .map(|package| (package.name.as_str(), directory(package)))
        .collect();

    let mut findings = Vec::new();
    for package in &metadata.packages {
        let own = directory(package);
        for dependency in &package.dependencies {
            if let Some((name, to)) = members.iter().find(|(name, _)| *name == dependency.name) {
                findings.extend(wrong_arrow((&package.name, &own), (name, to), dependency.kind));
            }
        }
    }

    report(&findings);
}

#[test]
fn wrong_arrows_are_found() {
    let check = |from, to, kind| wrong_arrow(from, to, kind).is_some();
    let normal = DependencyKind::Normal;
    let clock = ("clock", "crates/clock");
    let cache = ("cache", "crates/cache");
    let bench = ("bench", "crates/bench");
    let testkit = ("testkit", "crates/dev/testkit");
    let binary = ("cache-bin", "bins/cache");
    let binkit = ("binkit", "bins/support/binkit");

    assert!(!check(cache, clock, normal) && !check(binary, cache, normal) && !check(binary, bench, normal));
    assert!(!check(binary, binkit, normal) && !check(binkit, bench, normal) && check(cache, binkit, normal));
    assert!(check(binary, ("pubsub-bin", "bins/pubsub"), normal));
    assert!(
        !check(("patterns", "bins/patterns"), binary, normal)
            && check(binary, ("patterns", "bins/patterns"), normal)
    );
    assert!(check(clock, cache, normal) && check(cache, ("saga", "crates/saga"), normal));
    assert!(check(cache, bench, DependencyKind::Development) && check(cache, binary, normal));
    assert!(!check(cache, testkit, DependencyKind::Development) && check(cache, testkit, normal));
    assert!(check(testkit, clock, normal));

    let stored_data = ("stored_data", "crates/dev/stored_data");
    assert!(!check(stored_data, cache, DependencyKind::Development) && check(stored_data, cache, normal));
    assert!(!check(binary, stored_data, DependencyKind::Development) && check(binary, stored_data, normal));

    let launcher = ("launcher", "crates/launcher");
    assert!(
        !check(testkit, launcher, normal)
            && !check(binary, launcher, normal)
            && check(cache, launcher, normal)
    );
}

#[test]
fn services_import_what_they_share_but_not_each_other() {
    let is_allowed = |from, to| wrong_arrow(from, to, DependencyKind::Normal).is_none();
    let facade = ("case_studies", "crates/case_studies");
    let exchange = ("exchange", "crates/case_studies/exchange");
    let leaderboard = ("leaderboard", "crates/case_studies/leaderboard");
    let service = ("service", "crates/case_studies/service");
    let table = ("table", "crates/table");
    let tracekit = ("tracekit", "bins/support/tracekit");
    let servicekit = ("servicekit", "bins/support/servicekit");
    let cache = ("cache", "crates/cache");

    for (from, to) in [
        (facade, exchange),
        (exchange, service),
        (service, cache),
        (service, table),
        (tracekit, table),
        (servicekit, service),
    ] {
        assert!(
            is_allowed(from, to) && !is_allowed(to, from),
            "{from:?} -> {to:?}"
        );
    }
    assert!(!is_allowed(exchange, leaderboard));
    assert!(!is_allowed(tracekit, service));
}

#[test]
fn library_features_are_off_by_default_and_drivers_optional() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let directory = directory(package);
        let is_binary = is_program(&directory);
        if !is_binary
            && package
                .features
                .get("default")
                .is_some_and(|features| features.iter().any(|feature| feature != "tracing"))
        {
            findings.push(format!(
                "{directory}/Cargo.toml:1: default features: a library has none but `tracing`"
            ));
        }

        for dependency in &package.dependencies {
            let is_normal = dependency.kind == DependencyKind::Normal;
            if is_normal && DRIVERS.contains(&dependency.name.as_str()) && !dependency.optional {
                let name = &dependency.name;
                findings.push(format!("{directory}/Cargo.toml:1: {name}: a driver is `optional = true`, behind the feature of its name"));
            }

            if is_normal && dependency.name == "anyhow" && !is_binary {
                findings.push(format!(
                    "{directory}/Cargo.toml:1: anyhow: a library has typed errors"
                ));
            }
        }
    }

    report(&findings);
}

#[test]
fn heavy_drivers_are_not_built_by_default() {
    let tree = |arguments: &[&str]| {
        let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let output = Command::new(cargo)
            .args(["tree", "-e", "normal", "--prefix", "none", "--offline"])
            .args(arguments)
            .current_dir(root())
            .output()
            .unwrap();

        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        String::from_utf8_lossy(&output.stdout).into_owned()
    };

    let has = |tree: &str, name: &str| tree.lines().any(|line| line.starts_with(&format!("{name} v")));
    let whole = tree(&["--workspace"]);
    assert!(
        has(&whole, "clock") && has(&whole, "backends"),
        "this is not the tree: {whole}"
    );

    for driver in ["rdkafka", "scylla", "tokio-postgres"] {
        assert!(
            !has(&whole, driver),
            "{driver} is built by default: no member enables it by a normal dependency"
        );
    }

    let metadata = metadata();
    let binaries = metadata
        .packages
        .iter()
        .filter(|package| is_program(&directory(package)));
    let mut arguments = vec!["--workspace"];
    arguments.extend(binaries.flat_map(|binary| ["--exclude", binary.name.as_str()]));

    let libraries = tree(&arguments);
    assert!(
        !has(&libraries, "redis"),
        "redis is built by default without the binaries: only they enable it"
    );
}

#[test]
fn binaries_have_no_documentation_page() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        for target in &package.targets {
            if target.kind.contains(&TargetKind::Bin) && target.doc {
                let directory = directory(package);
                let name = &target.name;
                findings.push(format!("{directory}/Cargo.toml:1: {name}: a [[bin]] has `doc = false`, as its page would overwrite the library's"));
            }
        }
    }

    report(&findings);
}
