const LOCK: &str = include_str!("../Cargo.lock");

/// The versions of the packages of these names, as they were locked when this was built.
pub(crate) fn versions(names: &[&str]) -> Vec<(String, String)> {
    let with_version = |name: &&str| Some(((*name).to_owned(), version(name)?.to_owned()));
    names.iter().filter_map(with_version).collect()
}

/// If the lock file has several versions of a package, our list of dependencies says which one we use.
fn version(name: &str) -> Option<&'static str> {
    value("peers", &format!(" \"{name} ")).or_else(|| value(name, "version = \""))
}

/// The text between `prefix` and the next quote in the lock file's entry for `package`.
fn value(package: &str, prefix: &str) -> Option<&'static str> {
    let entry = LOCK
        .split("[[package]]")
        .find(|text| text.contains(&format!("\nname = \"{package}\"\n")))?;
    let rest = entry.lines().find_map(|line| line.strip_prefix(prefix))?;
    rest.split('"').next()
}
