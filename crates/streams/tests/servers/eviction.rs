//! The leases of a group on a Redis that evicts keys with an expiry.

use std::time::Duration;

use backends::{Config, Redis};
use streams::{RedisStream, Stream as _, backend::Member};
use testkit::{Failed, RedisServer, Test, Trials, block_on, tests};

const LEASE: Duration = Duration::from_mins(10);

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on(test(program))?;
        a_full_server_gives_no_partition_a_second_owner,
        without_persist_a_heartbeat_renews_the_expiry_of_an_earlier_release,
    ];
    tests.on_own_redis(Test::setup).into()
}

async fn a_full_server_gives_no_partition_a_second_owner(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let (mut owner, mut spare) = (join(&server).await?, join(&server).await?);
    set_expiry(&server)?;
    assert_eq!(owner.heartbeat(&[]).await?.partitions, [0]);

    server.command(&[
        "CONFIG",
        "SET",
        "maxmemory-policy",
        "volatile-lru",
        "maxmemory",
        "1",
    ])?;
    assert!(spare.heartbeat(&[]).await?.partitions.is_empty());
    assert_eq!(owner.heartbeat(&[]).await?.partitions, [0]);
    Ok(())
}

async fn without_persist_a_heartbeat_renews_the_expiry_of_an_earlier_release(
    program: &str,
) -> Result<(), Failed> {
    let forbidden = RedisServer::builder(program).start()?;
    forbidden.command(&["ACL", "SETUSER", "default", "-persist"])?;
    let disabled = RedisServer::builder(program)
        .arg("--rename-command")
        .arg("PERSIST")
        .arg("");

    for server in [forbidden, disabled.start()?] {
        let mut owner = join(&server).await?;
        let key = set_expiry(&server)?;

        assert_eq!(owner.heartbeat(&[]).await?.partitions, [0]);
        let seconds = server.command(&["TTL", &key])?.integer();
        assert!(seconds > Some(LEASE.as_secs().cast_signed()), "{seconds:?}");
    }
    Ok(())
}

async fn join(server: &RedisServer) -> Result<Box<dyn Member>, Failed> {
    let redis = Redis::connect(&Config::parse(&server.url())?).await?;
    let stream = RedisStream::open_with_partitions(redis, "jobs", 1).await?;
    let mut member = stream.join("workers", LEASE).await?;
    member.heartbeat(&[]).await?;
    Ok(member)
}

/// Gives the leases an expiry, as a member of 0.1.8 does. Returns their key.
fn set_expiry(server: &RedisServer) -> Result<String, Failed> {
    let key = server.command(&["KEYS", "*workers*"])?.items()[0].text();
    server.command(&["EXPIRE", &key, "65"])?;
    Ok(key)
}
