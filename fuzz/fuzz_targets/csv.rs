//! The CSV files that the URL shortener imports.

#![no_main]
#![allow(dead_code, reason = "the included modules also write files")]

/// The modules that the reader needs, under the names that they have in their crate.
#[path = "../../crates/case_studies/url_shortener/src"]
mod url_shortener {
    mod code;
    #[path = "http/csv.rs"]
    mod csv;
    #[path = "http/csv_fuzz.rs"]
    mod csv_fuzz;

    pub(crate) use code::Code;

    pub(crate) fn check(bytes: &[u8]) {
        csv_fuzz::file(bytes);
        csv_fuzz::title(bytes);
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| url_shortener::check(bytes));
