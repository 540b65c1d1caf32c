//! The journal of a load run. It hashes all events, so that the run can check at its end that a replay gives
//! the same ones.

use std::{
    env,
    fs::{self, remove_file},
    path::{Path, PathBuf},
    process,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use bench::Usage;
use exchange::{
    Exchange, Setup,
    journal::{Event, JournalFile},
};
use xxhash_rust::xxh3::Xxh3;

/// The file of all commands, from which the exchange can be restored. A batch of commands is written before
/// its responses and prices are sent.
pub(crate) struct Journal {
    file: JournalFile,
    /// Whether the file remains after the run, so that its content has to survive a crash.
    is_durable: bool,
    /// The digest of all events so far.
    pub(crate) events: Digest,
}

/// A hash of events, in their order.
#[derive(Default)]
pub(crate) struct Digest {
    hash: Box<Xxh3>,
    buffer: Vec<u8>,
    pub(crate) trades: u64,
}

impl Digest {
    pub(crate) fn add(&mut self, events: &[Event]) {
        self.buffer.clear();
        for event in events {
            event.write(&mut self.buffer);
            self.trades += u64::from(matches!(event, Event::Trade(_)));
        }
        self.hash.update(&self.buffer);
    }

    pub(crate) fn value(&self) -> u128 {
        self.hash.digest128()
    }
}

impl Journal {
    /// Opens the journal at `path` and restores its exchange, or creates it. Without a path, the journal is a
    /// temporary file that disappears with this process.
    pub(crate) fn open(path: Option<&Path>, setup: &Setup) -> anyhow::Result<(Self, Exchange)> {
        let is_durable = path.is_some();
        let path = path.map_or_else(temporary_path, Path::to_owned);
        let mut events = Digest::default();
        let (mut file, market) =
            JournalFile::open(&path, setup, |event| events.add(&[event])).context("--journal")?;

        if !is_durable {
            // Delete the name now, so that nothing is left however the process ends. The open file stays
            // usable.
            remove_file(&path)?;
        }

        // Only the traders of a service have names.
        let belongs_to_service = market.traders() > 0;
        let exchange = market.into_exchange();
        let stored = exchange.setup();
        if stored != setup {
            let traders = stored.traders;
            let symbols = stored.symbols.join(",");
            let path = path.display();
            return Err(Usage(format!(
                "--journal: {path} belongs to another exchange; continue it with --traders {traders} --symbols {symbols}"
            ))
            .into());
        }

        // The run would spend the cash and shares of these traders.
        if belongs_to_service {
            bench::print_error("the journal belongs to a service, so the run continues a temporary copy");
            let copy = path.with_extension(format!("load-test-{}", process::id()));
            fs::copy(&path, &copy).with_context(|| format!("--journal: {}", copy.display()))?;
            (file, _) = JournalFile::open(&copy, setup, |_| {}).context("--journal")?;
            remove_file(&copy)?;
        }

        Ok((
            Self {
                file,
                is_durable,
                events,
            },
            exchange,
        ))
    }

    pub(crate) fn write(&mut self, commands: &[u8]) -> anyhow::Result<()> {
        if !commands.is_empty() {
            self.file.write(commands)?;
            if self.is_durable {
                self.file.sync()?;
            }
        }

        Ok(())
    }

    /// The length in bytes.
    pub(crate) const fn len(&self) -> u64 {
        self.file.len()
    }

    /// Restores the exchange, and returns the digest of everything that happened on it.
    pub(crate) fn replay(&mut self) -> anyhow::Result<(Exchange, Digest)> {
        let mut events = Digest::default();
        let market = self.file.replay(|event| events.add(&[event]))?;
        Ok((market.into_exchange(), events))
    }
}

/// A path for a journal that no other run uses.
fn temporary_path() -> PathBuf {
    #[expect(clippy::disallowed_methods, reason = "the time makes the name unique")]
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO);

    env::temp_dir().join(format!(
        "stock-exchange-{}-{}.journal",
        process::id(),
        now.as_nanos()
    ))
}
