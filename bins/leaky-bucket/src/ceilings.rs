//! Measures the *ceiling* of a server, a throughput to compare the publishers with: that of the same bursts,
//! appended to a stream that nobody consumes.

use bench::{Label, Rng};
use binkit::{Ceiling, Part};
use streams::Stream;

use crate::{Args, payload, workload::APPEND_BATCH};

/// Measures the ceiling in bursts a second. The entries stay in `stream`, so the run needs another one.
pub(crate) fn measure(args: &Args, stream: impl Stream + 'static) -> anyhow::Result<Ceiling> {
    // As in the run, a long burst takes several calls of `append`.
    let entries_per_call = args.burst.min(APPEND_BATCH);
    let calls_per_burst = args.burst as f64 / entries_per_call as f64;

    let appends = Appends {
        stream,
        entries_per_call: entries_per_call as u32,
        payload_bytes: args.payload as usize,
    };
    let config = args.run_args().config(None);
    let mut ceiling = binkit::alone(
        &config,
        Label::new("server", "appends alone, on the same server"),
        appends,
    )?;

    ceiling.ops_per_s /= calls_per_burst;
    Ok(ceiling)
}

/// One operation is one call of `append`, for a random publisher.
struct Appends<S> {
    stream: S,
    entries_per_call: u32,
    payload_bytes: usize,
}

impl<S: Stream + 'static> Part for Appends<S> {
    type Input = u32;

    fn input(&self, rng: &mut Rng) -> u32 {
        rng.next_u64() as u32
    }

    async fn op(&self, publisher: &u32) -> bool {
        let records = (1..=self.entries_per_call)
            .map(|sequence| payload::record(*publisher, sequence, self.payload_bytes))
            .collect();
        self.stream.append(records).await.iter().all(Result::is_ok)
    }
}
