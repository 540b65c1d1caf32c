//! Checks that the log on a server still has the sagas that have just ended.
//!
//! Money and stock are in memory, and nothing reads a saga after its end. So no other check would notice that
//! the server loses them.

use std::{collections::VecDeque, time::Duration};

use bench::{Check, Label};
use binkit::part_of;
use clock::{Clock, Time, WallClock};
use parking_lot::Mutex;
use saga::{Result, SagaId, SagaLog};

use crate::server::RETENTION;

/// The least time between the starts of two sagas of the sample.
const SPACING: Duration = Duration::from_millis(50);

/// A sample of the sagas that the log may not have forgotten yet, each with the time at which it began.
#[derive(Debug, Default)]
pub(crate) struct Audit(Mutex<VecDeque<(SagaId, Time)>>);

impl Audit {
    /// Notes that a saga has ended.
    pub(crate) fn note(&self, saga: &SagaId, began_at: Time) {
        let mut sample = self.0.lock();
        if sample
            .back()
            .is_none_or(|(_, last)| began_at.since(*last) >= SPACING)
        {
            sample.push_back((saga.clone(), began_at));
            sample.retain(|(_, began_at)| is_retained(*began_at));
        }
    }

    /// Looks up each saga of the sample.
    pub(crate) async fn check(&self, log: &impl SagaLog) -> Check {
        let name = Label::new("ended_sagas_stored", "the log has the sagas that have just ended")
            .shown_as("the log has the sagas that just finished");

        match self.count_missing(log).await {
            Ok((missing, of)) => Check::new(
                name,
                missing == 0,
                format!("{} sampled sagas are missing", part_of(missing as u64, of as u64)),
            ),
            Err(error) => Check::new(name, false, error.to_string()),
        }
    }

    /// Returns the number of missing sagas, and the size of the sample.
    async fn count_missing(&self, log: &impl SagaLog) -> Result<(usize, usize)> {
        let sample = std::mem::take(&mut *self.0.lock());

        let mut missing = 0;
        for (saga, began_at) in &sample {
            // The age is taken after the look-up, during which the saga may be forgotten.
            let is_stored = log.load(saga).await?.is_some();
            missing += usize::from(!is_stored && is_retained(*began_at));
        }
        Ok((missing, sample.len()))
    }
}

/// Whether the log must still have a saga that began at this time.
fn is_retained(began_at: Time) -> bool {
    WallClock.now().since(began_at) < RETENTION
}
