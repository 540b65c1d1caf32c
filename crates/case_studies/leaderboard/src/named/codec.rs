//! Writes and reads the values of which stored commands and boards consist.
//!
//! | value | bytes |
//! |---|---|
//! | number | 8, little endian |
//! | text | its length in one byte, then UTF-8 |
//! | settings | [`EXTENDED`], basic settings, a byte each for decimals, ties and period, the time zone if there is a period |
//! | basic settings | title, scoring in one byte, end and length of the season in nanoseconds or 0 |
//!
//! Releases up to 0.2.0 also stored basic settings alone, which then have the default options.

use std::time::Duration;

use clock::Time;

use crate::{Calendar, Options, Period, Scoring, Settings, Ties};

/// Precedes settings with options. Basic settings never begin like this, because the first two bytes would be a
/// title that is not UTF-8. The third byte is the version of the format.
const EXTENDED: [u8; 3] = [1, 0xff, 2];

// The byte for a value is its index in these lists.
const SCORINGS: [Scoring; 3] = [Scoring::Highest, Scoring::Sum, Scoring::Lowest];
const TIES: [Ties; 2] = [Ties::Shared, Ties::Earlier];
const PERIODS: [Option<Period>; 5] = [
    None,
    Some(Period::Day),
    Some(Period::Week),
    Some(Period::Month),
    Some(Period::Year),
];

/// Writes values that a [`Reader`] reads.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
}

impl Writer {
    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    pub(crate) fn number(&mut self, number: u64) {
        self.bytes.extend_from_slice(&number.to_le_bytes());
    }

    /// Writes a text, which has at most 255 bytes.
    pub(crate) fn text(&mut self, text: &str) {
        self.byte(text.len() as u8);
        self.bytes.extend_from_slice(text.as_bytes());
    }

    pub(crate) fn settings(&mut self, settings: &Settings, options: &Options) {
        self.bytes.extend(EXTENDED);

        let length = settings.season_length.unwrap_or_default();
        self.text(&settings.title);
        self.variant(&SCORINGS, &settings.scoring);
        self.number(settings.season_ends.map_or(0, Time::as_nanos));
        self.number(u64::try_from(length.as_nanos()).unwrap_or(u64::MAX));

        self.options(options);
    }

    fn options(&mut self, options: &Options) {
        self.byte(options.decimals);
        self.variant(&TIES, &options.ties);
        self.variant(&PERIODS, &options.calendar.as_ref().map(Calendar::period));

        if let Some(calendar) = &options.calendar {
            self.text(calendar.time_zone());
        }
    }

    /// Writes the index of `value` among all `values` of its type.
    fn variant<T: PartialEq>(&mut self, values: &[T], value: &T) {
        let index = values.iter().position(|other| other == value);
        // The lists have every variant. If one were missing, the reader would refuse `u8::MAX`.
        self.byte(index.map_or(u8::MAX, |index| index as u8));
    }
}

/// Reads values from the front of its bytes. Each method returns `None` if the bytes are not such a value.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) unread: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { unread: bytes }
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.unread.split_at_checked(len)?;
        self.unread = rest;
        Some(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a number that is that of a season.
    pub(crate) fn season(&mut self) -> Option<u32> {
        u32::try_from(self.number()?).ok()
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        let len = self.byte()?;
        str::from_utf8(self.bytes(len.into())?).ok()
    }

    pub(crate) fn settings(&mut self) -> Option<(Settings, Options)> {
        let is_extended = self.unread.starts_with(&EXTENDED);
        if is_extended {
            self.bytes(EXTENDED.len())?;
        }

        let title = self.text()?.into();
        let scoring = self.variant(&SCORINGS)?;
        let end_nanos = self.number()?;
        let length_nanos = self.number()?;
        let settings = Settings {
            title,
            scoring,
            season_ends: (end_nanos > 0).then_some(Time::from_nanos(end_nanos)),
            season_length: (length_nanos > 0).then_some(Duration::from_nanos(length_nanos)),
        };

        let options = if is_extended {
            self.options()?
        } else {
            Options::default()
        };
        Some((settings, options))
    }

    fn options(&mut self) -> Option<Options> {
        let decimals = self.byte()?;
        let ties = self.variant(&TIES)?;
        let calendar = match self.variant(&PERIODS)? {
            Some(period) => Some(Calendar::new(period, self.text()?).ok()?),
            None => None,
        };

        Some(Options {
            decimals,
            ties,
            calendar,
        })
    }

    /// Reads an index, and returns that one of all `values` of a type.
    fn variant<T: Copy>(&mut self, values: &[T]) -> Option<T> {
        values.get(usize::from(self.byte()?)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes the settings, and checks that they are read back unchanged.
    fn write(settings: &Settings, options: &Options) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.settings(settings, options);

        let read = Reader::new(&writer.bytes).settings().unwrap();
        assert_eq!((&read.0, &read.1), (settings, options));
        writer.bytes
    }

    /// The length of the title, the title, the scoring, and two numbers that are zero without a season.
    const BASIC_BYTES: &[u8] = b"\x01A\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

    fn basic() -> Settings {
        Settings {
            title: "A".into(),
            scoring: Scoring::Sum,
            ..Settings::default()
        }
    }

    #[test]
    fn stored_settings_without_options_get_the_default_ones() {
        let bytes = [BASIC_BYTES, b"rest"].concat();
        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.settings(), Some((basic(), Options::default())));
        assert_eq!(reader.unread, b"rest");
    }

    #[test]
    fn stored_settings_have_the_form_that_0_2_0_reads() {
        assert_eq!(
            write(&basic(), &Options::default()),
            [b"\x01\xff\x02", BASIC_BYTES, b"\0\0\0"].concat()
        );

        let lowest = Settings {
            scoring: Scoring::Lowest,
            ..Settings::default()
        };
        let options = Options {
            decimals: 3,
            ties: Ties::Earlier,
            calendar: Calendar::new(Period::Week, "Asia/Tokyo").ok(),
        };
        assert_eq!(
            write(&lowest, &options),
            [
                &b"\x01\xff\x02\0\x02"[..],
                &[0; 16],
                b"\x03\x01\x02\x0aAsia/Tokyo"
            ]
            .concat()
        );
    }
}
