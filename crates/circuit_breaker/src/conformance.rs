//! A test suite that every [`Store`](crate::backend::Store) implementation must pass. Run it if you write your own.
//!
//! Call [`cases`] to get the tests, and run each one with a new [`Fixture`], which holds an empty store and a
//! way to advance its clock. A test panics if the store violates the contract.
//!
//! The tests simulate a fleet: a group of processes that share circuits. A process votes to open a circuit, and
//! includes the last epoch that it saw, which is a number that changes with every state change. A probe is a
//! trial call through a half-open circuit.
//!
//! In `FleetRules`, `open` is the initial open interval, `vote_ttl` is how long a vote is valid, and `lease` is
//! how long a probe may take. `SharedState::remaining` is the time left in the current state. All four are in
//! microseconds.

use std::{sync::Arc, time::Duration};

use backends::conformance::done as expect_ok;

use crate::{
    DynStore, ErrorKind, FleetRules, Outcome, State,
    backend::{BoxFuture, Capability, SharedState, SyncRequest},
};

/// The store that a test case runs on, and a way to advance its time.
pub struct Fixture {
    store: Arc<dyn DynStore>,
    pass: Box<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>,
}

/// The id of the process that sends a request.
#[derive(Clone, Copy)]
struct Process(u64);

backends::conformance_case!(Fixture, Capability);

impl Fixture {
    /// Creates a fixture for `store`. `pass` advances the store's time, either by moving a test clock or by
    /// sleeping.
    pub fn new(
        store: Arc<dyn DynStore>,
        pass: impl Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            pass: Box::new(pass),
        }
    }

    async fn sync(&self, rules: &FleetRules, process: Process, request: SyncRequest) -> SharedState {
        self.sync_circuit("payments", rules, process, request).await
    }

    async fn sync_circuit(
        &self,
        circuit: &str,
        rules: &FleetRules,
        Process(process): Process,
        request: SyncRequest,
    ) -> SharedState {
        let response = self.store.sync(circuit, rules, process, request).await;
        response.unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    async fn read(&self, rules: &FleetRules) -> SharedState {
        self.sync(rules, Process(0), SyncRequest::Read).await
    }

    /// Votes for opening the circuit, which the process knows at `epoch`.
    async fn vote(&self, rules: &FleetRules, process: Process, epoch: u64) -> SharedState {
        self.sync(rules, process, SyncRequest::Open { epoch }).await
    }

    async fn request_probe(&self, rules: &FleetRules, process: Process) -> SharedState {
        self.sync(rules, process, SyncRequest::Probe).await
    }

    /// Reports the outcome of a probe that began in `epoch`.
    async fn end_probe(
        &self,
        rules: &FleetRules,
        process: Process,
        epoch: u64,
        outcome: Outcome,
    ) -> SharedState {
        self.sync(rules, process, SyncRequest::Ended { epoch, outcome })
            .await
    }

    /// Lets enough processes vote to open the circuit.
    async fn open(&self, rules: &FleetRules) -> SharedState {
        let epoch = self.read(rules).await.epoch;
        for process in 0..u64::from(rules.processes) {
            self.sync(rules, Process(process), SyncRequest::Open { epoch })
                .await;
        }

        let response = self.read(rules).await;
        assert_eq!(response.state, State::Open);
        response
    }

    async fn advance_time(&self, micros: u64) {
        (self.pass)(Duration::from_micros(micros)).await;
    }
}

backends::impl_debug!(Fixture { store });

/// Returns all test cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    backends::cases![
        an_unknown_circuit_is_closed,
        one_process_does_not_open_the_circuit_of_others,
        what_a_process_has_said_grows_old,
        an_open_circuit_waits_for_its_interval,
        a_fleet_has_as_many_probes_as_it_may,
        probes_that_succeed_close_it,
        a_probe_that_fails_opens_it_for_longer,
        a_probe_that_was_called_off_gives_its_place_back,
        a_probe_that_hangs_loses_its_place,
        late_news_changes_nothing,
        circuits_do_not_mix,
        a_closed_store_says_so,
    ]
}

/// Long enough for a server and its client on a busy machine.
const INTERVAL: Duration = Duration::from_millis(400);

/// Rules under which this many processes have to vote for opening.
fn rules_with_quorum(processes: u32) -> FleetRules {
    FleetRules::new(processes, INTERVAL).vote_ttl(INTERVAL * 10)
}

async fn an_unknown_circuit_is_closed(fixture: Fixture) {
    let rules = rules_with_quorum(2);
    let response = fixture.read(&rules).await;
    assert_eq!(
        (
            response.state,
            response.epoch,
            response.is_probe,
            response.remaining
        ),
        (State::Closed, 0, false, 0)
    );
    assert_eq!(
        fixture.request_probe(&rules, Process(1)).await,
        response,
        "no probe is needed"
    );
}

/// The quorum counts processes, so repeated votes of one process count once.
async fn one_process_does_not_open_the_circuit_of_others(fixture: Fixture) {
    let rules = rules_with_quorum(3);
    for _ in 0..5 {
        assert_eq!(fixture.vote(&rules, Process(1), 0).await.state, State::Closed);
    }

    assert_eq!(fixture.vote(&rules, Process(2), 0).await.state, State::Closed);
    assert_eq!(fixture.vote(&rules, Process(3), 0).await.state, State::Open);
}

/// A vote expires, and then no longer counts towards the quorum.
async fn what_a_process_has_said_grows_old(fixture: Fixture) {
    let rules = rules_with_quorum(2).vote_ttl(INTERVAL);
    fixture.vote(&rules, Process(1), 0).await;
    fixture.advance_time(rules.vote_ttl).await;
    assert_eq!(fixture.vote(&rules, Process(2), 0).await.state, State::Closed);
}

/// An open circuit grants no probe during its interval. After it, the first request for a probe makes it
/// half-open.
async fn an_open_circuit_waits_for_its_interval(fixture: Fixture) {
    let rules = rules_with_quorum(1);
    let open = fixture.open(&rules).await;
    assert!((1..=rules.open).contains(&open.remaining), "{open:?}");
    assert!(!fixture.request_probe(&rules, Process(1)).await.is_probe);
    fixture.advance_time(rules.open).await;
    assert_eq!(
        fixture.read(&rules).await.state,
        State::Open,
        "a read changes nothing"
    );

    let probe = fixture.request_probe(&rules, Process(1)).await;
    assert!(
        probe.is_probe && probe.state == State::HalfOpen && probe.epoch > open.epoch,
        "{probe:?}"
    );
}

/// The limit of probes applies to all processes together.
async fn a_fleet_has_as_many_probes_as_it_may(fixture: Fixture) {
    let rules = rules_with_quorum(1).probes(3, INTERVAL * 10);
    fixture.open(&rules).await;
    fixture.advance_time(rules.open).await;

    let mut probes = 0;
    for process in 0..16 {
        if fixture.request_probe(&rules, Process(process)).await.is_probe {
            probes += 1;
        }
    }
    assert_eq!(probes, 3);
}

/// With two probes, the circuit closes only after both have succeeded.
async fn probes_that_succeed_close_it(fixture: Fixture) {
    let rules = rules_with_quorum(1).probes(2, INTERVAL * 10);
    fixture.open(&rules).await;
    fixture.advance_time(rules.open).await;

    let ended = SyncRequest::Ended {
        epoch: fixture.request_probe(&rules, Process(1)).await.epoch,
        outcome: Outcome::Success,
    };
    fixture.request_probe(&rules, Process(2)).await;
    assert_eq!(
        fixture.sync(&rules, Process(1), ended).await.state,
        State::HalfOpen
    );
    assert_eq!(fixture.sync(&rules, Process(2), ended).await.state, State::Closed);
}

async fn a_probe_that_fails_opens_it_for_longer(fixture: Fixture) {
    let rules = rules_with_quorum(1).open_at_most(INTERVAL * 3);
    fixture.open(&rules).await;

    // The open interval doubles, up to the maximum of three times the first.
    for intervals in [2, 3, 3] {
        fixture.advance_time(fixture.read(&rules).await.remaining).await;
        let epoch = fixture.request_probe(&rules, Process(1)).await.epoch;

        let response = fixture
            .end_probe(&rules, Process(1), epoch, Outcome::Failure)
            .await;

        assert_eq!(response.state, State::Open);
        assert!(
            response.remaining > (intervals - 1) * rules.open && response.remaining <= intervals * rules.open,
            "{response:?}"
        );
    }
}

/// A probe that ends with `Outcome::Ignored` lets another process probe.
async fn a_probe_that_was_called_off_gives_its_place_back(fixture: Fixture) {
    let rules = rules_with_quorum(1).probes(1, INTERVAL * 10);
    fixture.open(&rules).await;
    fixture.advance_time(rules.open).await;

    let epoch = fixture.request_probe(&rules, Process(1)).await.epoch;
    assert!(!fixture.request_probe(&rules, Process(2)).await.is_probe);

    fixture
        .end_probe(&rules, Process(1), epoch, Outcome::Ignored)
        .await;

    assert!(fixture.request_probe(&rules, Process(2)).await.is_probe);
}

/// After the lease of a probe, another process may probe. The late success of the first one does not close
/// the circuit.
async fn a_probe_that_hangs_loses_its_place(fixture: Fixture) {
    let rules = rules_with_quorum(1);
    fixture.open(&rules).await;
    fixture.advance_time(rules.open).await;

    let hung = fixture.request_probe(&rules, Process(1)).await;
    fixture.advance_time(rules.lease).await;
    let next = fixture.request_probe(&rules, Process(2)).await;
    assert!(next.is_probe && next.epoch > hung.epoch, "{next:?}");

    let late = SyncRequest::Ended {
        epoch: hung.epoch,
        outcome: Outcome::Success,
    };
    assert_eq!(
        fixture.sync(&rules, Process(1), late).await.state,
        State::HalfOpen
    );
}

/// Votes and outcomes from earlier epochs are ignored. A vote with the current epoch still counts.
async fn late_news_changes_nothing(fixture: Fixture) {
    let rules = rules_with_quorum(1);
    fixture.open(&rules).await;
    fixture.advance_time(rules.open).await;

    let epoch = fixture.request_probe(&rules, Process(1)).await.epoch;
    let closed = fixture
        .end_probe(&rules, Process(1), epoch, Outcome::Success)
        .await;

    assert_eq!(closed.state, State::Closed);

    for late in [
        SyncRequest::Open { epoch: 0 },
        SyncRequest::Open { epoch },
        SyncRequest::Ended {
            epoch,
            outcome: Outcome::Failure,
        },
    ] {
        assert_eq!(
            fixture.sync(&rules, Process(2), late).await.state,
            State::Closed,
            "{late:?}"
        );
    }

    assert_eq!(
        fixture.vote(&rules, Process(2), closed.epoch).await.state,
        State::Open
    );
}

async fn circuits_do_not_mix(fixture: Fixture) {
    let rules = rules_with_quorum(1);
    fixture.open(&rules).await;

    // Only `payments` is open. Similar and unusual names are other circuits.
    for other in ["payment", "payments:", "", "{payments}", "Zahlungen/\u{e4}"] {
        assert_eq!(
            fixture
                .sync_circuit(other, &rules, Process(1), SyncRequest::Read)
                .await
                .state,
            State::Closed,
            "{other}"
        );
    }
}

async fn a_closed_store_says_so(fixture: Fixture) {
    expect_ok(fixture.store.health().await);
    for _ in 0..2 {
        // Closing a second time is no error.
        expect_ok(fixture.store.close().await);
    }

    let rules = rules_with_quorum(1);
    let sync_error = fixture
        .store
        .sync("payments", &rules, 1, SyncRequest::Read)
        .await
        .err();
    let health_error = fixture.store.health().await.err();
    for error in [sync_error, health_error] {
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Closed));
    }
}
