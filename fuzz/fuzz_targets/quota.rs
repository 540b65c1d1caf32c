//! Quotas, and the counts and durations in them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    backends::fuzz::number(bytes);
    rate_limiter::fuzz::quota(bytes);
});
