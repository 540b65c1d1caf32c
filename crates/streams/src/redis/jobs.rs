//! [Jobs](crate::jobs) on Redis. All keys of a kind share a hash tag, so on a cluster it lives on one shard. `jobs.lua`
//! describes them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ::redis::{FromRedisValue, RedisWrite, ToRedisArgs, cmd};
use backends::{
    __private::redis::{Script, redis_error},
    BoxFuture, Error, Redis, Result, SubscriptionEvent,
};
use tokio::{sync::OnceCell, task::AbortHandle};

use super::{RedisStream, WAKEUP_BUFFER, groups::check_key};
use crate::{
    Record,
    jobs::{
        import::Legacy,
        lane,
        status::Stored,
        store::{
            Bells, Claim, Command, Exchange, LaneSummary, NewJob, Offer, Origin, Query, Reply, Store,
            Subscription, Summary, Times, with_due,
        },
    },
    record::headers,
};

mod legacy;

/// Pushes are announced, so the polls only make up for lost messages.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The keys of a kind are `{NAME}:jobs1:SUFFIX`. These come before those of the lanes.
const SUFFIXES: [&str; 7] = [
    "rows",
    "bodies",
    "lines",
    "uniques",
    "shares",
    "schedules",
    "batches",
];

/// The id, the due time, the four counts, whether it is a last chance, the key, the payload and the headers.
type RawClaim = (u64, u64, u32, u32, u32, u32, bool, Vec<u8>, Vec<u8>, Vec<u8>);
type RawReply = (u64, Vec<RawClaim>, Vec<u64>, Vec<u64>, u64, bool, bool);

pub(crate) struct RedisJobs {
    redis: Arc<Redis>,
    name: Box<str>,
    keys: Vec<String>,
    /// A worker's channel is this, followed by its number.
    channel_prefix: String,
    script: Script,
    eviction: Script,
    probe: Script,
    timers: Script,
    /// The stream in which 0.2 keeps the kind, once that is known to exist.
    stream: OnceCell<RedisStream>,
}

/// The task that rings the bells of a worker.
struct Subscribed(AbortHandle);

/// An id as the script takes it.
struct Id(u64);

/// The arguments of a job.
struct Arguments<'a>(&'a NewJob);

impl RedisJobs {
    pub(crate) fn new(redis: Arc<Redis>, name: &str) -> Self {
        let suffixes = SUFFIXES.map(String::from).into_iter();
        let suffixes = suffixes.chain(lane::ALL.map(|lane| lane.to_string()));

        Self {
            redis,
            name: name.into(),
            keys: suffixes
                .map(|suffix| format!("{{{name}}}:jobs1:{suffix}"))
                .collect(),
            channel_prefix: format!("{name}:jobs1:"),
            script: Script::new("jobs", include_str!("lua/jobs.lua")),
            eviction: Script::new("health", include_str!("lua/eviction.lua")),
            probe: Script::new("import", include_str!("lua/jobs_probe.lua")),
            timers: Script::new("import", include_str!("lua/jobs_timers.lua")),
            stream: OnceCell::new(),
        }
    }

    /// The kinds that have had a job or a worker. This scans all keys of the server.
    pub(crate) async fn kinds(redis: &Redis) -> Result<BTreeSet<String>> {
        let mut scan = redis.scan(b"{").await?;
        let mut kinds = BTreeSet::new();

        while let Some(keys) = scan.next().await? {
            let names = keys.iter().filter_map(|key| str::from_utf8(key).ok());
            let names = names.filter_map(|key| key.strip_prefix('{')?.strip_suffix("}:jobs1:rows"));
            kinds.extend(names.map(String::from));
        }
        Ok(kinds)
    }

    async fn run<T: FromRedisValue>(
        &self,
        command: &'static str,
        arguments: impl ToRedisArgs + Send + Sync,
    ) -> Result<T> {
        let arguments = (command, &self.channel_prefix, arguments);
        self.eval(&self.script, command, &self.keys, arguments).await
    }

    async fn eval<T: FromRedisValue>(
        &self,
        script: &Script,
        op: &'static str,
        keys: &[String],
        arguments: impl ToRedisArgs + Send + Sync,
    ) -> Result<T> {
        let reply = script.run(&self.redis, keys, &arguments).await?;
        T::from_redis_value(reply).map_err(|_| Error::unexpected_reply(self.redis.backend(), op))
    }

    /// Adds jobs. If they have a token, that happens only once, and a second call returns no ids.
    async fn add(&self, token: &str, jobs: &[NewJob]) -> Result<Vec<u64>> {
        let jobs: Vec<_> = jobs.iter().map(Arguments).collect();
        self.run("push", (token, jobs)).await
    }
}

impl Store for RedisJobs {
    fn push(&self, jobs: Vec<NewJob>) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(async move {
            for job in jobs.iter().filter(|job| job.origin == Origin::UniquePush) {
                self.import_unique_timer(&job.key())
                    .await
                    .map_err(Error::mark_idempotent)?;
            }
            self.add("", &jobs).await
        })
    }

    fn exchange<'a>(&'a self, request: &'a Exchange) -> BoxFuture<'a, Result<Reply>> {
        Box::pin(async move {
            let wanted = (
                request.worker,
                request.token,
                request.free,
                request.ahead,
                request.takes_last_chance,
            );
            let settings = (request.lease, request.max_crashes, request.keep, request.horizon);
            let held = (request.held.len(), &request.held);
            let reports = request.reports.iter().map(|report| {
                let (outcome, output) = (report.outcome as u32, &report.output[..]);
                (
                    Id(report.id),
                    report.token,
                    outcome,
                    report.delay,
                    &report.error,
                    output,
                )
            });

            let reply: RawReply = self
                .run("exchange", (wanted, settings, held, reports.collect::<Vec<_>>()))
                .await?;
            let (now, claims, renewed, died, next_due, has_more, needs_horizon) = reply;
            Ok(Reply {
                now,
                claims: claims.into_iter().map(parse_claim).collect(),
                renewed,
                died,
                next_due,
                has_more,
                needs_horizon,
            })
        })
    }

    fn command(&self, command: Command) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            if let Command::CancelKey(key) = &command {
                self.import_unique_timer(key)
                    .await
                    .map_err(Error::mark_idempotent)?;
            }
            let (name, id, key) = command.parts();
            self.run(name, (Id(id), key)).await
        })
    }

    fn offer(&self, offers: Vec<Offer>) -> BoxFuture<'_, Result<(u64, Vec<Times>)>> {
        Box::pin(async move {
            let offers = offers.iter();
            let offers =
                offers.map(|offer| (offer.action as u32, offer.time, offer.next, Arguments(&offer.job)));

            let (now, times): (u64, Vec<(u64, u64)>) = self.run("offer", offers.collect::<Vec<_>>()).await?;
            Ok((
                now,
                times
                    .into_iter()
                    .map(|(last, next)| Times { last, next })
                    .collect(),
            ))
        })
    }

    fn read(&self, query: Query) -> BoxFuture<'_, Result<(u64, Vec<Stored>)>> {
        type Jobs = Vec<([u64; 8], [Vec<u8>; 5])>;

        Box::pin(async move {
            let reply: Result<(u64, Jobs)> = match query {
                Query::Job(id) => self.run("status", Id(id)).await,
                Query::Lanes {
                    lanes,
                    is_scheduled,
                    limit,
                } => {
                    // A list of bytes would be one argument.
                    let lanes: Vec<u32> = lanes.into_iter().map(u32::from).collect();
                    self.run("list", (is_scheduled, limit, lanes)).await
                }
            };

            let (now, jobs) = reply.map_err(Error::mark_idempotent)?;
            let jobs = jobs
                .into_iter()
                .map(|(numbers, texts)| Stored::from_columns(numbers, texts));
            Ok((now, jobs.collect()))
        })
    }

    fn summary(&self, _: u64) -> BoxFuture<'_, Result<Summary>> {
        type Lanes = Vec<(u8, u64, u64, u64, u64)>;

        Box::pin(async move {
            let reply: Result<(u64, bool, u64, u64, Lanes)> = self.run("summary", None::<u32>).await;
            let (now, is_paused, active_at, resumed_at, lanes) = reply.map_err(Error::mark_idempotent)?;

            let lanes = lanes
                .into_iter()
                .map(|(lane, passed, future, first_turn, first_due)| LaneSummary {
                    lane,
                    passed,
                    future,
                    first_turn,
                    first_due,
                });
            Ok(Summary {
                now,
                is_paused,
                active_at,
                resumed_at,
                lanes: lanes.collect(),
            })
        })
    }

    fn subscribe(&self, worker: u64, bells: Arc<Bells>) -> Result<Box<dyn Subscription>> {
        // A process of 0.2 announces its records and its timers on the other two.
        let own = format!("{}{worker}", self.channel_prefix);
        let [records, timers] = ["streams1", "timers1"].map(|suffix| format!("{}:{suffix}", self.name));
        let mut subscription = self.redis.subscribe(&[&own, &records, &timers], WAKEUP_BUFFER)?;

        let task = tokio::spawn(async move {
            while let Some(event) = subscription.next().await {
                match event {
                    SubscriptionEvent::Message { channel, .. } if *channel != *own => {
                        bells.import.notify_one();
                    }
                    // A ring may also have been missed before the subscription began.
                    _ => bells.jobs.notify_one(),
                }
            }
        });
        Ok(Box::new(Subscribed(task.abort_handle())))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.redis.health().await?;
            let rows = &self.keys[..1];
            let reply = self.eviction.run(&self.redis, rows, &"").await?;
            check_key(self.redis.backend(), &rows[0], &reply)
        })
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut connection = self.redis.connection()?;
            let unlinked = cmd("UNLINK").arg(&self.keys).exec_async(&mut connection).await;
            unlinked.map_err(|error| redis_error(self.redis.backend(), "remove", error))
        })
    }

    fn legacy(&self) -> Option<&dyn Legacy> {
        Some(self)
    }
}

impl Subscription for Subscribed {
    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL
    }
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ToRedisArgs for Id {
    fn write_redis_args<W: RedisWrite + ?Sized>(&self, out: &mut W) {
        out.write_arg_fmt(format_args!("{:016}", self.0));
    }
}

impl ToRedisArgs for Arguments<'_> {
    fn write_redis_args<W: RedisWrite + ?Sized>(&self, out: &mut W) {
        let Self(job) = self;
        let (origin, priority) = (job.origin as u32, u32::from(job.priority));
        (origin, priority, job.time, job.delay, job.attempts, job.failures).write_redis_args(out);

        let (key, headers) = (job.key(), headers::encode(&job.record));
        for bytes in [
            &key,
            job.tenant.as_bytes(),
            job.record.payload(),
            &headers,
            job.error.as_bytes(),
        ] {
            out.write_arg(bytes);
        }
    }
}

fn parse_claim(claim: RawClaim) -> Claim {
    let (id, due, attempts, failures, postponements, misreads, is_last_chance, key, payload, encoded_headers) =
        claim;
    let record = headers::decode(Record::keyed(key.into(), payload.into()), &encoded_headers.into());

    Claim {
        id,
        record: with_due(record, due),
        attempts,
        failures,
        postponements,
        misreads,
        is_last_chance,
    }
}
