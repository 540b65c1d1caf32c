//! The records that the patterns write to Kafka.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cqrs::fuzz::record(bytes);
    saga::fuzz::command(bytes);
});
