//! The commands that change boards, as a journal or a topic stores them.
//!
//! A stored command consists of a byte for the version, a byte for its kind, the name of the board, the time,
//! and the arguments of its kind. A release refuses kinds that it does not know.
//!
//! | kind | arguments |
//! |---|---|
//! | `SAVE` | the settings and options |
//! | `REMOVE` | none |
//! | `REPORT` | a byte for the decimals, a byte that says whether a request id follows, that id, then the entries up to the end |
//! | `REPORT_WITHOUT_DECIMALS` | as for `REPORT`, without the first byte. Only releases up to 0.2.0 wrote it |
//! | `REMOVE_PARTICIPANT` | the id |
//! | `REMOVE_SEASON` | the season |
//! | `REMOVE_PARTICIPANT_FROM` | the id, then the season unless all are meant |
//!
//! `codec.rs` describes the bytes of numbers, texts and settings.

use clock::Time;

use super::{
    codec::{Reader, Writer},
    requests::RequestId,
};
use crate::{Options, Settings};

const VERSION: u8 = 1;

// The kinds.
const SAVE: u8 = 0;
const REMOVE: u8 = 1;
const REPORT_WITHOUT_DECIMALS: u8 = 2;
const REMOVE_PARTICIPANT: u8 = 3;
const REPORT: u8 = 4;
const REMOVE_SEASON: u8 = 5;
const REMOVE_PARTICIPANT_FROM: u8 = 6;

/// A change of a board.
#[derive(Debug)]
pub(crate) enum Command<'a> {
    /// Creates a board, or changes its settings.
    Save(Settings, Options),
    /// Removes a board.
    Remove,
    Report(Report<'a>),
    /// Removes a participant from the present season.
    RemoveParticipant(&'a str),
    /// Removes the table of a season.
    RemoveSeason(u32),
    /// Removes a participant from one season, or else from all.
    RemoveParticipantFrom {
        season: Option<u32>,
        id: &'a str,
    },
}

/// Points for the present season.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report<'a> {
    /// Identifies the request, so that a repeated one counts once.
    pub(crate) request: Option<RequestId>,
    pub(crate) decimals: u8,
    /// The bytes of a [`Batch`](crate::Batch).
    pub(crate) entries: &'a [u8],
}

impl<'a> Command<'a> {
    /// The stored form. `board` and ids have at most 255 bytes.
    pub(crate) fn write(&self, board: &str, now: Time) -> Vec<u8> {
        let mut writer = Writer {
            bytes: Vec::with_capacity(256),
        };
        writer.byte(VERSION);
        writer.byte(self.kind());
        writer.text(board);
        writer.number(now.as_nanos());

        match self {
            Self::Save(settings, options) => writer.settings(settings, options),
            Self::Remove => {}
            Self::Report(report) => report.write(&mut writer),
            Self::RemoveParticipant(id) => writer.text(id),
            Self::RemoveSeason(season) => writer.number((*season).into()),
            Self::RemoveParticipantFrom { season, id } => {
                writer.text(id);
                if let Some(season) = season {
                    writer.number((*season).into());
                }
            }
        }

        writer.bytes
    }

    /// The command, its board and its time.
    pub(crate) fn read(bytes: &'a [u8]) -> Option<(Self, &'a str, Time)> {
        let mut reader = Reader::new(bytes);
        if reader.byte()? != VERSION {
            return None;
        }

        let kind = reader.byte()?;
        let board = reader.text()?;
        let now = Time::from_nanos(reader.number()?);

        let command = match kind {
            SAVE => {
                let (settings, options) = reader.settings()?;
                Self::Save(settings, options)
            }
            REMOVE => Self::Remove,
            REPORT => Self::Report(Report::read(reader.byte()?, reader)?),
            REPORT_WITHOUT_DECIMALS => Self::Report(Report::read(0, reader)?),
            REMOVE_PARTICIPANT => Self::RemoveParticipant(reader.text()?),
            REMOVE_SEASON => Self::RemoveSeason(reader.season()?),
            REMOVE_PARTICIPANT_FROM => {
                let id = reader.text()?;
                let season = if reader.unread.is_empty() {
                    None
                } else {
                    Some(reader.season()?)
                };
                Self::RemoveParticipantFrom { season, id }
            }
            _ => return None,
        };

        Some((command, board, now))
    }

    const fn kind(&self) -> u8 {
        match self {
            Self::Save(..) => SAVE,
            Self::Remove => REMOVE,
            Self::Report(_) => REPORT,
            Self::RemoveParticipant(_) => REMOVE_PARTICIPANT,
            Self::RemoveSeason(_) => REMOVE_SEASON,
            Self::RemoveParticipantFrom { .. } => REMOVE_PARTICIPANT_FROM,
        }
    }
}

impl<'a> Report<'a> {
    fn write(&self, writer: &mut Writer) {
        writer.byte(self.decimals);
        writer.byte(self.request.is_some().into());
        if let Some(request) = self.request {
            request.write(writer);
        }

        writer.bytes.extend_from_slice(self.entries);
    }

    /// Reads what follows the decimals.
    fn read(decimals: u8, mut reader: Reader<'a>) -> Option<Self> {
        let has_request = reader.byte()? != 0;
        let request = if has_request {
            Some(RequestId::read(&mut reader)?)
        } else {
            None
        };
        Some(Self {
            request,
            decimals,
            entries: reader.unread,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The board `game` and the time of 7 ns.
    const BOARD_AND_TIME: &[u8] = b"\x04game\x07\0\0\0\0\0\0\0";

    #[test]
    fn a_stored_report_without_decimals_has_whole_points() {
        let request = RequestId { id: 5, content: 6 };
        let request_bytes = [&[1][..], &5_u128.to_le_bytes(), &6_u64.to_le_bytes()].concat();
        let bytes = [b"\x01\x02", BOARD_AND_TIME, &request_bytes, b"entries"].concat();

        let Some((Command::Report(report), "game", now)) = Command::read(&bytes) else {
            panic!("the bytes were not read as a report for the board");
        };
        assert_eq!(
            (now.as_nanos(), report.decimals, report.request, report.entries),
            (7, 0, Some(request), &b"entries"[..])
        );
    }

    #[test]
    fn a_stored_report_has_the_form_that_0_2_0_reads() {
        for decimals in [0, 2] {
            let report = Command::Report(Report {
                request: None,
                decimals,
                entries: b"entries",
            });
            assert_eq!(
                report.write("game", Time::from_nanos(7)),
                [b"\x01\x04", BOARD_AND_TIME, &[decimals, 0], b"entries"].concat()
            );
        }
    }
}
