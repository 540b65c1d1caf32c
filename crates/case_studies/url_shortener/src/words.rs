//! Words that the path of a short URL must not be or contain. That path is a generated *code* of seven
//! letters and digits, or an *alias* that the owner of the link chose.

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
    pack(*b"anal"),
    pack(*b"anus"),
    pack(*b"cock"),
    pack(*b"cunt"),
    pack(*b"dick"),
    pack(*b"fuck"),
    pack(*b"kike"),
    pack(*b"nazi"),
    pack(*b"porn"),
    pack(*b"rape"),
    pack(*b"shit"),
    pack(*b"slut"),
    pack(*b"tits"),
    pack(*b"twat"),
];

const fn pack(letters: [u8; 4]) -> u32 {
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
    ROUTES_LIKE_CODES.contains(&code.as_bytes()) || contains_offensive_word(code)
}

#[inline]
fn contains_offensive_word(code: &Code) -> bool {
    // A sliding window over the last four letters, in the form of `pack`: the oldest is in the lowest byte.
    let mut window = 0;

    for &byte in code.as_bytes() {
        let letter = u32::from(LOOKALIKE_LETTERS[usize::from(byte)]);
        window = (window >> 8) | (letter << 24);

        if OFFENSIVE.contains(&window) {
            return true;
        }
    }

    false
}

/// Maps characters to lower-case letters, including digits that look like one.
const LOOKALIKE_LETTERS: [u8; 256] = {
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
        // Routes are case-sensitive, so the code `Metrics` collides with none.
        assert!(is("metrics") && is("healthz") && !is("Metrics"));
    }
}
