//! What the patterns store on servers and on disk.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cache::fuzz::entry(bytes);
    cqrs::fuzz::metadata(bytes);
    cqrs::fuzz::progress(bytes);
    cqrs::fuzz::token(bytes);
    filters::fuzz::filter(bytes);
    notification::fuzz::content(bytes);
    notification::fuzz::dead_letter(bytes);
    notification::fuzz::deliveries(bytes);
    notification::fuzz::key_claim(bytes);
    notification::fuzz::notification(bytes);
    notification::fuzz::progress(bytes);
    notification::fuzz::recipient(bytes);
    rate_limiter::fuzz::state(bytes);
    saga::fuzz::log(bytes);
    streams::fuzz::headers(bytes);
    streams::fuzz::progress(bytes);
    streams::fuzz::share(bytes);
});
