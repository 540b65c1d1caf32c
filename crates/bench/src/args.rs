//! The flags that every load test has, and the way from these flags to a finished report.
//!
//! `RunArgs::config` turns the flags into the `Config` of the runner. `RunArgs::drive` then measures the
//! overhead of the runner, runs the workload, builds the report, checks the thresholds, and writes the
//! report.

use std::{ffi::OsString, sync::atomic::Ordering, time::Duration};

use clap::{
    ArgMatches, Args, Command, FromArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
    parser::ValueSource,
};
use clock::{ManualClock, PreciseClock};

use crate::{
    Amount, Arrivals, BoxError, Config, ExitStatus, Late, Origin, Output, Pacing, Plan, Progress, Report,
    Run, Shape, Threshold, Usage, Workload, calibrate,
    completed::is_other_unit,
    format::{
        describe_ambiguity, parse_count, parse_duration, parse_share, quantity, seconds, without_credentials,
    },
    go_flags, help, interrupt,
    process::Machine,
    run, runner, subcommands,
};

/// How to run: flags that every binary has. They take the letters `-n`, `-c` and `-z`.
#[expect(
    clippy::doc_markdown,
    reason = "shown as help, where backticks would be noise"
)]
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Run", allow_negative_numbers = true)]
pub struct RunArgs {
    /// Number of requests, like 250k or 10M
    #[arg(short = 'n', long, value_name = "N", default_value = "10M", value_parser = positive_count)]
    pub requests: u64,
    /// Run for this time, like 30s, instead of a number of operations
    #[arg(short = 'z', long, value_name = "TIME", value_parser = positive_duration, conflicts_with = "requests")]
    pub duration: Option<Duration>,
    /// Number of workers, each with one operation in flight [default: one per CPU in memory, more on a
    /// server]
    #[arg(short = 'c', long, value_name = "N", value_parser = parse_concurrency)]
    pub concurrency: Option<usize>,
    /// Run for this time before measuring. Only the checks and running totals, such as points or prices read,
    /// include the warm-up
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    pub warmup: Option<Duration>,
    /// Seed of all inputs and arrival times. The same seed gives the same operations, with any number of
    /// workers
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Time only one operation in N. On Apple Silicon, the clock has steps of 41 ns, so a faster operation may
    /// show as 0 ns
    #[arg(long, value_name = "N", default_value = "1", value_parser = positive_count)]
    pub sample_every: u64,
    /// Start this many operations per second, even if earlier ones are still running (open loop). A batch is
    /// one operation, and latency counts from when it was due
    #[arg(long, value_name = "PER_SECOND", value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Spacing of operations at --rate: constant or poisson
    #[arg(long, value_name = "SPACING", default_value = "constant", requires = "rate")]
    pub arrivals: Arrivals,
    /// Profile of --rate: flat, ramp:SECONDS or sine:SWING:SECONDS
    #[arg(long, value_name = "SHAPE", default_value = "flat", requires = "rate")]
    pub rate_shape: Shape,
    /// Drop operations that cannot start within 1 ms of when they are due, instead of queueing them. Far
    /// above capacity, few operations may start at all, because dropping takes time too
    #[arg(long, requires = "rate", conflicts_with = "virtual_time")]
    pub drop_late: bool,
    /// Exit with 5 unless this share of the operations starts within 10 ms of when it is due. Even without
    /// this flag, the report says that the rate was not sustained if over 1 % of the calls never started, or
    /// most started over 10 ms late
    #[arg(long, value_name = "SHARE", num_args = 0..=1, default_missing_value = "0.99", value_parser = parse_share, requires = "rate", conflicts_with = "virtual_time")]
    pub hold_rate: Option<f64>,
    /// Use a simulated clock and run operations one by one, at --rate or 10M per second. The same seed gives
    /// the same outcomes
    #[arg(long)]
    pub virtual_time: bool,
    /// Exit with 3 unless these bounds hold, like p99<5ms,error_rate<0.001,throughput>1M. A failed run meets
    /// no bound on throughput or latency
    #[arg(long, value_name = "BOUNDS", value_delimiter = ',')]
    pub fail_on: Vec<Threshold>,
    /// Show no progress
    #[arg(long)]
    pub quiet: bool,
    /// Where the report goes.
    #[command(flatten)]
    pub output: Output,
}

/// The highest value of `--concurrency`.
pub(crate) const MAX_WORKERS: u64 = 1_000_000;

/// The operations a second in virtual time, unless `--rate` is given.
const VIRTUAL_RATE: f64 = 10_000_000.0;

impl RunArgs {
    /// The simulated clock, which the workload must then read too.
    #[must_use]
    pub fn virtual_clock(&self) -> Option<ManualClock> {
        self.virtual_time.then(ManualClock::new)
    }

    /// What to show on standard error: nothing with `--quiet`, and otherwise the style that suits it.
    #[must_use]
    pub fn progress(&self) -> Progress {
        if self.quiet {
            Progress::Quiet
        } else {
            Progress::for_stderr()
        }
    }

    /// Checks that the flags do not conflict.
    ///
    /// # Errors
    ///
    /// One line for the user.
    pub fn check(&self) -> Result<(), String> {
        let is_open_loop = self.rate.is_some() && !self.virtual_time;
        if !is_open_loop && self.fail_on.iter().any(Threshold::is_rate) {
            return Err(
                "--fail-on rate: only an open loop has a target rate to sustain; add --rate".to_owned(),
            );
        }
        self.output.check()
    }

    /// Refuses `--virtual-time`, for a workload that needs a real clock.
    ///
    /// # Errors
    ///
    /// One line for the user, which gives the `reason`.
    pub fn require_real_time(&self, reason: &str) -> Result<(), String> {
        if self.virtual_time {
            Err(format!("--virtual-time: {reason}; leave it out"))
        } else {
            Ok(())
        }
    }

    /// The configuration of the run. `virtual_clock` is the result of [`RunArgs::virtual_clock`].
    #[must_use]
    pub fn config(&self, virtual_clock: Option<ManualClock>) -> Config {
        // From now on, Ctrl-C ends the run with a partial report instead of ending the process.
        interrupt::listen();

        let plan = |rate| Plan {
            rate,
            arrivals: self.arrivals,
            shape: self.rate_shape,
        };

        let late = if self.drop_late { Late::Drop } else { Late::Queue };
        let pacing = match (virtual_clock, self.rate) {
            (Some(clock), rate) => Pacing::Virtual {
                plan: plan(rate.unwrap_or(VIRTUAL_RATE)),
                clock,
            },
            (None, Some(rate)) => Pacing::Open {
                plan: plan(rate),
                late,
            },
            (None, None) => Pacing::Closed,
        };

        Config {
            pacing,
            amount: self
                .duration
                .map_or(Amount::Requests(self.requests), Amount::Duration),
            warmup: self.warmup.map(Amount::Duration),
            concurrency: self.concurrency.unwrap_or_else(crate::cpus),
            seed: self.seed,
            sample_every: self.sample_every,
            // Only a run in virtual time reports a hash of all its inputs.
            digest: self.virtual_time,
            progress: self.progress(),
            clock: PreciseClock::new(),
        }
    }

    /// Runs `workload`, calls `complete` to add the facts of the pattern to the report, checks the
    /// thresholds, and prints and writes the report.
    ///
    /// # Errors
    ///
    /// If the run cannot be started, or its report cannot be written.
    pub fn drive<W: Workload>(
        &self,
        benchmark: &str,
        version: &str,
        config: &Config,
        workload: W,
        complete: impl FnOnce(&mut Report),
    ) -> Result<ExitStatus, BoxError> {
        let (report, run, status) = self.measure(benchmark, version, config, workload, complete)?;
        self.output.write(&report, &run, &format!("{report}\n"))?;
        Ok(status)
    }

    /// Runs `workload` as [`drive`](Self::drive) does, but returns the report instead of printing and writing
    /// it.
    ///
    /// # Errors
    ///
    /// If the run cannot be started.
    pub fn measure<W: Workload>(
        &self,
        benchmark: &str,
        version: &str,
        config: &Config,
        workload: W,
        complete: impl FnOnce(&mut Report),
    ) -> Result<(Report, Run, ExitStatus), BoxError> {
        for warning in self.output.warnings() {
            crate::print_error(&warning);
        }

        let machine = Machine::this();
        let origin = Origin::this();
        let classes = workload.classes();
        // Measures the overhead of the runner itself, with a workload that does nothing.
        let harness = calibrate::calibrate(config)?;
        self.note_unit_of_rate(workload.units_per_operation());
        let run: Run = run(workload, config)?;

        let mut report = Report::new(benchmark, version, classes, config, &run, machine);
        report.origin = Some(origin);
        report.harness = harness.with_run(config, &run);
        self.add_flags_to_report(config, &mut report);
        complete(&mut report);

        let rate_threshold = self.hold_rate.map(Threshold::rate_held);
        let thresholds: Vec<Threshold> = self.fail_on.iter().cloned().chain(rate_threshold).collect();
        let status = report.judge(&thresholds);
        Ok((report, run, status))
    }

    /// Says before the run if `--rate` and the throughput have different units.
    fn note_unit_of_rate(&self, units_per_operation: f64) {
        if let Some(rate) = self.rate
            && is_other_unit(units_per_operation)
            && !self.quiet
        {
            let (offered, asked) = (quantity(rate * units_per_operation), quantity(rate));
            let operations = quantity(rate / units_per_operation).replace(' ', "");
            crate::print_error(&format!(
                "note: --rate counts operations, so this run offers a throughput of {offered}/s; for {asked}/s, use --rate {operations}"
            ));
        }
    }

    /// Adds the flags that affect the measurement to the report.
    fn add_flags_to_report(&self, config: &Config, report: &mut Report) {
        match config.amount {
            Amount::Requests(requests) => report.add_flag("requests", requests),
            Amount::Duration(duration) => report.add_flag("duration", seconds(duration)),
        }

        report.add_flag("concurrency", config.concurrency);
        report.add_flag("seed", config.seed);

        let pacing = match &config.pacing {
            Pacing::Closed => "closed".to_owned(),
            Pacing::Open {
                plan,
                late: Late::Queue,
            } => format!("open, {plan}"),
            Pacing::Open {
                plan,
                late: Late::Drop,
            } => format!("open, {plan}, late dropped"),
            Pacing::Virtual { plan, .. } => format!("virtual time, {plan}"),
        };

        report.add_flag("loop", pacing);
        if config.sample_every > 1 {
            report.add_flag("sample-every", config.sample_every);
        }
        report.add_optional_flag("warmup", self.warmup.map(seconds));
    }
}

/// Converts the result of [`matches`](matches()) into the flags of a binary.
///
/// # Errors
///
/// If flags contradict each other in a way that only their type knows.
pub fn flags<A: FromArgMatches>(matches: &ArgMatches) -> Result<A, Usage> {
    A::from_arg_matches(matches).map_err(|error| {
        let reason = reason_in_one_line(&error);
        Usage(reason.trim_start_matches("error: ").to_owned())
    })
}

/// Parses the flags of a `command` that is built at run time, in the same way as [`main`](crate::main) parses
/// those of a binary.
///
/// `-n`, `-c` and `-z` stand for `--requests`, `--concurrency` and `--duration`, unless the program has its own
/// flag with that letter.
///
/// # Errors
///
/// The exit status of the program: [`ExitStatus::Ok`] after `--help` and `--version`, and
/// [`ExitStatus::Usage`] for invalid flags, after printing the reason in one line.
pub fn matches(
    command: Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, ExitStatus> {
    backends::__private::warning::set_fallback(crate::output::print_warning_once);

    let arguments: Vec<_> = arguments.into_iter().collect();
    let command = help::with_leading_example(ignore_case_of_values(command));
    let command = if arguments.iter().any(|argument| argument == "-h") {
        help::as_summary(command)
    } else {
        help::in_full(command)
    };

    // Flags in the style of Go (`-requests=5`) become long flags.
    let translated = go_flags::translate(&command, arguments);
    let matches =
        subcommands::parse(&command, translated.arguments).map_err(|error| print_clap_error(&error))?;
    // The notes name flags in the style of Go that have no effect here.
    for note in &translated.notes {
        crate::print_error(note);
    }

    runner::MAY_ADVISE_DURATION.store(has_default_requests(&matches), Ordering::Relaxed);
    Ok(matches)
}

/// Whether the chosen subcommand has the flags of [`RunArgs`], and `--requests` was not given.
fn has_default_requests(matches: &ArgMatches) -> bool {
    if let Some((_, matches)) = matches.subcommand() {
        return has_default_requests(matches);
    }

    let has_run_args = ["requests", "sample_every"]
        .iter()
        .all(|name| matches.ids().any(|id| id == name));
    has_run_args && matches.value_source("requests") == Some(ValueSource::DefaultValue)
}

/// Makes flags with a list of values accept them in any letter case.
fn ignore_case_of_values(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        // A flag without a value lists `true` and `false`, too.
        let has_list = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        arg.ignore_case(has_list)
    });
    command.mut_subcommands(ignore_case_of_values)
}

/// Prints the help or the version, or an error in one line; returns the exit status for it.
fn print_clap_error(error: &clap::Error) -> ExitStatus {
    if !error.use_stderr() {
        // A closed pipe is a clean end.
        let _ = error.print();
        return ExitStatus::Ok;
    }

    // A command that needs a subcommand lists them. It has done nothing, so it does not end with success.
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        let _ = error.print();
        return ExitStatus::Usage;
    }

    crate::print_error(&format!("{}; see --help", reason_in_one_line(error)));
    ExitStatus::Usage
}

/// The reason of an error, without the usage and the pointer to the help.
fn reason_in_one_line(error: &clap::Error) -> String {
    let text = error.to_string();

    // A misplaced URL is quoted with its password, and the message may end up in a report. A password may
    // contain spaces, so the argument is cleaned as a whole, and only the text around it word by word.
    let argument = [ContextKind::InvalidValue, ContextKind::InvalidArg]
        .into_iter()
        .find_map(|kind| match error.get(kind) {
            Some(ContextValue::String(argument)) if without_credentials(argument) != *argument => {
                Some(argument)
            }
            _ => None,
        });
    let cleaned = match argument {
        Some(argument) => {
            let around: Vec<_> = text.split(argument).map(with_clean_words).collect();
            around.join(&without_credentials(argument))
        }
        None => with_clean_words(&text),
    };

    let end = ["\n\nUsage:", "\n\nFor more"]
        .iter()
        .filter_map(|heading| cleaned.find(heading))
        .min();
    let reason = &cleaned[..end.unwrap_or(cleaned.len())];

    // Join the lines of clap, including its tip, into one.
    let words: Vec<_> = reason.split_whitespace().collect();
    words.join(" ").replacen(" tip: ", "; ", 1)
}

/// Removes the credentials from each word of `text`.
fn with_clean_words(text: &str) -> String {
    let mut cleaned = String::new();
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        cleaned += &without_credentials(word);
        cleaned += &piece[word.len()..];
    }
    cleaned
}

fn positive_count(text: &str) -> Result<u64, String> {
    match parse_count(text)? {
        0 => Err("the number must be at least 1".to_owned()),
        count => Ok(count),
    }
}

fn parse_concurrency(text: &str) -> Result<usize, String> {
    let count = positive_count(text)?;
    match usize::try_from(count) {
        Ok(workers) if count <= MAX_WORKERS => Ok(workers),
        _ => Err(format!(
            "{count} workers are too many; the maximum is {MAX_WORKERS}"
        )),
    }
}

/// Parses the length of a run or of an interval in it, for a flag.
///
/// # Errors
///
/// Returns one line for the user unless the text is a duration above zero and of at most 30 days.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    const MAX_DURATION: Duration = Duration::from_hours(30 * 24);
    match parse_duration(text)? {
        Duration::ZERO => Err("the value must be above zero".to_owned()),
        duration if duration > MAX_DURATION => Err("the maximum is 30 days".to_owned()),
        duration => Ok(duration),
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    // A separator may be a decimal point in one country, and group thousands in another.
    if let Some(explanation) = describe_ambiguity(text) {
        return Err(explanation);
    }

    // A rate may be a fraction like `0.5`, or a count like `250k`.
    let rate = text
        .parse::<f64>()
        .or_else(|_| parse_count(text).map(|count| count as f64))?;

    if rate.is_finite() && (0.001..=1e9).contains(&rate) {
        Ok(rate)
    } else {
        Err(format!(
            "{text:?} is not a rate from 0.001 to 1,000,000,000 a second"
        ))
    }
}

#[test]
fn an_error_does_not_quote_the_password_of_a_misplaced_url() {
    for (argument, shown) in [
        ("redis://ann:secret@host", "'redis://host'"),
        ("redis://ann:my secret@host", "'redis://host'"),
        ("host=db password='my secret'", "'host=db password=***'"),
        ("redis://ann:secret\n\nUsage:@host", "'redis://host'"),
    ] {
        let result = Command::new("run").try_get_matches_from(["run", argument]);
        let reason = reason_in_one_line(&result.unwrap_err());
        assert_eq!(reason, format!("error: unexpected argument {shown} found"));
    }
}
