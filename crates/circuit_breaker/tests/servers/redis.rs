//! Compares the script on a server with the in-memory rule. The Redis user has only the documented
//! permissions.

use std::time::Duration;

use backends::{Config, Redis};
use circuit_breaker::{
    FleetRules, Memory, Outcome, RedisStore, State,
    backend::{SharedState, Store, SyncRequest},
};
use clock::{ManualClock, Time};
use testkit::{Backend, Failed, RedisServer, Setup, SplitMix64, Suite, Trials};

const RIGHTS: &str = "on >secret resetchannels ~shop:breaker1:* +ping +hello +eval +evalsha +time +hgetall +hset +hdel +del +pexpire";
const STEPS: usize = 1_500;
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn trials() -> Trials {
    let shared = || {
        Setup::asynchronous(async |seed: &u64, url: &str| {
            let redis = Redis::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?;
            compare(*seed, redis, &testkit::unique("fleet")).await
        })
    };

    Suite::new(vec![1, 2, 3], |seed| match seed {
        1 => "the_script_answers_as_the_rule_does_1",
        2 => "the_script_answers_as_the_rule_does_2",
        _ => "the_script_answers_as_the_rule_does_3",
    })
    .on(Backend::Redis, shared())
    .on(Backend::Valkey, shared())
    .on(Backend::RedisCluster, shared())
    .on_own_redis(|| {
        Setup::asynchronous(async |seed: &u64, program| {
            let server = RedisServer::builder(program).start()?;
            let words: Vec<_> = ["ACL", "SETUSER", "app"]
                .into_iter()
                .chain(RIGHTS.split_whitespace())
                .collect();

            server.command(&words)?;
            let url = format!("redis://app:secret@{}", server.addr());
            let redis = Redis::connect(&Config::parse(&url)?.request_timeout(TIMEOUT)).await?;
            compare(*seed, redis, "shop").await
        })
    })
    .into()
}

/// Sends the same requests to both, at the same times.
async fn compare(seed: u64, redis: Redis, name: &str) -> Result<(), Failed> {
    let clock = ManualClock::at(Time::from_nanos(1_700_000_000_000_000_000));
    let memory = Memory::with_clock(clock.clone());
    let redis = RedisStore::with_clock(redis, name, clock.clone())?;
    let mut random = SplitMix64(seed);
    let interval = Duration::from_secs(1 + random.below(10));
    let rules = FleetRules::new(1 + random.below(3) as u32, interval)
        .vote_ttl(interval * random.of(&[1, 3]))
        .open_at_most(interval * random.of(&[1, 2, 9]))
        .probes(1 + random.below(3) as u32, interval / 2);

    let mut opened = 0;
    for step in 0..STEPS {
        clock.advance(interval * random.below(12) as u32 / 10);
        let process = random.below(4);
        let choice = random.below(10);

        let outcome = random.of(&[
            Outcome::Success,
            Outcome::Success,
            Outcome::Failure,
            Outcome::Ignored,
        ]);

        // Each has its own epochs, because they delete circuits at different times.
        let ask = |epoch| match choice {
            0..3 => SyncRequest::Open { epoch },
            3..6 => SyncRequest::Probe,
            6..9 => SyncRequest::Ended { epoch, outcome },
            _ => SyncRequest::Read,
        };

        let model = answer(&memory, &rules, process, ask).await?;
        let found = answer(&redis, &rules, process, ask).await?;
        assert_eq!(found, model, "seed {seed}, step {step}: {:?}, {rules:?}", ask(0));
        opened += u32::from(model.0 == State::Open);
    }

    assert!(opened > 100, "the circuit was open {opened} times");
    Ok(())
}

async fn answer(
    store: &impl Store,
    rules: &FleetRules,
    process: u64,
    ask: impl Fn(u64) -> SyncRequest,
) -> Result<(State, bool, u64), Failed> {
    let before = store
        .sync("payments", rules, process, SyncRequest::Read)
        .await?
        .epoch;
    let mut answer = store.sync("payments", rules, process, ask(before)).await?;
    if let SyncRequest::Open { .. } = ask(before)
        && (answer.state, answer.epoch == before) == (State::Closed, false)
    {
        // The circuit was deleted between the two requests.
        answer = store.sync("payments", rules, process, ask(answer.epoch)).await?;
    }

    let SharedState {
        state,
        is_probe,
        remaining,
        ..
    } = answer;
    Ok((state, is_probe, remaining))
}
