//! URLs of servers, and the text that names the storages of a backend.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    backends::fuzz::url(bytes);
});
