//! Reads that reach a Redis server late, and what it costs to detect them. The conformance suite has the late
//! read of a former owner.

use std::time::Duration;

use backends::{Config, Redis};
use streams::{
    RedisStream, Stream as _,
    backend::{FetchRequest, Member},
};
use testkit::{Failed, RedisServer, Test, Trials, block_on, fast_forward, tests};
use tokio::time::advance;

const MINUTE: Duration = Duration::from_mins(1);
const PARTITION: &str = "{orders:0}:streams1";

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on(test(program))?;
        a_failed_read_that_arrives_later_keeps_the_order,
        reads_are_checked_for_a_minute_and_ignore_other_programs,
    ];
    tests.on_own_redis(Test::setup).into()
}

/// The network delivers a read after the member has given up on it, and has found nothing to recover.
async fn a_failed_read_that_arrives_later_keeps_the_order(program: &str) -> Result<(), Failed> {
    let mut owner = Owner::start(program).await?;
    let pending = owner
        .server
        .command(&["XPENDING", PARTITION, "g", "-", "+", "1"])?;
    let name = pending.items()[0].items()[1].text();
    fast_forward(advance(MINUTE)).await;

    owner.run("ACL SETUSER default -xreadgroup")?;
    assert!(owner.fetch().await.is_err());
    owner.run("ACL SETUSER default +xreadgroup")?;
    assert!(owner.fetch().await?.is_empty());

    owner.append(2)?;
    owner.read_as(&name)?;
    owner.append(3)?;
    assert_eq!([owner.fetch().await?, owner.fetch().await?].concat(), [2, 3]);
    Ok(())
}

/// The member and a worker of another program each hold an entry. Neither is a reason to hold a read back.
async fn reads_are_checked_for_a_minute_and_ignore_other_programs(program: &str) -> Result<(), Failed> {
    let mut owner = Owner::start(program).await?;
    owner.append(2)?;
    owner.read_as("python-1")?;

    for (id, checks) in [(3, 1), (4, 0)] {
        let before = owner.server.calls("xpending")?;
        owner.append(id)?;
        assert_eq!(owner.fetch().await?, [id]);
        assert_eq!(owner.server.calls("xpending")? - before, checks);
        fast_forward(advance(MINUTE)).await;
    }
    Ok(())
}

/// A member that owns the only partition, and holds entry 1.
struct Owner {
    member: Box<dyn Member>,
    server: RedisServer,
}

impl Owner {
    async fn start(program: &str) -> Result<Self, Failed> {
        let server = RedisServer::builder(program).start()?;
        let config = Config::parse(&server.url())?.request_timeout(10 * MINUTE);
        let stream = RedisStream::open_with_partitions(Redis::connect(&config).await?, "orders", 1).await?;
        let mut member = stream.join("g", 10 * MINUTE).await?;
        member.heartbeat(&[]).await?;

        let mut owner = Self { member, server };
        owner.append(1)?;
        assert_eq!(owner.fetch().await?, [1]);
        Ok(owner)
    }

    /// Returns the ids from the next poll, all of which must be first attempts.
    async fn fetch(&mut self) -> Result<Vec<u64>, Failed> {
        fast_forward(advance(Duration::from_secs(1))).await;
        let request = FetchRequest {
            max_entries: 10,
            ..FetchRequest::default()
        };

        let entries = self.member.fetch(&request).await?.entries;
        assert!(entries.iter().all(|entry| entry.deliveries == 0), "{entries:?}");
        Ok(entries.iter().map(|entry| entry.id.position.0).collect())
    }

    fn append(&self, id: u64) -> Result<(), Failed> {
        self.run(&format!("XADD {PARTITION} {id}-0 p paid"))
    }

    fn read_as(&self, consumer: &str) -> Result<(), Failed> {
        self.run(&format!("XREADGROUP GROUP g {consumer} STREAMS {PARTITION} >"))
    }

    fn run(&self, command: &str) -> Result<(), Failed> {
        self.server.command(&Vec::from_iter(command.split(' ')))?;
        Ok(())
    }
}
