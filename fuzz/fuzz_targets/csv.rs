//! The CSV files that the services import.

#![no_main]

#[path = "../../crates/table/tests/it/properties.rs"]
mod properties;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    properties::file(bytes);
    properties::cell(bytes);
});
