//! The cases that every backend of [`Store`](crate::Store) must pass. Run them if you implement one.
//!
//! A case gets a [`Fixture`]: a store with unused circuits, and a way to let time pass. It panics if the
//! backend breaks the contract.

use std::{sync::Arc, time::Duration};

use backends::conformance::done;

use crate::{Answer, Ask, BoxFuture, Capability, DynStore, ErrorKind, FleetRules, Outcome, State};

/// The environment of a case.
pub struct Fixture {
    store: Arc<dyn DynStore>,
    pass: Box<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>,
}

backends::conformance_case!(Fixture, Capability);

impl Fixture {
    /// A fixture on `store`. `pass` lets time pass for the store, by a clock or by waiting.
    pub fn new(
        store: Arc<dyn DynStore>,
        pass: impl Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            pass: Box::new(pass),
        }
    }

    async fn ask(&self, rules: &FleetRules, process: u64, ask: Ask) -> Answer {
        self.ask_of("payments", rules, process, ask).await
    }

    async fn ask_of(&self, circuit: &str, rules: &FleetRules, process: u64, ask: Ask) -> Answer {
        let answer = self.store.ask(circuit, rules, process, ask).await;
        answer.unwrap_or_else(|error| panic!("{ask:?}: {error}"))
    }

    async fn look(&self, rules: &FleetRules) -> Answer {
        self.ask(rules, 0, Ask::Look).await
    }

    /// Lets enough processes vote to open the circuit.
    async fn open(&self, rules: &FleetRules) -> Answer {
        let epoch = self.look(rules).await.epoch;
        for process in 0..u64::from(rules.processes) {
            self.ask(rules, process, Ask::Open { epoch }).await;
        }

        let answer = self.look(rules).await;
        assert_eq!(answer.state, State::Open);
        answer
    }

    async fn pass(&self, micros: u64) {
        (self.pass)(Duration::from_micros(micros)).await;
    }
}

backends::impl_debug!(Fixture { store });

/// Every case.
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

fn rules(processes: u32) -> FleetRules {
    FleetRules::new(processes, INTERVAL).remember(INTERVAL * 10)
}

async fn an_unknown_circuit_is_closed(f: Fixture) {
    let rules = rules(2);
    let answer = f.look(&rules).await;
    assert_eq!(
        (answer.state, answer.epoch, answer.is_probe, answer.rest),
        (State::Closed, 0, false, 0)
    );
    assert_eq!(f.ask(&rules, 1, Ask::Probe).await, answer, "no probe is needed");
}

async fn one_process_does_not_open_the_circuit_of_others(f: Fixture) {
    let rules = rules(3);
    for _ in 0..5 {
        assert_eq!(
            f.ask(&rules, 1, Ask::Open { epoch: 0 }).await.state,
            State::Closed
        );
    }

    assert_eq!(
        f.ask(&rules, 2, Ask::Open { epoch: 0 }).await.state,
        State::Closed
    );
    assert_eq!(f.ask(&rules, 3, Ask::Open { epoch: 0 }).await.state, State::Open);
}

async fn what_a_process_has_said_grows_old(f: Fixture) {
    let rules = rules(2).remember(INTERVAL);
    f.ask(&rules, 1, Ask::Open { epoch: 0 }).await;
    f.pass(rules.memory).await;
    assert_eq!(
        f.ask(&rules, 2, Ask::Open { epoch: 0 }).await.state,
        State::Closed
    );
}

async fn an_open_circuit_waits_for_its_interval(f: Fixture) {
    let rules = rules(1);
    let open = f.open(&rules).await;
    assert!((1..=rules.open).contains(&open.rest), "{open:?}");
    assert!(!f.ask(&rules, 1, Ask::Probe).await.is_probe);
    f.pass(rules.open).await;
    assert_eq!(f.look(&rules).await.state, State::Open, "to look changes nothing");

    let probe = f.ask(&rules, 1, Ask::Probe).await;
    assert!(
        probe.is_probe && probe.state == State::HalfOpen && probe.epoch > open.epoch,
        "{probe:?}"
    );
}

async fn a_fleet_has_as_many_probes_as_it_may(f: Fixture) {
    let rules = rules(1).probes(3, INTERVAL * 10);
    f.open(&rules).await;
    f.pass(rules.open).await;

    let mut probes = 0;
    for process in 0..16 {
        probes += u32::from(f.ask(&rules, process, Ask::Probe).await.is_probe);
    }
    assert_eq!(probes, 3);
}

async fn probes_that_succeed_close_it(f: Fixture) {
    let rules = rules(1).probes(2, INTERVAL * 10);
    f.open(&rules).await;
    f.pass(rules.open).await;

    let ended = Ask::Ended {
        epoch: f.ask(&rules, 1, Ask::Probe).await.epoch,
        outcome: Outcome::Success,
    };
    f.ask(&rules, 2, Ask::Probe).await;
    assert_eq!(f.ask(&rules, 1, ended).await.state, State::HalfOpen);
    assert_eq!(f.ask(&rules, 2, ended).await.state, State::Closed);
}

async fn a_probe_that_fails_opens_it_for_longer(f: Fixture) {
    let rules = rules(1).open_at_most(INTERVAL * 3);
    f.open(&rules).await;

    for most in [2, 3, 3] {
        f.pass(f.look(&rules).await.rest).await;
        let epoch = f.ask(&rules, 1, Ask::Probe).await.epoch;

        let answer = f
            .ask(
                &rules,
                1,
                Ask::Ended {
                    epoch,
                    outcome: Outcome::Failure,
                },
            )
            .await;

        assert_eq!(answer.state, State::Open);
        assert!(
            answer.rest > (most - 1) * rules.open && answer.rest <= most * rules.open,
            "{answer:?}"
        );
    }
}

async fn a_probe_that_was_called_off_gives_its_place_back(f: Fixture) {
    let rules = rules(1).probes(1, INTERVAL * 10);
    f.open(&rules).await;
    f.pass(rules.open).await;

    let epoch = f.ask(&rules, 1, Ask::Probe).await.epoch;
    assert!(!f.ask(&rules, 2, Ask::Probe).await.is_probe);

    f.ask(
        &rules,
        1,
        Ask::Ended {
            epoch,
            outcome: Outcome::Ignored,
        },
    )
    .await;

    assert!(f.ask(&rules, 2, Ask::Probe).await.is_probe);
}

async fn a_probe_that_hangs_loses_its_place(f: Fixture) {
    let rules = rules(1);
    f.open(&rules).await;
    f.pass(rules.open).await;

    let hung = f.ask(&rules, 1, Ask::Probe).await;
    f.pass(rules.lease).await;
    let next = f.ask(&rules, 2, Ask::Probe).await;
    assert!(next.is_probe && next.epoch > hung.epoch, "{next:?}");

    let late = Ask::Ended {
        epoch: hung.epoch,
        outcome: Outcome::Success,
    };
    assert_eq!(f.ask(&rules, 1, late).await.state, State::HalfOpen);
}

async fn late_news_changes_nothing(f: Fixture) {
    let rules = rules(1);
    f.open(&rules).await;
    f.pass(rules.open).await;

    let epoch = f.ask(&rules, 1, Ask::Probe).await.epoch;
    let closed = f
        .ask(
            &rules,
            1,
            Ask::Ended {
                epoch,
                outcome: Outcome::Success,
            },
        )
        .await;

    assert_eq!(closed.state, State::Closed);

    for late in [
        Ask::Open { epoch: 0 },
        Ask::Open { epoch },
        Ask::Ended {
            epoch,
            outcome: Outcome::Failure,
        },
    ] {
        assert_eq!(f.ask(&rules, 2, late).await.state, State::Closed, "{late:?}");
    }

    assert_eq!(
        f.ask(&rules, 2, Ask::Open { epoch: closed.epoch }).await.state,
        State::Open
    );
}

async fn circuits_do_not_mix(f: Fixture) {
    let rules = rules(1);
    f.open(&rules).await;

    for other in ["payment", "payments:", "", "{payments}", "Zahlungen/\u{e4}"] {
        assert_eq!(
            f.ask_of(other, &rules, 1, Ask::Look).await.state,
            State::Closed,
            "{other}"
        );
    }
}

async fn a_closed_store_says_so(f: Fixture) {
    done(f.store.health().await);
    for _ in 0..2 {
        done(f.store.close().await);
    }

    let rules = rules(1);
    let answers = [
        f.store.ask("payments", &rules, 1, Ask::Look).await.err(),
        f.store.health().await.err(),
    ];

    assert!(
        answers
            .iter()
            .all(|error| error.as_ref().is_some_and(|e| e.kind() == ErrorKind::Closed))
    );
}
