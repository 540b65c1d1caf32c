//! What a Redis server sends, to requests and to subscriptions.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    backends::fuzz::resp2(bytes);
    backends::fuzz::resp3(bytes);
});
