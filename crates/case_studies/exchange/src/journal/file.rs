//! A journal in a file: locking, recovery after a crash, and appending.
//!
//! The file has a header with the setup, optionally a snapshot or plain commands (without frames), the
//! `FRAMES_MARKER`, and then the records. Each write is one *record*: a frame with a length and a checksum.
//! Opening the file replays all complete records, and cuts off an incomplete one at the end.
//!
//! A *compaction* (`file/snapshot.rs`) replaces a long journal by a new file that begins with a snapshot of
//! the market. `Replay` parses the bytes and rebuilds the market; its `part` says which section it has
//! reached.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use backends::{Error, ErrorKind, Result};

use super::{
    Event, Part, Replay,
    frame::{Content, FRAMES_MARKER, corrupt, write_frame},
    header,
};
use crate::{engine::Setup, market::Market};

mod pause;
pub(crate) mod snapshot;

/// A journal in a file, which one process at a time can write.
///
/// What was written before [`sync`](Self::sync) survives `kill -9` and a power cut. A record that was not
/// written completely is cut off when the file is opened again.
///
/// ```
/// # let directory = testkit::Scratch::new().unwrap();
/// # let path = directory.path().join("x.journal");
/// use exchange::{Action, Command, Kind, Order, Reply, Setup, Side, journal::JournalFile, journal::append_command};
///
/// let setup = Setup { traders: 2, symbols: vec!["ACME".into()], max_price: 1_000, cash: 10_000, shares: 100 };
/// let (mut journal, market) = JournalFile::open(&path, &setup, |_| {})?;
/// let mut exchange = market.into_exchange();
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 99, quantity: 5 };
/// let command = Command { trader: 1, number: 1, symbol: 0, action: Action::Place(order) };
/// let mut batch = Vec::new();
/// if let Reply::New(_) = exchange.apply(&command, |_| {}) {
///     append_command(&command, &mut batch);
/// }
/// journal.write(&batch)?;
/// journal.sync()?; // before the trader gets the response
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
    /// The length of the incomplete record that was cut off when the file was opened.
    truncated_bytes: u64,
    /// The buffer for the frame that is written.
    frame: Vec<u8>,
    /// The length of the snapshot with which the file begins; 0 without one.
    snapshot_len: u64,
    /// The length of the file at the start of the last compaction, until that succeeds; otherwise 0. After a
    /// failure, the growth until the next attempt counts from here.
    len_at_compaction_attempt: u64,
    /// By how many bytes the file grows before it is compacted.
    compaction_threshold: u64,
    /// Whether a compaction has renamed this file into place, and the directory has not been synced since.
    needs_directory_sync: bool,
}

/// The number of bytes that are read at once.
const CHUNK_LEN: u64 = 1 << 20;
const DEFAULT_COMPACTION_THRESHOLD: u64 = 64_000_000;

impl JournalFile {
    /// Opens a journal, or creates it with this setup, and rebuilds the exchange. An existing journal keeps
    /// its own setup. Calls `on_event` for each event since its beginning, or since the snapshot with which
    /// it begins. Blocks the thread.
    ///
    /// Only its owner can read a new journal (mode 600). An existing one keeps its mode, also when a snapshot
    /// replaces it.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if another process has the journal open;
    /// [`Corrupt`](ErrorKind::Corrupt) if it cannot be read; [`Config`](ErrorKind::Config) if the file cannot
    /// be opened or created.
    pub fn open(
        path: impl Into<PathBuf>,
        setup: &Setup,
        on_event: impl FnMut(Event),
    ) -> Result<(Self, Market)> {
        let path = path.into();
        let open_error = |error| io_error("open", ErrorKind::Config, &path, error);
        let file = open_locked(&path)?;

        // A snapshot has to be written beside the file itself, not beside a link to it.
        let real_path = path.canonicalize().map_err(open_error)?;
        // A crash during a compaction may have left its unfinished file.
        snapshot::remove_temporary(&real_path).map_err(open_error)?;

        let mut journal = Self {
            file,
            path: real_path,
            len: 0,
            truncated_bytes: 0,
            frame: Vec::new(),
            snapshot_len: 0,
            len_at_compaction_attempt: 0,
            compaction_threshold: DEFAULT_COMPACTION_THRESHOLD,
            needs_directory_sync: false,
        };

        let market = if journal.is_unfinished().map_err(open_error)? {
            journal.create(setup)?
        } else {
            journal.recover(on_event)?
        };
        Ok((journal, market))
    }

    /// Makes the file a new journal.
    fn create(&mut self, setup: &Setup) -> Result<Market> {
        let market = Market::new(setup.clone())?;

        self.truncate(0)?;
        self.append(&[&header(setup), FRAMES_MARKER].concat())?;
        self.sync()?;

        // A pause of trading is stored as a file beside the journal, which a deleted journal of the same name
        // may have left. Removing it also syncs the directory, which makes the name of the new journal
        // durable.
        self.set_paused(false)?;
        Ok(market)
    }

    /// Replays the file, and prepares it for further records.
    fn recover(&mut self, on_event: impl FnMut(Event)) -> Result<Market> {
        let (replay, incomplete_len) = self.replay_from_start(on_event)?;
        let has_frames = matches!(replay.part, Part::Frames);
        let Some(market) = replay.into_market() else {
            return Err(corrupt(
                "the journal is truncated in the middle of its setup or its snapshot",
            ));
        };

        self.truncated_bytes = incomplete_len;
        // The replay has set `len` to the end of the last complete record.
        self.truncate(self.len)?;
        // A journal that so far has only plain commands gets the marker after which frames follow.
        if !has_frames {
            self.append(FRAMES_MARKER)?;
        }
        self.sync()?;

        Ok(market)
    }

    /// Cuts the file to `len` bytes, and continues to write there.
    fn truncate(&mut self, len: u64) -> Result<()> {
        let open_error = |error| io_error("open", ErrorKind::Config, &self.path, error);
        self.file.set_len(len).map_err(open_error)?;
        self.file.seek(SeekFrom::End(0)).map_err(open_error)?;
        Ok(())
    }

    /// Appends executed commands, as [`append_command`](super::append_command) encodes them. They are one
    /// record: after a crash, all of them are there or none. Blocks the thread.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if the disk fails. The record may then be incomplete, so open
    /// the journal again before the next one.
    pub fn write(&mut self, commands: &[u8]) -> Result<()> {
        self.write_frame(Content::Commands, commands)
    }

    /// Adds a symbol to the market, of which each trader gets the initial shares. Blocks the thread until it
    /// is on disk.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a name that is taken or malformed;
    /// [`Unavailable`](ErrorKind::Unavailable) if the disk fails.
    pub fn add_symbol(&mut self, market: &mut Market, name: &str) -> Result<()> {
        let mut entries = Vec::new();
        market.add_symbol(name, &mut entries)?;
        self.write_entries(&entries)?;
        self.sync()
    }

    /// Appends entries that a [`Market`] has encoded, as one record.
    pub(crate) fn write_entries(&mut self, entries: &[u8]) -> Result<()> {
        self.write_frame(Content::Entries, entries)
    }

    /// Waits until everything is on disk. Blocks the thread.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if the disk fails: what was written since the last call may be
    /// lost.
    pub fn sync(&self) -> Result<()> {
        self.file
            .sync_data()
            .map_err(|error| io_error("sync", ErrorKind::Unavailable, &self.path, error))
    }

    /// Rebuilds the exchange from the beginning of the journal, and calls `on_event` for each event. Blocks
    /// the thread.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) if the journal cannot be read; [`Unavailable`](ErrorKind::Unavailable)
    /// if the disk fails.
    pub fn replay(&mut self, on_event: impl FnMut(Event)) -> Result<Market> {
        let (replay, incomplete_len) = self.replay_from_start(on_event)?;
        self.file
            .seek(SeekFrom::End(0))
            .map_err(|error| io_error("replay", ErrorKind::Unavailable, &self.path, error))?;

        match replay.into_market() {
            Some(market) if incomplete_len == 0 => Ok(market),
            _ => Err(corrupt("the journal is truncated in the middle of a record")),
        }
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
    pub const fn truncated_bytes(&self) -> u64 {
        self.truncated_bytes
    }

    /// Whether the file is new, or the process that created it died before it accepted orders. After a power
    /// cut, the file may have its length and only zeros as content.
    fn is_unfinished(&mut self) -> io::Result<bool> {
        /// Longer than every setup.
        const MAX_HEADER_LEN: u64 = 1 << 20;

        let mut bytes = Vec::new();
        self.file.seek(SeekFrom::Start(0))?;
        (&self.file).take(MAX_HEADER_LEN).read_to_end(&mut bytes)?;

        let written = without_trailing_zeros(&bytes);

        let mut replay = Replay::default();
        // A file that cannot be parsed is never overwritten. `recover` reads it next.
        let Ok(unparsed) = replay.read(written, |_| {}) else {
            return Ok(false);
        };

        // Without a market, the header is incomplete. If the read has stopped at `MAX_HEADER_LEN`, the file
        // is too long to be merely unfinished, and is not overwritten.
        let Some(market) = &replay.market else {
            return Ok(bytes.len() < MAX_HEADER_LEN as usize);
        };

        // The header is complete. The file is unfinished if nothing follows it but a part of the
        // marker, or zeros. A bare header is a valid journal without commands.
        let header_len = header(market.exchange().setup()).len();
        let has_only_header =
            matches!(replay.part, Part::Commands) && header_len + unparsed.len() == written.len();
        let is_cut_off = !unparsed.is_empty() || written.len() < bytes.len();
        Ok(has_only_header && is_cut_off && FRAMES_MARKER.starts_with(unparsed))
    }

    /// Replays the file. Returns the length of what follows its last complete record, and sets `len` to the
    /// end of that record.
    fn replay_from_start(&mut self, mut on_event: impl FnMut(Event)) -> Result<(Replay, u64)> {
        let read_error = |error| io_error("read", ErrorKind::Unavailable, &self.path, error);
        self.file.seek(SeekFrom::Start(0)).map_err(read_error)?;
        let mut replay = Replay::default();
        let mut bytes = Vec::new();

        let mut total = 0;
        loop {
            let chunk_len = (&self.file)
                .take(CHUNK_LEN)
                .read_to_end(&mut bytes)
                .map_err(read_error)?;
            total += chunk_len as u64;
            // Keep the bytes of an incomplete record, which the next chunk continues.
            let incomplete_len = replay.read(&bytes, &mut on_event)?.len();
            bytes.drain(..bytes.len() - incomplete_len);

            if chunk_len == 0 {
                break;
            }
        }

        let incomplete_len = bytes.len() as u64;
        self.len = total - incomplete_len;
        self.snapshot_len = replay.snapshot_len;
        Ok((replay, incomplete_len))
    }

    fn write_frame(&mut self, content: Content, bytes: &[u8]) -> Result<()> {
        // After a compaction, the rename must be durable before the new file gets a record that the old one
        // lacks.
        if self.needs_directory_sync {
            let synced = sync_directory(&self.path);
            synced.map_err(|error| io_error("write", ErrorKind::Unavailable, &self.path, error))?;
            self.needs_directory_sync = false;
        }

        // The buffer is reused. It is moved out meanwhile, because `append` borrows all of `self`.
        let mut frame = std::mem::take(&mut self.frame);
        frame.clear();
        write_frame(content, bytes, &mut frame);

        let written = self.append(&frame);
        self.frame = frame;
        written
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| io_error("write", ErrorKind::Unavailable, &self.path, error))?;
        self.len += bytes.len() as u64;
        Ok(())
    }
}

backends::impl_debug!(JournalFile { path, len });

const BACKEND: &str = "disk";
/// The mode of new files, which have the accounts and the orders of all traders.
const PRIVATE_MODE: u32 = 0o600;

/// Opens or creates the file at `path`, and locks it.
fn open_locked(path: &Path) -> Result<File> {
    let open_error = |error| io_error("open", ErrorKind::Config, path, error);
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(PRIVATE_MODE);

    loop {
        let file = options.open(path).map_err(open_error)?;
        if let Err(error) = lock(&file) {
            let text = format!("another process has the journal {} open", path.display());
            return Err(Error::new(ErrorKind::Unavailable, BACKEND, "open", text).with_source(error));
        }

        // Between opening and locking, the former owner may have replaced the file by a compaction. The lock
        // is then on the old file, so the loop starts again.
        let locked = file.metadata().map_err(open_error)?;
        if fs::metadata(path).is_ok_and(|current| is_same_file(&current, &locked)) {
            return Ok(file);
        }
    }
}

fn is_same_file(first: &fs::Metadata, second: &fs::Metadata) -> bool {
    first.dev() == second.dev() && first.ino() == second.ino()
}

fn without_trailing_zeros(bytes: &[u8]) -> &[u8] {
    match bytes.iter().rposition(|byte| *byte != 0) {
        Some(last) => &bytes[..=last],
        None => &[],
    }
}

/// The path of the journal with a suffix, such as `x.journal.new`.
fn sibling(journal: &Path, suffix: &str) -> PathBuf {
    let mut path = journal.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Takes the lock, unless another process has it.
fn lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

/// Syncs the directory of `path`, which makes the creation, removal or renaming of that file durable.
fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

fn io_error(op: &'static str, kind: ErrorKind, path: &Path, error: io::Error) -> Error {
    let text = format!("the journal {}: {error}", path.display());
    Error::new(kind, BACKEND, op, text).with_source(error)
}
