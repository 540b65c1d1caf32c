use std::time::Duration;

use clock::Time;

use super::{
    BoardInfo, Scoring, Season, Settings,
    command::{Reader, Writer},
};

/// The settings of a board as they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredSettings {
    title: Box<str>,
    pub(super) scoring: Scoring,
    season_length: Option<Duration>,
    /// The season when the settings were changed last; later ones follow from it.
    season: Season,
}

impl StoredSettings {
    /// The settings after a change at `now`.
    pub(super) fn new(present: Option<&Self>, settings: &Settings, now: Time) -> Self {
        let season = Season::set(present.map(|present| present.season(now)), settings, now);
        let Settings {
            title,
            scoring,
            season_length,
            ..
        } = settings.clone();

        Self {
            title,
            scoring,
            season_length,
            season,
        }
    }

    pub(super) fn season(&self, now: Time) -> Season {
        self.season.at(self.season_length, now)
    }

    /// Describes the board. `participants` returns how many a season has.
    pub(super) fn info(&self, name: &str, now: Time, participants: impl FnOnce(u32) -> u64) -> BoardInfo {
        let season = self.season(now);
        BoardInfo {
            name: name.into(),
            title: self.title.clone(),
            scoring: self.scoring,
            season,
            season_length: self.season_length,
            participants: participants(season.number),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.settings(&Settings {
            title: self.title.clone(),
            scoring: self.scoring,
            season_ends: self.season.ends,
            season_length: self.season_length,
        });

        writer
            .number(self.season.number.into())
            .number(self.season.began.as_nanos());
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let Settings {
            title,
            scoring,
            season_ends,
            season_length,
        } = reader.settings()?;

        let number = u32::try_from(reader.number()?).ok()?;
        let season = Season {
            number,
            began: Time::from_nanos(reader.number()?),
            ends: season_ends,
        };

        Some(Self {
            title,
            scoring,
            season_length,
            season,
        })
    }
}
