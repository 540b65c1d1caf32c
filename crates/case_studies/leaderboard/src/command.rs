//! The commands that change boards, as they are stored.

use std::time::Duration;

use clock::Time;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{Batch, Scoring, Settings};

/// A change of a board.
#[derive(Debug)]
pub(super) enum Command<'a> {
    /// Creates a board, or changes its settings.
    Save(Settings),
    /// Removes a board.
    Remove,
    /// Reports points, as [`entries`](super::batch::entries) reads them.
    Report {
        request: Option<RequestId>,
        points: &'a [u8],
    },
    /// Removes a participant from the present season.
    RemoveParticipant(&'a str),
}

/// Hashes of the id and of the content of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestId {
    pub(super) id: u128,
    pub(super) content: u64,
}

impl RequestId {
    pub(super) fn new(id: &str, points: &Batch) -> Self {
        Self {
            id: xxh3_128(id.as_bytes()),
            content: xxh3_64(points.as_bytes()),
        }
    }
}

const VERSION: u8 = 1;

impl<'a> Command<'a> {
    /// The stored form. `board` and ids have at most 255 bytes.
    pub(super) fn write(&self, board: &str, now: Time) -> Vec<u8> {
        let points = if let Self::Report { points, .. } = self {
            points.len()
        } else {
            0
        };

        let mut writer = Writer {
            bytes: Vec::with_capacity(points + 256),
        };

        let kind = match self {
            Self::Save(_) => 0,
            Self::Remove => 1,
            Self::Report { .. } => 2,
            Self::RemoveParticipant(_) => 3,
        };

        writer.bytes.extend([VERSION, kind]);
        writer.text(board).number(now.as_nanos());

        match self {
            Self::Save(settings) => writer.settings(settings),
            Self::Remove => {}
            Self::Report { request, points } => {
                writer.bytes.push(request.is_some().into());
                if let Some(request) = request {
                    writer.request(*request);
                }
                writer.bytes.extend_from_slice(points);
            }
            Self::RemoveParticipant(id) => {
                writer.text(id);
            }
        }

        writer.bytes
    }

    /// The command, its board and its time.
    pub(super) fn read(bytes: &'a [u8]) -> Option<(Self, &'a str, Time)> {
        let mut reader = Reader(bytes);
        if reader.byte()? != VERSION {
            return None;
        }

        let kind = reader.byte()?;
        let board = reader.text()?;
        let now = Time::from_nanos(reader.number()?);

        let command = match kind {
            0 => Self::Save(reader.settings()?),
            1 => Self::Remove,
            2 => {
                let request = if reader.byte()? == 0 {
                    None
                } else {
                    Some(reader.request()?)
                };

                Self::Report {
                    request,
                    points: reader.0,
                }
            }
            3 => Self::RemoveParticipant(reader.text()?),
            _ => return None,
        };

        Some((command, board, now))
    }
}

/// Writes values that a [`Reader`] reads.
#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
}

impl Writer {
    pub(super) fn number(&mut self, number: u64) -> &mut Self {
        self.bytes.extend_from_slice(&number.to_le_bytes());
        self
    }

    /// Writes up to 255 bytes of text.
    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes.push(text.len() as u8);
        self.bytes.extend_from_slice(text.as_bytes());
        self
    }

    pub(super) fn settings(&mut self, settings: &Settings) {
        let Settings {
            title,
            scoring,
            season_ends,
            season_length,
        } = settings;

        self.text(title).bytes.push(u8::from(*scoring == Scoring::Sum));
        let length = season_length.map_or(0, |length| u64::try_from(length.as_nanos()).unwrap_or(u64::MAX));
        self.number(season_ends.map_or(0, Time::as_nanos)).number(length);
    }

    pub(super) fn request(&mut self, RequestId { id, content }: RequestId) {
        self.bytes.extend_from_slice(&id.to_le_bytes());
        self.number(content);
    }
}

#[derive(Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take().map(|[byte]| byte)
    }

    pub(super) fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        let len = self.byte()?;
        let (text, rest) = self.0.split_at_checked(len.into())?;
        self.0 = rest;
        str::from_utf8(text).ok()
    }

    pub(super) fn settings(&mut self) -> Option<Settings> {
        let title = self.text()?.into();
        let scoring = if self.byte()? == 0 {
            Scoring::Highest
        } else {
            Scoring::Sum
        };

        let ends = self.number()?;
        let length = self.number()?;

        Some(Settings {
            title,
            scoring,
            season_ends: (ends > 0).then_some(Time::from_nanos(ends)),
            season_length: (length > 0).then_some(Duration::from_nanos(length)),
        })
    }

    pub(super) fn request(&mut self) -> Option<RequestId> {
        Some(RequestId {
            id: u128::from_le_bytes(self.take()?),
            content: self.number()?,
        })
    }
}
