//! The frames in which a bus sends messages, and what the services send in them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    leaderboard::fuzz::report(bytes);
    pubsub::fuzz::frame(bytes);
    url_shortener::fuzz::clicks(bytes);
});
