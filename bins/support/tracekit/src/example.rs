//! Generates a small access log, for trying `--trace` without traffic of one's own.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
};

use anyhow::Context;
use bench::{ExitStatus, KeyDistribution, Keys, Rng};
use clap::Args;

const SECONDS_PER_DAY: u64 = 86_400;
const PRODUCTS: u64 = 2_000;
const VISITS: u64 = 400;

/// The flag that writes an example of a trace.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Your own traffic")]
pub struct ExampleArgs {
    /// Write a small access log to try --trace with, and exit; - is standard output
    #[arg(long, value_name = "FILE", conflicts_with = "trace")]
    example_trace: Option<PathBuf>,
}

impl ExampleArgs {
    /// Writes the example if the flag is given, and then returns the status with which the binary ends.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written, or if it exists: it may be a real log.
    pub fn write(&self, seed: u64) -> anyhow::Result<Option<ExitStatus>> {
        let Some(path) = &self.example_trace else {
            return Ok(None);
        };

        let log = access_log(seed)?;
        if path == Path::new("-") {
            bench::print(&log)?;
        } else {
            File::create_new(path)
                .and_then(|mut file| file.write_all(log.as_bytes()))
                .with_context(|| format!("--example-trace {}", path.display()))?;
        }
        Ok(Some(ExitStatus::Ok))
    }
}

/// A day of a shop. The addresses are those that RFC 5737 reserves for examples.
fn access_log(seed: u64) -> anyhow::Result<String> {
    let mut rng = Rng::new(seed, 0);
    let popular = Keys::new(PRODUCTS, KeyDistribution::Zipf { exponent: 0.9 })?;
    let mut log = Log::default();

    // Visitors look at some products, most of them popular ones.
    for _ in 0..VISITS {
        let client = format!("198.51.100.{}", 1 + rng.below(250));
        let mut second = rng.below(SECONDS_PER_DAY - 3_600);
        for _ in 0..=rng.below(20) {
            second += rng.below(30);
            log.add(
                second,
                &client,
                &format!("GET /products/{}", popular.choose(&mut rng)),
                200,
            );
        }
    }

    // A crawler fetches every second product, two a second.
    for index in 0..PRODUCTS / 2 {
        log.add(
            3 * 3_600 + index / 2,
            "203.0.113.7",
            &format!("GET /products/{}", 2 * index),
            200,
        );
    }
    // A scanner tries pages that do not exist, five a second.
    for index in 0..600 {
        log.add(
            14 * 3_600 + index / 5,
            "203.0.113.66",
            &format!("GET /backup-{}.zip", rng.below(500)),
            404,
        );
    }
    // A partner sends 80 orders within 20 s, across the turn of a minute, four times a day.
    for index in 0..4 * 80 {
        let second = index / 80 * 6 * 3_600 + 50 + index % 80 / 4;
        log.add(second, "192.0.2.10", "POST /orders", 201);
    }

    log.lines.sort();
    Ok(log.lines.into_iter().map(|(_, line)| line).collect())
}

#[derive(Default)]
struct Log {
    /// Each with its second of the day.
    lines: Vec<(u64, String)>,
}

impl Log {
    fn add(&mut self, second: u64, client: &str, request: &str, status: u16) {
        let clock = format!("{:02}:{:02}:{:02}", second / 3_600, second / 60 % 60, second % 60);
        let line = format!(
            "{client} - - [14/Mar/2026:{clock} +0000] \"{request} HTTP/1.1\" {status} 512 \"-\" \"-\"\n"
        );
        self.lines.push((second, line));
    }
}
