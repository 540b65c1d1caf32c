//! The password file of libpq, whose lines are `host:port:database:user:password`. It has no particular encoding.

/// The password in the first line of `file` that matches host, port, database and user.
pub(super) fn find_password(file: &[u8], login: [&str; 4]) -> Option<Vec<u8>> {
    file.split(|&byte| byte == b'\n')
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        .filter(|line| !line.starts_with(b"#"))
        .find_map(|line| password_in(line, login))
}

/// The password in `line`, if each of its first four fields is `*` or equals its part of `login`.
fn password_in(line: &[u8], login: [&str; 4]) -> Option<Vec<u8>> {
    let mut remaining = line;
    for expected in login {
        if let Some(after_wildcard) = remaining.strip_prefix(b"*:") {
            remaining = after_wildcard;
            continue;
        }

        let (field, after_field) = split_field(remaining);
        if field != expected.as_bytes() {
            return None;
        }
        remaining = after_field?;
    }

    let (password, _) = split_field(remaining);
    Some(password)
}

/// The first field without its backslashes, and what follows its colon.
fn split_field(text: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut bytes = text.iter();
    let mut field = Vec::new();
    loop {
        match bytes.next() {
            Some(b'\\') => field.push(*bytes.next().unwrap_or(&b'\\')),
            Some(b':') => return (field, Some(bytes.as_slice())),
            Some(&byte) => field.push(byte),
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
            b"#db:*:*:ann:comment\ndb:1:shop\n\\:\\:1:*:*:ann:a\\:b\\\\\r\ndb:1:*:ann:one\n*:*:*:ann:any\n";
        let find = |host, user| find_password(file, [host, "1", "shop", user]);

        assert_eq!(find("::1", "ann").unwrap(), b"a:b\\");
        assert_eq!(find("db", "ann").unwrap(), b"one");
        assert_eq!(find("#db", "ann").unwrap(), b"any");
        assert_eq!(find("db", "bob"), None);
    }

    #[test]
    fn a_file_need_not_be_utf_8() {
        let file = b"# f\xfcr den Shop\n*:*:*:ann:gr\xfcn\n";
        assert_eq!(
            find_password(file, ["db", "1", "shop", "ann"]).unwrap(),
            b"gr\xfcn"
        );
    }
}
