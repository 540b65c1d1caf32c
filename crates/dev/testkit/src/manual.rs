//! Runs the commands that the manual gives.

use std::{fs, path::Path, process::Command};

/// Returns the first inline code with `text` on a page in `docs`, such as `services.md`.
///
/// # Panics
///
/// Panics if the page has none.
#[must_use]
pub fn command(page: &str, text: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../docs")
        .join(page);
    let content = fs::read_to_string(path).unwrap_or_default();

    let mut spans = content
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    let found = spans.find(|span| span.contains(text));
    found
        .unwrap_or_else(|| panic!("{page} has no command with {text:?}"))
        .to_owned()
}

/// Runs `command` with `sh` in `directory`, without a proxy.
///
/// # Panics
///
/// Panics if it fails.
pub fn run(directory: &Path, command: &str) {
    let output = Command::new("sh")
        .args(["-c", command])
        .current_dir(directory)
        .env("no_proxy", "*")
        .output();
    assert!(
        output.as_ref().is_ok_and(|output| output.status.success()),
        "{command}: {output:?}"
    );
}

/// Checks that `sh` finds `program`, for [`Setup::at`](crate::Setup::at).
///
/// # Errors
///
/// Returns the reason to skip a trial if it does not.
pub fn find(program: &str) -> Result<String, String> {
    match Command::new("sh")
        .args(["-c", r#"command -v "$0""#, program])
        .output()
    {
        Ok(output) if output.status.success() => Ok(program.to_owned()),
        _ => Err(format!("{program} is missing: `scripts/test` installs it")),
    }
}
