//! The rule for names that users type.

/// Removes what cannot be seen from both ends of a name: white space, zero-width spaces and byte order marks. The
/// result may be empty.
#[must_use]
pub fn trim_name(typed: &str) -> &str {
    typed.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}'))
}

/// Returns the name that a user means: `typed` if exactly that is stored, and otherwise the [trimmed](trim_name) one.
///
/// So a stray space makes no second name, and a stored name that has one stays reachable. `is_stored` is called only
/// if trimming changes the name.
///
/// ```
/// let is_stored = |name: &str| name == "ben ";
/// assert_eq!(service::resolve_name(" fay ", is_stored), "fay");
/// assert_eq!(service::resolve_name("ben ", is_stored), "ben ");
/// ```
#[must_use]
pub fn resolve_name(typed: &str, is_stored: impl FnOnce(&str) -> bool) -> &str {
    let trimmed = trim_name(typed);
    if trimmed.len() != typed.len() && is_stored(typed) {
        typed
    } else {
        trimmed
    }
}

#[test]
fn a_name_is_trimmed_unless_it_is_stored_as_typed() {
    for (typed, name) in [
        ("fay ", "fay"),
        ("\u{feff}\u{a0}fay\u{200b}\r\n", "fay"),
        ("Fay  Lin", "Fay  Lin"),
        ("ben ", "ben "),
        (" ben ", "ben"),
        (" ", ""),
    ] {
        assert_eq!(resolve_name(typed, |name| name == "ben "), name);
    }
}
