//! Tracks a reader's progress: which event comes next, and which streams are blocked by a failed event.
//!
//! A reader's checkpoint records how far it has read the logs. A stream whose event failed is *parked* at that event,
//! and lags behind the checkpoint. A *round* retries each parked stream once. Events are delivered in a `Pass`, and
//! `admits` decides which of them to apply.
//!
//! The two kinds of readers retry differently:
//!
//! - A read model (a view, or SQL tables) calls `park` after a failure. In a round, it is offered the log
//!   again (`Pass::Round`). Its parked streams are always in the state `ParkedUntil::Replay`.
//! - A reactor retries single events in tasks, and calls `record_behind` or `record_failure`. Its streams go
//!   through the states of [`ParkedUntil`]:
//!
//! ```text
//! not parked ──► attempt ─── is saved ───► Running
//!    ▲            ▲  │                        │
//!    │            │  ▼                        │
//!    │            │ result ◄──────────────────┘
//!    │            │  ├─ temporary failure, or delay ──► Retry ─── pause ends ─────────────┐
//!    │            │  ├─ permanent failure ────────────► Replay ── round or retry ─► Trial ┤
//!    │            │  └─ success, or skip ─────────────► CatchUp ─ missed event ───────────┤
//!    │            └────────────────────────────────────────┼──────────────────────────────┘
//!    └──────────────────── no missed event is left ────────┘
//! ```
//!
//! A call that takes more than 5 s counts as `Retry`, although it keeps running. When saved progress is loaded,
//! `Trial` becomes `Replay`, and `Running` becomes `CatchUp`.
//!
//! In the stored form, numbers are little-endian, and the sizes in parentheses are bytes. Each string is prefixed
//! with its length (4).
//!
//! ```text
//! progress: format (1), round (8), checkpoint as text, parked streams
//! stream:   name as text, reason as text, shard (4), number of the event (8), round (8)
//! ```
//!
//! Later additions are placed where earlier releases accept them, because a field of their own would make the
//! progress unreadable there:
//!
//! - If a reactor retries the stream by itself, the reason ends with [`RETRY_MARK`] and the earliest time for
//!   that, in milliseconds since 1970. Before that come [`POSTPONED_MARK`] and the number of postponements,
//!   if there were any.
//! - Each byte of an *extension* follows the checkpoint as `,BYTE:0`. That is the position before the first
//!   event of a shard, so earlier releases ignore it, and leave it out when they write the progress.

use std::{collections::BTreeMap, fmt, num::NonZeroU32, sync::Arc, time::Duration};

use crate::{Checkpoint, EventError, Position, Recorded, StreamId, parts::take};

/// The maximum number of parked streams of a read model. If more fail, the cause is more general than a few
/// faulty events. A reactor parks more, with shorter reasons.
pub(crate) const MAX_PARKED: usize = 1_000;
/// The largest stored progress of a reactor. Every backend can hold a register of this size.
const MAX_STORED_BYTES: usize = 8 << 20;
/// The longest reason that a reactor keeps, in bytes: for up to [`MAX_PARKED`] streams, and for further ones.
const MAX_REASON: usize = 1_024;
const MAX_SHORT_REASON: usize = 64;
/// The most bytes that a stored stream takes beside its name and its reason.
const ENTRY_OVERHEAD: usize = 64;
const RETRY_MARK: &str = " \u{1f}retried from ";
const POSTPONED_MARK: char = '\u{1f}';

/// The reasons of streams that have not failed. They are stored, and tell these streams from retries.
pub(crate) const CATCHING_UP: &str = "it catches up";
pub(crate) const IN_PROGRESS: &str = "it is being handled";
pub(crate) const NO_ANSWER: &str = "no answer yet";

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 1;

/// The progress of a reader, and its parked streams.
///
/// An event that cannot be read or applied parks its stream: later events of the stream wait, and other
/// streams continue. Only the position of the event is stored, since the events are in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    seen: Checkpoint,
    /// Shared between copies until one changes it. A reactor publishes a copy after every batch.
    parked: Arc<BTreeMap<Arc<str>, Parked>>,
    /// The number of the latest round; 0 before the first.
    round: u64,
}

/// A stream that waits because one of its events could not be read or applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parked {
    position: Position,
    reason: Arc<str>,
    /// The round of the last failure.
    round: u64,
    until: ParkedUntil,
    /// The time that the handler has named for the next attempt, in milliseconds since 1970; 0 for none.
    not_before: u64,
    /// How often the handler has postponed the event.
    postponements: u32,
}

/// What a stream waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParkedUntil {
    /// A replay, or the next start of the reader.
    Replay,
    /// The result of a replay in progress.
    Trial,
    /// Another attempt after a temporary failure.
    Retry,
    /// The result of a first attempt.
    Running,
    /// Later events: the failed event has succeeded, and the stream catches up with the others.
    CatchUp,
}

/// Which events are offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// New events.
    New,
    /// The events of parked streams, in this round.
    Round(u64),
}

/// The error for a stream that fails while [`MAX_PARKED`] are parked.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooManyParked;

impl Parked {
    /// The position of the first event that was not applied.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Why the event failed.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// The time since 1970 before which the event is not to be retried.
    pub(crate) fn not_before(&self) -> Option<Duration> {
        (self.not_before > 0).then(|| Duration::from_millis(self.not_before))
    }

    pub(crate) const fn postponements(&self) -> u32 {
        self.postponements
    }

    /// Returns whether an event of this stream with this number is still to be applied.
    const fn holds_back(&self, number: u64) -> bool {
        self.position.number <= number
    }

    /// Returns whether the last attempt has failed, in `round` or a later one. A round does not retry an
    /// event that is postponed.
    const fn has_failed_since(&self, round: u64) -> bool {
        let has_failed = matches!(self.until, ParkedUntil::Replay | ParkedUntil::Retry);
        has_failed && (self.round >= round || self.not_before > 0)
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.until == ParkedUntil::CatchUp
    }

    pub(crate) fn is_running(&self) -> bool {
        self.until == ParkedUntil::Running
    }

    /// Returns whether a read of the log from `first` on includes the first event that the stream has missed.
    fn catches_up_from(&self, first: Position) -> bool {
        self.is_catching_up() && self.position.shard == first.shard && self.position.number >= first.number
    }

    /// The reason, with what else is stored about a stream that is retried.
    fn stored_reason(&self) -> String {
        let Self {
            reason, not_before, ..
        } = self;

        match self.postponements {
            _ if self.is_given_up() => reason.to_string(),
            0 => format!("{reason}{RETRY_MARK}{not_before}"),
            count => format!("{reason}{POSTPONED_MARK}{count}{RETRY_MARK}{not_before}"),
        }
    }

    /// Returns whether only a replay or another start retries the stream.
    pub(crate) const fn is_given_up(&self) -> bool {
        matches!(self.until, ParkedUntil::Replay | ParkedUntil::Trial)
    }
}

impl Progress {
    /// A progress that has seen everything up to `seen`.
    pub(crate) fn at(seen: Checkpoint) -> Self {
        Self {
            seen,
            ..Self::default()
        }
    }

    pub(crate) const fn seen(&self) -> &Checkpoint {
        &self.seen
    }

    /// All streams that wait, for any reason.
    pub(crate) fn parked(&self) -> &BTreeMap<Arc<str>, Parked> {
        &self.parked
    }

    /// The streams that only a replay or another start retries.
    pub(crate) fn given_up(&self) -> impl Iterator<Item = (&Arc<str>, &Parked)> {
        self.parked.iter().filter(|(_, parked)| parked.is_given_up())
    }

    pub(crate) const fn round(&self) -> u64 {
        self.round
    }

    /// How many streams a reactor can list, whatever the names and reasons of further ones are.
    pub(crate) fn max_streams(&self) -> usize {
        let entries = self.parked.iter();
        let used: usize = entries
            .map(|(stream, parked)| ENTRY_OVERHEAD + stream.len() + parked.reason.len())
            .sum();
        let free = MAX_STORED_BYTES.saturating_sub(used);
        self.parked.len() + free / (ENTRY_OVERHEAD + StreamId::MAX_BYTES + MAX_REASON)
    }

    /// The error of the first stream that is retried automatically, and the number of other such streams.
    pub(crate) fn last_error(&self) -> Option<String> {
        let mut failing = self
            .parked
            .iter()
            .filter(|(_, parked)| parked.until == ParkedUntil::Retry || *parked.reason == *NO_ANSWER);
        let (stream, parked) = failing.next()?;

        Some(match failing.count() {
            0 => format!("{stream} {parked}"),
            others => format!("{stream} {parked}; {others} other streams wait, too"),
        })
    }

    /// Says whether a caller that waits for `goal` is done, once the checkpoint has passed it. `goal_streams`
    /// are the streams of the events at the exact positions of `goal`.
    ///
    /// - `Some(Ok(()))`: the caller is done.
    /// - `Some(Err(reason))`: one of these events is in a stream that has failed permanently.
    /// - `None`: a stream that matters is still being retried, or catches up.
    pub(crate) fn wait_result(
        &self,
        goal: &Checkpoint,
        goal_streams: &[(Position, String)],
    ) -> Option<Result<(), String>> {
        for (position, stream) in goal_streams {
            if let Some(parked) = self.parked.get(stream.as_str())
                && parked.holds_back(position.number)
            {
                return match parked.until {
                    ParkedUntil::Replay => Some(Err(format!("{stream} {parked}"))),
                    _ => None,
                };
            }
        }

        // The goal is one particular write. Its stream was checked above, and no other stream matters.
        if goal.is_single_write() {
            return Some(Ok(()));
        }

        // The goal may stand for any write up to its positions, so every stream that is still retried or
        // catches up before them counts.
        for parked in self.parked.values() {
            if !parked.is_given_up() && parked.holds_back(goal.at(parked.position.shard)) {
                return None;
            }
        }

        Some(Ok(()))
    }

    /// Starts the round `round` of a reactor, in which each parked stream is retried once.
    pub(crate) fn begin_trial(&mut self, round: u64) {
        self.round = round;
        for parked in self.parked_mut().values_mut() {
            if parked.until == ParkedUntil::Replay {
                parked.until = ParkedUntil::Trial;
            }
        }
    }

    /// Records that the event of one stream is retried outside of a round.
    pub(crate) fn begin_trial_of(&mut self, stream: &str) {
        if let Some(parked) = self.parked_mut().get_mut(stream)
            && parked.until == ParkedUntil::Replay
        {
            parked.until = ParkedUntil::Trial;
        }
    }

    /// Returns whether every waiting stream has failed in this round, or in a later one.
    pub(crate) fn is_round_complete(&self, round: u64) -> bool {
        let is_done = |parked: &Parked| parked.is_running() || parked.has_failed_since(round);
        self.round >= round && self.parked.values().all(is_done)
    }

    /// Returns whether all events up to `goal` were seen, and if `is_handled`, also passed to the handler.
    pub(crate) fn has_reached(&self, goal: &Checkpoint, is_handled: bool) -> bool {
        let mut in_progress = self
            .parked
            .values()
            .filter(|parked| parked.is_running() || parked.is_catching_up());
        self.seen.covers(goal)
            && !(is_handled && in_progress.any(|parked| parked.holds_back(goal.at(parked.position.shard))))
    }

    /// Forgets all events after `last`.
    pub(crate) fn rewind(&mut self, last: &Checkpoint) {
        let kept = |Position { shard, number }| Position {
            shard,
            number: number.min(last.at(shard)),
        };
        self.seen = self.seen.positions().map(kept).collect();
        self.parked_mut()
            .retain(|_, parked| parked.holds_back(last.at(parked.position.shard)));
    }

    /// Lets a stream of a reactor catch up from `next`, unless the checkpoint has not reached that yet.
    pub(crate) fn record_behind(&mut self, stream: &str, next: Position) {
        if next.number <= self.seen.at(next.shard) {
            self.record_failure(stream, next, CATCHING_UP, ParkedUntil::CatchUp);
        } else {
            self.parked_mut().remove(stream);
        }
    }

    /// Parks a stream of a reactor at the event that has failed.
    pub(crate) fn record_failure(
        &mut self,
        stream: &str,
        position: Position,
        reason: &str,
        until: ParkedUntil,
    ) {
        let max_bytes = if self.parked.len() < MAX_PARKED {
            MAX_REASON
        } else {
            MAX_SHORT_REASON
        };
        let end = (0..=max_bytes.min(reason.len())).rfind(|end| reason.is_char_boundary(*end));

        let parked = Parked {
            position,
            reason: reason[..end.unwrap_or(0)].into(),
            round: self.round,
            until,
            not_before: 0,
            postponements: 0,
        };
        self.parked_mut().insert(stream.into(), parked);
    }

    /// Parks a stream of a reactor until another attempt. `not_before` is a time since 1970, or zero.
    pub(crate) fn record_retry(
        &mut self,
        stream: &str,
        position: Position,
        reason: &str,
        not_before: Duration,
        postponements: u32,
    ) {
        self.record_failure(stream, position, reason, ParkedUntil::Retry);
        if let Some(parked) = self.parked_mut().get_mut(stream) {
            parked.not_before = u64::try_from(not_before.as_millis()).unwrap_or(u64::MAX);
            parked.postponements = postponements;
        }
    }

    /// The first event of each shard that streams need to catch up.
    pub(crate) fn first_missed(&self) -> Vec<Position> {
        first_per_shard(self.parked.values().filter(|parked| parked.is_catching_up()))
    }

    /// Returns whether a stream that catches up needs `event`, which is from a read that began at `first`.
    pub(crate) fn has_missed(&self, first: Position, event: &Recorded<'_>) -> bool {
        event.position().number <= self.seen.at(first.shard)
            && self
                .holding_back(event)
                .is_some_and(|parked| parked.catches_up_from(first))
    }

    /// Records that the streams that catch up were given their events from `first` up to the number `last`.
    pub(crate) fn finish_missed(&mut self, first: Position, last: u64) {
        let end = self.seen.at(first.shard);
        self.parked_mut().retain(|_, parked| {
            if !parked.catches_up_from(first) {
                return true;
            }
            parked.position.number = parked.position.number.max(last + 1);
            parked.holds_back(end)
        });
    }

    fn parked_mut(&mut self) -> &mut BTreeMap<Arc<str>, Parked> {
        Arc::make_mut(&mut self.parked)
    }

    /// Begins the next round of a read model.
    pub(crate) const fn begin_round(&mut self) -> Pass {
        self.round += 1;
        Pass::Round(self.round)
    }

    /// Returns whether an event is to be applied now.
    pub(crate) fn admits(&self, pass: Pass, event: &Recorded<'_>) -> bool {
        let Position { shard, number } = event.position();
        let is_seen = number <= self.seen.at(shard);

        match pass {
            // The check for an empty map saves decoding the name of the stream.
            Pass::New => !is_seen && (self.parked.is_empty() || !self.parked.contains_key(event.stream())),
            // A stream that has failed again in this round gets no further events.
            Pass::Round(round) => {
                is_seen
                    && self
                        .holding_back(event)
                        .is_some_and(|parked| parked.round < round)
            }
        }
    }

    /// The stream of `event`, if it is parked at or before that event.
    fn holding_back(&self, event: &Recorded<'_>) -> Option<&Parked> {
        let parked = self.parked.get(event.stream())?;
        parked.holds_back(event.position().number).then_some(parked)
    }

    /// Records that an admitted event was applied. Only a parked stream moves here: `finish_batch` moves the
    /// checkpoint.
    pub(crate) fn record_applied(&mut self, pass: Pass, event: &Recorded<'_>) {
        if let Pass::Round(_) = pass
            && let Some(parked) = self.parked_mut().get_mut(event.stream())
        {
            parked.position.number = event.position().number + 1;
        }
    }

    /// Parks the stream of an admitted event that could not be applied.
    pub(crate) fn park(
        &mut self,
        pass: Pass,
        event: &Recorded<'_>,
        reason: &EventError,
    ) -> Result<(), TooManyParked> {
        let stream = event.stream();
        let position = event.position();

        if self.parked.len() >= MAX_PARKED && !self.parked.contains_key(stream) {
            // Move the checkpoint to just before this event. The earlier events of the batch then count as
            // seen, and this one is offered again when a slot is free.
            self.seen.advance(Position {
                number: position.number - 1,
                ..position
            });
            return Err(TooManyParked);
        }

        // Progress that was loaded from storage may not know this round yet. The stream must be marked with
        // it, so that the round offers it no further events.
        if let Pass::Round(round) = pass {
            self.round = self.round.max(round);
        }

        let reason = reason.to_string().into();
        let parked = Parked {
            position,
            reason,
            round: self.round,
            until: ParkedUntil::Replay,
            not_before: 0,
            postponements: 0,
        };

        self.parked_mut().insert(stream.into(), parked);
        Ok(())
    }

    /// Records that everything up to `last` was offered. When a round has reached the checkpoint of the
    /// shard, removes the streams that did not fail again.
    pub(crate) fn finish_batch(&mut self, pass: Pass, last: Position) {
        match pass {
            Pass::New => self.seen.advance(last),
            Pass::Round(round) => {
                if last.number >= self.seen.at(last.shard) {
                    self.parked_mut()
                        .retain(|_, parked| parked.position.shard != last.shard || parked.round >= round);
                }
            }
        }
    }

    /// The stored form, with an extension that may be empty.
    pub(crate) fn encode(&self, extension: &[u8]) -> Vec<u8> {
        let mut checkpoint = self.seen.to_string();
        checkpoint.extend(extension.iter().map(|byte| format!(",{byte}:0")));

        let mut bytes = vec![FORMAT];
        bytes.extend(self.round.to_le_bytes());
        put_text(&mut bytes, &checkpoint);

        for (stream, parked) in &*self.parked {
            put_text(&mut bytes, stream);
            put_text(&mut bytes, &parked.stored_reason());
            bytes.extend(parked.position.shard.to_le_bytes());
            bytes.extend(parked.position.number.to_le_bytes());
            bytes.extend(parked.round.to_le_bytes());
        }

        bytes
    }

    /// Decodes the stored form, and returns its extension.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, Vec<u8>)> {
        let mut bytes = bytes.strip_prefix(&[FORMAT])?;
        let round = take(&mut bytes).map(u64::from_le_bytes)?;
        let checkpoint = take_text(&mut bytes)?;
        let extension = checkpoint
            .split(',')
            .filter_map(|part| part.strip_suffix(":0")?.parse().ok())
            .collect();

        let mut parked = BTreeMap::new();
        while !bytes.is_empty() {
            let stream = take_text(&mut bytes)?.into();
            let (reason, not_before, postponements) = split_reason(take_text(&mut bytes)?);
            let shard = take(&mut bytes).map(u32::from_le_bytes)?;
            let number = take(&mut bytes).map(u64::from_le_bytes)?;
            let round = take(&mut bytes).map(u64::from_le_bytes)?;
            let position = Position { shard, number };
            let until = match not_before {
                None => ParkedUntil::Replay,
                Some(0) if [CATCHING_UP, IN_PROGRESS, NO_ANSWER].contains(&reason) => ParkedUntil::CatchUp,
                Some(_) => ParkedUntil::Retry,
            };

            parked.insert(
                stream,
                Parked {
                    position,
                    reason: reason.into(),
                    round,
                    until,
                    not_before: not_before.unwrap_or(0),
                    postponements,
                },
            );
        }

        let progress = Self {
            seen: checkpoint.parse().ok()?,
            parked: Arc::new(parked),
            round,
        };
        Some((progress, extension))
    }
}

/// The first position in each shard.
pub(crate) fn first_per_shard<'a>(parked: impl Iterator<Item = &'a Parked>) -> Vec<Position> {
    let mut firsts = Vec::<Position>::new();
    for position in parked.map(Parked::position) {
        match firsts.iter_mut().find(|first| first.shard == position.shard) {
            Some(first) => first.number = first.number.min(position.number),
            None => firsts.push(position),
        }
    }

    firsts
}

/// Splits a stored reason into the text, the earliest time for a retry if the stream is retried, and the
/// number of postponements.
fn split_reason(stored: &str) -> (&str, Option<u64>, u32) {
    let Some((reason, Ok(not_before))) = stored
        .rsplit_once(RETRY_MARK)
        .map(|(reason, time)| (reason, time.parse()))
    else {
        return (stored, None, 0);
    };

    let (reason, postponements) = reason
        .rsplit_once(POSTPONED_MARK)
        .and_then(|(reason, count)| Some((reason, count.parse::<NonZeroU32>().ok()?.get())))
        .unwrap_or((reason, 0));
    (reason, Some(not_before), postponements)
}

pub(crate) fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend((text.len() as u32).to_le_bytes());
    bytes.extend(text.as_bytes());
}

pub(crate) fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = take(bytes).map(u32::from_le_bytes)?;
    str::from_utf8(bytes.split_off(..length as usize)?).ok()
}

impl fmt::Display for Parked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waits since the event at {}: {}", self.position, self.reason)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Batch;

    /// Applies events in batches of `batch`, and then runs `rounds` rounds. An event is its stream, whether
    /// it fails, and whether it succeeds when it is retried. Returns the numbers of the applied events.
    fn read(events: &[(u8, bool, bool)], batch: usize, rounds: usize) -> (Vec<u64>, Progress) {
        let mut progress = Progress::default();
        let mut applied = Vec::new();

        // The log has one shard, and numbers the events from 1.
        let all: Vec<Batch> = (0_u64..)
            .zip(events)
            .collect::<Vec<_>>()
            .chunks(batch)
            .map(|part| {
                let mut builder = Batch::builder(0);
                for (number, (stream, ..)) in part {
                    assert!(builder.push(number + 1, &format!("s-{stream}"), 1, ("e", 1), &[]));
                }
                builder.build(true)
            })
            .collect();

        let mut offer = |progress: &mut Progress, pass| {
            for batch in &all {
                for event in batch.iter() {
                    let number = event.position().number;
                    let (_, fails, heals) = events[number as usize - 1];

                    if !progress.admits(pass, &event) {
                        continue;
                    }

                    if fails && !(heals && pass != Pass::New) {
                        progress.park(pass, &event, &EventError::new("bad")).unwrap();
                    } else {
                        applied.push(number);
                        progress.record_applied(pass, &event);
                    }
                }

                progress.finish_batch(pass, batch.last().unwrap().position());
                // As after a restart: the stored form must lose nothing that matters.
                *progress = Progress::decode(&progress.encode(&[])).unwrap().0;
            }
        };

        offer(&mut progress, Pass::New);
        // An event is applied only once, however often it is offered.
        offer(&mut progress, Pass::New);

        for _ in 0..rounds {
            let pass = progress.begin_round();
            offer(&mut progress, pass);
        }
        (applied, progress)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn each_stream_is_applied_in_order_up_to_its_first_bad_event(
            events in prop::collection::vec((0_u8..5, prop::bool::weighted(0.1), any::<bool>()), 1..80),
            batch in 1_usize..20,
            rounds in 0_usize..3,
        ) {
            let (applied, progress) = read(&events, batch, rounds);
            for stream in 0..5 {
                // A stream is applied up to its first event that fails and that no round heals.
                let in_stream = (1_u64..).zip(&events).filter(|(_, event)| event.0 == stream);
                let good = in_stream.take_while(|(_, (_, fails, heals))| !fails || *heals && rounds > 0);
                let expected: Vec<u64> = good.map(|(number, _)| number).collect();
                let of_stream = |number: &u64| events[*number as usize - 1].0 == stream;
                let found: Vec<u64> = applied.iter().copied().filter(of_stream).collect();
                prop_assert_eq!(&found, &expected);
                // The stream is parked at that event, if there is one.
                let next = (1_u64..).zip(&events).find(|(n, e)| e.0 == stream && !expected.contains(n));
                let parked = progress.parked().get(format!("s-{stream}").as_str());
                prop_assert_eq!(parked.map(|parked| parked.position().number), next.map(|(number, _)| number));
            }
        }
    }
}
