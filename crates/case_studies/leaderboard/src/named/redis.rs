//! Named boards on Redis and Valkey, single and cluster. `redis/keys.rs` lists what is stored.
//!
//! Most operations take two round trips. The first loads the settings of the board, from which this process
//! computes the present season and the keys. The second runs a script. The scripts that save settings and
//! count points check that the settings are still the loaded ones; otherwise the operation starts again.
//!
//! The table of a season is a sorted set. Its scores are the negated *merit*, which is the points, or their
//! negative where the lowest points win. So the leader has the lowest score, and comes first.
//!
//! The *index* is a sorted set with the names of all boards. The keys of a board contain its *generation*, a
//! random number, so that a new board shares none with a removed one of the same name.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ::redis::{Cmd, FromRedisValue, Value, cmd};
use backends::{
    __private::redis::{Batch as Pipeline, Reply, Script, check_permanent_keys},
    Error, ErrorKind, Redis, Result,
    text::check_name,
};
use clock::Time;

use self::keys::BoardKeys;
use super::{
    batch::check_id,
    codec::{Reader, Writer},
    ranking::{Conflict, Ranking},
    requests::RequestId,
    season::NAME_SEASONS,
    store::{Capability, Store, check_board_name},
    stored_settings::StoredSettings,
};
use crate::{Batch, BoardInfo, MAX_POINTS, Options, Reported, Row, Scoring, Seasons, Settings, Ties};

mod keys;

// The replies of `save.lua` and `report.lua`. After `SETTINGS_CHANGED`, the script has changed nothing, and
// the operation loads the settings again.
const DONE: u8 = 0;
const REPEATED: u8 = 1;
const REQUEST_DIFFERS: u8 = 2;
const SETTINGS_CHANGED: u8 = 3;
const HAS_POINTS: u8 = 4;

/// How long the id of a request is remembered.
const REQUEST_TTL_SECONDS: u32 = 86_400;
/// A sorted set has at most this many members. Offsets are cut to it, so that they are exact in Lua.
const MAX_OFFSET: u64 = u32::MAX as u64;

/// Stores boards on Redis or Valkey, single or cluster, for any number of processes. Clones share the
/// connection.
///
/// A board is on one node. The clocks of the processes decide when a season ends, so they have to agree.
/// Acknowledged points are as durable as the server makes them: with `appendfsync always` they survive a
/// power cut, and replicas receive them a little later.
///
/// A participant takes about 150 bytes per season on the server.
#[derive(Clone)]
pub struct RedisStore(Arc<Inner>);

struct Inner {
    redis: Redis,
    name: Box<str>,
    scripts: Scripts,
    is_closed: AtomicBool,
}

struct Scripts {
    save: Script,
    report: Script,
    rows: Script,
    remove_season: Script,
    remove_participant: Script,
}

/// A board as it was loaded from the server.
struct LoadedBoard {
    keys: BoardKeys,
    settings: StoredSettings,
    /// The field `settings` as it is stored: the generation of the keys, and the settings.
    encoded: Vec<u8>,
}

/// The rows that `rows.lua` reads: from `first` to `last`, both included. They count from 0 at the top of the
/// table or, with `around_id`, from 0 at the row of that participant.
struct RowRange<'a> {
    first: i64,
    last: i64,
    around_id: Option<&'a str>,
}

impl RedisStore {
    /// Opens the boards with this name. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the name has characters other than letters, digits, dots, dashes,
    /// colons and underscores; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose).
    pub async fn open(redis: Redis, name: &str) -> Result<Self> {
        check_name("boards", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, redis.backend(), "open", text))?;
        check_permanent_keys(&redis, "boards").await?;

        let scripts = Scripts {
            save: Script::new("save", include_str!("redis/save.lua")),
            report: Script::new("report", include_str!("redis/report.lua")),
            rows: Script::new("rows", include_str!("redis/rows.lua")),
            remove_season: Script::new("remove_season", include_str!("redis/remove_season.lua")),
            remove_participant: Script::new(
                "remove_participant",
                include_str!("redis/remove_participant.lua"),
            ),
        };

        Ok(Self(Arc::new(Inner {
            redis,
            name: name.into(),
            scripts,
            is_closed: AtomicBool::new(false),
        })))
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.0.redis.backend()).durable().shared()
    }

    async fn save_with_options(
        &self,
        board: &str,
        settings: &Settings,
        options: &Options,
        now: Time,
    ) -> Result<bool> {
        check_board_name(board)?;
        settings.check(options, now)?;
        let inner = &*self.0;

        loop {
            let old = inner.load(board).await?;
            let old_settings = old.as_ref().map(|old| &old.settings);
            let new_settings = StoredSettings::new(old_settings, settings.clone(), options.clone(), now);
            // The ranking gives stored points their meaning and their order. The script refuses to
            // change it on a board that has had points.
            let changes_ranking = old_settings.is_some_and(|old| old.ranking() != new_settings.ranking());

            let generation = match &old {
                Some(old) => old.keys.generation,
                None => random_generation(),
            };
            let mut writer = Writer::default();
            writer.number(generation);
            new_settings.write(&mut writer);

            // The index is written before the board, so that a failure in between leaves no unlisted board.
            inner.add_to_index("save", board).await?;

            let is_new = old.is_none();
            let keys = [keys::board(&inner.name, board)];
            let arguments = [
                // The settings that the script must still find; empty for a new board.
                old.map(|old| old.encoded).unwrap_or_default(),
                writer.bytes,
                flag_argument(changes_ranking),
            ];
            let reply = inner
                .scripts
                .save
                .run(&inner.redis, &keys, &&arguments[..])
                .await?;

            match inner.parse("save", reply)? {
                DONE => return Ok(is_new),
                HAS_POINTS => return Err(Conflict::RankingIsFixed.into_error(inner.redis.backend(), "save")),
                SETTINGS_CHANGED => {}
                _ => return Err(inner.unexpected_reply("save")),
            }
        }
    }

    async fn remove(&self, board: &str) -> Result<bool> {
        check_board_name(board)?;
        let inner = &*self.0;
        let Some(LoadedBoard { keys, .. }) = inner.load(board).await? else {
            return Ok(false);
        };

        // One command deletes the board together with all its seasons.
        let mut unlink = cmd("UNLINK");
        unlink.arg(&keys.board);
        for season in inner.seasons("remove", &keys).await? {
            unlink.arg(&keys.season(season)[..]);
        }
        let removed_keys: u32 = inner.query("remove", &mut unlink).await?;

        let index = keys::index(&inner.name);
        inner
            .query::<u32>("remove", cmd("ZREM").arg(index).arg(board))
            .await?;
        if inner.load(board).await?.is_some() {
            // Another process has created the board again, and `ZREM` may have removed its new entry.
            inner.add_to_index("remove", board).await?;
        }

        Ok(removed_keys > 0)
    }

    async fn boards(&self, after: &str, max: usize, now: Time) -> Result<Vec<BoardInfo>> {
        let inner = &*self.0;
        let mut boards = Vec::new();
        let mut after = after.to_owned();

        // The index may name boards that do not exist, which must not end the list early.
        while boards.len() < max {
            let missing = max - boards.len();
            let names = inner
                .names(&after, missing)
                .await
                .map_err(Error::mark_idempotent)?;
            let details = inner
                .describe(&names, now)
                .await
                .map_err(Error::mark_idempotent)?;
            boards.extend(details);

            match names.last() {
                // A full page means that the index may have more names.
                Some(last) if names.len() == missing => after.clone_from(last),
                _ => break,
            }
        }

        Ok(boards)
    }

    async fn board(&self, board: &str, now: Time) -> Result<Option<BoardInfo>> {
        let mut boards = self
            .0
            .describe(&[board.to_owned()], now)
            .await
            .map_err(Error::mark_idempotent)?;
        Ok(boards.pop())
    }

    async fn report(
        &self,
        board: &str,
        points: &Batch,
        request: Option<&str>,
        now: Time,
    ) -> Result<Reported> {
        check_board_name(board)?;
        let inner = &*self.0;
        let request = request.map(|request| RequestId::new(request, points));

        loop {
            let Some(loaded) = inner.load(board).await? else {
                return Ok(Reported::NoBoard);
            };
            let decimals = loaded.settings.ranking().decimals;
            if points.decimals() != decimals {
                return Err(Conflict::Decimals(decimals).into_error(inner.redis.backend(), "report"));
            }

            let season = loaded.settings.season(now).number;
            let mut keys = loaded.keys.season(season).to_vec();
            keys.push(loaded.keys.board.clone());
            keys.push(loaded.keys.request(request.map(|request| request.id)));

            let arguments = report_arguments(loaded, season, request, points);
            let reply = inner.scripts.report.run(&inner.redis, &keys, &arguments).await?;

            match inner.parse("report", reply)? {
                DONE => return Ok(Reported::Counted(season)),
                REPEATED => return Ok(Reported::Repeated),
                REQUEST_DIFFERS => return Ok(Reported::RequestDiffers),
                SETTINGS_CHANGED => {}
                _ => return Err(inner.unexpected_reply("report")),
            }
        }
    }

    async fn remove_participant(&self, board: &str, seasons: Seasons, id: &str) -> Result<bool> {
        check_board_name(board)?;
        check_id(id)?;
        let Some(loaded) = self.0.load(board).await? else {
            return Ok(false);
        };

        let seasons = match seasons {
            Seasons::At(now) => vec![loaded.settings.season(now).number],
            Seasons::Number(season) => vec![season],
            Seasons::All => self.0.seasons("remove_participant", &loaded.keys).await?,
        };

        let mut existed = false;
        for season in seasons {
            existed |= self.0.remove_from_season(&loaded, season, id).await?;
        }
        Ok(existed)
    }

    async fn remove_season(&self, board: &str, season: u32) -> Result<bool> {
        check_board_name(board)?;
        let inner = &*self.0;
        let Some(loaded) = inner.load(board).await? else {
            return Ok(false);
        };

        let mut keys = loaded.keys.season(season).to_vec();
        keys.push(loaded.keys.board);
        let reply = inner
            .scripts
            .remove_season
            .run(&inner.redis, &keys, &vec![number_argument(season)])
            .await?;
        inner.parse("remove_season", reply)
    }

    async fn rows(&self, board: &str, season: u32, after: u64, max: usize) -> Result<Vec<Row>> {
        if max == 0 {
            return Ok(Vec::new());
        }

        let first = clamp_offset(after);
        let range = RowRange {
            first,
            last: first + clamp_offset(max as u64) - 1,
            around_id: None,
        };
        self.0.read_rows(board, season, range).await
    }

    async fn around(&self, board: &str, season: u32, id: &str, neighbours: usize) -> Result<Vec<Row>> {
        // No participant has an empty id, and `rows.lua` would take it for "from the top".
        if id.is_empty() {
            return Ok(Vec::new());
        }

        let distance = clamp_offset(neighbours as u64);
        let range = RowRange {
            first: -distance,
            last: distance,
            around_id: Some(id),
        };
        self.0.read_rows(board, season, range).await
    }

    async fn health(&self) -> Result<()> {
        self.0.check_open("health")?;
        self.0.redis.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

backends::impl_debug!(RedisStore {
    redis: 0.redis,
    name: 0.name
});

/// The steps of the operations.
impl Inner {
    /// Loads the settings of a board, if it exists.
    async fn load(&self, board: &str) -> Result<Option<LoadedBoard>> {
        let reply = self.query("board", &mut self.settings_command(board)).await;
        self.parse_board(board, reply.map_err(Error::mark_idempotent)?)
    }

    fn settings_command(&self, board: &str) -> Cmd {
        cmd("HGET")
            .arg(keys::board(&self.name, board))
            .arg("settings")
            .take()
    }

    /// Parses the reply to [`settings_command`](Self::settings_command).
    fn parse_board(&self, board: &str, reply: Value) -> Result<Option<LoadedBoard>> {
        let Some(encoded) = self.parse::<Option<Vec<u8>>>("board", reply)? else {
            return Ok(None);
        };

        let mut reader = Reader::new(&encoded);
        let (Some(generation), Some(settings)) = (reader.number(), StoredSettings::read(&mut reader)) else {
            return Err(self.unexpected_reply("board"));
        };

        let keys = BoardKeys {
            board: keys::board(&self.name, board),
            generation,
        };
        Ok(Some(LoadedBoard {
            keys,
            settings,
            encoded,
        }))
    }

    async fn add_to_index(&self, op: &'static str, board: &str) -> Result<()> {
        let index = keys::index(&self.name);
        // All names have the score 0, so the set sorts them by their text.
        self.query::<u32>(op, cmd("ZADD").arg(index).arg(0).arg(board))
            .await?;
        Ok(())
    }

    /// Up to `max` names in the index that follow `after`.
    async fn names(&self, after: &str, max: usize) -> Result<Vec<String>> {
        // `(` excludes the lower bound, and `+` stands for no upper bound.
        let mut range = cmd("ZRANGEBYLEX");
        range
            .arg(keys::index(&self.name))
            .arg(format!("({after}"))
            .arg("+");
        range.arg("LIMIT").arg(0).arg(clamp_offset(max as u64));
        self.query("boards", &mut range).await
    }

    /// The details of those of the named boards that exist.
    async fn describe(&self, names: &[String], now: Time) -> Result<Vec<BoardInfo>> {
        let gets: Vec<Cmd> = names.iter().map(|name| self.settings_command(name)).collect();
        let replies = self.pipeline("boards", &gets).await?;

        let mut boards = Vec::with_capacity(names.len());
        let mut count_commands = Vec::with_capacity(names.len());
        for (name, reply) in names.iter().zip(replies) {
            let Some(loaded) = self.parse_board(name, reply)? else {
                continue;
            };
            let season = loaded.settings.season(now);
            let [points_key, ..] = loaded.keys.season(season.number);
            count_commands.push(cmd("ZCARD").arg(points_key).take());
            // The number of participants is filled in below.
            boards.push(loaded.settings.details(name, season, 0));
        }

        for (board, count) in boards
            .iter_mut()
            .zip(self.pipeline("boards", &count_commands).await?)
        {
            board.participants = self.parse("boards", count)?;
        }
        Ok(boards)
    }

    /// The seasons of a board that have had points.
    async fn seasons(&self, op: &'static str, keys: &BoardKeys) -> Result<Vec<u32>> {
        // The hash of the board has a field `season N` for each of them, next to `settings`.
        let fields: Vec<String> = self.query(op, cmd("HKEYS").arg(&keys.board)).await?;
        let seasons = fields
            .iter()
            .filter_map(|field| field.strip_prefix("season ")?.parse().ok());
        Ok(seasons.collect())
    }

    async fn remove_from_season(&self, loaded: &LoadedBoard, season: u32, id: &str) -> Result<bool> {
        let keys = loaded.keys.season(season);
        let arguments = vec![id.into(), arrivals_flag(loaded.settings.ranking())];
        let reply = self
            .scripts
            .remove_participant
            .run(&self.redis, &keys, &arguments)
            .await?;
        self.parse("remove_participant", reply)
    }

    async fn read_rows(&self, board: &str, season: u32, range: RowRange<'_>) -> Result<Vec<Row>> {
        let Some(loaded) = self.load(board).await? else {
            return Ok(Vec::new());
        };

        let ranking = loaded.settings.ranking();
        let keys = loaded.keys.season(season);
        let arguments = vec![
            number_argument(range.first),
            number_argument(range.last),
            range.around_id.unwrap_or_default().into(),
            arrivals_flag(ranking),
        ];

        let reply = self.scripts.rows.run(&self.redis, &keys, &arguments).await;
        self.parse_rows(reply.map_err(Error::mark_idempotent)?, ranking)
    }

    /// Parses the reply of `rows.lua`: the number of rows before the first one, how many of them have more
    /// merit, and then the id, the score and the name of each row.
    fn parse_rows(&self, reply: Value, ranking: Ranking) -> Result<Vec<Row>> {
        let op = "rows";
        let mut values = self.parse::<Vec<Value>>(op, reply)?.into_iter();
        // An empty reply means that there are no such rows.
        let (Some(offset), Some(with_more_merit)) = (values.next(), values.next()) else {
            return Ok(Vec::new());
        };
        // The *place* counts rows. The *rank* may be shared by rows with equal merit, also with rows before
        // this range.
        let mut numbering = ranking.numbering(self.parse(op, offset)?, self.parse(op, with_more_merit)?);

        let mut rows = Vec::new();
        while let (Some(id), Some(score), Some(name)) = (values.next(), values.next(), values.next()) {
            // The score is a float, but parses as an integer: Redis writes whole numbers up to 2^53 without
            // an exponent.
            let merit = self.parse::<i64>(op, score)?.saturating_neg();
            let (position, rank) = numbering.next(merit);
            let name: String = self.parse(op, name)?;

            rows.push(Row {
                position,
                rank,
                id: self.parse::<String>(op, id)?.into(),
                name: (!name.is_empty()).then(|| name.into()),
                points: ranking.points(merit),
            });
        }

        Ok(rows)
    }
}

/// Commands and replies.
impl Inner {
    /// Sends one command, and parses its reply.
    async fn query<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        // A pipeline returns one reply for each command, so there is exactly one.
        let reply = self.pipeline(op, &[command.take()]).await?.pop();
        self.parse(op, reply.unwrap_or(Value::Nil))
    }

    /// Sends commands in one round trip.
    async fn pipeline(&self, op: &'static str, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.check_open(op)?;

        let mut pipeline = Pipeline::with_capacity(commands.len());
        for command in commands {
            pipeline.push(command);
        }

        let replies = self.redis.connection()?.send(op, &pipeline).await;
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }

    fn parse<T: FromRedisValue>(&self, op: &'static str, reply: Value) -> Result<T> {
        T::from_redis_value(reply).map_err(|_| self.unexpected_reply(op))
    }

    fn unexpected_reply(&self, op: &'static str) -> Error {
        Error::unexpected_reply(self.redis.backend(), op)
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                self.redis.backend(),
                op,
                "the boards were closed",
            ));
        }
        Ok(())
    }
}

/// The arguments of `report.lua`, in its order: the settings that it must still find, the season, the highest
/// total, whether points add up, whether arrivals order ties, the hash of the request's content (empty
/// without a request id), how long that is kept, and how many seasons are searched for names.
/// The id, the score and the name of each entry follow.
fn report_arguments(
    loaded: LoadedBoard,
    season: u32,
    request: Option<RequestId>,
    points: &Batch,
) -> Vec<Vec<u8>> {
    let ranking = loaded.settings.ranking();
    let mut arguments = vec![
        loaded.encoded,
        number_argument(season),
        number_argument(MAX_POINTS),
        flag_argument(loaded.settings.scoring() == Scoring::Sum),
        arrivals_flag(ranking),
        request.map_or_else(Vec::new, |request| number_argument(request.content)),
        number_argument(REQUEST_TTL_SECONDS),
        number_argument(NAME_SEASONS as u64),
    ];

    arguments.reserve(3 * points.len());
    for entry in points.iter() {
        // A sorted set has its lowest score first.
        let score = -ranking.merit(entry.points);
        arguments.extend([
            entry.id.into(),
            number_argument(score),
            entry.name.unwrap_or_default().into(),
        ]);
    }

    arguments
}

fn random_generation() -> u64 {
    // Each `RandomState` has other random keys, so the hash of any value is a random number.
    RandomState::new().hash_one(0)
}

fn clamp_offset(count: u64) -> i64 {
    count.min(MAX_OFFSET).cast_signed()
}

fn number_argument(number: impl Into<i128>) -> Vec<u8> {
    number.into().to_string().into_bytes()
}

fn flag_argument(is_set: bool) -> Vec<u8> {
    number_argument(u8::from(is_set))
}

/// Says whether each member of a table begins with its *arrival*, a sequence number by which the earlier of
/// equal scores sorts first; see `report.lua`.
fn arrivals_flag(ranking: Ranking) -> Vec<u8> {
    flag_argument(ranking.ties == Ties::Earlier)
}
