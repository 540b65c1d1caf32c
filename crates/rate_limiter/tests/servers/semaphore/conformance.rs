//! The conformance suite of the semaphore: what holds on every storage, and what holds on every server.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use backends::conformance::names_separate;
use rate_limiter::{Error, Permit, Refusal, Semaphore};
use testkit::{Backend as Server, Test, Trials, block_on, block_on_threads, tests};
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, timeout},
};

use super::{
    DEADLINE, Fixture, KEY, Outcome, assert_denied, is_ready, on_all_servers, start_waiting, stored, take,
    until, until_held,
};

/// Long enough for a busy machine to renew in time.
const LEASE: Duration = Duration::from_secs(4);

pub(super) fn trials() -> Trials {
    let everywhere = tests![|test, url| block_on_threads(2, test(Fixture::new(url)))?;
        a_key_has_as_many_permits_as_the_limit,
        any_bytes_are_a_key,
        names_have_their_own_permits,
        a_drop_outside_of_a_runtime_frees_the_permit,
        waiters_are_served_in_order,
        a_waiter_gives_up_after_max_wait,
        a_dropped_acquire_leaks_nothing,
        a_busy_process_starves_no_other,
        concurrent_callers_stay_within_the_limit,
        each_release_applies_its_own_limit,
        a_waiter_with_a_smaller_limit_gets_its_turn,
        a_thousand_waiters_get_a_thousand_permits_in_order,
    ];
    let with_leases = tests![|test, url| block_on_threads(2, test(Fixture::new(url)))?;
        permits_are_renewed_while_they_are_held,
        a_crashed_holder_frees_its_permit_after_the_lease,
        a_stalled_holder_has_lost_its_permit_when_another_gets_it,
        a_permit_that_the_server_has_forgotten_is_lost,
        a_clock_that_is_set_back_prolongs_no_lease,
        a_key_without_permits_takes_no_space,
        a_semaphore_outlives_a_runtime,
    ];

    let in_memory = Test::setup().at(Ok("memory:".to_owned()));
    on_all_servers(everywhere.on(Server::Memory, in_memory))
        .and(on_all_servers(with_leases))
        .into()
}

async fn a_key_has_as_many_permits_as_the_limit(fixture: Fixture) -> Outcome {
    let (one, other) = (fixture.process(3).await?, fixture.process(3).await?);
    let mut permits = take(&one, 2).await?;
    let last = other.try_acquire(KEY).await?;

    assert_denied(one.try_acquire(KEY).await);
    assert_denied(other.acquire(KEY, Duration::ZERO).await);
    assert_eq!((one.held(KEY).await?, one.held("tenant-8").await?), (3, 0));
    one.try_acquire("tenant-8").await?.release().await?;
    assert!(!is_ready(last.lost()));

    last.release().await?;
    permits.push(one.try_acquire(KEY).await?);
    assert_denied(other.try_acquire(KEY).await);

    drop(permits);
    assert_eq!(one.held(KEY).await?, 0);
    Ok(())
}

async fn any_bytes_are_a_key(fixture: Fixture) -> Outcome {
    let semaphore = fixture.process(1).await?;
    let long: Vec<u8> = (0..100_000_u32).map(|index| (index % 251) as u8).collect();
    let keys = [b"", &b"{}"[..], b"{a}b", b"\0\xff'", &long, &long[..99_999]];

    let mut permits = Vec::new();
    for key in keys {
        permits.push(semaphore.try_acquire(key).await?);
        assert_denied(semaphore.try_acquire(key).await);
    }
    release_all(permits).await
}

async fn names_have_their_own_permits(fixture: Fixture) -> Outcome {
    let backend = fixture.backend().await?;
    let mut permits = Vec::new();

    names_separate(&backend, &fixture.name, async |name| {
        let semaphore = Semaphore::open(&backend, name, 2).await?.lease(super::HOUR)?;
        let held = semaphore.held(KEY).await?;
        permits.push(semaphore.try_acquire(KEY).await?);
        Ok::<_, Error>(held.into())
    })
    .await;
    release_all(permits).await
}

async fn a_drop_outside_of_a_runtime_frees_the_permit(fixture: Fixture) -> Outcome {
    let (one, other) = (fixture.process(1).await?, fixture.process(1).await?);
    let permit = one.try_acquire(KEY).await?;
    drop(one);

    thread::spawn(move || drop(permit))
        .join()
        .map_err(|_| "the drop panicked")?;
    Ok(other.acquire(KEY, DEADLINE).await?.release().await?)
}

async fn waiters_are_served_in_order(fixture: Fixture) -> Outcome {
    let mut permits = VecDeque::from(take(&fixture.process(3).await?, 3).await?);

    // The order also holds among semaphores that were opened separately.
    let backend = fixture.backend().await?;
    let first = Semaphore::open(&backend, &fixture.name, 3).await?;
    let second = Semaphore::open(&backend, &fixture.name, 3).await?;
    let semaphores = [&first, &first, &first, &first, &first, &second]
        .into_iter()
        .cycle();
    let waiters: Vec<_> = semaphores.take(12).map(start_waiting).collect();

    // One permit is free at a time. If it went to a later waiter, this one would be denied.
    for waiter in waiters {
        drop(permits.pop_front());
        permits.push_back(waiter.await?);
    }
    release_all(permits).await
}

async fn a_waiter_gives_up_after_max_wait(fixture: Fixture) -> Outcome {
    let (one, other) = (fixture.process(1).await?, fixture.process(1).await?);
    // However short the time, a permit that is free is granted.
    let permit = one.acquire(KEY, Duration::from_nanos(1)).await?;

    let (start, max_wait) = (Instant::now(), Duration::from_millis(100));
    let (first, second) = tokio::join!(other.acquire(KEY, max_wait), other.acquire(KEY, max_wait));
    assert!(start.elapsed() >= max_wait);
    assert_denied(first);
    assert_denied(second);

    permit.release().await?;
    let permit = timeout(DEADLINE, other.acquire(KEY, Duration::MAX)).await??;
    Ok(permit.release().await?)
}

async fn a_dropped_acquire_leaks_nothing(fixture: Fixture) -> Outcome {
    let (one, other) = (fixture.process(1).await?, fixture.process(1).await?);

    // These calls are dropped before, during and after their requests.
    for yields in 0..50 {
        let mut call = Box::pin(one.try_acquire(KEY));
        is_ready(call.as_mut());
        for _ in 0..yields {
            yield_now().await;
        }
    }
    let permit = other.acquire(KEY, DEADLINE).await?;

    // One is dropped while it waits, and one after the permit has become its own.
    let (waiting, served) = (start_waiting(&one), start_waiting(&one));
    assert_eq!(one.held(KEY).await?, 1);
    drop(waiting);
    permit.release().await?;
    until_held(&one, 1).await?;
    drop(served);

    until_held(&other, 0).await
}

async fn a_busy_process_starves_no_other(fixture: Fixture) -> Outcome {
    let (busy, other) = (fixture.process(1).await?, fixture.process(1).await?);
    let permit = busy.try_acquire(KEY).await?;
    let next = start_waiting(&busy);
    busy.held(KEY).await?;

    let waiter = start_waiting(&other);
    other.held(KEY).await?;
    let later: Vec<_> = (0..20).map(|_| start_waiting(&busy)).collect();

    permit.release().await?;
    next.await?.release().await?;
    assert_denied(busy.try_acquire(KEY).await);
    waiter.await?.release().await?;

    for waiter in later {
        waiter.await?.release().await?;
    }
    Ok(())
}

async fn concurrent_callers_stay_within_the_limit(fixture: Fixture) -> Outcome {
    let at_work = Arc::new([const { AtomicU32::new(0) }; 4]);
    let mut callers = JoinSet::new();

    for _ in 0..3 {
        let semaphore = fixture.process(2).await?;
        for caller in 0..12 {
            let (semaphore, at_work) = (semaphore.clone(), Arc::clone(&at_work));
            callers.spawn(async move {
                for key in (caller..caller + 8).map(|turn| turn % 4) {
                    let permit = semaphore.acquire([key as u8], DEADLINE).await?;
                    assert!(at_work[key].fetch_add(1, SeqCst) < 2);
                    assert!((1..=2).contains(&semaphore.held([key as u8]).await?));
                    at_work[key].fetch_sub(1, SeqCst);
                    permit.release().await?;
                }
                Ok::<_, Refusal>(())
            });
        }
    }

    Ok(callers.join_all().await.into_iter().collect::<Result<(), _>>()?)
}

async fn each_release_applies_its_own_limit(fixture: Fixture) -> Outcome {
    let (old, new) = (fixture.process(2).await?, fixture.process(3).await?);
    let of_old = take(&old, 2).await?;
    assert_denied(old.try_acquire(KEY).await);

    let of_new = new.try_acquire(KEY).await?;
    assert_denied(new.try_acquire(KEY).await);
    assert_eq!(old.held(KEY).await?, 3);

    release_all(of_old).await?;
    let _second = old.try_acquire(KEY).await?;
    assert_denied(old.try_acquire(KEY).await);
    Ok(of_new.release().await?)
}

async fn a_waiter_with_a_smaller_limit_gets_its_turn(fixture: Fixture) -> Outcome {
    let (small, large) = (fixture.process(1).await?, fixture.process(5).await?);
    let permits = take(&large, 2).await?;
    let first = start_waiting(&small);
    assert_eq!(small.held(KEY).await?, 2);

    // The larger limit has room, but its callers would keep the key above the smaller one for ever.
    assert_denied(large.try_acquire(KEY).await);
    let second = start_waiting(&large);
    assert_eq!(large.held(KEY).await?, 2);

    release_all(permits).await?;
    release_all([first.await?, second.await?]).await?;
    assert_eq!(large.held(KEY).await?, 0);
    Ok(())
}

async fn a_thousand_waiters_get_a_thousand_permits_in_order(fixture: Fixture) -> Outcome {
    const LIMIT: u32 = 1_000;
    let (one, other) = (fixture.process(LIMIT).await?, fixture.process(LIMIT).await?);

    let mut callers = JoinSet::new();
    for _ in 0..LIMIT {
        let one = one.clone();
        callers.spawn(async move { one.try_acquire(KEY).await });
    }
    let mut permits = callers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    let mut waiters: VecDeque<_> = (0..LIMIT).map(|_| start_waiting(&other)).collect();
    assert_eq!(other.held(KEY).await?, LIMIT);

    permits.truncate(600);
    for waiter in waiters.drain(..400) {
        permits.push(waiter.await?);
    }
    assert_eq!(other.held(KEY).await?, LIMIT);
    assert!(waiters.iter_mut().all(|waiter| !is_ready(waiter)));

    drop((waiters, permits));
    until_held(&one, 0).await
}

async fn permits_are_renewed_while_they_are_held(fixture: Fixture) -> Outcome {
    let (one, other) = (fixture.process(1).await?.lease(LEASE)?, fixture.process(1).await?);
    let mut permits = vec![one.try_acquire(KEY).await?];
    // More keys than fit into a batch.
    for key in 0..150_u8 {
        permits.push(one.try_acquire([key]).await?);
    }

    assert_denied(other.acquire(KEY, LEASE + LEASE / 8).await);
    assert!(permits.iter().all(|permit| !is_ready(permit.lost())));
    assert_eq!(other.held([149]).await?, 1);
    Ok(())
}

async fn a_crashed_holder_frees_its_permit_after_the_lease(fixture: Fixture) -> Outcome {
    // This permit keeps the key alive, so that the other one has to expire by itself.
    let other = fixture.process(2).await?;
    let _permit = other.try_acquire(KEY).await?;

    let start = Instant::now();
    crash_with_a_permit(&fixture)?;

    let permit = other.acquire(KEY, DEADLINE).await?;
    // The server rounds its time down to milliseconds.
    assert!(start.elapsed() >= LEASE - Duration::from_millis(1));
    Ok(permit.release().await?)
}

async fn a_stalled_holder_has_lost_its_permit_when_another_gets_it(fixture: Fixture) -> Outcome {
    let other = fixture.process(1).await?;
    let other_runtime = tokio::runtime::Handle::current();

    block_on(async {
        let holder = fixture.process(1).await?.lease(LEASE)?;
        let permit = holder.try_acquire(KEY).await?;
        let mut lost = Box::pin(permit.lost());
        assert!(!is_ready(lost.as_mut()));

        // This blocks the holder's only thread, so none of its timers fires.
        let acquire = || other_runtime.block_on(other.acquire(KEY, DEADLINE));
        let successor = thread::scope(|scope| scope.spawn(acquire).join()).map_err(|_| "it panicked")??;
        assert!(is_ready(lost));

        // The late release leaves the successor's permit alone.
        permit.release().await?;
        assert_denied(holder.try_acquire(KEY).await);
        drop(successor);
        Ok(())
    })
}

async fn a_permit_that_the_server_has_forgotten_is_lost(fixture: Fixture) -> Outcome {
    let holder = fixture.process(1).await?.lease(LEASE)?;
    let permit = holder.try_acquire(KEY).await?;

    stored::delete(&fixture).await?;
    timeout(DEADLINE, permit.lost()).await?;
    assert_eq!(holder.held(KEY).await?, 0);
    assert!(is_ready(permit.lost()));
    Ok(())
}

async fn a_clock_that_is_set_back_prolongs_no_lease(fixture: Fixture) -> Outcome {
    crash_with_a_permit(&fixture)?;
    stored::set_clock_back_by_a_day(&fixture).await?;

    let other = fixture.process(1).await?;
    assert_denied(other.try_acquire(KEY).await);
    until_held(&other, 0).await
}

async fn a_key_without_permits_takes_no_space(fixture: Fixture) -> Outcome {
    let permit = fixture.process(1).await?.try_acquire(KEY).await?;
    assert!(stored::exists(&fixture).await?);
    permit.release().await?;
    assert!(!stored::exists(&fixture).await?);

    // Nobody asks for the key after this crash.
    crash_with_a_permit(&fixture)?;
    let is_gone =
        async || fixture.process(1).await.is_ok() && matches!(stored::exists(&fixture).await, Ok(false));
    until("the key is deleted", is_gone).await
}

async fn a_semaphore_outlives_a_runtime(fixture: Fixture) -> Outcome {
    let semaphore = fixture.process(2).await?;
    let permit = block_on(semaphore.try_acquire(KEY))?;

    // A call may fail with a connection of the runtime that has ended, but it does not hang.
    until_held(&semaphore, 1).await?;
    drop(permit);
    until_held(&semaphore, 0).await
}

/// Takes a permit of [`KEY`] on a runtime that ends without releasing it.
#[expect(clippy::mem_forget, reason = "a crash runs no destructor")]
fn crash_with_a_permit(fixture: &Fixture) -> Outcome {
    block_on(async {
        let semaphore = fixture.process(2).await?.lease(LEASE)?;
        mem::forget(semaphore.try_acquire(KEY).await?);
        Ok(())
    })
}

async fn release_all(permits: impl IntoIterator<Item = Permit>) -> Outcome {
    for permit in permits {
        permit.release().await?;
    }
    Ok(())
}
