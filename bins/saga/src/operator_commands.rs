//! The commands of an operator, who lists and shows sagas, and decides about parked ones.
//!
//! A saga is *parked* if a step or a compensation has failed in all its attempts, or cannot be called. The *pivot* is the first
//! step that cannot be undone. A decision is only written to the saga log; an engine acts on it at its next
//! recovery.

use anyhow::Context;
use backends::__private::excerpt;
use bench::{
    __private::format::{grouped, nanos, parse_count},
    ExitStatus,
};
use binkit::{Location, Target};
use clap::{Args, Subcommand};
use clock::{Clock, WallClock};
use saga::{ErrorKind, ListFilter, Operator, Phase, SagaId};

use crate::{
    server::{self, Log},
    timeline::{self, without_control_chars},
};

/// The name of the log for orders.
pub(crate) const LOG: &str = "orders";

const BACKEND_HELP: &str = "Where the sagas are: a directory, a server's URL (also from @FILE or env:NAME), or a name \
                            such as redis";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// List the sagas in a directory or on a server
    List {
        #[command(flatten)]
        log: LogArgs,
        /// Only sagas that wait for an operator
        #[arg(long)]
        parked: bool,
        /// Number of sagas at most
        #[arg(long = "most", visible_alias = "limit", default_value = "100", value_name = "N", value_parser = parse_count)]
        limit: u64,
    },
    /// Show the history of a saga
    Show {
        /// Id of the saga
        id: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Retry a saga's parked step at the next recovery
    Retry {
        /// Id of the saga
        id: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Mark a parked step as having had no effect, and compensate the earlier steps
    Refuse {
        /// Id of the saga
        id: String,
        /// The step at which the saga is parked: its pivot, or a step before it
        #[arg(long)]
        step: String,
        /// How this is known; it is kept in the log
        #[arg(long)]
        why: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Abort a saga parked before its pivot, and compensate the parked and earlier steps
    Undo {
        /// Id of the saga
        id: String,
        /// The reason; it is kept in the log
        #[arg(long)]
        why: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Park a saga that no process is running, so that you can resolve it manually
    Park {
        /// Id of the saga
        id: String,
        /// The reason; it is kept in the log
        #[arg(long)]
        why: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Park a saga even if a process is running it, for example to stop endless retries
    Interrupt {
        /// Id of the saga
        id: String,
        /// The reason; it is kept in the log
        #[arg(long)]
        why: String,
        #[command(flatten)]
        log: LogArgs,
    },
    /// Mark a saga's parked step as completed manually
    Resolve {
        /// Id of the saga
        id: String,
        /// The step at which the saga is parked
        #[arg(long)]
        step: String,
        /// What was done; it is kept in the log
        #[arg(long)]
        why: String,
        #[command(flatten)]
        log: LogArgs,
    },
}

#[derive(Args, Clone, Debug)]
#[command(mut_arg("backend", |flag| flag.help(BACKEND_HELP)))]
#[command(arg = Location::directory_flag("folder", "Directory with the sagas"))]
pub(crate) struct LogArgs {
    #[command(flatten)]
    location: Location,
    /// Name of the saga log
    #[arg(long, default_value = LOG, value_name = "NAME")]
    log: String,
}

impl Command {
    const fn log(&self) -> &LogArgs {
        let (Self::List { log, .. }
        | Self::Show { log, .. }
        | Self::Retry { log, .. }
        | Self::Refuse { log, .. }
        | Self::Undo { log, .. }
        | Self::Park { log, .. }
        | Self::Interrupt { log, .. }
        | Self::Resolve { log, .. }) = self;
        log
    }
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitStatus> {
    let LogArgs { location, log } = command.log();
    location.require_stored("sagas")?;

    let text = Target::builder("saga", location).run(|target| {
        let operator = Operator::new(server::open_existing(target, log)?);
        target.block_on(execute(command, &operator))
    })?;
    // `print` returns no error if the reader of the output has closed it early, as `head` does.
    bench::print(&text)?;
    Ok(ExitStatus::Ok)
}

async fn execute(command: &Command, operator: &Operator<Log>) -> anyhow::Result<String> {
    match command {
        Command::List { parked, limit, .. } => list(operator, *parked, *limit).await,
        Command::Show { id, .. } => {
            let history = operator.show(&id.as_str().into()).await?;
            Ok(timeline::text(
                &history.with_context(|| format!("there is no saga {}", excerpt(id)))?,
            ))
        }
        Command::Retry { id, .. } => {
            operator.retry(&id.as_str().into()).await?;
            Ok(format!("{id} continues at the next recovery\n"))
        }
        Command::Refuse { id, step, why, .. } => {
            operator.refuse(&id.as_str().into(), step, why).await?;
            Ok(format!("{id} is undone at the next recovery\n"))
        }
        Command::Undo { id, why, .. } => {
            operator.undo(&id.as_str().into(), why).await?;
            Ok(format!("{id} is undone at the next recovery\n"))
        }
        Command::Park { id, why, .. } => {
            operator.park(&id.as_str().into(), why).await?;
            Ok(format!("{id} waits for an operator\n"))
        }
        Command::Interrupt { id, why, .. } => {
            operator.interrupt(&id.as_str().into(), why).await?;
            Ok(format!(
                "{id} is interrupted; its step may run until its lease expires (10 s by default)\n"
            ))
        }
        Command::Resolve { id, step, why, .. } => {
            operator.resolve(&id.as_str().into(), step, why).await?;
            Ok(format!("{id} continues after {step} at the next recovery\n"))
        }
    }
}

async fn list(operator: &Operator<Log>, only_parked: bool, limit: u64) -> anyhow::Result<String> {
    let filter = if only_parked {
        ListFilter::Parked
    } else {
        ListFilter::All
    };
    let now = WallClock.now().as_micros();
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    // A head is the summary of a saga, without its records. `None` starts the list at the first saga.
    let heads = operator.list(filter, None, limit).await?;

    let mut text = format!("{:<40} {:<9} {:>7}  last record\n", "saga", "", "records");
    for head in &heads {
        let phase = match head.phase {
            // No engine holds the lease of this saga any more.
            Phase::Running if head.lease.until < now => "left",
            Phase::Running => "running",
            Phase::Parked => "parked",
            Phase::Ended => outcome(operator, &head.saga).await?,
        };

        // The times are in microseconds, and `nanos` formats nanoseconds.
        let age = nanos(now.saturating_sub(head.changed) as f64 * 1e3);
        let id = without_control_chars(head.saga.as_str());
        text += &format!("{id:<40} {phase:<9} {:>7}  {age} ago\n", head.length);
    }

    let hint = if heads.len() == limit {
        ", and perhaps more: see --most"
    } else {
        ""
    };

    Ok(text + &format!("{} sagas{hint}\n", grouped(heads.len() as u64)))
}

/// Whether a saga that has ended was completed or undone, which only its records tell.
async fn outcome(operator: &Operator<Log>, saga: &SagaId) -> saga::Result<&'static str> {
    match operator.show(saga).await {
        Ok(Some(history)) => Ok(history.outcome()),
        // The saga was removed meanwhile, or its records cannot be read. That must not hide the others.
        Ok(None) => Ok("ended"),
        Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported) => Ok("ended"),
        Err(error) => Err(error),
    }
}
