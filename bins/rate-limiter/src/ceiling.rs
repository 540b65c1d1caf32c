//! The *ceilings* of a run: throughputs of simpler operations, which the limiter cannot exceed. These are the
//! minimum work of a decision in memory, and bare requests to a database.
//!
//! Each such operation implements [`Part`], and `binkit::alone` measures it in a loop.

use std::sync::atomic::{AtomicU64, Ordering};

use bench::{Ceiling, Config, Keys, Rng};
use binkit::{Backend, Part, Runtime};
use clock::{Clock, PreciseClock};

/// The minimum work of a decision in memory: it reads the clock, and does a compare-and-swap on the number
/// of one key.
pub(crate) struct BareCounters {
    counters: Box<[AtomicU64]>,
    keys: Keys,
    clock: PreciseClock,
}

impl BareCounters {
    pub(crate) fn new(keys: &Keys) -> Self {
        let counters = (0..keys.count()).map(|_| AtomicU64::new(0)).collect();
        Self {
            counters,
            keys: keys.clone(),
            clock: PreciseClock::new(),
        }
    }
}

impl Part for BareCounters {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, key: &u64) -> bool {
        let now = self.clock.now().as_nanos();
        let Some(counter) = usize::try_from(*key).ok().and_then(|key| self.counters.get(key)) else {
            return false;
        };

        // Retries after lost races are part of the cost. The closure always returns `Some`, so this cannot
        // fail.
        let _ = counter.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |old| Some(old.max(now)));
        true
    }
}

/// Measures a `SELECT` that does no work, on PostgreSQL or CQL; `None` for other backends.
#[cfg_attr(
    not(any(feature = "postgres", feature = "scylla")),
    expect(
        unused_variables,
        clippy::match_single_binding,
        reason = "no database is built in"
    )
)]
pub(crate) fn bare_selects(
    backend: Backend,
    server: &backends::Config,
    config: &Config,
    runtime: &Runtime,
) -> anyhow::Result<Option<Ceiling>> {
    match backend {
        #[cfg(feature = "postgres")]
        Backend::Postgres => {
            let postgres = runtime.block_on(backends::Postgres::connect(server))?;
            binkit::alone(
                config,
                "bare SELECT on the same server",
                PostgresSelects(postgres),
            )
            .map(Some)
        }
        #[cfg(feature = "scylla")]
        Backend::Scylla => {
            let cql = runtime.block_on(backends::Cql::connect(server))?;
            binkit::alone(config, "bare SELECT on the same server", CqlSelects(cql)).map(Some)
        }
        _ => Ok(None),
    }
}

#[cfg(feature = "postgres")]
struct PostgresSelects(backends::Postgres);

#[cfg(feature = "postgres")]
impl Part for PostgresSelects {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        self.0.query("bare", "SELECT 1", &[]).await.is_ok()
    }
}

#[cfg(feature = "scylla")]
struct CqlSelects(backends::Cql);

#[cfg(feature = "scylla")]
impl Part for CqlSelects {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        let Ok(session) = self.0.session() else {
            return false;
        };
        session
            .query_unpaged("SELECT key FROM system.local WHERE key = 'local'", ())
            .await
            .is_ok()
    }
}
