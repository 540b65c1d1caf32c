//! Words that a code must not be or contain.

use super::Code;

/// Paths of the service, and names that readers would take for one.
const RESERVED: [&str; 21] = [
    "about", "account", "admin", "api", "assets", "docs", "favicon", "health", "healthz", "help", "link",
    "links", "login", "logout", "metrics", "readyz", "remove", "robots", "static", "stats", "status",
];

/// The paths of the service that have seven letters, as a generated code does.
const ROUTES_LIKE_CODES: [&[u8]; 2] = [b"healthz", b"metrics"];

/// Offensive words of four letters, which random codes contain now and then. Each is packed into a number, so
/// that one comparison checks a position of a code.
const OFFENSIVE: [u32; 14] = [
    word(*b"anal"),
    word(*b"anus"),
    word(*b"cock"),
    word(*b"cunt"),
    word(*b"dick"),
    word(*b"fuck"),
    word(*b"kike"),
    word(*b"nazi"),
    word(*b"porn"),
    word(*b"rape"),
    word(*b"shit"),
    word(*b"slut"),
    word(*b"tits"),
    word(*b"twat"),
];

const fn word(letters: [u8; 4]) -> u32 {
    u32::from_le_bytes(letters)
}

/// Whether a new alias could be mistaken for a page of the service.
pub(super) fn is_reserved(alias: &str) -> bool {
    RESERVED.iter().any(|word| word.eq_ignore_ascii_case(alias))
}

/// Whether the service handles this path itself, so that no link with this name could be followed. Imports
/// keep all other names, because their short URLs are in use already.
#[cfg(feature = "http")]
pub(super) fn is_route(name: &str) -> bool {
    matches!(
        name,
        "api" | "health" | "healthz" | "login" | "logout" | "metrics" | "readyz" | "remove"
    )
}

/// Whether a code is never given out: it contains an offensive word, or is a path of the service.
#[inline]
pub(super) fn is_barred(code: &Code) -> bool {
    let letter = |byte: &u8| u32::from(LETTERS[usize::from(*byte)]);
    let mut last = 0;
    ROUTES_LIKE_CODES.contains(&code.as_bytes())
        || code.as_bytes().iter().any(|byte| {
            // The last four letters, the first of them in the lowest byte.
            last = (last >> 8) | (letter(byte) << 24);
            OFFENSIVE.contains(&last)
        })
}

/// Maps characters to lower-case letters, including digits that look like one.
const LETTERS: [u8; 256] = {
    let mut letters = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        letters[byte] = match byte as u8 {
            b'0' => b'o',
            b'1' => b'i',
            b'3' => b'e',
            b'4' => b'a',
            b'5' => b's',
            byte => byte.to_ascii_lowercase(),
        };

        byte += 1;
    }

    letters
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_found_in_any_case_and_in_digits() {
        let is = |text: &str| is_barred(&Code::new(text).unwrap());
        assert!(is("xSh1Ty0") && is("00tw4T0") && is("p0rn000"));
        assert!(!is("abcdefg") && !is("sh-it00"));
        assert!(is_reserved("API") && is_reserved("stats") && !is_reserved("apis"));
        assert!(is("metrics") && is("healthz") && !is("Metrics"));
    }
}
