//! The rate limits of `--limit`, whose usage outlives the process.
//!
//! A limit has one or more *parts*, each a quota with its algorithm. For a part with a long period, the queue stores
//! how many tokens were in use after the last message, and when that was. The next owner of the queue takes as many
//! tokens at that time. So the algorithm decides what has refilled since, and the quota may change meanwhile.
//!
//! In a sliding window, that would renew old tokens at each restart. So its usage is a list: how many tokens were
//! taken in each hundredth of the period.

use std::{str::FromStr, sync::Arc, time::Duration};

use clock::Clock;
use notification::{AttemptCallback, Channel, Guard, Queue};
use parking_lot::Mutex;
use rate_limiter::{
    Algorithm, Limit, Quota,
    backend::{LimitState, Rule},
};
use tokio::time::{MissedTickBehavior, interval};

/// A part with a period up to this refills in about the time of a takeover, so its usage is not stored.
const SHORT_PERIOD: Duration = Duration::from_mins(1);

/// A crash forgets the usage of up to this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// One value of `--limit`, like `sms 1/s and 100/day fixed-window`.
#[derive(Clone, Debug)]
pub(crate) struct ChannelLimit {
    pub(crate) channel: Channel,
    /// Each has one part.
    parts: Vec<Limit>,
}

impl FromStr for ChannelLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (channel, limit) = text
            .trim()
            .split_once(' ')
            .ok_or("write a channel and a limit, like 'email 100/s'")?;
        let parts = limit.split(" and ").map(Limit::from_str);

        Ok(Self {
            channel: channel.parse::<Channel>().map_err(|error| error.to_string())?,
            parts: parts
                .collect::<Result<_, _>>()
                .map_err(|error| error.to_string())?,
        })
    }
}

/// Enforces all limits of one channel.
#[derive(Debug)]
pub(crate) struct Limiter {
    clock: Arc<dyn Clock>,
    parts: Mutex<Vec<Part>>,
}

#[derive(Debug)]
struct Part {
    limit: Limit,
    quota: Quota,
    algorithm: Algorithm,
    state: LimitState,
    /// The name of its usage among the values of the queue, if that is stored. It is part of the stored format.
    name: Option<String>,
    /// What the next owner has to take, the oldest first.
    usage: Vec<Usage>,
    /// Whether `usage` has changed since the queue got it.
    is_unsaved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Usage {
    /// Microseconds since 1970.
    at: u64,
    tokens: u64,
}

impl Limiter {
    /// Returns `None` if none of `limits` is for `channel`.
    pub(crate) fn new(channel: Channel, limits: &[ChannelLimit], clock: Arc<dyn Clock>) -> Option<Self> {
        let limits = limits.iter().filter(|limit| limit.channel == channel);
        let parts: Vec<Part> = limits
            .flat_map(|limit| &limit.parts)
            .filter_map(|limit| Part::new(channel, limit))
            .collect();

        (!parts.is_empty()).then(|| Self {
            clock,
            parts: Mutex::new(parts),
        })
    }

    /// Takes the tokens that earlier owners of `queue` have used.
    pub(crate) async fn restore(&self, queue: &Queue) -> backends::Result<()> {
        let names: Vec<_> = self.parts.lock().iter().map(|part| part.name.clone()).collect();

        for (index, name) in names.iter().enumerate() {
            let Some(name) = name else { continue };
            if let Some(usage) = Usage::decode(&queue.get_or_insert(name, &[]).await?) {
                self.parts.lock()[index].restore(usage, self.now());
            }
        }
        Ok(())
    }

    /// Stores the usage that has changed. Cancel safe.
    async fn save(&self, queue: &Queue) -> backends::Result<()> {
        let unsaved: Vec<_> = {
            let parts = self.parts.lock();
            let parts = parts.iter().enumerate();
            parts
                .filter(|(_, part)| part.is_unsaved)
                .filter_map(|(index, part)| Some((index, part.name.clone()?, part.usage.clone())))
                .collect()
        };

        for (index, name, usage) in unsaved {
            queue.set(&name, Usage::encode(&usage).as_bytes()).await?;

            // Messages that were sent meanwhile are left for the next call.
            let part = &mut self.parts.lock()[index];
            part.is_unsaved = part.usage != usage;
        }
        Ok(())
    }

    fn now(&self) -> u64 {
        self.clock.now().as_micros()
    }
}

impl Guard for Limiter {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        let mut parts = self.parts.lock();
        let now = self.now();

        // All parts are asked first, so that a message that one of them denies costs the others nothing.
        let delay = longest_delay(&mut parts, now, 1);
        if !delay.is_zero() {
            return Err(delay);
        }

        for part in &mut *parts {
            part.take(now);
        }
        Ok(None)
    }

    fn delay(&self, count: u32) -> Duration {
        let mut parts = self.parts.lock();
        longest_delay(&mut parts, self.now(), count)
    }
}

/// Stores the usage of `limiters`.
pub(crate) async fn save(limiters: &[Arc<Limiter>], queue: &Queue) -> backends::Result<()> {
    for limiter in limiters {
        limiter.save(queue).await?;
    }
    Ok(())
}

/// Stores the usage of `limiters` until the future is dropped.
pub(crate) async fn keep_saving(limiters: &[Arc<Limiter>], queue: &Queue) {
    let mut ticks = interval(SAVE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        // The next pass tries again. No message leaves while the queue cannot write, and the workers log that.
        let _ = save(limiters, queue).await;
    }
}

fn longest_delay(parts: &mut [Part], now: u64, count: u32) -> Duration {
    let delays = parts.iter_mut().map(|part| part.delay(now, count));
    delays.max().unwrap_or_default()
}

impl Part {
    fn new(channel: Channel, limit: &Limit) -> Option<Self> {
        let part = limit.parts().next()?;
        let quota = *part.quota();
        let name = format!(
            "limit {channel} {}s {}",
            quota.period().as_secs(),
            part.algorithm()
        );

        Some(Self {
            limit: limit.clone(),
            quota,
            algorithm: part.algorithm(),
            state: LimitState::default(),
            name: (quota.period() > SHORT_PERIOD).then_some(name),
            usage: Vec::new(),
            is_unsaved: false,
        })
    }

    /// How long it takes until `count` messages are admitted.
    fn delay(&mut self, now: u64, count: u32) -> Duration {
        // The clock may have been set back.
        self.limit.repair(&mut self.state, now);

        // The rule answers only for what fits into a burst. The rest follows at the steady rate.
        let at_once = self.quota.burst().min(count.into()) as u32;
        let decision = self.limit.peek(&self.state, now, at_once.max(1));
        let wait = decision.retry_after().unwrap_or_else(|| decision.delay());

        let interval = self.quota.period().div_f64(self.quota.tokens() as f64);
        wait.saturating_add(interval.saturating_mul(count - at_once))
    }

    /// Takes a token that is available.
    fn take(&mut self, now: u64) {
        let _allowed = self.limit.take(&mut self.state, now, 1);

        if self.name.is_some() {
            self.record(now, 1);
            self.is_unsaved = true;
        }
    }

    /// Updates the usage after `tokens` were taken.
    fn record(&mut self, at: u64, tokens: u64) {
        const STEPS_PER_PERIOD: u64 = 100;

        let is_sliding = matches!(
            self.algorithm,
            Algorithm::SlidingWindowLog | Algorithm::SlidingWindowCounter
        );
        if !is_sliding {
            let available = self.limit.available(&self.state, at);
            let tokens = self.quota.burst().saturating_sub(available);
            self.usage.clear();
            self.usage.push(Usage { at, tokens });
            return;
        }

        let period = u64::try_from(self.quota.period().as_micros()).unwrap_or(u64::MAX);
        let step = period / STEPS_PER_PERIOD;
        if let Some(last) = self.usage.last_mut()
            && last.at / step >= at / step
        {
            last.at = last.at.max(at);
            last.tokens += tokens;
            return;
        }

        // A counter also weighs the whole window before the current one.
        let oldest = at.saturating_sub(period).saturating_sub(period);
        self.usage.retain(|usage| usage.at >= oldest);
        self.usage.push(Usage { at, tokens });
    }

    fn restore(&mut self, mut stored: Vec<Usage>, now: u64) {
        // A log holds only the newest tokens. Older ones may look unexpired, and would leave no room for these.
        if self.algorithm == Algorithm::SlidingWindowLog {
            let mut capacity = self.quota.burst();
            for usage in stored.iter_mut().rev() {
                usage.tokens = usage.tokens.min(capacity);
                capacity -= usage.tokens;
            }
        }

        for usage in stored {
            // The quota may have been lowered, and the clock of the last owner may be ahead.
            let at = usage.at.min(now);
            let tokens = usage.tokens.min(self.limit.available(&self.state, at));
            let tokens = u32::try_from(tokens).unwrap_or(u32::MAX);
            if tokens > 0 {
                let _allowed = self.limit.take(&mut self.state, at, tokens);
                self.record(at, tokens.into());
            }
        }
    }
}

impl Usage {
    /// The stored format: both numbers in decimal, with a space between them, on a line for each element.
    fn encode(list: &[Self]) -> String {
        let lines = list.iter().map(|usage| format!("{} {}", usage.at, usage.tokens));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Returns `None` if the value is damaged. That of a part that was never used is empty.
    fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        let decode_line = |line: &str| {
            let (at, tokens) = line.split_once(' ')?;
            Some(Self {
                at: at.parse().ok()?,
                tokens: tokens.parse().ok()?,
            })
        };
        str::from_utf8(bytes).ok()?.lines().map(decode_line).collect()
    }
}

#[cfg(test)]
mod tests {
    use clock::{ManualClock, Time};

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    /// The owners of one queue, one after the other. The clock starts at noon of 1 July 2026, in UTC.
    struct Owners {
        queue: Queue,
        clock: ManualClock,
    }

    impl Owners {
        fn new() -> Self {
            Self {
                queue: Queue::default(),
                clock: ManualClock::at(Time::ZERO + Duration::from_secs(1_782_907_200)),
            }
        }

        async fn start(&self, limit: &str) -> Limiter {
            let limit: ChannelLimit = limit.parse().unwrap();
            let limiter = Limiter::new(limit.channel, &[limit], Arc::new(self.clock.clone())).unwrap();
            limiter.restore(&self.queue).await.unwrap();
            limiter
        }

        /// Starts, tries to send `count` messages, and ends. Returns how many were admitted.
        async fn send(&self, limit: &str, count: usize) -> usize {
            let limiter = self.start(limit).await;
            let admitted = (0..count).filter(|_| limiter.admit().is_ok()).count();
            limiter.save(&self.queue).await.unwrap();
            admitted
        }
    }

    #[tokio::test]
    async fn the_next_owner_gets_what_is_left_of_a_quota() {
        for limit in [
            "sms 10/h",
            "sms 90/day burst 10",
            "sms 10/day fixed-window",
            "sms 10/day sliding-window-log",
            "sms 10/day sliding-window-counter",
            "sms 10/month",
            "sms 100/s and 10/h",
        ] {
            let owners = Owners::new();
            for (count, admitted) in [(3, 3), (0, 0), (4, 4), (20, 3), (20, 0)] {
                assert_eq!(owners.send(limit, count).await, admitted, "{limit}");
            }
        }
    }

    #[tokio::test]
    async fn a_quota_refills_while_nobody_owns_the_queue() {
        for (limit, hours, admitted) in [
            ("sms 24/day token-bucket", 5, 5),
            ("sms 24/day fixed-window", 11, 0),
            ("sms 24/day fixed-window", 12, 24),
            ("sms 24/month", 30 * 24, 0),
            ("sms 24/month", 31 * 24, 24),
        ] {
            let owners = Owners::new();
            assert_eq!(owners.send(limit, 99).await, 24);
            owners.clock.advance(hours * HOUR);
            assert_eq!(owners.send(limit, 99).await, admitted, "{limit} after {hours} h");
        }
    }

    #[tokio::test]
    async fn restarts_do_not_change_what_a_sliding_window_admits() {
        for limit in [
            "sms 24/day sliding-window-log",
            "sms 24/day sliding-window-counter",
        ] {
            let (restarted, steady) = (Owners::new(), Owners::new());
            let limiter = steady.start(limit).await;

            // Half of the quota for three days, and then more than all of it.
            for round in 0..72 {
                let count = if round < 36 { 1 } else { 5 };
                let admitted = (0..count).filter(|_| limiter.admit().is_ok()).count();
                assert_eq!(restarted.send(limit, count).await, admitted, "{limit}: {round}");

                restarted.clock.advance(2 * HOUR);
                steady.clock.advance(2 * HOUR);
            }
        }
    }

    #[tokio::test]
    async fn a_restart_keeps_the_newest_tokens_of_a_full_log() {
        const MINUTE: Duration = Duration::from_mins(1);
        let (owners, limit) = (Owners::new(), "sms 10/day sliding-window-log");

        // These two are stored as one usage, at the later time.
        assert_eq!(owners.send(limit, 5).await, 5);
        owners.clock.advance(5 * MINUTE);
        let limiter = owners.start(limit).await;
        assert_eq!((0..9).filter(|_| limiter.admit().is_ok()).count(), 5);

        owners.clock.advance(24 * HOUR - 4 * MINUTE);
        assert_eq!((0..9).filter(|_| limiter.admit().is_ok()).count(), 5);
        limiter.save(&owners.queue).await.unwrap();

        owners.clock.advance(HOUR);
        assert_eq!(owners.send(limit, 9).await, 5);
    }

    #[tokio::test]
    async fn usage_belongs_to_a_channel_and_a_long_period_whatever_the_quota() {
        let owners = Owners::new();
        for (limit, admitted) in [
            ("sms 10/h", 10),
            ("sms 5/h", 0),
            ("sms 15/h", 5),
            ("email 10/h", 10),
            ("sms 10/min", 10),
            ("sms 10/min", 10),
        ] {
            assert_eq!(owners.send(limit, 99).await, admitted, "{limit}");
        }
    }

    #[tokio::test]
    async fn a_denied_message_costs_no_other_part_a_token() {
        let owners = Owners::new();
        assert_eq!(owners.send("sms 10/h and 2/s", 99).await, 2);
        assert_eq!(owners.send("sms 10/h", 99).await, 8);
    }

    #[tokio::test]
    async fn the_stored_format_is_read_and_a_time_ahead_of_the_clock_counts_as_now() {
        for stored in ["1782907200000000 10", "18446744073709551615 18446744073709551615"] {
            let owners = Owners::new();
            let name = "limit sms 3600s token-bucket";
            owners.queue.set(name, stored.as_bytes()).await.unwrap();
            assert_eq!(owners.start("sms 10/h").await.delay(1), HOUR / 10, "{stored}");
        }
    }

    #[tokio::test]
    async fn a_limit_recovers_when_the_clock_is_set_back() {
        let owners = Owners::new();
        let limiter = owners.start("sms 1/h").await;
        assert!(limiter.admit().is_ok());

        owners.clock.set(Time::ZERO + 1_000 * HOUR);
        assert_eq!(limiter.delay(1), HOUR);
        owners.clock.advance(HOUR);
        assert!(limiter.admit().is_ok());
    }
}
