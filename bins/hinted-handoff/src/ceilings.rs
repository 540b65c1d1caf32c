//! Measures *ceilings*, the throughputs of single parts alone, for the report to compare the run with.
//!
//! A *target* is a simulated service. A *hint* is a request that is stored while its target is down. So the
//! target limits a run between outages, and the store of the hints limits it during them.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::Context;
use backends::Storage;
use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part, Runtime, Target};
use filters::Plan;
use streams::{Stream, handoff::Target as _, inbox::Sequences};

use crate::{
    Args, hints,
    messages::Messages,
    receiver::{HandledLog, HandledRequests, Receiver},
};

/// Measures a target that gets its requests directly, without hinted handoff. `plan` is the size of the Bloom
/// filter by which it finds duplicates.
pub(crate) fn target(args: &Args, runtime: &Runtime, config: &Config, plan: Plan) -> anyhow::Result<Ceiling> {
    let store = HandledRequests::Memory(Sequences::default());
    let handled_log = runtime.block_on(HandledLog::open(plan, store, args))?;

    let deliveries = DirectDeliveries {
        receiver: Receiver {
            handled_log: Arc::new(handled_log),
            is_down: Arc::default(),
        },
        messages: Messages::new(args.keys, args.payload as usize),
        last_sequences: (0..args.keys).map(|_| AtomicU64::new(0)).collect(),
    };
    binkit::alone(
        config,
        Label::new("target", "the target alone, in memory"),
        deliveries,
    )
}

/// Measures the backend that stores the hints, and removes what that has stored. `None` for a Redis server that
/// needs TLS.
pub(crate) fn backend(
    args: &Args,
    storage: &Target,
    config: &Config,
    directory: &Path,
) -> anyhow::Result<Option<Ceiling>> {
    if let Storage::Redis(_) = storage.storage() {
        let batch = 1;
        return storage.ceiling(config, batch);
    }

    let directory = directory.join("hinted-handoff-ceiling");
    let ceiling = hints::storage(args, &directory, format!("{}:ceiling", storage.name()))
        .runtime(storage.runtime())
        .run(|scratch| measure_appends(args, config, scratch));

    if args.backend.is_memory() && directory.exists() {
        fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    }
    ceiling.map(Some)
}

fn measure_appends(args: &Args, config: &Config, storage: &Target) -> anyhow::Result<Ceiling> {
    let appends = Appends {
        // Outages come one after the other, so hints go to one stream at a time.
        stream: hints::open(storage, 0)?,
        messages: Messages::new(args.keys, args.payload as usize),
        keys: args.keys as u64,
    };
    binkit::alone(config, Label::new("server", "storing hints alone"), appends)
}

/// One operation delivers the next request of a random key.
struct DirectDeliveries {
    receiver: Receiver,
    messages: Messages,
    /// For each key, the sequence number of its last request.
    last_sequences: Vec<AtomicU64>,
}

impl Part for DirectDeliveries {
    type Input = usize;

    fn input(&self, rng: &mut Rng) -> usize {
        rng.below(self.last_sequences.len() as u64) as usize
    }

    async fn op(&self, key: &usize) -> bool {
        let sequence = self.last_sequences[*key].fetch_add(1, Ordering::Relaxed) + 1;
        let request = self.messages.request(*key, sequence);
        self.receiver.deliver(&request).await.is_ok()
    }
}

/// One operation appends a request of a random key to a stream that nobody reads.
struct Appends {
    stream: Arc<dyn streams::DynStream>,
    messages: Messages,
    keys: u64,
}

impl Part for Appends {
    type Input = usize;

    fn input(&self, rng: &mut Rng) -> usize {
        rng.below(self.keys) as usize
    }

    async fn op(&self, key: &usize) -> bool {
        let any_sequence = 1;
        let request = self.messages.request(*key, any_sequence);
        Stream::append_one(&self.stream, request).await.is_ok()
    }
}
