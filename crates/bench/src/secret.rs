//! Reads the value of `--backend` from a file or a variable.
//!
//! A URL may have a password, and other users of the machine can see the command line of a process.

use std::{env, fs, io::ErrorKind::NotFound, path::Path};

use backends::{Config, Scheme};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Resolves `@FILE` and `env:NAME`; any other value stands for itself. This is the parser of each flag
/// that takes the URL of a server.
///
/// If there is no file `name` but a directory `@name`, then `@name` is that directory.
///
/// # Errors
///
/// If the file or the variable is missing, or has no URL, PostgreSQL keyword string or path. No error shows
/// what was read.
pub fn parse_backend(value: &str) -> Result<String, String> {
    let text = if let Some(path) = value.strip_prefix('@') {
        let is_missing =
            fs::metadata(path).map_or_else(|error| error.kind() == NotFound, |found| found.is_dir());
        if is_missing && Path::new(value).is_dir() {
            return Ok(format!("./{value}"));
        }
        fs::read_to_string(path).map_err(|error| format!("the file cannot be read: {error}"))?
    } else if let Some(name) = value.strip_prefix("env:") {
        let variable = env::var_os(name).ok_or("the variable is not set")?;
        variable.to_string_lossy().into_owned()
    } else {
        return Ok(value.to_owned());
    };

    let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();

    // A bare word may be only the password. It would become the name of a directory, and be logged.
    let is_url = text.contains("://") || text == "memory:";
    let is_path = text.starts_with(['/', '.']);
    if is_url || is_path || is_keyword_string(text) {
        Ok(text.to_owned())
    } else {
        Err("it contains neither a URL like redis://:password@10.0.0.1 nor a path like ./data".to_owned())
    }
}

/// Whether `text` is a valid PostgreSQL connection string of the form `host=db user=ann`.
fn is_keyword_string(text: &str) -> bool {
    let config = Config::parse(text);
    !text.contains("://") && config.is_ok_and(|config| config.scheme() == Scheme::Postgres)
}

#[cfg(test)]
mod tests {
    use std::process;

    use super::*;

    #[test]
    fn a_url_comes_from_the_flag_a_file_or_a_variable() {
        assert_eq!(parse_backend("redis://:pw@host").unwrap(), "redis://:pw@host");
        assert_eq!(
            parse_backend("env:CARGO_MANIFEST_DIR").unwrap(),
            env!("CARGO_MANIFEST_DIR")
        );
        assert!(
            parse_backend("env:NO_SUCH_VARIABLE")
                .unwrap_err()
                .contains("not set")
        );

        let path = env::temp_dir().join(format!("backend-{}", process::id()));
        let flag = format!("@{}", path.display());
        fs::write(&path, "\u{feff}redis://:pw@host\r\n").unwrap();
        assert_eq!(parse_backend(&flag).unwrap(), "redis://:pw@host");

        fs::write(&path, "only-the-secret").unwrap();
        assert!(!parse_backend(&flag).unwrap_err().contains("secret"));

        fs::remove_file(&path).unwrap();
        assert!(parse_backend(&flag).unwrap_err().contains("cannot be read"));
    }
}
