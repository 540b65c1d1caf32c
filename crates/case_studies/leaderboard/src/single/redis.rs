//! The single board on Redis.
//!
//! The board is a sorted set whose members are the numbers of the participants. On a cluster it is split into
//! *parts*: several sorted sets, whose hash tags spread them over the nodes.

use backends::{
    __private::redis::{Batch, KeyedCommand, Reply, check_permanent_keys},
    Error, ErrorKind, Redis, Result, hash_slot,
};
use redis::Value;

use crate::{Board, Score, Standing};

/// A board on one Redis or Valkey server of version 7.2 or later, or spread over a cluster.
///
/// On a cluster, the board has 20 parts, spread evenly over up to 20 masters, and each part is read
/// separately. The results of [`leaders`](Board::leaders) and [`standing`](Board::standing) are therefore not
/// a snapshot while reports arrive.
///
/// A participant takes about 100 bytes on the server.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use leaderboard::{Board, RedisBoard, Score};
///
/// let redis = backends::Redis::connect(&backends::Config::parse("redis://10.0.0.1")?).await?;
/// let board = RedisBoard::open(redis, "season-7", 20).await?;
/// board.report(&[Score { participant: 7, points: 300 }, Score { participant: 8, points: 500 }]).await?;
/// assert_eq!(board.standing(7).await?.map(|standing| standing.rank), Some(2));
/// # Ok(())
/// # }
/// ```
pub struct RedisBoard {
    redis: Redis,
    /// The keys of the parts. A participant is in the part `participant % keys.len()`.
    keys: Box<[String]>,
    leaders: usize,
}

/// The number of parts on a cluster.
const CLUSTER_PARTS: u32 = 20;
const HASH_SLOTS: u32 = 16_384;
/// Commands are short, since each blocks the other clients.
const MAX_SCORES_PER_COMMAND: usize = 256;

impl RedisBoard {
    /// Opens the board with this name, which may already exist. `leaders` is the length of the list of
    /// leaders. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the name contains a `{`; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose).
    pub async fn open(redis: Redis, name: &str, leaders: usize) -> Result<Self> {
        if name.contains('{') {
            let text = "the name of a board cannot contain {, which would select its hash slot";
            return Err(Error::new(ErrorKind::Invalid, redis.backend(), "open", text));
        }
        check_permanent_keys(&redis, "boards").await?;

        let name = format!("leaderboard:1:{name}");
        let keys = if redis.backend() == "redis-cluster" {
            (0..CLUSTER_PARTS)
                .map(|part| format!("{name}:{{{}}}", hash_tag(part)))
                .collect()
        } else {
            [name].into()
        };

        Ok(Self { redis, keys, leaders })
    }

    /// Removes the board from the server. A dropped call may have removed some of its parts.
    ///
    /// # Errors
    ///
    /// The error of the server.
    pub async fn remove(&self) -> Result<()> {
        self.send_to_all_parts("remove", &KeyedCommand::new(["UNLINK"]))
            .await
            .map(drop)
    }

    fn part(&self, participant: u32) -> usize {
        participant as usize % self.keys.len()
    }

    /// Sends the command to all parts.
    async fn send_to_all_parts(&self, op: &'static str, command: &KeyedCommand) -> Result<Vec<Value>> {
        let mut batch = Batch::with_capacity(self.keys.len());
        for key in &self.keys {
            batch.push_keyed(command, key.as_bytes());
        }
        self.send(op, &batch).await
    }

    async fn send(&self, op: &'static str, batch: &Batch) -> Result<Vec<Value>> {
        let replies = self.redis.connection()?.send(op, batch).await;
        // A report only raises scores, so it is as safe to repeat as a read. Errors are marked accordingly.
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value).map_err(Error::mark_idempotent))
            .collect()
    }

    /// Adds up the replies of the parts.
    fn sum(&self, op: &'static str, counts: &[Value]) -> Result<u64> {
        let count = |value: &Value| match value {
            Value::Int(count) => u64::try_from(*count).ok(),
            _ => None,
        };

        counts
            .iter()
            .map(count)
            .sum::<Option<u64>>()
            .ok_or_else(|| self.corrupt(op))
    }

    fn corrupt(&self, op: &'static str) -> Error {
        Error::new(
            ErrorKind::Corrupt,
            self.redis.backend(),
            op,
            "this version cannot read the stored board",
        )
    }
}

impl Board for RedisBoard {
    async fn report(&self, scores: &[Score]) -> Result<()> {
        let mut commands: Vec<_> = self.keys.iter().map(|_| RaiseCommand::new()).collect();
        let mut batch = Batch::with_capacity(self.keys.len() + scores.len() / MAX_SCORES_PER_COMMAND);

        // Each part has a command that is being filled. A full one moves to the batch.
        for score in scores.iter().filter(|score| score.points > 0) {
            let part = self.part(score.participant);
            let raise = &mut commands[part];
            raise.push(*score);

            if raise.scores == MAX_SCORES_PER_COMMAND {
                batch.push_keyed(&raise.command, self.keys[part].as_bytes());
                *raise = RaiseCommand::new();
            }
        }

        for (raise, key) in commands.iter().zip(&self.keys) {
            if raise.scores > 0 {
                batch.push_keyed(&raise.command, key.as_bytes());
            }
        }

        self.send("report", &batch).await.map(drop)
    }

    async fn leaders(&self) -> Result<Vec<Score>> {
        // All leaders may be in one part, so read a full list from each, and keep the best of them.
        let mut command = KeyedCommand::new(["ZRANGE"]);
        command
            .number(0)
            .number(self.leaders.saturating_sub(1) as u64)
            .arg("REV")
            .arg("WITHSCORES");

        let mut leaders = Vec::new();
        for part in self.send_to_all_parts("leaders", &command).await? {
            let Value::Array(items) = part else {
                return Err(self.corrupt("leaders"));
            };
            for pair in items.chunks(2) {
                leaders.push(parse_score(pair).ok_or_else(|| self.corrupt("leaders"))?);
            }
        }

        leaders.sort_unstable_by(|a, b| b.cmp(a));
        leaders.truncate(self.leaders);
        Ok(leaders)
    }

    async fn standing(&self, participant: u32) -> Result<Option<Standing>> {
        let mut command = KeyedCommand::new(["ZSCORE"]);
        command.arg(member(participant));
        let mut batch = Batch::with_capacity(1);
        batch.push_keyed(&command, self.keys[self.part(participant)].as_bytes());

        let points: u32 = match self.send("standing", &batch).await?.pop() {
            Some(Value::Nil) => return Ok(None),
            Some(Value::BulkString(points)) => {
                parse_number(&points).ok_or_else(|| self.corrupt("standing"))?
            }
            _ => return Err(self.corrupt("standing")),
        };

        let mut command = KeyedCommand::new(["ZCOUNT"]);
        // The parenthesis excludes the bound, so this counts those with more points.
        command.arg(format!("({points}")).arg("+inf");
        let above = self.send_to_all_parts("standing", &command).await?;
        Ok(Some(Standing {
            rank: self.sum("standing", &above)? + 1,
            points,
        }))
    }

    async fn ranked(&self) -> Result<u64> {
        let counts = self
            .send_to_all_parts("ranked", &KeyedCommand::new(["ZCARD"]))
            .await?;
        self.sum("ranked", &counts)
    }
}

backends::impl_debug!(RedisBoard { redis, leaders });

/// A command that stores each of its scores only if it is higher than the present one.
struct RaiseCommand {
    command: KeyedCommand,
    /// The number of its scores.
    scores: usize,
}

impl RaiseCommand {
    fn new() -> Self {
        let mut command = KeyedCommand::new(["ZADD"]);
        command.arg("GT");
        Self { command, scores: 0 }
    }

    fn push(&mut self, score: Score) {
        self.command
            .number(score.points.into())
            .arg(member(score.participant));
        self.scores += 1;
    }
}

/// The member for a participant: ten digits, so that the server sorts them in the order of the numbers.
fn member(participant: u32) -> [u8; 10] {
    let mut digits = [b'0'; 10];
    let mut remaining = participant;
    for digit in digits.iter_mut().rev() {
        *digit += (remaining % 10) as u8;
        remaining /= 10;
    }

    digits
}

/// Parses a member and its score in a reply.
fn parse_score(pair: &[Value]) -> Option<Score> {
    let [Value::BulkString(participant), Value::BulkString(points)] = pair else {
        return None;
    };

    Some(Score {
        points: parse_number(points)?,
        participant: parse_number(participant)?,
    })
}

fn parse_number(text: &[u8]) -> Option<u32> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The hash tag of a part. The hash slots are divided into `CLUSTER_PARTS` equal ranges, and this is the
/// first number whose slot lies in the range with the index `part`.
fn hash_tag(part: u32) -> u32 {
    let range_of = |tag: u32| {
        let slot = u32::from(hash_slot(tag.to_string().as_bytes()));
        slot * CLUSTER_PARTS / HASH_SLOTS
    };
    // Every range has such a number, so the default is not reached.
    (0..).find(|tag| range_of(*tag) == part).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_lie_evenly_on_the_masters_of_a_cluster() {
        for masters in [1, 2, 4, 5, 10, 20] {
            // Counts the parts on each master, if the masters serve equal ranges of slots.
            let mut parts = vec![0; masters as usize];
            for part in 0..CLUSTER_PARTS {
                let slot = u32::from(hash_slot(
                    format!("leaderboard:1:x:{{{}}}", hash_tag(part)).as_bytes(),
                ));
                parts[(slot * masters / HASH_SLOTS) as usize] += 1;
            }

            assert!(
                parts.iter().all(|count| *count == CLUSTER_PARTS / masters),
                "{masters}: {parts:?}"
            );
        }
    }

    #[test]
    fn members_sort_as_their_numbers() {
        assert_eq!(&member(0), b"0000000000");
        assert_eq!(&member(u32::MAX), b"4294967295");
        assert!(member(99) < member(100));
    }
}
