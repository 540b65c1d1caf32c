//! The rule of all readers: which event is next, and which streams wait because an event failed.
//!
//! A reader has a checkpoint, up to which it has seen the logs. A stream whose event failed is *parked* at
//! that event, and lags behind the checkpoint. A *round* retries each parked stream once. Events are offered
//! in a `Pass`, and `admits` says which of them to apply.
//!
//! The two kinds of readers retry differently:
//!
//! - A read model (a view, or SQL tables) calls `park` after a failure. In a round, it is offered the log
//!   again (`Pass::Again`). Its parked streams are always in the state `ParkedUntil::Replay`.
//! - A reactor retries single events in tasks, and calls `record_result`. A round moves its streams from
//!   `Replay` to `Trial`. After a success, a stream is in `CatchUp`, and gets the events that it has missed
//!   in `Pass::Late`.
//!
//! In the stored form, numbers are little-endian, and the sizes in parentheses are bytes. A text follows its
//! length (4).
//!
//! ```text
//! progress: format (1), round (8), checkpoint as text, parked streams
//! stream:   name as text, reason as text, shard (4), number of the event (8), round (8)
//! ```

use std::{collections::BTreeMap, fmt};

use crate::{Checkpoint, EventError, Position, Recorded, parts::take};

/// The maximum number of parked streams. More of them have another cause than a few faulty events.
pub(crate) const MAX_PARKED: usize = 1_000;

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 1;

/// The progress of a reader, and its parked streams.
///
/// An event that cannot be read or applied parks its stream: later events of the stream wait, and other
/// streams continue. Only the position of the event is stored, since the events are in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    seen: Checkpoint,
    parked: BTreeMap<Box<str>, Parked>,
    /// The number of the latest round; 0 before the first.
    round: u64,
}

/// A stream that waits because one of its events could not be read or applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parked {
    position: Position,
    why: Box<str>,
    /// The round of the last failure.
    round: u64,
    /// Not stored: after a restart, each stream is retried once.
    wait: ParkedUntil,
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
    /// Later events: the failed event has succeeded, and the stream catches up with the others.
    CatchUp,
}

/// Which events are offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// New events.
    Next,
    /// The events of parked streams, in this round.
    Again(u64),
    /// The events of streams that catch up.
    Late,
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
        &self.why
    }

    pub(crate) const fn wait(&self) -> ParkedUntil {
        self.wait
    }

    /// Returns whether only a replay or another start retries the stream.
    pub(crate) const fn is_given_up(&self) -> bool {
        matches!(self.wait, ParkedUntil::Replay | ParkedUntil::Trial)
    }
}

impl Progress {
    pub(crate) const fn seen(&self) -> &Checkpoint {
        &self.seen
    }

    /// All streams that wait, for any reason.
    pub(crate) const fn parked(&self) -> &BTreeMap<Box<str>, Parked> {
        &self.parked
    }

    pub(crate) const fn round(&self) -> u64 {
        self.round
    }

    /// How many more streams can be parked.
    pub(crate) fn free_slots(&self) -> usize {
        MAX_PARKED.saturating_sub(self.parked.len())
    }

    /// The errors that delay streams which are retried automatically.
    pub(crate) fn last_error(&self) -> Option<String> {
        let mut failing = self
            .parked
            .iter()
            .filter(|(_, parked)| parked.wait == ParkedUntil::Retry);
        let (stream, parked) = failing.next()?;

        Some(match failing.count() {
            0 => format!("{stream} {parked}"),
            others => format!("{stream} {parked}; {others} other streams wait, too"),
        })
    }

    /// Says whether a caller that waits for `goal` is done, once the checkpoint has passed it. `events` are
    /// the streams of the events at the exact positions of `goal`.
    ///
    /// - `Some(Ok(()))`: the caller is done.
    /// - `Some(Err(why))`: one of these events is in a stream that has failed permanently.
    /// - `None`: a stream that matters is still being retried, or catches up.
    pub(crate) fn settled(
        &self,
        goal: &Checkpoint,
        events: &[(Position, String)],
    ) -> Option<Result<(), String>> {
        for (at, stream) in events {
            if let Some(parked) = self.parked.get(stream.as_str())
                && parked.position.number <= at.number
            {
                return (parked.wait == ParkedUntil::Replay).then(|| Err(format!("{stream} {parked}")));
            }
        }

        // The checkpoint may stand for any write up to its positions, so every waiting stream before them
        // counts.
        let is_open = |parked: &Parked| {
            let Position { shard, number } = parked.position;
            matches!(parked.wait, ParkedUntil::Retry | ParkedUntil::CatchUp) && number <= goal.at(shard)
        };
        (goal.is_single_write() || !self.parked.values().any(is_open)).then_some(Ok(()))
    }

    /// Starts the round `round`, in which each parked stream is retried once.
    pub(crate) fn begin_trial(&mut self, round: u64) {
        self.round = round;
        for parked in self.parked.values_mut() {
            if parked.wait == ParkedUntil::Replay {
                parked.wait = ParkedUntil::Trial;
            }
        }
    }

    /// Returns whether every waiting stream has failed in this round, or in a later one.
    pub(crate) fn is_tried(&self, round: u64) -> bool {
        let has_failed = |parked: &Parked| matches!(parked.wait, ParkedUntil::Replay | ParkedUntil::Retry);
        self.round >= round
            && self
                .parked
                .values()
                .all(|parked| has_failed(parked) && parked.round >= round)
    }

    /// Records that a reactor has handled a stream up to, but not including, `next`. `failed` has the reason
    /// and the new state if the event at `next` failed. Otherwise a parked stream begins to catch up.
    pub(crate) fn record_result(
        &mut self,
        stream: &str,
        next: Position,
        failed: Option<(&str, ParkedUntil)>,
    ) {
        if let Some((why, wait)) = failed {
            let parked = Parked {
                position: next,
                why: why.into(),
                round: self.round,
                wait,
            };
            self.parked.insert(stream.into(), parked);
        } else if let Some(parked) = self.parked.get_mut(stream) {
            parked.position = next;
            parked.wait = ParkedUntil::CatchUp;
            self.release();
        }
    }

    /// The first event of a shard that streams need to catch up.
    pub(crate) fn catch_up_from(&self, shard: u32) -> Option<u64> {
        let is_next =
            |parked: &&Parked| parked.wait == ParkedUntil::CatchUp && parked.position.shard == shard;

        self.parked
            .values()
            .filter(is_next)
            .map(|parked| parked.position.number)
            .min()
    }

    /// Removes the streams that have caught up.
    fn release(&mut self) {
        let Self { seen, parked, .. } = self;
        parked.retain(|_, Parked { position, wait, .. }| {
            *wait != ParkedUntil::CatchUp || position.number <= seen.at(position.shard)
        });
    }

    /// Begins another round for parked streams.
    pub(crate) const fn begin_round(&mut self) -> Pass {
        self.round += 1;
        Pass::Again(self.round)
    }

    /// Returns whether an event is to be applied now.
    pub(crate) fn admits(&self, pass: Pass, event: &Recorded<'_>) -> bool {
        let Position { shard, number } = event.position();
        let is_seen = number <= self.seen.at(shard);

        match pass {
            Pass::Next => !is_seen && (self.parked.is_empty() || !self.parked.contains_key(event.stream())),
            Pass::Again(round) => {
                let parked = self.parked.get(event.stream());
                is_seen
                    // A stream that has failed again in this round gets no further events.
                    && parked.is_some_and(|parked| parked.round < round && parked.position.number <= number)
            }
            Pass::Late => {
                let parked = self.parked.get(event.stream());
                let is_next =
                    |parked: &Parked| parked.wait == ParkedUntil::CatchUp && parked.position.number <= number;
                is_seen && parked.is_some_and(is_next)
            }
        }
    }

    /// Records that an admitted event was applied. Only a parked stream moves here: `end` moves the
    /// checkpoint.
    pub(crate) fn applied(&mut self, pass: Pass, event: &Recorded<'_>) {
        if let Pass::Again(_) = pass
            && let Some(parked) = self.parked.get_mut(event.stream())
        {
            parked.position.number = event.position().number + 1;
        }
    }

    /// Parks the stream of an admitted event that could not be applied.
    pub(crate) fn park(
        &mut self,
        pass: Pass,
        event: &Recorded<'_>,
        why: &EventError,
    ) -> Result<(), TooManyParked> {
        let stream = event.stream();
        let position = event.position();

        if self.parked.len() >= MAX_PARKED && !self.parked.contains_key(stream) {
            // The event is offered again when a slot is free.
            self.seen.advance(Position {
                number: position.number - 1,
                ..position
            });
            return Err(TooManyParked);
        }

        if let Pass::Again(round) = pass {
            self.round = self.round.max(round);
        }

        let why = why.to_string().into();
        let parked = Parked {
            position,
            why,
            round: self.round,
            wait: ParkedUntil::Replay,
        };

        self.parked.insert(stream.into(), parked);
        Ok(())
    }

    /// Records that everything up to `last` was offered. When a round has reached the checkpoint of the
    /// shard, removes the streams that did not fail again.
    pub(crate) fn end(&mut self, pass: Pass, last: Position) {
        match pass {
            Pass::Next => self.seen.advance(last),
            Pass::Again(round) => {
                if last.number >= self.seen.at(last.shard) {
                    self.parked
                        .retain(|_, parked| parked.position.shard != last.shard || parked.round >= round);
                }
            }
            // The streams that catch up in this shard have now been offered everything up to `last`.
            Pass::Late => {
                for parked in self.parked.values_mut() {
                    if parked.wait == ParkedUntil::CatchUp && parked.position.shard == last.shard {
                        parked.position.number = parked.position.number.max(last.number + 1);
                    }
                }
                self.release();
            }
        }
    }

    /// The stored form.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.round.to_le_bytes());
        let text = self.seen.to_string();
        put(&mut bytes, &text);

        for (
            stream,
            Parked {
                position, why, round, ..
            },
        ) in &self.parked
        {
            put(&mut bytes, stream);
            put(&mut bytes, why);
            bytes.extend(position.shard.to_le_bytes());
            bytes.extend(position.number.to_le_bytes());
            bytes.extend(round.to_le_bytes());
        }

        bytes
    }

    /// Decodes the stored form.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.strip_prefix(&[FORMAT])?;
        let round = take(&mut bytes).map(u64::from_le_bytes)?;
        let seen = take_text(&mut bytes)?.parse().ok()?;

        let mut parked = BTreeMap::new();
        while !bytes.is_empty() {
            let stream = take_text(&mut bytes)?.into();
            let why = take_text(&mut bytes)?.into();
            let shard = take(&mut bytes).map(u32::from_le_bytes)?;
            let number = take(&mut bytes).map(u64::from_le_bytes)?;
            let round = take(&mut bytes).map(u64::from_le_bytes)?;
            let position = Position { shard, number };

            parked.insert(
                stream,
                Parked {
                    position,
                    why,
                    round,
                    wait: ParkedUntil::Replay,
                },
            );
        }

        Some(Self { seen, parked, round })
    }
}

/// The first position in each shard.
pub(crate) fn first_per_shard<'a>(parked: impl Iterator<Item = &'a Parked>) -> Vec<Position> {
    let mut first = Vec::<Position>::new();
    for at in parked.map(Parked::position) {
        match first.iter_mut().find(|first| first.shard == at.shard) {
            Some(first) => first.number = first.number.min(at.number),
            None => first.push(at),
        }
    }

    first
}

fn put(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend((text.len() as u32).to_le_bytes());
    bytes.extend(text.as_bytes());
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = take(bytes).map(u32::from_le_bytes)?;
    str::from_utf8(bytes.split_off(..length as usize)?).ok()
}

impl fmt::Display for Parked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waits since the event at {}: {}", self.position, self.why)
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

                    if fails && !(heals && pass != Pass::Next) {
                        progress.park(pass, &event, &EventError::new("bad")).unwrap();
                    } else {
                        applied.push(number);
                        progress.applied(pass, &event);
                    }
                }

                progress.end(pass, batch.last().unwrap().position());
                *progress = Progress::decode(&progress.encode()).unwrap();
            }
        };

        offer(&mut progress, Pass::Next);
        // An event is applied only once, however often it is offered.
        offer(&mut progress, Pass::Next);

        for _ in 0..rounds {
            let pass = progress.begin_round();
            offer(&mut progress, pass);
        }
        (applied, progress)
    }

    proptest! {
        #[test]
        fn each_stream_is_applied_in_order_up_to_its_first_bad_event(
            events in prop::collection::vec((0_u8..5, prop::bool::weighted(0.1), any::<bool>()), 1..80),
            batch in 1_usize..20,
            rounds in 0_usize..3,
        ) {
            let (applied, progress) = read(&events, batch, rounds);
            for stream in 0..5 {
                let own = (1_u64..).zip(&events).filter(|(_, event)| event.0 == stream);
                let good = own.take_while(|(_, (_, fails, heals))| !fails || *heals && rounds > 0);
                let expected: Vec<u64> = good.map(|(number, _)| number).collect();
                let of_stream = |number: &u64| events[*number as usize - 1].0 == stream;
                let found: Vec<u64> = applied.iter().copied().filter(of_stream).collect();
                prop_assert_eq!(&found, &expected);
                let next = (1_u64..).zip(&events).find(|(n, e)| e.0 == stream && !expected.contains(n));
                let parked = progress.parked().get(format!("s-{stream}").as_str());
                prop_assert_eq!(parked.map(|parked| parked.position().number), next.map(|(number, _)| number));
            }
        }
    }
}
