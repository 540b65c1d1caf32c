//! The journal of an exchange, and what its frames contain.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    exchange::fuzz::entries(bytes);
    exchange::fuzz::journal(bytes);
    exchange::fuzz::snapshot(bytes);
});
