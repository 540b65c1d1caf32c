//! Tests of the concurrent algorithms with Loom, which runs every interleaving of the threads.
//!
//! The tests are in `tests/`. They are compiled only with this configuration:
//! `RUSTFLAGS="--cfg patterns_loom" cargo test --release -p loom_tests`.
