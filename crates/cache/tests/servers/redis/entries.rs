//! The content of keys, including data that other programs wrote.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    assert_matches, slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use cache::{
    Ack, Cache, Codec, ErrorKind, Floor, Raw, ReadOnly, Reads, Row, Store, Tiered, Version,
    backend::{FillResponse, LeaseResponse, Refusal},
    redis::{RedisBuilder, RedisStore, decode_invalidation},
};
use redis::Value;
use testkit::Failed;

use super::{
    faults::{LONG, Redis, connect, fill, lease_request, token},
    processes,
};

pub(crate) async fn a_whole_cache_is_cleared_and_no_other(url: &str) -> Result<(), Failed> {
    Entries::new(url).await?.cleared().await?;
    processes::cleared(url).await
}

/// Two sources whose rows have the same keys, on one server.
pub(crate) async fn caches_that_would_read_each_others_rows_are_refused(url: &str) -> Result<(), Failed> {
    type Entries = RedisStore<u64, String>;
    type Shared = Arc<dyn cache::DynSource<u64, String>>;

    async fn check<T: Store<u64, String>>(store: impl AsyncFn() -> T) {
        let row = |what, id| async move { Ok(Row::new(format!("{what} {id}"), Version::MAX)) };
        let users = || ReadOnly::new(Reads::Latest, move |id: u64| row("user", id));
        let orders = ReadOnly::new(Reads::Latest, move |id: u64| row("order", id));
        let first = Cache::builder(users(), store().await).build().unwrap();
        assert_eq!(
            Cache::builder(orders, store().await).build().unwrap_err().kind(),
            ErrorKind::Config
        );
        drop(first);

        let users: Shared = Arc::new(users());
        let orders: Shared = Arc::new(orders);
        let first = Cache::builder(Arc::clone(&users), store().await).build().unwrap();
        let error = Cache::builder(orders, store().await).build().unwrap_err();
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains("RedisBuilder::prefix"),
            "{error}"
        );
        Cache::builder(users, store().await).build().unwrap();
        drop(first);

        // Sources of one type, whose fields differ.
        let table = |what: &'static str| ReadOnly::new(Reads::Latest, move |id: u64| row(what, id));
        let first = Cache::builder(table("user"), store().await)
            .table("users")
            .build()
            .unwrap();

        assert_eq!(
            Cache::builder(table("order"), store().await)
                .build()
                .unwrap_err()
                .kind(),
            ErrorKind::Config
        );

        Cache::builder(table("user"), store().await)
            .table("users")
            .build()
            .unwrap();
        drop(first);
    }

    // The stores use the same server, although their connections have different settings.
    let times = AtomicU64::new(1);
    let entries = async || {
        let time = Duration::from_secs(times.fetch_add(1, Ordering::Relaxed));
        let config = backends::Config::parse(url).unwrap().connect_timeout(10 * time);
        Entries::new(backends::Redis::connect(&config).await.unwrap())
    };

    check(entries).await;
    check(async || Tiered::new(entries().await, 100, LONG).unwrap()).await;
    check(async || Arc::new(entries().await) as Arc<dyn cache::DynStore<u64, String>>).await;
    Ok(())
}

/// A codec for text with a version of its own.
struct Release(u64);

impl Codec<String> for Release {
    fn fingerprint(&self) -> u64 {
        self.0
    }

    fn encode(&self, value: &String, out: &mut Vec<u8>) -> cache::Result<()> {
        Raw.encode(value, out)
    }

    fn decode(&self, bytes: Bytes) -> Option<String> {
        Raw.decode(bytes)
    }
}

pub(crate) struct Entries<'a> {
    url: &'a str,
    raw: backends::Redis,
    prefix: String,
}

impl<'a> Entries<'a> {
    pub(crate) async fn new(url: &'a str) -> Result<Self, Failed> {
        Ok(Self {
            url,
            raw: connect(url).await?,
            prefix: testkit::unique("entries"),
        })
    }

    async fn store<C: Codec<String>>(
        &self,
        builder: RedisBuilder<C>,
    ) -> Result<RedisStore<String, String, C>, Failed> {
        Ok(builder.prefix(&self.prefix).build(connect(self.url).await?))
    }

    async fn ask(&self, command: &str, key: &str, arguments: &[&[u8]]) -> Result<Value, Failed> {
        let mut command = redis::cmd(command);
        command.arg(format!("{}:{key}", self.prefix)).arg(arguments);
        Ok(command.query_async(&mut self.raw.connection()?).await?)
    }

    pub(crate) async fn what_cannot_be_decoded_is_a_miss(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let valid = {
            let key = "valid".to_owned();
            store.put(&key, fill("v", 1)).await?;
            let Value::BulkString(bytes) = self.ask("GET", "valid", &[]).await? else {
                panic!()
            };
            bytes
        };

        let mut not_text = valid.clone();
        *not_text.last_mut().unwrap() = 0xff;
        let mut no_tag = valid.clone();
        no_tag[2] = 7;

        let foreign: [(&str, &[u8]); 6] = [
            ("text", b"{\"a\": 1}"),
            ("empty", b""),
            ("cut", &valid[..55]),
            ("no tag", &no_tag),
            ("not text", &not_text),
            ("long", &[0x55; 5_000]),
        ];

        let mut seen = 0;
        for (key, bytes) in foreign {
            let named = key.to_owned();
            self.ask("SET", key, &[bytes]).await?;
            assert_eq!(store.get(&named).await?, None, "{key}");

            assert_eq!(
                store
                    .get_many(&[named.clone(), "valid".to_owned()])
                    .await
                    .remove(0)?,
                None,
                "{key}"
            );

            assert!(store.stats().undecodable >= seen + 2, "{key}");
            // Such a key has neither a lease nor a floor, and is replaced by the next load.
            let refused = store.fill(&named, token(1), fill("new", 1)).await?;
            assert_eq!(refused, FillResponse::Refused(Refusal::Revoked), "{key}");
            store.release(&named, token(1)).await?;
            assert_eq!(
                store.lease(&named, lease_request(1)).await?,
                LeaseResponse::Granted,
                "{key}"
            );
            assert_matches!(
                store.lease(&named, lease_request(2)).await?,
                LeaseResponse::Held { .. },
                "{key}"
            );

            assert_eq!(
                store.fill(&named, token(1), fill("new", 1)).await?,
                FillResponse::Stored,
                "{key}"
            );

            assert_eq!(
                store.get(&named).await?.unwrap().value.as_deref(),
                Some("new"),
                "{key}"
            );

            seen = store.stats().undecodable;
        }

        // The key has another Redis type.
        let list = "list".to_owned();
        for _ in 0..2 {
            self.ask("DEL", "list", &[]).await?;
            self.ask("LPUSH", "list", &[b"item"]).await?;
            assert_eq!(store.get(&list).await?, None);
            assert_eq!(store.get_many(slice::from_ref(&list)).await.remove(0)?, None);
            assert_eq!(
                store.lease(&list, lease_request(1)).await?,
                LeaseResponse::Granted
            );
            assert_eq!(
                store.fill(&list, token(1), fill("new", 1)).await?,
                FillResponse::Stored
            );
        }

        assert_eq!(store.stats().undecodable, seen + 4);
        self.ask("DEL", "list", &[]).await?;
        self.ask("LPUSH", "list", &[b"item"]).await?;
        store.invalidate(&list, Floor::UNKNOWN, LONG, Ack::None).await?;
        assert_eq!(
            (store.get(&list).await?, store.stats().undecodable),
            (None, seen + 4)
        );
        Ok(())
    }

    /// Each release loads the rows that the other one has cached. Both use the same leases and floors.
    pub(crate) async fn two_codecs_side_by_side(&self) -> Result<(), Failed> {
        let old = self.store(Redis::builder().codec(Release(1))).await?;
        let new = self.store(Redis::builder().codec(Release(2))).await?;
        let key = "k".to_owned();
        old.put(&key, fill("old", 5)).await?;
        assert_eq!((new.get(&key).await?, new.stats().undecodable), (None, 1));
        assert_eq!(new.lease(&key, lease_request(1)).await?, LeaseResponse::Granted);

        assert_eq!(
            old.get(&key).await?.unwrap().value.as_deref(),
            Some("old"),
            "until it is replaced"
        );

        let older = new.fill(&key, token(1), fill("new", 4)).await?;
        assert_eq!(
            older,
            FillResponse::Refused(Refusal::Older),
            "versions are those of the row"
        );

        assert_eq!(new.lease(&key, lease_request(2)).await?, LeaseResponse::Granted);
        assert_eq!(
            new.fill(&key, token(2), fill("new", 5)).await?,
            FillResponse::Stored
        );
        assert_eq!(new.get(&key).await?.unwrap().value.as_deref(), Some("new"));
        assert_eq!((old.get(&key).await?, old.stats().undecodable), (None, 1));
        assert_eq!(old.lease(&key, lease_request(3)).await?, LeaseResponse::Granted);
        new.invalidate(&key, Floor::at(Version::new(6).unwrap()), LONG, Ack::None)
            .await?;
        assert_eq!(
            old.fill(&key, token(3), fill("old", 9)).await?,
            FillResponse::Refused(Refusal::Revoked)
        );
        assert_eq!(old.lease(&key, lease_request(4)).await?, LeaseResponse::Granted);
        assert_eq!(
            old.fill(&key, token(4), fill("old", 6)).await?,
            FillResponse::Refused(Refusal::Tie)
        );
        Ok(())
    }

    pub(crate) async fn a_newer_format_is_left_alone_by_a_get(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let key = "k".to_owned();
        store.put(&key, fill("v", 1)).await?;
        self.ask("SETRANGE", "k", &[b"1", b"\x02"]).await?;

        let newer = self.ask("GET", "k", &[]).await?;
        assert_eq!(store.get(&key).await?, None);
        assert!(store.get_many(slice::from_ref(&key)).await.remove(0)?.is_none());
        store.release(&key, token(1)).await?;
        store.fill(&key, token(1), fill("w", 1)).await?;
        assert_eq!(self.ask("GET", "k", &[]).await?, newer, "it is as it was");
        assert_eq!(store.stats().undecodable, 2);
        assert_eq!(store.lease(&key, lease_request(1)).await?, LeaseResponse::Granted);
        assert_eq!(
            store.fill(&key, token(1), fill("w", 1)).await?,
            FillResponse::Stored
        );
        assert_eq!(store.get(&key).await?.unwrap().value.as_deref(), Some("w"));
        Ok(())
    }

    pub(crate) async fn braces_in_keys_do_not_matter(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let keys = [
            "",
            "{",
            "}",
            "{}",
            "{}x",
            "}{",
            "a{b}c",
            "{a}{b}",
            "{{a}}",
            "{a",
            " \r\n\0*$",
            "é{ü}",
        ];

        let keys = keys.map(str::to_owned);
        for (key, number) in keys.iter().zip(1..) {
            assert_eq!(
                store.lease(key, lease_request(number)).await?,
                LeaseResponse::Granted,
                "{key}"
            );
            assert_eq!(
                store.fill(key, token(number), fill(key, number)).await?,
                FillResponse::Stored,
                "{key}"
            );
        }

        for (key, entry) in keys.iter().zip(store.get_many(&keys).await) {
            assert_eq!(entry?.unwrap().value.as_ref(), Some(key));
            assert_eq!(store.get(key).await?.unwrap().value.as_ref(), Some(key));
        }

        for key in &keys {
            store.invalidate(key, Floor::UNKNOWN, LONG, Ack::None).await?;
            assert_eq!(store.get(key).await?, None);
            store.remove(key).await?;
        }

        assert!(store.get_many(&[]).await.is_empty());
        Ok(())
    }

    pub(crate) async fn a_value_is_no_larger_than_allowed(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let key = "k".to_owned();
        let mib = 1 << 20;
        let most = "x".repeat(8 * mib);
        assert_eq!(store.lease(&key, lease_request(1)).await?, LeaseResponse::Granted);

        let error = store
            .fill(&key, token(1), fill(&format!("{most}x"), 1))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

        assert_eq!(
            store
                .put(&key, fill(&format!("{most}x"), 1))
                .await
                .unwrap_err()
                .kind(),
            ErrorKind::Invalid
        );

        assert_eq!(
            store.fill(&key, token(1), fill(&most, 1)).await?,
            FillResponse::Stored
        );
        assert_eq!(store.get(&key).await?.unwrap().value, Some(most));
        store.remove(&key).await?;

        let small = self.store(Redis::builder().max_value(3)).await?;
        small.put(&key, fill("abc", 1)).await?;
        assert_eq!(
            small.put(&key, fill("abcd", 1)).await.unwrap_err().kind(),
            ErrorKind::Invalid
        );
        Ok(())
    }

    pub(crate) async fn an_invalidation_is_published(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let silent = self.store(Redis::builder().publish_invalidations(false)).await?;
        assert_eq!(store.channel(), format!("{}:invalidated", self.prefix).as_bytes());

        // On a cluster, every node receives the messages that are published on any other node.
        let address = self
            .url
            .split("://")
            .nth(1)
            .and_then(|rest| rest.split(',').next())
            .unwrap();

        let mut connection = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
        connection.set_read_timeout(Some(Duration::from_secs(20)))?;
        let mut subscribed = connection.as_pubsub();
        subscribed.subscribe(store.channel())?;

        let keys = ["a", "{b}", "", "c\0d"].map(str::to_owned);
        for (key, version) in keys.iter().zip([1, 2, (1 << 53) - 1, 0]) {
            silent.invalidate(key, Floor::UNKNOWN, LONG, Ack::None).await?;
            let floor = Floor::at(Version::new(version).unwrap());
            store.invalidate(key, floor, LONG, Ack::None).await?;
            let message = subscribed.get_message()?;
            let announced = decode_invalidation(message.get_payload_bytes());
            assert_eq!(announced, Some((key.clone(), floor)));
        }

        Ok(())
    }

    async fn cleared(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let other = Redis::builder()
            .prefix(format!("{}*", self.prefix))
            .build::<String, String>(connect(self.url).await?);

        // These are more keys than a server returns at once.
        let keys: Vec<String> = (0..2_500).map(|number| number.to_string()).collect();
        for key in &keys {
            store.put(key, fill("v", 3)).await?;
        }

        let [kept, loading, floored] = ["kept", "loading", "floored"].map(str::to_owned);
        other.put(&kept, fill("v", 3)).await?;
        assert_eq!(
            store.lease(&loading, lease_request(1)).await?,
            LeaseResponse::Granted
        );
        store
            .invalidate(&floored, Floor::at(Version::new(9).unwrap()), LONG, Ack::None)
            .await?;
        assert!(store.clear().await? >= 2_502);

        for entry in store.get_many(&keys).await {
            assert_eq!(entry?, None);
        }

        assert_eq!(
            store.fill(&loading, token(1), fill("old", 5)).await?,
            FillResponse::Refused(Refusal::Revoked)
        );
        assert_eq!(
            store.lease(&floored, lease_request(2)).await?,
            LeaseResponse::Granted
        );
        assert_eq!(
            store.fill(&floored, token(2), fill("old", 5)).await?,
            FillResponse::Refused(Refusal::Older)
        );
        assert!(
            other.get(&kept).await?.is_some(),
            "its prefix is a glob of the other, and not the same"
        );
        other.remove(&kept).await?;
        Ok(())
    }

    pub(crate) async fn after_close_everything_is_closed(&self) -> Result<(), Failed> {
        let store = self.store(Redis::builder()).await?;
        let key = "k".to_owned();
        store.health().await?;
        store.close().await?;
        store.close().await?;

        let mut errors = vec![
            store.get(&key).await.unwrap_err(),
            store.lease(&key, lease_request(1)).await.unwrap_err(),
            store.fill(&key, token(1), fill("v", 1)).await.unwrap_err(),
            store.release(&key, token(1)).await.unwrap_err(),
            store
                .invalidate(&key, Floor::UNKNOWN, LONG, Ack::None)
                .await
                .unwrap_err(),
            store.put(&key, fill("v", 1)).await.unwrap_err(),
            store.remove(&key).await.unwrap_err(),
            store.health().await.unwrap_err(),
        ];

        errors.extend(
            store
                .get_many(&[key.clone(), key])
                .await
                .into_iter()
                .map(Result::unwrap_err),
        );

        assert!(
            errors.iter().all(|error| error.kind() == ErrorKind::Closed),
            "{errors:?}"
        );
        Ok(())
    }
}
