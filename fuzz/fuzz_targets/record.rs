//! What the patterns store on servers and on disk.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cache::fuzz::entry(bytes);
    cqrs::fuzz::progress(bytes);
    cqrs::fuzz::token(bytes);
    rate_limiter::fuzz::state(bytes);
    saga::fuzz::log(bytes);
    streams::fuzz::headers(bytes);
    streams::fuzz::progress(bytes);
    streams::fuzz::share(bytes);
});
