//! A single board that processes share over a bus. Each publishes its reports, and reads the reports of all
//! into a [`Leaderboard`] of its own.
//!
//! A message has a byte for the version, and then the participant and the points of each score, in 4 bytes
//! each.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use pubsub::{Bus, Event, Message, Options, Overflow, Start, Subscription, Topic};

use super::{Board, Leaderboard, Limits, Score, Standing};

/// A board that reports over a bus, and reads from a copy in this process.
///
/// A report is on the board once the [`Replica`] has read it, so the leaders may not show it right after the
/// call.
#[derive(Clone, Debug)]
pub struct BusBoard<B> {
    bus: B,
    topic: Topic,
    board: Arc<Leaderboard>,
}

/// Reads the reports of all processes from the bus into the board of this process.
#[derive(Debug)]
pub struct Replica {
    reports: Subscription,
    board: Arc<Leaderboard>,
    backend: &'static str,
    scores: Vec<Score>,
}

/// The first byte of a message. Messages of other versions are rejected.
const VERSION: u8 = 1;
/// The encoded length of a score in bytes.
const SCORE_BYTES: usize = 8;
/// The max number of scores in a message.
const MAX_SCORES: usize = 8_192;

impl<B: Bus> BusBoard<B> {
    /// Joins the board on this topic, and reads every earlier report that the bus still has.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) on a bus that may lose reports, such as Redis; otherwise those
    /// of [`Leaderboard::new`] and [`Bus::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call leaves no subscription.
    pub async fn join(bus: B, topic: Topic, limits: Limits) -> Result<(Self, Replica)> {
        let capability = bus.capability();
        let backend = capability.backend;

        if !capability.back_pressure {
            let text = "a board needs a bus that loses no report; this one may";
            return Err(Error::new(ErrorKind::Unsupported, backend, "join", text));
        }

        let board = Arc::new(Leaderboard::new(limits)?);
        let start = if capability.replay {
            Start::Beginning
        } else {
            Start::New
        };

        let options = Options::new().overflow(Overflow::Block).start(start);
        let reports = bus.subscribe(&topic.clone().into(), options).await?;

        let replica = Replica {
            reports,
            board: Arc::clone(&board),
            backend,
            scores: Vec::new(),
        };
        Ok((Self { bus, topic, board }, replica))
    }
}

impl<B: Bus> Board for BusBoard<B> {
    async fn report(&self, scores: &[Score]) -> Result<()> {
        let messages = scores
            .chunks(MAX_SCORES)
            .map(|scores| Message::new(&self.topic, encode(scores)));

        self.bus
            .publish_batch(messages.collect())
            .await
            .into_iter()
            .collect()
    }

    async fn leaders(&self) -> Result<Vec<Score>> {
        Ok(Leaderboard::leaders(&self.board))
    }

    async fn standing(&self, participant: u32) -> Result<Option<Standing>> {
        Ok(Leaderboard::standing(&self.board, participant))
    }

    async fn ranked(&self) -> Result<u64> {
        Ok(Leaderboard::ranked(&self.board))
    }
}

impl Replica {
    /// Reads the next message into the board; returns its scores, or `None` when the bus was closed.
    ///
    /// Cancel safe: a dropped call has read nothing.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if reports are missing: some points may be too low until they
    /// are reported again. [`Corrupt`](ErrorKind::Corrupt) for a message that is not a report.
    /// [`Invalid`](ErrorKind::Invalid) for a report with scores beyond the limits of the board; the other
    /// scores of the message count.
    pub async fn next(&mut self) -> Result<Option<&[Score]>> {
        let error = |kind, text: String| Err(Error::new(kind, self.backend, "next", text));
        match self.reports.next().await {
            None | Some(Event::Closed) => Ok(None),
            Some(Event::Message(message)) => {
                self.scores.clear();

                let Some(scores) = decode(message.payload()) else {
                    return error(
                        ErrorKind::Corrupt,
                        format!("a message of {} is not a report", message.topic()),
                    );
                };

                self.scores.extend(scores);

                // The scores after one that does not fit count, too.
                let mut result = Ok(());
                for score in &self.scores {
                    result = result.and(self.board.raise(*score).map(drop));
                }
                result?;

                Ok(Some(&self.scores))
            }
            Some(Event::Lagged(lost)) => error(ErrorKind::Unavailable, format!("{lost} reports are missing")),
            Some(Event::Gap(cause)) => {
                error(ErrorKind::Unavailable, format!("reports may be missing: {cause}"))
            }
        }
    }
}

fn encode(scores: &[Score]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + scores.len() * SCORE_BYTES);
    bytes.push(VERSION);

    for Score { points, participant } in scores {
        bytes.extend_from_slice(&participant.to_le_bytes());
        bytes.extend_from_slice(&points.to_le_bytes());
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<impl Iterator<Item = Score>> {
    let scores = bytes.strip_prefix(&[VERSION])?;
    let (scores, rest) = scores.as_chunks::<SCORE_BYTES>();
    rest.is_empty().then(|| {
        scores.iter().map(|[a, b, c, d, points @ ..]| Score {
            participant: u32::from_le_bytes([*a, *b, *c, *d]),
            points: u32::from_le_bytes(*points),
        })
    })
}
