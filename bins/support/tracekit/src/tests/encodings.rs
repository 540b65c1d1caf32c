//! Reads UTF-8, and UTF-16 with a byte order mark. Lines in other encodings are never taken for other letters.

use super::{CLIENTS, LOG, OBJECTS, check, gzip, read, requests};

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn any_letter_is_read_in_utf8_and_in_utf16_with_its_mark() {
    let keys = "\u{feff}Иван\r\nŁukasz\r\nઅ😀";

    for file in [
        keys.into(),
        utf16(keys, u16::to_le_bytes),
        utf16(keys, u16::to_be_bytes),
    ] {
        check(&file, &[], OBJECTS, "Иван Łukasz અ😀");
        check(gzip(&file), &[], OBJECTS, "Иван Łukasz અ😀");
    }
    check("a\u{fffd}", &[], OBJECTS, "a\u{fffd}");
}

#[test]
fn a_line_in_another_encoding_is_counted_and_left_out() {
    let mut half_of_a_pair = utf16("\u{feff}a\nb\n", u16::to_le_bytes);
    half_of_a_pair.extend(b"\x3d\xd8\n\0c\0");

    let cases: [(&[u8], u64); 5] = [
        (b"a\ncaf\xe9\nb\nc", 2),
        (b"\xef\xbb\xbfa\ncaf\xe9\nb\nc", 2),
        (
            b"{\"key\":\"a\"}\n{\"key\":\"b\"}\n{\"key\":\"c\"}\n{\"key\":\"\xc8\xe2\"}",
            4,
        ),
        // The damage is in the second line of a cell.
        (b"key,size\na,1\n\"x\n\xe9\",2\nb,3\nc,4", 3),
        (&half_of_a_pair, 3),
    ];
    for (file, line) in cases {
        let mut trace = read(file, &[], OBJECTS).unwrap();
        assert_eq!(requests(&mut trace), "a b c");
        assert_eq!(
            (trace.summary.unread_lines, trace.summary.unread[0].line),
            (1, line)
        );
        assert!(trace.summary.notes().concat().contains("save it as UTF-8"));
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_with_a_line_and_the_remedy() {
    for (file, line) in [
        (utf16(LOG, u16::to_le_bytes), "line 1"),
        (utf16(LOG, u16::to_be_bytes), "line 1"),
        (b"time,user\n1,\xc8\xe2\n2,\xc0\xed".to_vec(), "line 2"),
        (b"time,user\n1,ann\n2,\xc8\xe2\n3,\xc0\xed".to_vec(), "line 3"),
    ] {
        let message = read(file, &[], CLIENTS).unwrap_err().to_string();
        assert!(
            message.contains(line) && message.contains("save it as UTF-8"),
            "{message}"
        );
    }
}
