//! Keeps spreadsheets from running a cell as a formula.
//!
//! A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@`. An apostrophe before it, the *guard*,
//! makes it text.

use std::borrow::Cow;

/// Adds the guard where it is needed. Negative numbers stay numbers.
pub(crate) fn guard(cell: &str) -> Cow<'_, str> {
    let is_negative_number = cell.strip_prefix('-').is_some_and(|digits| {
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
    });

    if looks_like_formula(cell) && !is_negative_number {
        Cow::Owned(format!("'{cell}"))
    } else {
        Cow::Borrowed(cell)
    }
}

/// Removes the guard. Also unwraps `="007"`, by which some programs protect leading zeros.
pub(crate) fn unguard(cell: &str) -> &str {
    if let Some(guarded) = cell.strip_prefix('\'').filter(|rest| looks_like_formula(rest)) {
        return guarded;
    }

    let wrapped = cell.strip_prefix("=\"").and_then(|rest| rest.strip_suffix('"'));
    wrapped.filter(|text| !text.contains('"')).unwrap_or(cell)
}

/// Text that looks guarded already counts too, so that [`unguard`] is the exact inverse of [`guard`].
fn looks_like_formula(cell: &str) -> bool {
    cell.trim_start_matches('\'').starts_with(['=', '+', '-', '@'])
}
