//! Time zones by their names in the IANA database, which is part of the binary.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Result;
use clock::Time;
use jiff::{
    Timestamp,
    civil::DateTime,
    tz::{TimeZone, TimeZoneDatabase},
};
use service::quote;

use crate::invalid;

/// A time zone. The default is UTC.
///
/// ```
/// let berlin = notification::Zone::named("europe/berlin")?;
/// assert_eq!(berlin.name(), "Europe/Berlin");
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Zone(
    /// The index in the list of all zones, which is valid within this process only.
    u16,
);

struct ZoneData {
    name: Box<str>,
    rules: OnceLock<TimeZone>,
    /// The last lookup of an offset, since most are for the current minute: the minute since 1970 in the high
    /// half, and the offset plus `OFFSET_BIAS` in the low half. Zero before the first lookup.
    cached_offset: AtomicU64,
}

/// More seconds than any offset, so that a cached one is positive.
const OFFSET_BIAS: i64 = 1 << 20;

impl Zone {
    /// Coordinated Universal Time, which has no summer time.
    pub const UTC: Self = Self(0);

    /// The time zone with a name like `Europe/Berlin`, in upper or lower case.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if no time zone has that name.
    pub fn named(name: &str) -> Result<Self> {
        let zone = Self::all().find(|zone| zone.name().eq_ignore_ascii_case(name));
        zone.ok_or_else(|| {
            let text = format!(
                "{} is not a time zone; use a name like Europe/Berlin",
                quote(name)
            );
            invalid("parse", text)
        })
    }

    /// The name in the IANA database.
    #[must_use]
    pub fn name(self) -> &'static str {
        &self.data().name
    }

    /// All time zones.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..u16::try_from(all_zones().len()).unwrap_or(u16::MAX)).map(Self)
    }

    /// The zone that a time like `2027-03-28T09:00[Asia/Tokyo]` names, if any.
    pub(crate) fn in_brackets(time: &str) -> Result<Option<Self>> {
        let name = time.split(['[', ']']).nth(1);
        name.map(Self::named).transpose()
    }

    pub(crate) const fn index(self) -> u16 {
        self.0
    }

    pub(crate) const fn from_index(index: u16) -> Self {
        Self(index)
    }

    /// How many seconds its clocks are ahead of UTC, at `second` since 1970.
    pub(crate) fn offset(self, second: i64) -> i64 {
        let cache = &self.data().cached_offset;
        let minute = u32::try_from(second.div_euclid(60)).ok();

        let cached = cache.load(Ordering::Relaxed);
        let cached_minute = (cached >> 32) as u32;
        let cached_offset = i64::from(cached as u32) - OFFSET_BIAS;
        if cached != 0 && minute == Some(cached_minute) {
            return cached_offset;
        }

        let offset = i64::from(self.rules().to_offset(timestamp(second)).seconds());
        if let (Some(minute), Ok(biased)) = (minute, u32::try_from(offset + OFFSET_BIAS)) {
            cache.store(u64::from(minute) << 32 | u64::from(biased), Ordering::Relaxed);
        }
        offset
    }

    /// When the offset changes next after `second`, both in seconds since 1970.
    pub(crate) fn next_transition(self, second: i64) -> Option<i64> {
        let transition = self.rules().following(timestamp(second)).next()?;
        Some(transition.timestamp().as_second())
    }

    /// What its clocks show at `time`, in whole seconds.
    pub(crate) fn local_time(self, time: Time) -> DateTime {
        self.rules().to_datetime(timestamp(unix_seconds(time)))
    }

    /// When its clocks show `local`, in whole seconds; `None` if that is before 1970. If they skip it in
    /// spring, it is moved forward by the length of the gap. If they show it twice in autumn, the first time
    /// counts.
    pub(crate) fn resolve(self, local: DateTime) -> Option<Time> {
        let instant = self.rules().to_ambiguous_timestamp(local).compatible().ok()?;
        from_unix_seconds(instant.as_second())
    }

    /// The data of this zone; that of UTC for an invalid index.
    fn data(self) -> &'static ZoneData {
        let zones = all_zones();
        zones.get(usize::from(self.0)).unwrap_or(&zones[0])
    }

    fn rules(self) -> &'static TimeZone {
        let data = self.data();
        data.rules
            .get_or_init(|| database().get(&data.name).unwrap_or(TimeZone::UTC))
    }
}

/// Reads a date and time without a zone, like `2027-03-28T09:00`. A date alone means its midnight.
pub(crate) fn parse_local_time(text: &str) -> Result<DateTime> {
    text.trim().parse().map_err(|_| {
        let text = format!("{} is not a date and time like 2027-03-28T09:00", quote(text));
        invalid("parse", text)
    })
}

/// Whole seconds since 1970.
pub(crate) fn unix_seconds(time: Time) -> i64 {
    i64::try_from(time.as_nanos() / 1_000_000_000).unwrap_or(i64::MAX)
}

/// Returns `None` for a time before 1970.
pub(crate) fn from_unix_seconds(seconds: i64) -> Option<Time> {
    Some(Time::ZERO + Duration::from_secs(u64::try_from(seconds).ok()?))
}

/// Converts seconds since 1970, clamped to the range of `Timestamp`.
fn timestamp(second: i64) -> Timestamp {
    let nearest = if second < 0 {
        Timestamp::MIN
    } else {
        Timestamp::MAX
    };
    Timestamp::from_second(second).unwrap_or(nearest)
}

fn database() -> &'static TimeZoneDatabase {
    static DATABASE: OnceLock<TimeZoneDatabase> = OnceLock::new();
    DATABASE.get_or_init(TimeZoneDatabase::bundled)
}

/// All time zones: UTC, then the others by name. Their rules are read on first use.
fn all_zones() -> &'static [ZoneData] {
    static ZONES: OnceLock<Box<[ZoneData]>> = OnceLock::new();

    ZONES.get_or_init(|| {
        let mut names: Vec<Box<str>> = database().available().map(|name| name.as_str().into()).collect();
        names.retain(|name| &**name != "UTC");
        names.sort_unstable();
        names.insert(0, "UTC".into());

        let zones = names.into_iter().map(|name| ZoneData {
            name,
            rules: OnceLock::new(),
            cached_offset: AtomicU64::new(0),
        });
        zones.collect()
    })
}
