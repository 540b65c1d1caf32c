//! Keeps the `PG*` variables of a developer away from the trials, which they would lead to another server.

use std::{env, os::unix::process::CommandExt, process::Command};

/// Replaces this process by one without `PG*` variables, if it has any. Removing them in place is unsound once a
/// thread may exist.
pub(super) fn restart_without_postgres_variables() {
    let names = env::vars_os().map(|(name, _)| name);
    let names: Vec<_> = names
        .filter(|name| name.as_encoded_bytes().starts_with(b"PG"))
        .collect();
    if names.is_empty() {
        return;
    }

    let mut command = Command::new(env::current_exe().expect("a test program has a path"));
    for name in names {
        command.env_remove(name);
    }
    let error = command.args(env::args_os().skip(1)).exec();
    panic!("cannot restart without the PG* variables: {error}");
}
