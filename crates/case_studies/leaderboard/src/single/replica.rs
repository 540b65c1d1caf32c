//! A single board that processes share over a bus. Each publishes its reports, and reads the reports of all
//! into a [`Leaderboard`] of its own.
//!
//! A message has a byte for the version, and then the participant and the points of each score, in 4 bytes
//! each.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use pubsub::{Bus, Event, Message, Options, Overflow, Start, Subscription, Topic};

use crate::{Board, Leaderboard, Limits, Score, Standing};

/// A board that reports over a bus, and reads from a copy in this process.
///
/// A report is on the board once the [`Replica`] has read it, so the leaders may not show it right after the
/// call.
///
/// Each process keeps the whole board in memory.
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
    /// The scores of the last message.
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

        // With back pressure, publishers wait for a slow subscriber. Without it, that subscriber
        // loses messages.
        if !capability.back_pressure {
            let text = "a board needs a bus that delivers every score report, but this bus may drop messages";
            return Err(Error::new(ErrorKind::Unsupported, backend, "join", text));
        }

        let board = Arc::new(Leaderboard::new(limits)?);
        // Only a bus that stores messages can deliver the earlier reports.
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

        let results = self.bus.publish_batch(messages.collect()).await;
        results.into_iter().collect()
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
        let message = match self.reports.next().await {
            Some(Event::Message(message)) => message,
            None | Some(Event::Closed) => return Ok(None),
            Some(Event::Lagged(lost)) => {
                return Err(self.error(
                    ErrorKind::Unavailable,
                    format!("this replica fell behind and missed {lost} score reports"),
                ));
            }
            Some(Event::Gap(cause)) => {
                return Err(self.error(
                    ErrorKind::Unavailable,
                    format!("this replica may have missed score reports: {cause}"),
                ));
            }
        };

        let Some(scores) = decode(message.payload()) else {
            let text = format!(
                "a message on the topic {} is not a valid score report",
                message.topic()
            );
            return Err(self.error(ErrorKind::Corrupt, text));
        };
        self.scores.clear();
        self.scores.extend(scores);

        // A score beyond the limits of the board does not stop the loop, so that the later scores still
        // count.
        let mut first_error = None;
        for score in &self.scores {
            if let Err(error) = self.board.raise(*score) {
                first_error.get_or_insert(error);
            }
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok(Some(&self.scores)),
        }
    }

    fn error(&self, kind: ErrorKind, text: String) -> Error {
        Error::new(kind, self.backend, "next", text)
    }
}

pub(crate) fn encode(scores: &[Score]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + scores.len() * SCORE_BYTES);
    bytes.push(VERSION);

    for Score { points, participant } in scores {
        bytes.extend_from_slice(&participant.to_le_bytes());
        bytes.extend_from_slice(&points.to_le_bytes());
    }
    bytes
}

/// The scores in a message; `None` for another version, or if the last score is incomplete.
pub(crate) fn decode(bytes: &[u8]) -> Option<impl Iterator<Item = Score>> {
    let body = bytes.strip_prefix(&[VERSION])?;
    let (encoded_scores, remainder) = body.as_chunks::<SCORE_BYTES>();
    if !remainder.is_empty() {
        return None;
    }

    Some(encoded_scores.iter().copied().map(decode_score))
}

fn decode_score([a, b, c, d, points @ ..]: [u8; SCORE_BYTES]) -> Score {
    Score {
        participant: u32::from_le_bytes([a, b, c, d]),
        points: u32::from_le_bytes(points),
    }
}
