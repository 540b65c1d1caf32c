//! The password file of libpq, whose lines are `host:port:database:user:password`.

/// The password in the first line of `file` that matches host, port, database and user.
pub(super) fn find_password(file: &str, login: [&str; 4]) -> Option<String> {
    file.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|line| password_in(line, login))
}

/// The password in `line`, if each of its first four fields is `*` or equals its part of `login`.
fn password_in(line: &str, login: [&str; 4]) -> Option<String> {
    let mut remaining = line;
    for expected in login {
        if let Some(after_wildcard) = remaining.strip_prefix("*:") {
            remaining = after_wildcard;
            continue;
        }

        let (field, after_field) = split_field(remaining);
        if field != expected {
            return None;
        }
        remaining = after_field?;
    }

    let (password, _) = split_field(remaining);
    Some(password)
}

/// The first field without its backslashes, and what follows its colon.
fn split_field(text: &str) -> (String, Option<&str>) {
    let mut characters = text.chars();
    let mut field = String::new();
    loop {
        match characters.next() {
            Some('\\') => field.push(characters.next().unwrap_or('\\')),
            Some(':') => return (field, Some(characters.as_str())),
            Some(character) => field.push(character),
            None => return (field, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_counts() {
        let file =
            "#db:*:*:ann:comment\ndb:1:shop\n\\:\\:1:*:*:ann:a\\:b\\\\\r\ndb:1:*:ann:one\n*:*:*:ann:any\n";
        let find = |host, user| find_password(file, [host, "1", "shop", user]);

        assert_eq!(find("::1", "ann").as_deref(), Some("a:b\\"));
        assert_eq!(find("db", "ann").as_deref(), Some("one"));
        assert_eq!(find("#db", "ann").as_deref(), Some("any"));
        assert_eq!(find("db", "bob"), None);
    }
}
