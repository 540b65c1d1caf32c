//! The subjects in memory. Each returns its records per second.

use std::{collections::VecDeque, hint::black_box};

use bench::BoxError;
use parking_lot::Mutex;
use peers::server::timed;
use streams::Memory;

use crate::{Load, PARTITIONS, ours};

pub(crate) async fn consumer(load: Load) -> Result<f64, BoxError> {
    let stream = Memory::with_capacity("peers", PARTITIONS, load.records as usize + 1);
    ours::fill(&stream, load).await?;
    ours::consume(ours::join(&stream, load).await?, load.records).await
}

/// Empties a queue behind a lock.
pub(crate) async fn bare_loop(load: Load) -> Result<f64, BoxError> {
    let records = (0..load.records).map(|number| ours::record(number, load));
    let queue = Mutex::new(records.collect::<VecDeque<_>>());

    let pop_all = async {
        while let Some(record) = queue.lock().pop_front() {
            black_box(record);
        }
        Ok(())
    };
    timed(load.records, pop_all).await
}
