//! All boards of a service, as a pure function of the commands that changed them.

use std::{collections::BTreeMap, ops::Bound};

use backends::{Error, ErrorKind, Result};
use clock::Time;

use super::{
    BoardInfo, Reported, Row, Scoring,
    batch::entries,
    command::{Command, Reader, Writer},
    requests::Requests,
    stored_settings::StoredSettings,
    table::Table,
};

/// The boards by their names. Commands that are applied in the same order give the same state.
#[derive(Debug, Default)]
pub(super) struct State {
    boards: BTreeMap<Box<str>, Board>,
    /// The boards that were removed, each with the number of the command.
    removed: BTreeMap<Box<str>, u64>,
    /// The number of the last command.
    last: u64,
}

#[derive(Debug)]
struct Board {
    settings: StoredSettings,
    requests: Requests,
    tables: BTreeMap<u32, Tracked<Table>>,
    /// The number of the command that changed it last, apart from the tables.
    changed: u64,
}

#[derive(Debug, Default)]
struct Tracked<T> {
    value: T,
    /// The number of the command that changed it last.
    changed: u64,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Whether a board was created, or whether something was there to remove.
    Done(bool),
    Reported(Reported),
}

/// A part of the state, as it is stored.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) board: Box<str>,
    /// 0 for the settings, otherwise the season of the table.
    pub(super) season: u32,
    pub(super) blocks: Vec<Vec<u8>>,
}

/// The bytes of a block of a table.
const BLOCK: usize = 8 << 20;

impl State {
    /// Applies the command with this number.
    pub(super) fn apply(&mut self, number: u64, command: &[u8]) -> Result<Outcome> {
        let (command, board, now) = Command::read(command).ok_or_else(corrupt)?;
        self.last = number;

        match command {
            Command::Save(settings) => {
                let old = self.boards.get_mut(board);
                let is_new = old.is_none();
                let settings = StoredSettings::new(old.as_ref().map(|old| &old.settings), &settings, now);

                if let Some(old) = old {
                    old.settings = settings;
                    old.changed = number;
                } else {
                    let new = Board {
                        changed: number,
                        ..Board::new(settings, Requests::default())
                    };
                    self.boards.insert(board.into(), new);
                }

                Ok(Outcome::Done(is_new))
            }
            Command::Remove => {
                let is_there = self.boards.remove(board).is_some();
                if is_there {
                    self.removed.insert(board.into(), number);
                }
                Ok(Outcome::Done(is_there))
            }
            Command::Report { request, points } => {
                let Some(board) = self.boards.get_mut(board) else {
                    return Ok(Outcome::Reported(Reported::NoBoard));
                };

                if let Some(request) = request {
                    if let Some(is_same) = board.requests.find(&request) {
                        let reported = if is_same {
                            Reported::Repeated
                        } else {
                            Reported::RequestDiffers
                        };
                        return Ok(Outcome::Reported(reported));
                    }

                    board.requests.add(request, now);
                    board.changed = number;
                }

                let season = board.settings.season(now).number;
                let table = board.tables.entry(season).or_default();
                table.changed = number;

                for entry in entries(points) {
                    table.value.report(entry, board.settings.scoring);
                }
                Ok(Outcome::Reported(Reported::Counted(season)))
            }
            Command::RemoveParticipant(id) => {
                let table = self.boards.get_mut(board).and_then(|board| {
                    let season = board.settings.season(now).number;
                    board.tables.get_mut(&season)
                });

                let Some(table) = table else {
                    return Ok(Outcome::Done(false));
                };

                table.changed = number;
                Ok(Outcome::Done(table.value.remove(id)))
            }
        }
    }

    /// The number of the last command.
    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn board(&self, name: &str, now: Time) -> Option<BoardInfo> {
        self.boards.get(name).map(|board| board.info(name, now))
    }

    pub(super) fn boards(&self, after: &str, most: usize, now: Time) -> Vec<BoardInfo> {
        let boards = self
            .boards
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        boards
            .take(most)
            .map(|(name, board)| board.info(name, now))
            .collect()
    }

    pub(super) fn rows(&mut self, board: &str, season: u32, after: u64, most: usize) -> Vec<Row> {
        self.table(board, season)
            .map_or_else(Vec::new, |table| table.rows(after, most))
    }

    pub(super) fn around(&mut self, board: &str, season: u32, id: &str, near: usize) -> Vec<Row> {
        self.table(board, season)
            .map_or_else(Vec::new, |table| table.around(id, near))
    }

    fn table(&mut self, board: &str, season: u32) -> Option<&mut Table> {
        Some(&mut self.boards.get_mut(board)?.tables.get_mut(&season)?.value)
    }

    /// The parts for which `is_wanted` returns true. It gets the number of the command that changed a part
    /// last.
    pub(super) fn parts(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<Part> {
        let mut parts = Vec::new();
        for (name, board) in &self.boards {
            if is_wanted(board.changed) {
                parts.push(Part {
                    board: name.clone(),
                    season: 0,
                    blocks: vec![board.write()],
                });
            }

            for (season, table) in board.tables.iter().filter(|(_, table)| is_wanted(table.changed)) {
                let blocks = table
                    .value
                    .batches(BLOCK)
                    .into_iter()
                    .map(|batch| batch.as_bytes().to_vec());

                parts.push(Part {
                    board: name.clone(),
                    season: *season,
                    blocks: blocks.collect(),
                });
            }
        }

        parts
    }

    /// The boards that were removed since the last call of [`saved`](Self::saved). A new one may have the
    /// name.
    pub(super) fn removed(&self) -> Vec<Box<str>> {
        self.removed.keys().cloned().collect()
    }

    /// The state is stored as it was after the command with this number.
    pub(super) fn saved(&mut self, number: u64) {
        self.removed.retain(|_, removed| *removed > number);
    }

    /// All boards in one piece.
    #[cfg(feature = "kafka")]
    pub(super) fn copy(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        for Part {
            board,
            season,
            blocks,
        } in self.parts(|_| true)
        {
            for block in blocks {
                writer
                    .text(&board)
                    .number(season.into())
                    .number(block.len() as u64);
                writer.bytes.extend_from_slice(&block);
            }
        }

        writer.bytes
    }

    /// The boards in a [`copy`](Self::copy).
    #[cfg(feature = "kafka")]
    pub(super) fn of_copy(copy: &[u8]) -> Option<Self> {
        let mut state = Self::default();
        let mut reader = Reader(copy);
        while !reader.0.is_empty() {
            let board = reader.text()?;
            let season = u32::try_from(reader.number()?).ok()?;
            let length = usize::try_from(reader.number()?).ok()?;
            let (block, rest) = reader.0.split_at_checked(length)?;
            reader.0 = rest;
            state.restore(board, season, block).ok()?;
        }

        Some(state)
    }

    /// Restores a block of a part. The settings of a board come first.
    pub(super) fn restore(&mut self, board: &str, season: u32, block: &[u8]) -> Result<()> {
        if season == 0 {
            self.boards
                .insert(board.into(), Board::read(block).ok_or_else(corrupt)?);
            return Ok(());
        }

        let tables = &mut self.boards.get_mut(board).ok_or_else(corrupt)?.tables;
        let table = &mut tables.entry(season).or_default().value;
        entries(block).for_each(|entry| table.report(entry, Scoring::Highest));
        Ok(())
    }
}

impl Board {
    fn new(settings: StoredSettings, requests: Requests) -> Self {
        Self {
            settings,
            requests,
            tables: BTreeMap::new(),
            changed: 0,
        }
    }

    fn info(&self, name: &str, now: Time) -> BoardInfo {
        let participants = |season| self.tables.get(&season).map_or(0, |table| table.value.ranked());
        self.settings.info(name, now, participants)
    }

    fn write(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        self.settings.write(&mut writer);
        self.requests.write(&mut writer);
        writer.bytes
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        Some(Self::new(
            StoredSettings::read(&mut reader)?,
            Requests::read(&mut reader)?,
        ))
    }
}

#[cold]
fn corrupt() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "any",
        "read",
        "this release cannot read the stored board",
    )
}
