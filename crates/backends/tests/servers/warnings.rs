//! Collects the warnings of all connections in this process.

use std::sync::{Mutex, PoisonError};

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(crate) fn collect() {
    backends::__private::warning::set_fallback(|warning| {
        let mut warnings = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
        warnings.push(warning.to_owned());
    });
}

/// The first warning that contains `text`.
pub(crate) fn about(text: &str) -> Option<String> {
    let warnings = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
    warnings.iter().find(|warning| warning.contains(text)).cloned()
}
