//! Tests of limits in a CQL table: concurrent transactions, expired states, and leases.

use testkit::{Backend, Setup, Suite, Trials};

pub(crate) fn trials() -> Trials {
    let cases = vec![
        "every_algorithm_finds_its_state_again",
        "callers_at_once_share_one_quota_exactly",
        "what_is_given_back_is_there",
        "a_grant_reports_each_part",
        "a_state_that_has_ended_denies_no_request",
        "leases_admit_the_quota_and_no_more",
        "a_role_that_may_not_create_tables_uses_existing_ones",
        "decisions_may_stay_in_a_datacentre",
        "a_service_starts_before_its_database",
        "bad_names_and_keys_are_refused",
        "a_long_quota_is_refused_where_a_crash_would_lose_it",
    ];

    Suite::new(cases, |case| case)
        .on(Backend::Scylla, cql())
        .on(Backend::ScyllaCluster, cql())
        .deadline(std::time::Duration::from_secs(120))
        .into()
}

#[cfg(not(all(feature = "scylla", feature = "lease")))]
fn cql() -> Setup<&'static str> {
    Setup::not_compiled("scylla,lease")
}

#[cfg(all(feature = "scylla", feature = "lease"))]
fn cql() -> Setup<&'static str> {
    Setup::compiled(|case: &&str, url| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(cases::run(case, url))
    })
}

#[cfg(all(feature = "scylla", feature = "lease"))]
#[expect(clippy::unwrap_used, reason = "a test may fail by panicking")]
mod cases {
    use std::{
        assert_matches, io,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
        time::Duration,
    };

    use rate_limiter::{
        Algorithm, CqlStore, ErrorKind, Limit, RateLimiter, Store, backend::Request, lease::Leased,
    };
    use testkit::{
        Failed,
        cql_proxy::{self, Fate},
        eventually, unique,
    };
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream, tcp::OwnedReadHalf},
        sync::Mutex,
    };

    type Outcome = Result<(), Failed>;

    async fn connect(url: &str) -> Result<backends::Cql, Failed> {
        // A node that has just started is slow with the first schema change.
        let config = backends::Config::parse(url)?.request_timeout(Duration::from_secs(30));
        Ok(backends::Cql::connect(&config).await?)
    }

    /// Runs the case in a separate keyspace.
    pub(crate) async fn run(case: &str, url: &str) -> Outcome {
        let admin = connect(url).await?;
        let session = admin.session()?;
        let keyspace = unique("limits");

        admin.create_keyspace(&keyspace).await?;
        let outcome = in_keyspace(case, &format!("{url}/{keyspace}")).await;
        session
            .query_unpaged(format!("DROP KEYSPACE {keyspace}"), ())
            .await?;
        outcome
    }

    async fn in_keyspace(case: &str, url: &str) -> Outcome {
        let store = CqlStore::create(connect(url).await?, "limits").await?;
        match case {
            "every_algorithm_finds_its_state_again" => every_algorithm(url, &store).await,
            "callers_at_once_share_one_quota_exactly" => at_once(url).await,
            "what_is_given_back_is_there" => given_back(&store).await,
            "a_grant_reports_each_part" => crate::open::reports_each_part(&store).await,
            "a_state_that_has_ended_denies_no_request" => ended(url, &store).await,
            "leases_admit_the_quota_and_no_more" => leased(store).await,
            "a_role_that_may_not_create_tables_uses_existing_ones" => narrow(url).await,
            "decisions_may_stay_in_a_datacentre" => local(url).await,
            "a_service_starts_before_its_database" => later(url).await,
            "bad_names_and_keys_are_refused" => refused(url, &store).await,
            "a_long_quota_is_refused_where_a_crash_would_lose_it" => commit_log(url).await,
            unknown => Err(format!("no case {unknown}").into()),
        }
    }

    async fn takes(store: &impl Store, key: &str, limit: &Limit, cost: u32) -> Result<bool, Failed> {
        Ok(store
            .decide(key.as_bytes(), limit, Request::Take(cost), None)
            .await?
            .decision
            .is_allowed())
    }

    async fn every_algorithm(url: &str, store: &CqlStore) -> Outcome {
        let quota = format!("5/{}", crate::period::long_period()).parse()?;
        for algorithm in Algorithm::ALL {
            let key = algorithm.to_string();
            let limit = Limit::new(algorithm, quota)?;
            assert!(takes(store, &key, &limit, 2).await?, "{algorithm}");

            // Another process reads what this one has written.
            let other = CqlStore::create(connect(url).await?, "limits").await?;
            assert!(takes(&other, &key, &limit, 3).await?, "{algorithm}");
            assert!(!takes(store, &key, &limit, 1).await?, "{algorithm}");

            let peeked = store.decide(b"new", &limit, Request::Peek(5), None).await?;
            assert!(peeked.decision.is_allowed() && peeked.taken == 0);
        }

        Ok(())
    }

    /// Each caller has a store of its own, as processes do.
    async fn at_once(url: &str) -> Outcome {
        let limit = Limit::token_bucket("1/day burst 20".parse()?)?;
        let cql = connect(url).await?;

        let tasks: Vec<_> = (0..6)
            .map(|_| {
                let store = CqlStore::builder(cql.clone()).create_later("limits");
                let limit = limit.clone();

                tokio::spawn(async move {
                    let mut granted = 0;
                    for _ in 0..6 {
                        match store.decide(b"k", &limit, Request::Take(1), None).await {
                            Ok(response) => granted += response.taken,
                            // Other transactions came first too often, or it is unknown whether the write was
                            // applied.
                            Err(error) => assert_matches!(
                                error.kind(),
                                ErrorKind::Conflict | ErrorKind::Timeout | ErrorKind::Unavailable
                            ),
                        }
                    }

                    granted
                })
            })
            .collect();

        let mut granted = 0;
        for task in tasks {
            granted += task.await?;
        }

        assert!(granted <= 20 && granted > 0, "{granted}");
        Ok(())
    }

    async fn given_back(store: &CqlStore) -> Outcome {
        let limit = Limit::token_bucket("1/day burst 3".parse()?)?;
        let taken = store.decide(b"k", &limit, Request::TakeUpTo(10), None).await?;
        assert_eq!(taken.taken, 3);
        store.refund(b"k", &limit, 2, taken.at).await?;
        assert!(takes(store, "k", &limit, 2).await? && !takes(store, "k", &limit, 1).await?);
        Ok(())
    }

    /// Cells expire a minute after they are no longer needed. Nothing of the row may remain then.
    async fn ended(url: &str, store: &CqlStore) -> Outcome {
        let limit = limit("1/day burst 3")?;
        let taken = store.decide(b"k", &limit, Request::Take(3), None).await?;
        store.refund(b"k", &limit, 3, taken.at).await?;

        let session = connect(url).await?.session()?;
        session
            .query_unpaged("DELETE state, at FROM limits WHERE key = 0x6b IF EXISTS", ())
            .await?;
        assert!(takes(store, "k", &limit, 3).await? && !takes(store, "k", &limit, 1).await?);
        Ok(())
    }

    async fn leased(store: CqlStore) -> Outcome {
        let limit = Limit::token_bucket("100000/s burst 1000".parse()?)?;
        let leased = Leased::builder().build(store)?;
        let start = tokio::time::Instant::now();

        let mut granted = 0_u64;
        for _ in 0..20_000 {
            granted += u64::from(takes(&leased, "k", &limit, 1).await?);
        }

        // A clock difference of a day would be visible as well.
        let most = limit.max_within(start.elapsed() + Duration::from_millis(2));
        assert!(u128::from(granted) <= most && granted > 0, "{granted} of {most}");
        assert!(leased.stats().trips < granted, "{:?}", leased.stats());
        leased.close().await?;
        Ok(())
    }

    /// Reads a frame of the protocol. Its length is at the end of a header of nine bytes.
    async fn frame(from: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
        let mut frame = vec![0; 9];
        from.read_exact(&mut frame).await?;
        let len = from_bytes(&frame[5..]);
        frame.resize(9 + len, 0);
        from.read_exact(&mut frame[9..]).await?;
        Ok(frame)
    }

    fn from_bytes(bytes: &[u8]) -> usize {
        bytes
            .iter()
            .fold(0, |number, byte| number << 8 | usize::from(*byte))
    }

    /// Forwards data between client and server, but refuses statements that create a table, as for a role
    /// without permission.
    async fn pass_on(client: TcpStream, server: String) -> io::Result<()> {
        let (mut from_client, to_client) = client.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
        let to_client = Arc::new(Mutex::new(to_client));
        let answers = Arc::clone(&to_client);

        tokio::spawn(async move {
            while let Ok(frame) = frame(&mut from_server).await {
                answers.lock().await.write_all(&frame).await?;
            }
            answers.lock().await.shutdown().await
        });

        loop {
            let frame = frame(&mut from_client).await?;
            if !frame.windows(12).any(|part| part == b"CREATE TABLE") {
                to_server.write_all(&frame).await?;
                continue;
            }

            // An error with the code for a missing permission, with the stream id of the request.
            let text = b"no CREATE permission";
            let head = [0x84, 0, frame[2], frame[3], 0, 0, 0, 0, 6 + text.len() as u8];
            let error = [&head[..], &[0, 0, 0x21, 0], &[0, text.len() as u8], text].concat();
            to_client.lock().await.write_all(&error).await?;
        }
    }

    /// A URL that leads to the server through [`pass_on`]. Connections are closed until `is_open` is set.
    async fn guard(url: &str, is_open: Arc<AtomicBool>) -> Result<String, Failed> {
        let (nodes, keyspace) = url
            .trim_start_matches("scylla://")
            .split_once('/')
            .ok_or("no keyspace")?;
        let mut port = 0;

        let mut own = Vec::new();
        for node in nodes.split(',').map(str::to_owned) {
            // The driver expects all nodes to use the same port.
            let host = node.split_once(':').map_or(&*node, |(host, _)| host);
            let listener = TcpListener::bind((host, port)).await?;
            let address = listener.local_addr()?;
            port = address.port();
            own.push(address.to_string());

            let is_open = Arc::clone(&is_open);
            tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    if is_open.load(Ordering::SeqCst) {
                        tokio::spawn(pass_on(client, node.clone()));
                    }
                }
            });
        }

        Ok(format!("scylla://{}/{keyspace}", own.join(",")))
    }

    async fn narrow(url: &str) -> Outcome {
        let own = guard(url, Arc::new(AtomicBool::new(true))).await?;
        let store = CqlStore::create(connect(&own).await?, "limits").await?;
        let limit = limit("1/day")?;
        assert!(takes(&store, "k", &limit, 1).await? && !takes(&store, "k", &limit, 1).await?);

        let error = CqlStore::create(connect(&own).await?, "others")
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        Ok(())
    }

    async fn later(url: &str) -> Outcome {
        let is_open = Arc::new(AtomicBool::new(false));
        let config = backends::Config::parse(&guard(url, Arc::clone(&is_open)).await?)?;
        let cql = backends::Cql::connect_later(&config.request_timeout(Duration::from_secs(30)))?;
        let store = CqlStore::builder(cql).create_later("limits");
        let limit = limit("1/day")?;

        let refused = store
            .decide(b"k", &limit, Request::Take(1), None)
            .await
            .unwrap_err();
        for error in [refused, store.health().await.unwrap_err()] {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }

        is_open.store(true, Ordering::SeqCst);
        let is_there = || tokio::runtime::Handle::current().block_on(store.health()).is_ok();
        tokio::task::block_in_place(|| eventually(Duration::from_secs(60), "it is found", is_there));
        assert!(takes(&store, "k", &limit, 1).await? && !takes(&store, "k", &limit, 1).await?);
        Ok(())
    }

    async fn local(url: &str) -> Outcome {
        let everywhere = CqlStore::create(connect(url).await?, "token").await?;
        let limit = limit("1/day burst 2")?;
        let store = CqlStore::builder(connect(url).await?)
            .local()
            .create("token")
            .await?;

        for (store, is_allowed) in [
            (&store, true),
            (&everywhere, true),
            (&store, false),
            (&everywhere, false),
        ] {
            assert_eq!(takes(store, "k", &limit, 1).await?, is_allowed);
        }

        Ok(())
    }

    async fn commit_log(url: &str) -> Outcome {
        // The keyspace has a replica on each node of the URL.
        let is_single = !url.contains(',');

        for (setting, option, quota, is_refused) in [
            ("periodic", "", "1000/month", is_single),
            ("periodic", "", "1000/h", false),
            ("periodic", "?durable=false", "1000/month", false),
            ("batch", "", "1000/month", false),
        ] {
            let judge = move |frame: &[u8]| {
                let reads_setting = cql_proxy::contains(frame, "system_views.settings");
                if reads_setting {
                    Fate::Reply(setting)
                } else {
                    Fate::Pass
                }
            };
            let cql = connect(&(cql_proxy::before(url, Arc::new(judge)).await? + option)).await?;
            let typed = RateLimiter::new(CqlStore::create(cql.clone(), "limits").await?, quota.parse()?);

            for error in [
                RateLimiter::open(&cql.into(), "limits", quota).await.err(),
                typed.acquire("ann", 1).await.err(),
            ] {
                assert_eq!(
                    error.is_some(),
                    is_refused,
                    "{setting}{option}, {quota}: {error:?}"
                );
                assert!(error.is_none_or(|error| error.to_string().contains("commitlog_sync")));
            }
        }
        Ok(())
    }

    fn limit(quota: &str) -> Result<Limit, Failed> {
        Ok(Limit::token_bucket(quota.parse()?)?)
    }

    async fn refused(url: &str, store: &CqlStore) -> Outcome {
        let limit = Limit::token_bucket("1/s".parse()?)?;
        for name in ["", "Limits", "a;b", "1a"] {
            let refused = CqlStore::create(connect(url).await?, name).await;
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);
        }

        for (key, cost) in [("", 1), ("k", 0)] {
            let refused = store
                .decide(key.as_bytes(), &limit, Request::Take(cost), None)
                .await;
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);
        }
        Ok(())
    }
}
