//! The frames in which a bus sends messages.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    pubsub::fuzz::frame(bytes);
});
