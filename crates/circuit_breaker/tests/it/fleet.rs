//! Circuits that several processes share. The processes are tasks here.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use circuit_breaker::{
    Cause, CircuitBreaker, FleetMember, FleetRules, Memory, Result, State,
    backend::{Capability, SharedState, Store, SyncRequest},
};
use testkit::eventually;

use crate::SECOND;

const TIMEOUT: Duration = Duration::from_secs(30);
const OPEN: Duration = Duration::from_millis(600);

type Process = (CircuitBreaker, FleetMember);

fn join(store: &Memory, count: usize, rules: FleetRules) -> Vec<Process> {
    let join = |_| {
        // A probe that hangs is not replaced while a test runs.
        let breaker = CircuitBreaker::builder()
            .consecutive_failures(3)
            .open_for(OPEN)
            .probe_lease(TIMEOUT)
            .build()
            .unwrap();

        let member = FleetMember::join(&breaker, store.clone(), "payments", rules);
        (breaker, member)
    };

    (0..count).map(join).collect()
}

fn fail((breaker, _): &Process) {
    (0..3).for_each(|_| _ = breaker.call(|| Err::<(), _>("refused")));
    assert_eq!(breaker.state(), State::Open);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_enough_processes_have_found_out_others_know() {
    let processes = join(&Memory::new(), 3, FleetRules::new(2, TIMEOUT));
    let (third, _) = &processes[2];
    fail(&processes[0]);
    fail(&processes[1]);
    eventually(TIMEOUT, "the third one makes no calls", || {
        third.call(|| Ok::<_, ()>(())).is_err()
    });

    let last = third.events(0).pop().unwrap();
    assert_eq!(
        (last.to, last.cause, third.stats().failures),
        (State::Open, Cause::Fleet, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_with_a_bad_network_does_not_stop_others() {
    let store = Memory::new();
    let rules = FleetRules::new(3, TIMEOUT);
    let processes = join(&store, 2, rules);
    fail(&processes[0]);

    // Another process has voted before, and a third vote is enough. It counts once the vote of the first
    // process has arrived.
    let open = |process| {
        store
            .sync_now("payments", &rules, process, SyncRequest::Open { epoch: 0 })
            .unwrap()
            .state
    };

    assert_eq!(open(98), State::Closed);
    let (breaker, _) = &processes[1];
    assert_eq!(breaker.call(|| Ok::<_, ()>(7)), Ok(7));
    eventually(TIMEOUT, "the store knows of the first", || {
        open(99) == State::Open
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn one_call_of_the_whole_fleet_is_the_probe() {
    let processes = join(
        &Memory::new(),
        8,
        FleetRules::new(1, Duration::from_secs(4)).probes(1, TIMEOUT),
    );

    fail(&processes[0]);
    let is_open = |(breaker, _): &Process| breaker.call(|| Ok::<_, ()>(())).is_err();
    let open = || processes.iter().filter(|process| is_open(process)).count();
    eventually(TIMEOUT, "all circuits are open", || open() == 8);

    // The probe hangs, and no other process may send one.
    let probes = AtomicU32::new(0);
    let mut permit = None;

    let ask = |(breaker, _): &Process| {
        let granted = breaker.try_acquire_owned().ok();
        probes.fetch_add(u32::from(granted.is_some()), Ordering::Relaxed);
        granted
    };

    eventually(TIMEOUT, "a member probes", || {
        permit = processes.iter().filter_map(ask).last();
        permit.is_some()
    });

    let rejected = |(breaker, _): &Process| breaker.stats().rejected;
    let before: u64 = processes.iter().map(rejected).sum();
    eventually(TIMEOUT, "all others are refused for a while", || {
        processes.iter().for_each(|process| _ = ask(process));
        processes.iter().map(rejected).sum::<u64>() > before + 800
    });
    assert_eq!(probes.load(Ordering::Relaxed), 1);
    permit.unwrap().record(circuit_breaker::Outcome::Success);
    eventually(TIMEOUT, "all call again", || open() == 0);
}

#[tokio::test(start_paused = true)]
async fn a_circuit_stays_open_for_as_long_as_its_fleet_says_and_then_probes() {
    let clock = clock::TokioClock::new();
    let rule = CircuitBreaker::builder().consecutive_failures(1).open_for(SECOND);
    let breaker = rule.clock(clock).build().unwrap();
    let rules = FleetRules::new(1, 5 * SECOND);
    let _member = FleetMember::join(&breaker, Memory::with_clock(clock), "payments", rules);
    breaker.try_acquire().unwrap().failure();

    let opened_at = tokio::time::Instant::now();
    while breaker.try_acquire().is_err() && opened_at.elapsed() < TIMEOUT {
        tokio::task::yield_now().await;
        tokio::time::advance(SECOND / 20).await;
    }

    let open_for = opened_at.elapsed();
    assert!((5_000..5_300).contains(&open_for.as_millis()), "{open_for:?}");
}

#[tokio::test(start_paused = true)]
async fn a_busy_process_with_a_fault_of_its_own_does_not_keep_the_circuit_open() {
    const INTERVAL: Duration = Duration::from_secs(30);

    let clock = clock::TokioClock::new();
    let store = Memory::with_clock(clock);
    let [(sick, _sick_member), (healthy, _healthy_member)] = [(); 2].map(|()| {
        let rule = CircuitBreaker::builder()
            .consecutive_failures(1)
            .open_for(INTERVAL);
        let breaker = rule.clock(clock).build().unwrap();
        let member = FleetMember::join(&breaker, store.clone(), "payments", FleetRules::new(2, INTERVAL));
        breaker.try_acquire().unwrap().failure();
        (breaker, member)
    });

    // The healthy process calls once a second, in the middle of it. So it never has a call when an interval ends.
    let mut ticks = tokio::time::interval(SECOND / 50);
    let start = ticks.tick().await;
    while healthy.state() != State::Closed {
        let elapsed = ticks.tick().await - start;
        assert!(elapsed < 5 * INTERVAL, "{:?}", sick.stats());

        let _ = sick.call(|| Err::<(), _>("refused"));
        if elapsed.subsec_millis() == 500 {
            let _ = healthy.call(|| Ok::<_, ()>(()));
        }
    }
    assert_eq!(sick.stats().failures, 1 + 3, "it makes three probes first");
}

#[test]
fn votes_count_for_one_outage() {
    let clock = clock::ManualClock::new();
    let store = Memory::with_clock(clock.clone());
    let rules = FleetRules::new(2, SECOND).vote_ttl(TIMEOUT).probes(1, SECOND);
    let ask = |process, request| store.sync_now("payments", &rules, process, request).unwrap();

    ask(1, SyncRequest::Open { epoch: 0 });
    assert_eq!(ask(2, SyncRequest::Open { epoch: 0 }).state, State::Open);
    clock.advance(SECOND);

    let epoch = ask(1, SyncRequest::Probe).epoch;
    let outcome = circuit_breaker::Outcome::Success;
    let epoch = ask(1, SyncRequest::Ended { epoch, outcome }).epoch;

    assert_eq!(ask(1, SyncRequest::Open { epoch }).state, State::Closed);
    assert_eq!(ask(2, SyncRequest::Open { epoch }).state, State::Open);
}

/// A store that never responds.
#[derive(Debug)]
struct Dead;

impl Store for Dead {
    fn capability(&self) -> Capability {
        Capability::new("dead")
    }

    async fn sync(&self, _: &str, _: &FleetRules, _: u64, _: SyncRequest) -> Result<SharedState> {
        self.health().await.map(|()| unreachable!("it never answers"))
    }

    async fn health(&self) -> Result<()> {
        Err(circuit_breaker::Error::new(
            circuit_breaker::ErrorKind::Unavailable,
            "dead",
            "ask",
            "the store is down",
        ))
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_store_a_circuit_goes_on_alone() {
    let breaker = Arc::new(CircuitBreaker::new(3, OPEN));
    let member = FleetMember::join(&breaker, Dead, "payments", FleetRules::new(2, TIMEOUT));

    for _ in 0..3 {
        let _ = breaker.call(|| Err::<(), _>("refused"));
    }

    assert_eq!(breaker.state(), State::Open);
    eventually(TIMEOUT, "it says so", || !member.is_connected());
    eventually(TIMEOUT, "it probes and closes", || {
        breaker.call(|| Ok::<_, ()>(())).is_ok()
    });
    assert_eq!(breaker.state(), State::Closed);
}
