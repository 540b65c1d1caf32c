//! Sends requests to the *targets*, simulated services with outages, and checks at the end that each request
//! was handled.
//!
//! A request is *accepted* once it is delivered, or stored as a *hint* because its target is down. Hints are
//! *replayed* when the target is back.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bench::{
    BoxError, Check, Class, Completion, Durability, Measurement, MeasurementUnit, Outcome, Rng, RunFacts,
    Stage, Unit, Workload,
};
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use streams::{Error, Handoff, handoff::Sent, inbox::Id};
use tokio::time::{sleep, timeout};

use crate::{
    messages::Messages,
    outages::Outages,
    receiver::{HandledLog, Receiver},
    schedule::Schedule,
    transit::is_timed,
};

/// One operation sends one request.
pub(crate) struct RequestWorkload {
    state: Arc<RunState>,
    /// Whether the targets are down for as long as requests are sent.
    all_hints: bool,
    durability: Durability,
    measured: Mutex<MeasuredPhase>,
}

/// The counts from before the measured phase, and the times of its steps.
#[derive(Clone, Copy, Default)]
struct MeasuredPhase {
    handled_before: u64,
    lost_before: u64,
    started_at: Time,
    /// The following times are taken only with `--all-hints`. This one is until the last hint was stored.
    storing: Duration,
    /// From the return of the targets until a probe has noticed it.
    probing: Duration,
    replaying: Duration,
}

/// The state of the run, which the report also uses.
pub(crate) struct RunState {
    pub(crate) targets: Vec<Handoff<Receiver>>,
    /// Which requests the targets have handled.
    pub(crate) handled_log: Arc<HandledLog>,
    /// Hands out the keys, each to one sender at a time, and counts the accepted requests of each.
    pub(crate) schedule: Schedule,
    pub(crate) messages: Messages,
    pub(crate) outages: Arc<Outages>,
    /// The latencies of direct deliveries while no replay to the same target runs.
    pub(crate) without_replay: Stage,
    /// The latencies of direct deliveries during such a replay.
    pub(crate) during_replay: Stage,
    /// The hints of the warm-up, all of which are replayed before the measurement.
    pub(crate) warmup_hints: OnceLock<u64>,
}

/// The remaining hints of a target are considered lost if none is delivered for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);
/// Pause before a refused request is sent again, at most [`MAX_RETRIES`] times.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRIES: usize = 1_000;

// The indices of the classes of outcomes.
const DELIVERED: u8 = 0;
const HINTED: u8 = 1;
const FAILED: u8 = 2;
const RETRIED: u8 = 3;

/// How a request was accepted.
pub(crate) struct Accepted {
    sent: Sent,
    /// The first error of the stream of hints, after which the request was sent again.
    store_error: Option<Error>,
}

impl RunState {
    /// Sends the next request of a free key, and repeats it after errors.
    async fn send(&self, due: Option<Time>) -> Result<Accepted, Error> {
        let reserved = self.schedule.reserve_key().await;
        // Counting the request may begin the next outage.
        self.outages.on_request();
        // A key always goes to the same target.
        let target = &self.targets[reserved.key % self.targets.len()];

        let id = Id {
            publisher: reserved.key as u64,
            sequence: reserved.sequence(),
        };
        if is_timed(id, self.handled_log.sample_every) {
            self.handled_log.transit.begin(id, due);
        }

        let mut retries = 0;
        let mut store_error = None;
        loop {
            let request = self.messages.request(reserved.key, reserved.sequence());
            let stage = if target.is_replaying() {
                &self.during_replay
            } else {
                &self.without_replay
            };

            let start = stage.begin();
            match target.send(request).await {
                Ok(sent) => {
                    // Only direct deliveries are timed.
                    if sent == Sent::Delivered {
                        stage.end(start);
                    }
                    // Counts the request as accepted, for the check at the end.
                    reserved.accept();
                    return Ok(Accepted { sent, store_error });
                }
                // The request may have been delivered already. The receiver recognizes the duplicate.
                Err(error) if retries < MAX_RETRIES => {
                    // The handoff itself refuses hints beyond its limits, which only slows the sender down.
                    let is_backpressure = error.op() == "hint";
                    if !is_backpressure {
                        store_error.get_or_insert(error);
                    }
                    retries += 1;
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until all targets are available and have received everything.
    async fn drain(&self) {
        self.outages.wait_for_end().await;
        for target in &self.targets {
            // After a stall, `check_all_handled` reports the remaining hints as lost.
            let mut waiting = target.waiting();
            while timeout(STALL_TIMEOUT, target.drained()).await.is_err() && target.waiting() < waiting {
                waiting = target.waiting();
            }
        }
    }

    /// Brings the targets back, and waits until a hint is replayed, or none is left.
    async fn wait_for_replay(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);

        let replayed = || {
            self.targets
                .iter()
                .map(|target| target.stats().replayed)
                .sum::<u64>()
        };
        let before = replayed();
        self.outages.wait_for_end().await;

        let first_replay = async {
            while replayed() == before && self.targets.iter().any(|target| target.waiting() > 0) {
                sleep(POLL_INTERVAL).await;
            }
        };
        // `drain` deals with a replay that does not begin.
        let _ = timeout(STALL_TIMEOUT, first_replay).await;
    }

    /// The number of hints that this process has stored.
    fn hinted(&self) -> u64 {
        self.targets.iter().map(|target| target.stats().hinted).sum()
    }
}

impl RequestWorkload {
    pub(crate) fn new(state: Arc<RunState>, all_hints: bool, durability: Durability) -> Self {
        // A warm-up stores hints too.
        if all_hints {
            state.outages.take_all_down();
        }

        Self {
            state,
            all_hints,
            durability,
            measured: Mutex::default(),
        }
    }

    /// The number of requests that were handled in the measured phase.
    fn handled(&self) -> u64 {
        let before = self.measured.lock().handled_before;
        self.state.handled_log.total_handled().saturating_sub(before)
    }

    /// The rates of the two steps of a run with `--all-hints`.
    fn step_rates(&self) -> [Measurement; 2] {
        let measured = *self.measured.lock();
        let hints = self.handled() as f64;

        [
            ("stored_per_s", "hints stored a second", measured.storing),
            ("replayed_per_s", "hints replayed a second", measured.replaying),
        ]
        .map(|(id, name, time)| {
            // An interrupted run may lack the times.
            let per_s = if time.is_zero() {
                0.0
            } else {
                hints / time.as_secs_f64()
            };
            Measurement::new(id, name, per_s, MeasurementUnit::Ratio)
        })
    }
}

impl Workload for RequestWorkload {
    /// In an open loop, when the next request was due.
    type Worker = Option<Time>;
    type Input = ();
    type Output = Result<Accepted, Error>;

    fn classes(&self) -> &'static [Class] {
        const {
            &[
                Class::success("delivered at once"),
                Class::success("kept as a hint"),
                Class::error("failed"),
                Class::error("retried after its hint failed"),
            ]
        }
    }

    fn unit(&self) -> Unit {
        Unit::new("requests")
    }

    async fn worker(&self, _id: usize) -> Result<Option<Time>, BoxError> {
        Ok(None)
    }

    fn begin_measurement(&self) {
        let state = &*self.state;
        *self.measured.lock() = MeasuredPhase {
            handled_before: state.handled_log.total_handled(),
            lost_before: state.lost(),
            started_at: PreciseClock::new().now(),
            ..MeasuredPhase::default()
        };

        state.warmup_hints.get_or_init(|| state.hinted());
        state.handled_log.transit.times.reset();
        state.without_replay.reset();
        state.during_replay.reset();

        state.outages.start();
        if self.all_hints {
            state.outages.take_all_down();
        }
    }

    fn due(&self, next_due: &mut Option<Time>, due: Time) {
        *next_due = Some(due);
    }

    /// An operation needs no input: `send` takes its key from the schedule.
    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, due: &mut Option<Time>, (): &()) -> Result<Accepted, Error> {
        self.state.send(*due).await
    }

    fn settle(&self, _: &mut Option<Time>, (): (), accepted: Result<Accepted, Error>) -> Outcome {
        match accepted.map(|accepted| (accepted.sent, accepted.store_error)) {
            // The retries outlast an outage, so a store that takes no hint would otherwise go unnoticed.
            Ok((_, Some(error))) => Outcome::Error(RETRIED, error.to_string().into()),
            Ok((Sent::Delivered, None)) => Outcome::Class(DELIVERED),
            Ok((Sent::Hinted, None)) => Outcome::Class(HINTED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    async fn drain(&self) {
        if !self.all_hints {
            return self.state.drain().await;
        }

        let clock = PreciseClock::new();
        let stored_at = clock.now();
        self.state.wait_for_replay().await;
        let replay_began_at = clock.now();
        self.state.drain().await;

        let mut measured = self.measured.lock();
        measured.storing = stored_at.since(measured.started_at);
        measured.probing = replay_began_at.since(stored_at);
        measured.replaying = clock.now().since(replay_began_at);
    }

    fn completed(&self) -> Option<Completion> {
        let measured = *self.measured.lock();
        let lost = self.state.lost().saturating_sub(measured.lost_before);

        // A hint waits for as long as the outage lasts, and until the next probe. With `--all-hints`, these
        // times would hide the backend, so the latency is that of storing a hint.
        let completion = if self.all_hints {
            Completion::new("hints", self.handled()).with_idle(measured.probing)
        } else {
            Completion::new("requests", self.handled()).with_latency_of(&self.state.handled_log.transit.times)
        };
        Some(completion.with_failed(lost))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability.clone())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        // The runner cuts the drain short after Ctrl-C, and waiting hints are not lost.
        if run.interrupted {
            binkit::wait(self.state.drain());
        }

        vec![
            self.state.check_all_handled(run.interrupted),
            self.state.check_order(),
        ]
    }

    fn measures(&self) -> Vec<Measurement> {
        let state = &*self.state;
        let duplicates = state.handled_log.inbox.stats().repeated;
        let hints = state.hinted() - state.warmup_hints.get().unwrap_or(&0);

        let mut measures = vec![
            Measurement::count("duplicates", "duplicates suppressed", duplicates),
            Measurement::count("lost", "lost", state.lost()),
            Measurement::count("hints", "hints written", hints),
        ];
        if self.all_hints {
            measures.extend(self.step_rates());
        }
        measures
    }
}
