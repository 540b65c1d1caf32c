//! The cases in which tasks wait: for the capacity of a subscription, or for a permit.

use std::time::Duration;

use pubsub::{Bus as _, Message, Options, Overflow, Topic};
use rate_limiter::{Backend, Semaphore};
use tokio::task::{JoinSet, yield_now};

use crate::{
    Error,
    cases::{expect, runtime},
    cost::{Cost, Meter},
};

/// A pipeline of groups with `items` tasks each. Its end is slow, so every publish waits, and searches for a deadlock.
pub(crate) fn blocked_tasks(items: u64) -> Result<Cost, Error> {
    const GROUPS: u32 = 3;
    const MESSAGES: u64 = 100;

    runtime()?.block_on(async {
        let meter = Meter::start()?;
        let bus = pubsub::Memory::new();
        let options = Options::new().overflow(Overflow::Block).capacity(16);
        let mut end = bus
            .subscribe(&format!("stage{GROUPS}").parse()?, options.clone())
            .await?;

        let mut tasks = JoinSet::<pubsub::Result<()>>::new();
        for stage in 0..GROUPS {
            let own = format!("stage{stage}").parse()?;
            for _ in 0..items {
                let mut input = bus.subscribe(&own, options.clone().group("workers")).await?;
                let (bus, next): (_, Topic) = (bus.clone(), format!("stage{}", stage + 1).parse()?);
                tasks.spawn(async move {
                    while input.next().await.is_some() {
                        bus.publish(Message::new(&next, "payload")).await?;
                    }
                    Ok(())
                });
            }
        }

        let first: Topic = "stage0".parse()?;
        tasks.spawn(async move {
            loop {
                bus.publish(Message::new(&first, "payload")).await?;
            }
        });

        for _ in 0..items * MESSAGES {
            expect(end.next().await.is_some(), "a message is missing")?;
            // All queues fill up again.
            for _ in 0..=GROUPS {
                yield_now().await;
            }
        }
        expect(tasks.try_join_next().is_none(), "a publish has failed")?;
        meter.cost(items)
    })
}

pub(crate) fn permits(items: u64) -> Result<Cost, Error> {
    take_turns(u32::try_from(items)?, 2 * items, 50, items)
}

pub(crate) fn waiters(items: u64) -> Result<Cost, Error> {
    take_turns(1, items, 5, items)
}

/// Lets each of `tasks` hold one of `limit` permits `turns` times.
fn take_turns(limit: u32, tasks: u64, turns: u32, items: u64) -> Result<Cost, Error> {
    runtime()?.block_on(async {
        let meter = Meter::start()?;
        let semaphore = Semaphore::open(&Backend::open("memory:").await?, "calls", limit).await?;

        let mut callers = JoinSet::new();
        for _ in 0..tasks {
            let semaphore = semaphore.clone();
            callers.spawn(async move {
                for _ in 0..turns {
                    let _permit = semaphore.acquire("upstream", Duration::from_hours(1)).await?;
                    yield_now().await;
                }
                Ok::<_, Error>(())
            });
        }

        // The tasks start only once all permits are taken, so that they wait.
        let mut taken = Vec::new();
        for _ in 0..limit {
            taken.push(semaphore.try_acquire("upstream").await?);
        }
        let all_started = tokio::spawn(async {});
        all_started.await?;
        let bytes = meter.cost(items)?.bytes;
        drop(taken);

        callers.join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok(Cost {
            bytes,
            ..meter.cost(items)?
        })
    })
}
