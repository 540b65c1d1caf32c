//! Calls for many keys decide as single calls do.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use rate_limiter::{Decision, RateLimiter, RedisStore, redis::OnUnderReplicated};
use testkit::RedisServer;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::load::{Outcome, connect, limit, redis};

/// The server has no replica.
pub(crate) async fn many_decisions_wait_for_replicas(program: &str) -> Outcome {
    let server = &super::start(program)?;
    let keys: Vec<String> = (0..70).map(|number| format!("user{number}")).collect();
    for (too_few, expected) in [
        (OnUnderReplicated::Allow, Some(true)),
        (OnUnderReplicated::Deny, Some(false)),
        (OnUnderReplicated::Fail, None),
    ] {
        let store = RedisStore::builder().wait(1, Duration::from_millis(1), too_few);
        let limiter = RateLimiter::new(store.build(redis(&server.url()).await?), limit("9/h"));

        for keys in [&keys[..], &keys[..1]] {
            let decisions = limiter.acquire_many(keys, 1).await;
            assert_eq!(decisions.len(), keys.len());

            for decision in decisions {
                assert_eq!(
                    decision.ok().as_ref().map(Decision::is_allowed),
                    expected,
                    "{too_few:?}"
                );
            }
        }
    }

    Ok(())
}

pub(crate) async fn many_decisions_are_exact_behind_a_proxy(program: &str) -> Outcome {
    let servers = [
        RedisServer::builder(program).start()?,
        RedisServer::builder(program).start()?,
    ];

    let mut keys: Vec<String> = (0..40).map(|number| format!("user{number}")).collect();
    for server in &servers {
        // Both servers know the script for many keys.
        RateLimiter::new(connect(&server.url()).await?, limit("1/h"))
            .acquire_many(&keys, 1)
            .await
            .all()?;

        let mut connection = redis(&server.url()).await?.connection()?;
        let commands: String = redis::cmd("INFO")
            .arg("commandstats")
            .query_async(&mut connection)
            .await?;

        assert!(
            commands.contains("cmdstat_evalsha:calls=1,") && commands.contains("cmdstat_eval:calls=2,"),
            "a single server gets the probe, and one call that is repeated with the script: {commands}"
        );
    }

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("redis://{}", listener.local_addr()?);
    let shards = [servers[0].addr(), servers[1].addr()];

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(route(client, shards));
        }
    });

    let limiter = RateLimiter::new(connect(&url).await?, limit("2/day"));
    let mut allowed = 0;
    for _ in 0..10 {
        keys.rotate_left(1);
        for decision in limiter.acquire_many(&keys, 1).await {
            allowed += usize::from(decision?.is_allowed());
        }
    }

    assert_eq!(allowed, 2 * keys.len());

    // Concurrent single calls must not share a call either, during the probe or after it.
    let limiter = Arc::new(RateLimiter::new(connect(&url).await?, limit("3/day")));
    let mut allowed = 0;
    for _ in 0..10 {
        keys.rotate_left(1);
        let mut callers = JoinSet::new();
        for key in keys.clone() {
            let limiter = Arc::clone(&limiter);
            callers.spawn(async move { limiter.allow::<bool>(key).await });
        }

        for result in callers.join_all().await {
            allowed += usize::from(result?);
        }
    }

    assert_eq!(allowed, 3 * keys.len());
    Ok(())
}

/// Sends each command to the server of its first key, as twemproxy does.
async fn route(client: TcpStream, shards: [SocketAddr; 2]) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut client = BufReader::new(client);

    let mut servers = Vec::new();
    for shard in shards {
        servers.push(BufReader::new(TcpStream::connect(shard).await?));
    }

    loop {
        let (command, words) = read(&mut client).await?;
        let is_script = words.first().is_some_and(|name| name.starts_with(b"EVAL"));
        let mut hasher = DefaultHasher::new();
        words.get(if is_script { 3 } else { 1 }).hash(&mut hasher);

        let server = &mut servers[(hasher.finish() % 2) as usize];
        server.write_all(&command).await?;
        client.write_all(&read(server).await?.0).await?;
    }
}

/// Reads a value of the protocol, and returns its bytes and the strings in it.
async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut bytes = Vec::new();
    let mut words = Vec::new();

    let mut missing = 1;
    while missing > 0 {
        let mut line = String::new();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        bytes.extend(line.bytes());
        missing -= 1;

        match (&line[..1], line[1..].trim_end().parse::<usize>()) {
            ("*", Ok(count)) => missing += count,
            ("%", Ok(count)) => missing += 2 * count,
            ("$", Ok(len)) => {
                let mut word = vec![0; len + 2];
                stream.read_exact(&mut word).await?;
                bytes.extend(&word);
                words.push(word);
            }
            _ => {}
        }
    }

    Ok((bytes, words))
}
