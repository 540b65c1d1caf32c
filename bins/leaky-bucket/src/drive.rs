//! Checks the flags, and starts the run on the backend that they name. `measure` has the run itself.

use bench::{ExitStatus, Usage};
use binkit::{Backend, Runtime};
use streams::{Memory, shaper::LocalPermits};

use crate::{
    Args, bare,
    measure::{MEMORY_CAPACITY, PARTITIONS, measure},
};

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let args = &args.with_requests_as_publishers();
    args.check().map_err(Usage)?;
    if args.compare {
        args.note_ignored_by_comparison();
    }

    // The consumers outlive the run, so they need a runtime of their own.
    let runtime = Runtime::with_threads(1)?;

    match args.backend {
        Backend::Memory if args.compare => bare::compare_memory(args, &runtime),
        Backend::Memory => {
            let stream = Memory::with_capacity("leaky-bucket", PARTITIONS, MEMORY_CAPACITY);
            measure(args, &runtime, stream, LocalPermits::default(), None)
        }
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::RedisCluster => crate::redis::drive(args, &runtime),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => crate::kafka::drive(args, &runtime),
        #[cfg(feature = "postgres")]
        Backend::Postgres => crate::postgres::drive(args, &runtime),
        _ => unreachable!("`Args::check` refuses a backend that is not built in"),
    }
}
