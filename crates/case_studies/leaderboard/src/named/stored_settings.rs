//! The settings of a board as every store keeps them: with the season in which they were saved.

use clock::Time;

use super::{
    codec::{Reader, Writer},
    ranking::Ranking,
    season::Schedule,
};
use crate::{BoardInfo, Options, Scoring, Season, Settings};

#[derive(Clone, Debug)]
pub(crate) struct StoredSettings {
    /// Its `season_ends` is always that of `season`.
    settings: Settings,
    options: Options,
    schedule: Schedule,
    /// The season when the settings were saved; later ones follow from it.
    season: Season,
}

impl StoredSettings {
    /// The settings after a change at `now`. `old` is `None` for a new board.
    pub(crate) fn new(old: Option<&Self>, mut settings: Settings, options: Options, now: Time) -> Self {
        let schedule = schedule(&settings, &options);
        let present = old.map(|old| old.season(now));
        let season = Season::reschedule(present, settings.season_ends, &schedule, now);
        settings.season_ends = season.ends;

        Self {
            settings,
            options,
            schedule,
            season,
        }
    }

    pub(crate) const fn scoring(&self) -> Scoring {
        self.settings.scoring
    }

    pub(crate) fn ranking(&self) -> Ranking {
        Ranking::new(self.settings.scoring, &self.options)
    }

    /// The season that is running at `now`.
    pub(crate) fn season(&self, now: Time) -> Season {
        self.season.at(&self.schedule, now)
    }

    /// Describes the board `name` in a season with this many participants.
    pub(crate) fn details(&self, name: &str, season: Season, participants: u64) -> BoardInfo {
        BoardInfo {
            name: name.into(),
            title: self.settings.title.clone(),
            scoring: self.settings.scoring,
            season,
            season_length: self.settings.season_length,
            participants,
            options: self.options.clone(),
        }
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.settings(&self.settings, &self.options);
        writer.number(self.season.number.into());
        writer.number(self.season.began.as_nanos());
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (settings, options) = reader.settings()?;
        let schedule = schedule(&settings, &options);
        let season = Season {
            number: reader.season()?,
            began: Time::from_nanos(reader.number()?),
            ends: settings.season_ends,
        };

        Some(Self {
            settings,
            options,
            schedule,
            season,
        })
    }
}

/// When new seasons begin. A calendar takes precedence over a fixed length.
fn schedule(settings: &Settings, options: &Options) -> Schedule {
    match (&options.calendar, settings.season_length) {
        (Some(calendar), _) => Schedule::Calendar(calendar.clone()),
        (None, Some(length)) => Schedule::Length(length),
        (None, None) => Schedule::Open,
    }
}
