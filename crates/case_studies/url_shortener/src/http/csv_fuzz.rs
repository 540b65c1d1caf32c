//! A property that holds for any file. A seeded test checks it, and so does the target `csv` in `fuzz/`.

use super::csv::read;

/// A file is refused with one of its lines, or each row has a URL and a line of its own.
pub(super) fn file(bytes: &[u8]) {
    let lines = 1 + bytes.iter().filter(|byte| matches!(byte, b'\r' | b'\n')).count() as u64;

    match read(bytes) {
        Ok(rows) => {
            assert!(rows.is_sorted_by_key(|row| row.line));
            for row in rows {
                assert!((1..=lines).contains(&row.line), "line {} of {lines}", row.line);
                assert!(!row.url.is_empty() && !row.url.contains(char::is_control));
            }
        }
        Err((line, why)) => assert!((1..=lines).contains(&line), "line {line} of {lines}: {why}"),
    }
}

/// A title is read as it was written, whatever it contains.
pub(super) fn title(bytes: &[u8]) {
    let Ok(title) = str::from_utf8(bytes) else { return };
    let text = format!(
        "url,title\nhttps://a.example,\"<{}>\"\nhttps://b.example,\n",
        title.replace('"', "\"\"")
    );

    let rows = read(text.as_bytes()).expect("the title is quoted");
    let titles: Vec<&str> = rows.iter().map(|row| &*row.title).collect();
    assert_eq!(titles, [&*format!("<{title}>"), ""]);
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    const SAMPLES: [&[u8]; 5] = [
        b"url,keyword,title,clicks,expires\nhttps://a.example,sale,\"A, \"\"b\"\"\",\"1,204\",2026-12-31 18:00\n",
        b"sep=;\r\nLinks of May\r\n\r\nlong_url;short_url;created\r\nhttp://b.example;bit.ly/x;1700000000\r\n",
        b"sale\thttps://a.example\tCaf\xe9\t2020/01/02 03:04:05\t127.0.0.1\t7\r",
        b"\xef\xbb\xbfhttps://a.example|one\nhttps://b.example|two",
        b"\xff\xfeu\0r\0l\0\n\0h\0t\0t\0p\0:\0/\0/\0a\0",
    ];

    #[test]
    fn any_file_is_read_or_refused_with_a_line() {
        check_mutations(&SAMPLES, super::file);
    }

    #[test]
    fn any_title_is_read_as_it_was_written() {
        check_mutations(&["A, \"b\"\r\nc;d", "https://a.example\t=1"], super::title);
    }
}
