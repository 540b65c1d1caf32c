//! Runs the example of each pattern as a Redis user who has only the permissions that `docs/redis.md` lists.

use std::{
    assert_matches,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use backends::Backend;
use rate_limiter::{ErrorKind, RateLimiter};
use streams::{
    Consumer, Inbox, Memory, Options, Record, Stream,
    inbox::{Id, SharedInboxStore},
};
use testkit::{Failed, RedisServer, Test, Trials, block_on, tests};
use tokio::{sync::Notify, time::timeout};

use crate::examples;

const PAGE: &str = include_str!("../../../../docs/redis.md");
/// The name under which each example opens its store.
pub(crate) const NAME: &str = "shop";
/// An example that lacks a permission may keep trying.
const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    tests![
        |test, program| block_on(test(program))?;
        every_example_runs_with_the_documented_permissions,
        a_limiter_without_a_permission_is_not_healthy,
        a_saga_engine_that_may_not_write_is_not_healthy,
        a_job_waits_for_a_permission_that_its_inbox_lacks,
    ]
    .on_own_redis(Test::setup)
    .into()
}

async fn every_example_runs_with_the_documented_permissions(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;

    for (index, (pattern, rules)) in documented_rules().into_iter().enumerate() {
        let backend = log_in(&server, &format!("user{index}"), &rules).await?;
        let result = timeout(DEADLINE, Box::pin(examples::run(pattern, &backend))).await;
        assert_matches!(result, Ok(Ok(())), "{pattern} with {rules}: {result:?}");
    }
    Ok(())
}

async fn a_limiter_without_a_permission_is_not_healthy(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let documented = documented_rules();
    let (_, rules) = documented
        .iter()
        .find(|(pattern, _)| *pattern == "rate limiter")
        .unwrap();

    // The server refuses a key before it runs the script, and a command while it does.
    for (user, denied, granted) in [("ann", "resetkeys", "~*"), ("bob", "-set", "+set")] {
        let backend = log_in(&server, user, &format!("{rules} {denied}")).await?;
        let limiter = RateLimiter::open(&backend, NAME, "5/min").await?;

        let refusal = limiter.allow::<bool>(user).await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::Config, "{refusal}");
        assert_eq!(limiter.health().await.unwrap_err().kind(), refusal.kind());

        server.command(&["ACL", "SETUSER", user, granted])?;
        assert!(limiter.allow(user).await?);
        limiter.health().await?;
    }
    Ok(())
}

async fn a_saga_engine_that_may_not_write_is_not_healthy(program: &str) -> Result<(), Failed> {
    async fn charge(_: &mut u32, _: &saga::Call) -> saga::HandlerResult {
        Ok(())
    }

    let server = RedisServer::builder(program).start()?;
    let backend = log_in(&server, "ann", "~* +@all -@write").await?;
    let steps = saga::Saga::new([saga::Step::new("charge", charge)]);
    let builder = saga::Engine::builder(steps, (), saga::open(&backend, NAME).await?);
    let engine = builder.retention(Duration::MAX).build()?;

    let refusal = engine.execute("first", 0).await.unwrap_err();
    assert_eq!(engine.health().await.unwrap_err().kind(), refusal.kind());

    server.command(&["ACL", "SETUSER", "ann", "+@write"])?;
    assert!(engine.execute("second", 0).await?.is_completed());
    Ok(engine.health().await?)
}

async fn a_job_waits_for_a_permission_that_its_inbox_lacks(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;

    // The server refuses a script before it runs, and one of the script's commands while it does.
    for (user, denied) in [("ann", "-eval -evalsha"), ("bob", "-get -set")] {
        let backend = log_in(&server, user, &format!("~* +@all {denied}")).await?;
        let inbox = Inbox::new(SharedInboxStore::open(&backend, user, DEADLINE).await?);

        let (jobs, dead) = (Memory::new("jobs"), Memory::new("dead"));
        jobs.append_one(Record::new("job")).await?;
        let consumer = Consumer::join(&jobs, "workers", Options::new().dead_letters(dead)).await?;

        let is_finished = Notify::new();
        let failures = AtomicU32::new(0);
        let handle = async |_| {
            let handled = inbox.once(Id::from_text("job"), async { Ok(()) }).await;
            match &handled {
                Ok(_) => is_finished.notify_one(),
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::Config, "{denied}: {error}");
                    failures.fetch_add(1, Ordering::Relaxed);
                    server.command(&["ACL", "SETUSER", user, "+@all"])?;
                }
            }
            Ok(handled.map(drop)?)
        };
        let finished = consumer.process_until(is_finished.notified(), &handle);
        timeout(DEADLINE, finished).await??;

        assert_eq!((failures.into_inner(), consumer.stats().dead), (1, 0), "{denied}");
    }
    Ok(())
}

async fn log_in(server: &RedisServer, user: &str, rules: &str) -> Result<Backend, Failed> {
    let mut command = vec!["ACL", "SETUSER", user, "on", ">secret", "resetchannels", "+ping"];
    command.extend(rules.split(' '));
    server.command(&command)?;

    Ok(Backend::open(&format!("redis://{user}:secret@{}", server.addr())).await?)
}

/// Each pattern of the table, with the rules that it always needs and those for the options of its example.
fn documented_rules() -> Vec<(&'static str, String)> {
    let (_, section) = PAGE.split_once("\n## Permissions\n").unwrap();
    let table = section
        .lines()
        .skip_while(|line| !line.starts_with("|---"))
        .skip(1)
        .take_while(|line| line.starts_with('|'));

    let mut patterns = Vec::new();
    for row in table {
        let cells: Vec<_> = row.trim_matches(['|', ' ']).split(" | ").collect();
        let [pattern, keys, commands] = cells[..] else {
            panic!("a row needs three cells: {row}")
        };

        // Commands after a semicolon are optional. The cache of the example has local copies.
        let mut groups = commands.split(';');
        let required = groups.next().unwrap();
        let options = groups.filter(|group| group.contains("copies in memory"));

        let texts = [keys, required].into_iter().chain(options);
        let code = texts.flat_map(|text| text.split('`').skip(1).step_by(2));
        let rules: Vec<_> = code.filter(|code| code.starts_with(['~', '&', '+'])).collect();
        patterns.push((pattern, rules.join(" ").replace("\\|", "|").replace("NAME", NAME)));
    }

    assert!(patterns.len() > 10, "the table was not found");
    patterns
}
