use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use backends::{Error, ErrorKind, Result};
use rustix::fs::{FlockOperation, flock};

use super::{
    Event, Market, Part, Replay, Setup, begin,
    entry::{Content, FRAMES, write_frame},
};

mod snapshot;

#[cfg(feature = "http")]
pub(crate) use snapshot::Snapshot;

/// A journal in a file, which one process at a time can write. Feature `journal`.
///
/// What was written before [`sync`](Self::sync) survives `kill -9` and a power cut. A record that was not
/// written completely is cut off when the file is opened again.
///
/// ```
/// # let folder = testkit::Scratch::new().map_err(|_| backends::Error::never("no folder"))?;
/// # let path = folder.path().join("x.journal");
/// use exchange::{Action, Command, Kind, Order, Setup, Side, journal::JournalFile, journal::note};
///
/// let setup = Setup { traders: 2, symbols: vec!["ACME".into()], highest: 1_000, cash: 10_000, shares: 100 };
/// let (mut journal, market) = JournalFile::open(&path, &setup, |_| {})?;
/// let mut exchange = market.into_exchange();
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 99, quantity: 5 };
/// let command = Command { trader: 1, number: 1, symbol: 0, action: Action::Place(order) };
/// let mut batch = Vec::new();
/// exchange.apply(&command, |_| {});
/// note(&command, &mut batch);
/// journal.write(&batch)?;
/// journal.sync()?; // before the trader gets the answer
/// drop(journal);
///
/// let (_, market) = JournalFile::open(&path, &setup, |_| {})?;
/// assert_eq!(market.exchange().state(), exchange.state());
/// # Ok::<(), backends::Error>(())
/// ```
pub struct JournalFile {
    /// Holds the lock until it is closed, which the system does when the process dies.
    file: File,
    path: PathBuf,
    len: u64,
    cut: u64,
    /// The frame that is written.
    frame: Vec<u8>,
    /// The length of the state with which it begins.
    state: u64,
    /// Its length at the last attempt to shorten it.
    tried: u64,
    /// By how much it grows before it is shortened.
    growth: u64,
    /// Whether the file has replaced another one, and its folder is not on disk yet.
    is_renamed: bool,
}

/// The number of bytes that are read at once.
const PIECE: u64 = 1 << 20;
const GROWTH: u64 = 64_000_000;

impl JournalFile {
    /// Opens a journal, or creates it with this setup, and rebuilds the exchange. An existing journal keeps
    /// its own setup. Calls `tell` for each event since its beginning, or since the snapshot with which it
    /// begins. Blocks the thread.
    ///
    /// # Errors
    ///
    /// `Unavailable` if another process has the journal open; `Corrupt` if it cannot be read; `Config` if the
    /// file cannot be opened or created.
    pub fn open(path: impl Into<PathBuf>, setup: &Setup, tell: impl FnMut(Event)) -> Result<(Self, Market)> {
        let path = path.into();
        let failed = |error| failed("open", ErrorKind::Config, &path, error);

        let file = loop {
            let options = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path);

            let file = options.map_err(failed)?;
            if let Err(error) = lock(&file) {
                let text = format!("another process has the journal {} open", path.display());
                return Err(Error::new(ErrorKind::Unavailable, BACKEND, "open", text).with_source(error));
            }

            // Its former owner may have replaced the file meanwhile.
            let own = file.metadata().map_err(failed)?;
            let named = fs::metadata(&path);
            if named.is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino())) {
                break file;
            }
        };

        // The new file has to be in the folder of the journal itself.
        let path = path.canonicalize().map_err(failed)?;
        snapshot::remove_new(&path).map_err(failed)?;

        let mut journal = Self {
            file,
            path: path.clone(),
            len: 0,
            cut: 0,
            frame: Vec::new(),
            state: 0,
            tried: 0,
            growth: GROWTH,
            is_renamed: false,
        };

        if !journal.is_unfinished().map_err(failed)? {
            let (replay, rest) = journal.read(tell)?;
            let has_frames = matches!(replay.part, Part::Frames);

            let Some(market) = replay.into_market() else {
                return Err(super::corrupt(
                    "the journal ends within its setup or its snapshot",
                ));
            };

            journal.cut = rest;
            journal.file.set_len(journal.len).map_err(failed)?;
            journal.file.seek(SeekFrom::End(0)).map_err(failed)?;

            if !has_frames {
                journal.append(FRAMES)?;
            }

            journal.sync()?;
            return Ok((journal, market));
        }

        let market = Market::new(setup.clone())?;
        journal.file.set_len(0).map_err(failed)?;
        journal.file.seek(SeekFrom::Start(0)).map_err(failed)?;
        journal.append(&[&begin(setup), FRAMES].concat())?;
        journal.sync()?;
        sync_folder(&path).map_err(failed)?;
        Ok((journal, market))
    }

    /// Appends executed commands, as [`note`](super::note) encodes them. They are one record: after a crash,
    /// all of them are there or none. Blocks the thread.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the disk fails. The record may then be incomplete, so open the journal again before
    /// the next one.
    pub fn write(&mut self, commands: &[u8]) -> Result<()> {
        self.write_frame(Content::Commands, commands)
    }

    /// Adds a symbol to the market, of which each trader gets the initial shares. Blocks the thread until it
    /// is on disk.
    ///
    /// # Errors
    ///
    /// The errors of [`Exchange::add_symbol`](crate::Exchange::add_symbol) and of [`write`](Self::write).
    pub fn add_symbol(&mut self, market: &mut Market, name: &str) -> Result<()> {
        let mut entries = Vec::new();
        market.list(name, &mut entries)?;
        self.write_entries(&entries)?;
        self.sync()
    }

    /// Appends what a [`Market`] has noted.
    pub(crate) fn write_entries(&mut self, entries: &[u8]) -> Result<()> {
        self.write_frame(Content::Entries, entries)
    }

    /// Waits until everything is on disk. Blocks the thread.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the disk fails: what was written since the last call may be lost.
    pub fn sync(&self) -> Result<()> {
        self.file
            .sync_data()
            .map_err(|error| failed("sync", ErrorKind::Unavailable, &self.path, error))
    }

    /// Rebuilds the exchange from the beginning of the journal, and calls `tell` for each event. Blocks the
    /// thread.
    ///
    /// # Errors
    ///
    /// The errors of [`Replay::read`], and `Unavailable` if the disk fails.
    pub fn replay(&mut self, tell: impl FnMut(Event)) -> Result<Market> {
        let (replay, rest) = self.read(tell)?;
        self.file
            .seek(SeekFrom::End(0))
            .map_err(|error| failed("replay", ErrorKind::Unavailable, &self.path, error))?;
        let market = replay.into_market().filter(|_| rest == 0);
        market.ok_or_else(|| super::corrupt("the journal ends within a record"))
    }

    /// The length in bytes.
    #[must_use]
    pub const fn len(&self) -> u64 {
        self.len
    }

    /// Whether it has no content; a journal has a setup at least.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The length of the incomplete record that was cut off when the journal was opened; usually 0.
    #[must_use]
    pub const fn cut(&self) -> u64 {
        self.cut
    }

    /// Whether the file is new, or the process that created it died before it accepted orders. After a power
    /// cut, the file may have its length and only zeros as content.
    fn is_unfinished(&mut self) -> io::Result<bool> {
        /// Longer than every setup.
        const MOST: u64 = 1 << 20;

        let mut bytes = Vec::new();
        self.file.seek(SeekFrom::Start(0))?;
        (&self.file).take(MOST).read_to_end(&mut bytes)?;

        let end = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let written = &bytes[..end];

        let mut replay = Replay::default();
        let Ok(rest) = replay.read(written, |_| {}) else {
            return Ok(false);
        };

        let Some(market) = &replay.market else {
            return Ok(bytes.len() < MOST as usize);
        };

        let is_start = begin(market.exchange().setup()).len() + rest.len() == end;
        let is_cut = !rest.is_empty() || end < bytes.len();
        Ok(is_start && is_cut && matches!(replay.part, Part::Commands) && FRAMES.starts_with(rest))
    }

    /// Replays the file. Returns the length of what follows its last complete record, and sets `len` to the
    /// end of that record.
    fn read(&mut self, mut tell: impl FnMut(Event)) -> Result<(Replay, u64)> {
        let failed = |error| failed("read", ErrorKind::Unavailable, &self.path, error);
        self.file.seek(SeekFrom::Start(0)).map_err(failed)?;
        let mut replay = Replay::default();
        let mut bytes = Vec::new();

        let mut total = 0;
        loop {
            let read = (&self.file).take(PIECE).read_to_end(&mut bytes).map_err(failed)?;
            total += read as u64;
            let rest = replay.read(&bytes, &mut tell)?.len();
            bytes.drain(..bytes.len() - rest);

            if read == 0 {
                break;
            }
        }

        let rest = bytes.len() as u64;
        self.len = total - rest;
        self.state = replay.snapshot;
        Ok((replay, rest))
    }

    fn write_frame(&mut self, content: Content, bytes: &[u8]) -> Result<()> {
        if self.is_renamed {
            let synced = sync_folder(&self.path);
            synced.map_err(|error| failed("write", ErrorKind::Unavailable, &self.path, error))?;
            self.is_renamed = false;
        }

        let mut frame = std::mem::take(&mut self.frame);
        frame.clear();
        write_frame(content, bytes, &mut frame);

        let written = self.append(&frame);
        self.frame = frame;
        written
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| failed("write", ErrorKind::Unavailable, &self.path, error))?;
        self.len += bytes.len() as u64;
        Ok(())
    }
}

backends::impl_debug!(JournalFile { path, len });

const BACKEND: &str = "disk";

/// Takes the lock, unless another process has it.
fn lock(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

/// Waits until the name of a new file is on disk, which is in its folder.
fn sync_folder(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

fn failed(op: &'static str, kind: ErrorKind, path: &Path, error: io::Error) -> Error {
    let text = format!("the journal {}: {error}", path.display());
    Error::new(kind, BACKEND, op, text).with_source(error)
}
