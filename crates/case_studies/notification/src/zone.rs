//! Time zones by their names in the IANA database, which is part of the binary.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

use backends::Result;
use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::{TimeZone, TimeZoneDatabase},
};

use super::invalid;

/// A time zone. The default is UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Zone(u16);

struct CachedZone {
    name: Box<str>,
    rules: OnceLock<TimeZone>,
    /// The last minute that was looked up, and its offset. Most lookups are for the current minute.
    minute: AtomicU64,
}

fn database() -> &'static TimeZoneDatabase {
    static DATABASE: OnceLock<TimeZoneDatabase> = OnceLock::new();
    DATABASE.get_or_init(TimeZoneDatabase::bundled)
}

/// All time zones, UTC first.
fn known() -> &'static [CachedZone] {
    static KNOWN: OnceLock<Box<[CachedZone]>> = OnceLock::new();

    KNOWN.get_or_init(|| {
        let mut names: Vec<String> = database()
            .available()
            .map(|name| name.as_str().to_owned())
            .collect();
        names.retain(|name| name != "UTC");
        names.sort_unstable();
        names.insert(0, "UTC".to_owned());

        let known = |name: String| CachedZone {
            name: name.into(),
            rules: OnceLock::new(),
            minute: AtomicU64::new(0),
        };

        names.into_iter().map(known).collect()
    })
}

impl Zone {
    /// Coordinated Universal Time, which has no summer time.
    pub const UTC: Self = Self(0);

    /// The time zone with a name like `Europe/Berlin`, in upper or lower case.
    ///
    /// # Errors
    ///
    /// `Invalid` if no time zone has that name.
    pub fn named(name: &str) -> Result<Self> {
        let place = known()
            .iter()
            .position(|known| known.name.eq_ignore_ascii_case(name));

        let zone = place.and_then(|place| u16::try_from(place).ok()).map(Self);
        zone.ok_or_else(|| {
            invalid(
                "parse",
                format!("{name:?} is not a time zone; use a name like Europe/Berlin"),
            )
        })
    }

    /// The name in the IANA database.
    #[must_use]
    pub fn name(self) -> &'static str {
        &self.known().name
    }

    /// All time zones.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..u16::try_from(known().len()).unwrap_or(u16::MAX)).map(Self)
    }

    pub(super) const fn place(self) -> u16 {
        self.0
    }

    pub(super) const fn at_place(place: u16) -> Self {
        Self(place)
    }

    fn known(self) -> &'static CachedZone {
        let known = known();
        // A zone is only made from a place in the list.
        known.get(usize::from(self.0)).unwrap_or(&known[0])
    }

    fn rules(self) -> &'static TimeZone {
        let known = self.known();
        known
            .rules
            .get_or_init(|| database().get(&known.name).unwrap_or(TimeZone::UTC))
    }

    /// How many seconds its clocks are ahead of UTC at a second since 1970.
    pub(super) fn offset(self, second: i64) -> i64 {
        /// More than any offset, so that the stored value is never zero.
        const BIAS: i64 = 1 << 20;

        const LOW: u64 = u32::MAX as u64;

        let known = self.known();
        let minute = u32::try_from(second.div_euclid(60)).ok();

        let word = known.minute.load(Ordering::Relaxed);
        if word & LOW != 0 && minute.is_some_and(|minute| word >> 32 == u64::from(minute)) {
            return i64::from((word & LOW) as u32) - BIAS;
        }

        let offset = i64::from(self.rules().to_offset(timestamp(second)).seconds());
        if let (Some(minute), Ok(low)) = (minute, u32::try_from(offset + BIAS)) {
            known
                .minute
                .store(u64::from(minute) << 32 | u64::from(low), Ordering::Relaxed);
        }

        offset
    }

    /// When the offset changes next, after a second since 1970.
    pub(super) fn next_change(self, second: i64) -> Option<i64> {
        self.rules()
            .following(timestamp(second))
            .next()
            .map(|change| change.timestamp().as_second())
    }

    /// The date that its clocks show at a second since 1970.
    pub(super) fn date(self, second: i64) -> Date {
        self.rules().to_datetime(timestamp(second)).date()
    }

    /// The second since 1970 at which the clocks show a minute of `date`, as in
    /// [`second_of`](Self::second_of).
    pub(super) fn second_on(self, date: Date, minute: u16) -> Option<i64> {
        let hour = i8::try_from(minute / 60).ok()?;
        let minute = i8::try_from(minute % 60).ok()?;
        let instant = self
            .rules()
            .to_ambiguous_timestamp(date.at(hour, minute, 0, 0))
            .compatible();

        instant.map(Timestamp::as_second).ok()
    }

    /// The second since 1970 at which the clocks show `time`. If they skip that time in spring, the result is
    /// as much later. If they show it twice in autumn, the first time counts.
    pub(super) fn second_of(self, time: &str) -> Result<i64> {
        let time = time.trim();
        let parsed = time.parse::<DateTime>();

        let instant = parsed.and_then(|time| self.rules().to_ambiguous_timestamp(time).compatible());
        instant.map(Timestamp::as_second).map_err(|error| {
            invalid(
                "parse",
                format!("{time:?} is not a date and time like 2027-03-28T09:00: {error}"),
            )
        })
    }
}

fn timestamp(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap_or(if second < 0 {
        Timestamp::MIN
    } else {
        Timestamp::MAX
    })
}
