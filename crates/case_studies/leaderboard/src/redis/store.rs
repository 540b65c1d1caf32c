//! Named boards on Redis and Valkey, single and cluster. Feature `redis`.
//!
//! The keys of a store named `shop`, for a board named `game`:
//!
//! | key | holds |
//! |---|---|
//! | `shop:boards1` | a sorted set: the names of the boards |
//! | `{shop/game}:boards1` | a hash: the settings, and the seasons that have points |
//! | `{shop/game}:boards1:ID:p:3`, `:n:3` | the points of season 3, a sorted set; the names of its participants, a hash |
//! | `{shop/game}:boards1:ID:r:KEY` | the content of the request with this key |
//!
//! Each board has an ID of its own, so a new one with the same name knows nothing of the old one.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ::redis::{Cmd, FromRedisValue, Value, cmd};
use backends::{
    Error, ErrorKind, Redis, Result,
    redis_1::{Batch as Commands, Reply, Script},
    text::check_name,
};
use clock::Time;

use crate::{
    Batch, BoardInfo, Capability, Entry, HIGHEST_TOTAL, Reported, Row, Scoring, Settings, Store,
    batch::check_id,
    command::{Reader, RequestId, Writer},
    store::check_board,
    stored_settings::StoredSettings,
};

/// Stores boards on Redis or Valkey, single or cluster, for any number of processes. Clones share the
/// connection.
///
/// A board is on one node. The clocks of the processes decide when a season ends, so they have to agree.
/// Acknowledged points are as durable as the server makes them: with `appendfsync always` they survive a
/// power cut, and replicas receive them a little later.
#[derive(Clone)]
pub struct RedisStore(Arc<Inner>);

struct Inner {
    redis: Redis,
    name: Box<str>,
    save: Script,
    report: Script,
    rows: Script,
    is_closed: AtomicBool,
}

/// A board that is on the server.
struct Found {
    id: u64,
    settings: StoredSettings,
    /// The settings as they are stored.
    bytes: Vec<u8>,
}

/// How long requests are remembered, in seconds.
const DAY: u32 = 86_400;

impl RedisStore {
    /// The boards with this name.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name has characters other than letters, digits, dots, dashes, colons and underscores.
    pub fn new(redis: Redis, name: &str) -> Result<Self> {
        check_name("boards", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, redis.backend(), "open", text))?;

        Ok(Self(Arc::new(Inner {
            name: name.into(),
            save: Script::new("save", include_str!("save.lua")),
            report: Script::new("report", include_str!("report.lua")),
            rows: Script::new("rows", include_str!("rows.lua")),
            is_closed: AtomicBool::new(false),
            redis,
        })))
    }
}

impl Inner {
    fn all(&self) -> String {
        format!("{}:boards1", self.name)
    }

    fn board(&self, board: &str) -> String {
        format!("{{{}/{board}}}:boards1", self.name)
    }

    fn part(&self, board: &str, id: u64, part: &str) -> String {
        format!("{}:{id:016x}:{part}", self.board(board))
    }

    fn check(&self, op: &'static str) -> Result<()> {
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

    /// Sends commands in one round trip.
    async fn ask(&self, op: &'static str, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.check(op)?;
        let mut batch = Commands::with_capacity(commands.len());
        commands.iter().for_each(|command| _ = batch.push(command));

        let replies = self.redis.connection()?.send(op, &batch).await;
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }

    async fn one<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        let value = self.ask(op, &[command.take()]).await?.pop();
        self.read(op, value.unwrap_or(Value::Nil))
    }

    fn read<T: FromRedisValue>(&self, op: &'static str, value: Value) -> Result<T> {
        T::from_redis_value(value).map_err(|_| Error::unlike(self.redis.backend(), op))
    }

    /// Reads the stored settings of a board.
    fn found(&self, value: Value) -> Result<Option<Found>> {
        let Some(bytes) = self.read::<Option<Vec<u8>>>("board", value)? else {
            return Ok(None);
        };

        let mut reader = Reader(&bytes);
        let found = reader
            .number()
            .and_then(|id| Some((id, StoredSettings::read(&mut reader)?)));
        let (id, settings) = found.ok_or_else(|| Error::unlike(self.redis.backend(), "board"))?;
        Ok(Some(Found { id, settings, bytes }))
    }

    async fn find(&self, board: &str) -> Result<Option<Found>> {
        let value = self
            .one("board", cmd("HGET").arg(self.board(board)).arg("settings"))
            .await;
        self.found(value.map_err(Error::of_read)?)
    }

    async fn infos(&self, names: &[String], now: Time) -> Result<Vec<BoardInfo>> {
        let get = |name: &String| cmd("HGET").arg(self.board(name)).arg("settings").take();
        let settings = self
            .ask("boards", &names.iter().map(get).collect::<Vec<_>>())
            .await?;

        let mut found = Vec::with_capacity(names.len());
        for (name, settings) in names.iter().zip(settings) {
            // A board may be removed meanwhile.
            found.extend(self.found(settings)?.map(|board| (name, board)));
        }

        let count = |(name, Found { id, settings, .. }): &(&String, Found)| {
            cmd("ZCARD")
                .arg(self.part(name, *id, &format!("p:{}", settings.season(now).number)))
                .take()
        };

        let counts = self
            .ask("boards", &found.iter().map(count).collect::<Vec<_>>())
            .await?;
        let infos = found.iter().zip(counts).map(|((name, board), count)| {
            let count = self.read("boards", count)?;
            Ok(board.settings.info(name, now, |_| count))
        });

        infos.collect()
    }

    /// Runs the script `rows.lua`.
    async fn rows(&self, board: &str, season: u32, skip: u64, most: usize, id: &str) -> Result<Vec<Row>> {
        let Some(Found { id: own, .. }) = self.find(board).await? else {
            return Ok(Vec::new());
        };

        let keys = ["p", "n"].map(|kind| self.part(board, own, &format!("{kind}:{season}")));
        let arguments = [skip.to_string(), most.to_string(), id.to_owned()];

        let reply = self
            .rows
            .run(&self.redis, &keys, &&arguments[..])
            .await
            .map_err(Error::of_read)?;

        let reply: Vec<Value> = self.read("rows", reply)?;
        let Some((head, rows)) = reply.split_first_chunk::<2>() else {
            return Ok(Vec::new());
        };

        let [first, ahead] = head.clone().map(|number| self.read::<u64>("rows", number));
        let mut place = first?;
        let ahead = ahead?;

        let mut last = None;
        let rows = rows.as_chunks::<3>().0.iter().map(|row| {
            let [id, points, name] = row.clone();
            // Redis writes whole numbers up to 2^53 without an exponent.
            let points = -self.read::<i64>("rows", points)?;
            place += 1;

            let rank = match last {
                Some((points_before, rank)) if points_before == points => rank,
                Some(_) => place,
                None => ahead + 1,
            };

            last = Some((points, rank));
            let name = self.read::<String>("rows", name)?;
            let name = (!name.is_empty()).then(|| name.into());

            Ok(Row {
                place,
                rank,
                id: self.read::<String>("rows", id)?.into(),
                name,
                points,
            })
        });

        rows.collect()
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.0.redis.backend()).durable().shared()
    }

    async fn save(&self, board: &str, settings: &Settings, now: Time) -> Result<bool> {
        check_board(board)?;
        settings.check(now)?;
        let inner = &*self.0;

        loop {
            let old = inner.find(board).await?;
            let mut writer = Writer::default();
            writer.number(
                old.as_ref()
                    .map_or_else(|| RandomState::new().hash_one(0), |old| old.id),
            );
            StoredSettings::new(old.as_ref().map(|old| &old.settings), settings, now).write(&mut writer);

            // First, so that a board is always listed.
            inner
                .one::<u32>("save", cmd("ZADD").arg(inner.all()).arg(0).arg(board))
                .await?;

            let is_new = old.is_none();
            let arguments = [old.map(|old| old.bytes).unwrap_or_default(), writer.bytes];
            let saved = inner
                .save
                .run(&inner.redis, &[inner.board(board)], &&arguments[..])
                .await?;

            if inner.read("save", saved)? {
                return Ok(is_new);
            }
        }
    }

    async fn remove(&self, board: &str) -> Result<bool> {
        check_board(board)?;
        let inner = &*self.0;
        let key = self.0.board(board);

        let Some(Found { id, .. }) = inner.find(board).await? else {
            return Ok(false);
        };

        let fields: Vec<String> = inner.one("remove", cmd("HKEYS").arg(&key)).await?;
        let mut remove = cmd("UNLINK");
        remove.arg(&key);

        for season in fields.iter().filter_map(|field| field.strip_prefix("season ")) {
            remove.arg(inner.part(board, id, &format!("p:{season}")));
            remove.arg(inner.part(board, id, &format!("n:{season}")));
        }

        let removed: u32 = inner.one("remove", &mut remove).await?;
        inner
            .one::<u32>("remove", cmd("ZREM").arg(inner.all()).arg(board))
            .await?;

        if inner.find(board).await?.is_some() {
            // It was created again meanwhile.
            inner
                .one::<u32>("remove", cmd("ZADD").arg(inner.all()).arg(0).arg(board))
                .await?;
        }

        Ok(removed > 0)
    }

    async fn boards(&self, after: &str, most: usize, now: Time) -> Result<Vec<BoardInfo>> {
        let after = if after.is_empty() {
            "-".to_owned()
        } else {
            format!("({after}")
        };

        let mut list = cmd("ZRANGEBYLEX");
        list.arg(self.0.all())
            .arg(after)
            .arg("+")
            .arg("LIMIT")
            .arg(0)
            .arg(most);

        let names: Vec<String> = self.0.one("boards", &mut list).await.map_err(Error::of_read)?;
        self.0.infos(&names, now).await.map_err(Error::of_read)
    }

    async fn board(&self, board: &str, now: Time) -> Result<Option<BoardInfo>> {
        let infos = self.0.infos(&[board.to_owned()], now).await;
        infos.map(|mut infos| infos.pop()).map_err(Error::of_read)
    }

    async fn report(
        &self,
        board: &str,
        points: &Batch,
        request: Option<&str>,
        now: Time,
    ) -> Result<Reported> {
        check_board(board)?;
        let inner = &*self.0;
        let request = request.map(|request| RequestId::new(request, points));

        loop {
            let Some(Found { id, settings, bytes }) = inner.find(board).await? else {
                return Ok(Reported::NoBoard);
            };

            let season = settings.season(now).number;
            let key = request.map_or_else(String::new, |request| format!("{:032x}", request.id));

            let keys = [
                inner.board(board),
                inner.part(board, id, &format!("p:{season}")),
                inner.part(board, id, &format!("n:{season}")),
                inner.part(board, id, &format!("r:{key}")),
            ];

            let content = request.map_or_else(String::new, |request| request.content.to_string());
            let mut arguments = Vec::with_capacity(6 + 3 * points.len());
            arguments.push(bytes);

            arguments.extend(
                [
                    season.to_string(),
                    u8::from(settings.scoring == Scoring::Sum).to_string(),
                    HIGHEST_TOTAL.to_string(),
                    content,
                    DAY.to_string(),
                ]
                .map(String::into_bytes),
            );

            for Entry { id, points, name } in points.iter() {
                let name = name.unwrap_or_default();
                arguments.extend([id.into(), points.to_string().into_bytes(), name.into()]);
            }

            let reported = inner.report.run(&inner.redis, &keys, &arguments).await?;
            match inner.read::<u8>("report", reported)? {
                0 => return Ok(Reported::Counted(season)),
                1 => return Ok(Reported::Repeated),
                2 => return Ok(Reported::RequestDiffers),
                _ => {}
            }
        }
    }

    async fn remove_participant(&self, board: &str, id: &str, now: Time) -> Result<bool> {
        check_board(board)?;
        check_id(id)?;
        let inner = &*self.0;

        let Some(Found {
            id: own, settings, ..
        }) = inner.find(board).await?
        else {
            return Ok(false);
        };

        let part = |kind| inner.part(board, own, &format!("{kind}:{}", settings.season(now).number));
        let commands = [
            cmd("HDEL").arg(part("n")).arg(id).take(),
            cmd("ZREM").arg(part("p")).arg(id).take(),
        ];
        let removed = inner.ask("remove_participant", &commands).await?.pop();
        inner.read("remove_participant", removed.unwrap_or(Value::Nil))
    }

    async fn rows(&self, board: &str, season: u32, after: u64, most: usize) -> Result<Vec<Row>> {
        if most == 0 {
            Ok(Vec::new())
        } else {
            self.0.rows(board, season, after, most, "").await
        }
    }

    async fn around(&self, board: &str, season: u32, id: &str, near: usize) -> Result<Vec<Row>> {
        if id.is_empty() {
            Ok(Vec::new())
        } else {
            self.0.rows(board, season, near as u64, near, id).await
        }
    }

    async fn health(&self) -> Result<()> {
        self.0.check("health")?;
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
