//! Measures the false positives of each kind of filter against its size, and prints them as CSV.
//! `scripts/figures.d/plots` draws them.
//!
//! Run it with `cargo run -p filters --example false_positives`.
#![expect(clippy::print_stdout, reason = "an example")]

use filters::{AnyFilter, Filter, KeyHasher, Kind, Plan, Xxh3};

const KEYS: u64 = 200_000;
const ABSENT_KEYS: u64 = 1_000_000;

fn main() -> filters::Result<()> {
    let hash = |key: u64| Xxh3::default().hash(&key.to_le_bytes());
    let present: Vec<u64> = (0..KEYS).map(hash).collect();
    let absent: Vec<u64> = (KEYS..KEYS + ABSENT_KEYS).map(hash).collect();

    println!("series,bits,rate");
    for &kind in Kind::all() {
        // The type of a fuse filter fixes its rate. An `RFilter` takes as many bits a key as 1 / rate.
        let rates: &[f64] = match kind {
            Kind::Fuse8 | Kind::Fuse16 => &[0.1],
            Kind::RFilter => &[0.1, 0.05, 0.03],
            Kind::Counting => &[0.1, 0.03, 0.01],
            _ => &[0.1, 0.03, 0.01, 0.003, 0.001, 0.000_3, 0.000_1],
        };

        for &rate in rates {
            let filter = AnyFilter::build(kind, Plan::for_rate(KEYS, rate)?, &present)?;
            let bits = filter.size_bytes() as f64 * 8.0 / KEYS as f64;
            let wrong = absent.iter().filter(|hash| filter.contains_hash(**hash)).count();
            println!("{kind},{bits:.2},{}", wrong as f64 / ABSENT_KEYS as f64);
        }
    }

    Ok(())
}
