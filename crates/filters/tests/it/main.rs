//! Tests of the filters through their public interface.

mod bloom_filter;
mod common;
mod counting;
mod golden;
mod kinds;
mod leaks;
mod local;
mod merge;
mod rates;
mod ribbon;
mod scan;
mod services;
mod textbook;
