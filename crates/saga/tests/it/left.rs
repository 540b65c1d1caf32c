//! Sagas that a process left unfinished, in any log.

use std::{
    env,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use clock::Clock;
use saga::{
    Backoff, Call, Engine, Error, ErrorKind, HandlerError, HandlerResult, Head, ListFilter, Phase, Recovered,
    Result, Saga, SagaId, SagaLog, Step,
    backend::{Append, Capability, Lease, Stored},
};
use tokio::time::Instant;

/// The log of a process that ends after it has written this many records of a saga. Its first list times out.
#[derive(Debug)]
pub(crate) struct Leaves<L> {
    log: L,
    max_records: AtomicU64,
    is_next_list_failing: AtomicBool,
    is_next_load_failing: AtomicBool,
    is_next_end_unanswered: AtomicBool,
    outdated_list: Mutex<Option<Vec<Head>>>,
}

impl<L> Leaves<L> {
    pub(crate) fn new(log: L, records: u64) -> Self {
        Self {
            log,
            max_records: AtomicU64::new(records),
            is_next_list_failing: AtomicBool::new(true),
            is_next_load_failing: AtomicBool::new(false),
            is_next_end_unanswered: AtomicBool::new(false),
            outdated_list: Mutex::new(None),
        }
    }

    /// Lets the first load time out, too.
    #[allow(dead_code, reason = "the tests on servers include this file too")]
    pub(crate) fn fail_first_load(self) -> Self {
        self.is_next_load_failing.store(true, Ordering::Relaxed);
        self
    }

    /// Loses the response to the first append that ends a saga without a record.
    #[allow(dead_code, reason = "the tests on servers include this file too")]
    pub(crate) fn lose_response_to_end(self) -> Self {
        self.is_next_end_unanswered.store(true, Ordering::Relaxed);
        self
    }

    /// Lets the first list of due sagas return `heads`, as if the sagas had changed right after it.
    #[allow(dead_code, reason = "the tests on servers include this file too")]
    pub(crate) fn list_first(self, heads: Vec<Head>) -> Self {
        *self.outdated_list.lock().unwrap() = Some(heads);
        self
    }

    /// Accepts all records from now on.
    #[allow(dead_code, reason = "the tests on servers include this file too")]
    pub(crate) fn heal(&self) {
        self.max_records.store(u64::MAX, Ordering::Relaxed);
    }
}

impl<L: SagaLog> SagaLog for Leaves<L> {
    fn capability(&self) -> Capability {
        self.log.capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.log.begin(saga, lease, record, at).await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        if append.index >= self.max_records.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                "test",
                "append",
                "the process has ended",
            ));
        }

        let is_cancelled = self.log.append(saga, append).await?;
        let is_end = append.record.is_none() && append.phase == Phase::Ended;
        if is_end && self.is_next_end_unanswered.swap(false, Ordering::Relaxed) {
            return Err(timed_out("append"));
        }
        Ok(is_cancelled)
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.log.claim(head, lease).await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        if self.is_next_load_failing.swap(false, Ordering::Relaxed) {
            return Err(timed_out("load"));
        }

        self.log.load(saga).await
    }

    async fn list(&self, which: ListFilter, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        if self.is_next_list_failing.swap(false, Ordering::Relaxed) {
            return Err(timed_out("list"));
        }

        if let ListFilter::Due(_) = which
            && let Some(heads) = self.outdated_list.lock().unwrap().take()
        {
            return Ok(heads);
        }

        self.log.list(which, after, most).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.log.cancel(saga).await
    }

    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        self.log.forget(before, most).await
    }

    async fn health(&self) -> Result<()> {
        self.log.health().await
    }

    async fn close(&self) -> Result<()> {
        self.log.close().await
    }
}

fn timed_out(operation: &'static str) -> Error {
    Error::new(ErrorKind::Timeout, "test", operation, "no answer came in time")
}

pub(crate) async fn act(_: &mut u64, _: &Call) -> HandlerResult {
    Ok(())
}

/// Refuses one in ten.
async fn decide(n: &mut u64, _: &Call) -> HandlerResult {
    if n.is_multiple_of(10) {
        Err(HandlerError::permanent("no"))
    } else {
        Ok(())
    }
}

/// Fails for one in a hundred, however often it is retried.
pub(crate) async fn undo(n: &mut u64, _: &Call) -> HandlerResult {
    if n.is_multiple_of(100) {
        Err(HandlerError::transient("no answer"))
    } else {
        Ok(())
    }
}

/// Leaves `count` sagas unfinished, recovers them, and returns how long that took.
pub(crate) async fn leave_and_recover(log: impl SagaLog + Clone, count: u64) -> Duration {
    let few = Backoff::times(4).first(Duration::from_millis(50));
    let saga = Saga::new([
        Step::new("a", act).undo(undo).retry_undo(few),
        Step::new("b", act),
        Step::new("c", decide),
    ]);

    let new_engine = |records| {
        let builder = Engine::builder(saga.clone(), (), Leaves::new(log.clone(), records));
        builder.manual_recovery().build().unwrap()
    };

    let dying = new_engine(2);
    let leave = |part: u64| {
        let dying = dying.clone();
        tokio::spawn(async move {
            for n in (part..count).step_by(64) {
                // A client retries if a busy server has not responded in time.
                let deadline = Instant::now() + Duration::from_secs(300);
                while dying.execute(n, n).await.unwrap_err().kind() == ErrorKind::Timeout {
                    assert!(Instant::now() < deadline, "saga {n} still times out");
                }
            }
        })
    };

    let parts: Vec<_> = (0..64).map(leave).collect();
    for part in parts {
        part.await.unwrap();
    }

    let start = clock::PreciseClock::new().now();
    let mut total = Recovered::default();
    loop {
        // A busy server responds to some requests too late. Their sagas are left to the next process.
        let round = new_engine(u64::MAX).take_over().await.unwrap();
        total += round;

        if round.failed + round.taken == 0 {
            break;
        }
    }

    let took = clock::PreciseClock::new().now().since(start);
    let parked = count / 100;
    let undone = count / 10 - count / 100;

    // The last write of a saga may be stored although its response was too late.
    let in_doubt = total.failed + total.taken;
    let is_local = matches!(log.capability().backend, "memory" | "disk");
    assert!(
        in_doubt == 0 || !is_local,
        "one engine finishes all where no answer is late: {total:?}"
    );

    for (counted, all) in [
        (total.completed, count - count / 10),
        (total.undone, undone),
        (total.parked, parked),
    ] {
        assert!(
            (counted..=counted + in_doubt).contains(&all),
            "{all} were expected: {total:?}"
        );
    }

    assert_eq!(
        log.list(ListFilter::Due(1 << 53), None, 1).await.unwrap().len(),
        0,
        "sagas are unfinished"
    );

    assert_eq!(
        log.list(ListFilter::Parked, None, count as usize)
            .await
            .unwrap()
            .len() as u64,
        parked
    );
    took
}

pub(crate) fn unfinished() -> u64 {
    env::var("SAGA_UNFINISHED").map_or(5_000, |count| count.parse().unwrap())
}
