//! Formats a command line for a report: it can be pasted into a shell, and shows no password.

/// Joins `words` to a command line, and quotes those that a shell would change. URLs lose their login, and
/// the value of `password=` is hidden.
///
/// ```
/// let words = ["--url", "redis://ann:secret@host", "--quota", "10/s burst 5"];
/// let line = bench::__private::format::command_line(&words);
/// assert_eq!(line, "--url redis://host --quota '10/s burst 5'");
/// ```
#[must_use]
pub fn command_line(words: &[impl AsRef<str>]) -> String {
    let shown: Vec<_> = words
        .iter()
        .map(|word| quoted(&without_credentials(word.as_ref())))
        .collect();
    shown.join(" ")
}

/// Removes the login of a URL, and hides the value of `password=`.
pub(crate) fn without_credentials(word: &str) -> String {
    let Some((scheme, after_scheme)) = word.split_once("://") else {
        return without_password(word);
    };

    // A password may contain `@`, so the host follows the last one.
    let shown = match after_scheme.rsplit_once('@') {
        None => word.to_owned(),
        // The `@` may be inside of `?password=..`, and then what follows it is secret as well.
        Some((login, _)) if password_key_end(login).is_some() => format!("{scheme}://***"),
        Some((_, after_login)) => format!("{scheme}://{after_login}"),
    };
    without_password(&shown)
}

/// Changes `host=db password=secret` to `host=db password=***`, and likewise the query of a URL. All that
/// follows is dropped, since a quoted password may contain any separator.
fn without_password(word: &str) -> String {
    match password_key_end(word) {
        Some(end) => format!("{}=***", &word[..end]),
        None => word.to_owned(),
    }
}

/// The offset just after the first `password` that is followed by `=`, in any letter case.
fn password_key_end(text: &str) -> Option<usize> {
    const KEY: &str = "password";

    let lowercase = text.to_ascii_lowercase();
    let mut key_ends = lowercase.match_indices(KEY).map(|(start, _)| start + KEY.len());
    key_ends.find(|&end| text[end..].trim_start().starts_with('='))
}

fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=+./:,@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_is_quoted_and_hides_passwords() {
        assert_eq!(
            command_line(&["patterns", "cache", "--rows", "1k"]),
            "patterns cache --rows 1k"
        );
        assert_eq!(
            command_line(&["a", "--quota", "10/s burst 5", ""]),
            "a --quota '10/s burst 5' ''"
        );
        assert_eq!(command_line(&["a", "it's"]), r"a 'it'\''s'");

        for url in [
            "redis://me:secret@host:1",
            "--url=redis://me:sec/r@et@host:1",
            "redis://:secret@a,b",
        ] {
            let text = command_line(&["a", url]);
            assert!(
                !text.contains("sec") && !text.contains("me") && text.contains("redis://"),
                "{text}"
            );
        }

        for (argument, shown) in [
            ("postgres://db?password=secret", "a 'postgres://db?password=***'"),
            ("host=db Password = 'se cret' port=1", "a 'host=db Password=***'"),
            ("postgres://db?password=se@cret", "a 'postgres://***'"),
            ("redis://me:my-password=1@host", "a 'redis://***'"),
            ("out/passwords.json", "a out/passwords.json"),
        ] {
            assert_eq!(command_line(&["a", argument]), shown);
        }

        assert_eq!(
            command_line(&["a", "--url=redis://host:1/2"]),
            "a --url=redis://host:1/2"
        );
    }
}
