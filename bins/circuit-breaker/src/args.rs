//! The command line flags.

use std::time::Duration;

use bench::{
    __private::format::{parse_count, parse_duration},
    ExitStatus, Report, RunArgs, Usage,
};
use binkit::{Backend, GivenFlags, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use circuit_breaker::{Builder, CircuitBreaker, Dropped, Mode};
use clap::{Parser, ValueEnum};

use crate::NAME;

const EXAMPLES: &str = "\
Examples:
  circuit-breaker                              10M calls through several outages in 100 simulated seconds
  circuit-breaker --duration 10s               the same outages in 10 s of real time
  circuit-breaker --consecutive 5 --open-for 30s
                                               the classic settings
  circuit-breaker --mode disabled              the same calls without a circuit breaker
  circuit-breaker --fleet 16 --backend redis   16 processes share a circuit
  circuit-breaker --report out/circuit-breaker.html
                                               an HTML page with the timeline
  circuit-breaker --virtual-time --seed 7      one call after the other: the same outcome each time";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - With --fleet, throughput counts outages, and latency lasts from the start of an outage until all
    processes stop calling.
  - If its threads far outnumber the free CPUs, a short run can fail its checks that the circuit
    opens and closes.";

const SCRIPT_HELP: &str = "\
The simulated service is healthy, slow, healthy, failing, healthy, flapping, recovering and healthy again. Slow calls \
take 300 to 800 ms. Failing ones return an error at once or time out after 1 s, and a few hang until long \
after the recovery. Rejected calls are judged, too: a bad call would have been slow or failed, a good one \
would have succeeded.";

/// Load test a circuit breaker in front of a failing or slow service
#[derive(Debug, Parser)]
#[command(
    name = NAME,
    version,
    after_help = format!("{EXAMPLES}\n\n{SCRIPT_HELP}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
)]
#[command(mut_arg(
    "backend",
    Location::help("Where the processes of --fleet share their state", Self::BACKENDS)
))]
#[command(mut_arg("backend", |flag| flag.requires("fleet")), mut_arg("url", |flag| flag.requires("fleet")))]
#[command(mut_args(bench::in_summary(&["consecutive", "failures", "window", "open-for", "fleet"])))]
pub struct Args {
    // Must be the first field.
    #[command(flatten)]
    pub(crate) given: GivenFlags,
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(flatten)]
    pub(crate) rules: RuleArgs,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Fleet")]
pub(crate) struct FleetArgs {
    /// Share the circuit among this many processes, and measure how soon all of them know of an outage; the
    /// flags under Circuit and Run have no effect, except for --fail-on, and a note names those that were given
    #[arg(long, value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT))]
    pub(crate) fleet: Option<u32>,
    /// Number of processes that must see the outage before the circuit opens for all
    #[arg(long, default_value = "2", value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT), requires = "fleet")]
    pub(crate) agree: u32,
    /// Number of outages
    #[arg(long, default_value = "10", value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT), requires = "fleet")]
    pub(crate) outages: u32,
}

const MAX_COUNT: u64 = 1_000;

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Circuit")]
pub(crate) struct RuleArgs {
    /// Open after this many failures in a row
    #[arg(long, default_value = "50", value_name = "N", value_parser = count_in::<u32>(0..=u32::MAX.into()))]
    consecutive: u32,
    /// Open when this share of the calls in the window has failed
    #[arg(long, default_value = "50", value_name = "PERCENT")]
    failures: u32,
    /// Open when this share of the calls in the window was slow
    #[arg(long, default_value = "50", value_name = "PERCENT")]
    slow: u32,
    /// A call that takes longer is slow
    #[arg(long, default_value = "200ms", value_name = "TIME", value_parser = parse_duration)]
    slow_after: Duration,
    /// Length of the window: a time, or a number of calls
    #[arg(long, default_value = "2s", value_name = "TIME|N", value_parser = parse_window)]
    window: Window,
    /// Least number of calls in the window before shares count
    #[arg(long, default_value = "20", value_name = "N", value_parser = parse_count)]
    min_calls: u64,
    /// Stay open for this long before the first probe
    #[arg(long, default_value = "500ms", value_name = "TIME", value_parser = parse_duration)]
    open_for: Duration,
    /// After each failed probe, stay open twice as long, up to this time
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = parse_duration)]
    open_at_most: Duration,
    /// Number of simultaneous probes, all of which must succeed
    #[arg(long, default_value = "10", value_name = "N", value_parser = count_in::<u32>(0..=u32::MAX.into()))]
    pub(crate) probes: u32,
    /// Replace a probe that has not returned after this time
    #[arg(long, default_value = "1500ms", value_name = "TIME", value_parser = parse_duration)]
    probe_lease: Duration,
    /// After closing, let the load rise over this time
    #[arg(long, default_value = "500ms", value_name = "TIME", value_parser = parse_duration)]
    ramp_up: Duration,
    /// What the circuit does
    #[arg(long, default_value = "automatic")]
    mode: ModeFlag,
}

#[derive(Clone, Copy, Debug)]
enum Window {
    Time(Duration),
    Calls(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ModeFlag {
    Automatic,
    MetricsOnly,
    Disabled,
}

binkit::shown_as_flags!(ModeFlag);

fn parse_window(text: &str) -> Result<Window, String> {
    let to_message = |_| format!("{text:?} is neither a time, like 2s, nor a number of calls, like 100");
    parse_duration(text)
        .map(Window::Time)
        .or_else(|_| parse_count(text).map(Window::Calls))
        .map_err(to_message)
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[Backend::Memory, Backend::Redis, Backend::RedisCluster];
    const NEEDS_REAL_TIME: Option<&str> = None;

    fn check(&self) -> Result<(), String> {
        self.rules.builder().build().map_err(|error| error.to_string())?;

        if self
            .fleet
            .fleet
            .is_some_and(|processes| self.fleet.agree >= processes)
        {
            return Err(
                "--agree must be less than --fleet, so that other processes can be notified".to_owned(),
            );
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder(NAME, &self.location).name(servers::run_name("fleet").replace(':', "-"));
        Setup::new(target, &self.run, self.text)
    }
}

impl RuleArgs {
    fn builder(&self) -> Builder {
        let builder = CircuitBreaker::builder()
            .consecutive_failures(self.consecutive)
            .failure_percent(self.failures)
            .slow_calls(self.slow_after, self.slow)
            .min_calls(self.min_calls)
            .open_for(self.open_for)
            .open_at_most(self.open_at_most.max(self.open_for))
            .probes(self.probes)
            .probe_lease(self.probe_lease)
            .ramp_up(self.ramp_up)
            // Permits are only dropped with the calls that are still running when the script ends.
            .on_drop(Dropped::Ignored);

        match self.window {
            Window::Time(window) => builder.over_time(window),
            Window::Calls(calls) => builder.over_calls(calls),
        }
    }

    /// Builds the circuit. It lives until the process ends, because the permits of calls in progress refer to
    /// it.
    pub(crate) fn build<C: clock::Clock>(&self, clock: C) -> Result<&'static CircuitBreaker<C>, Usage> {
        let breaker = self
            .builder()
            .build_with(clock)
            .map_err(|error| Usage(error.to_string()))?;

        breaker.set_mode(match self.mode {
            ModeFlag::Automatic => Mode::Automatic,
            ModeFlag::MetricsOnly => Mode::MetricsOnly,
            ModeFlag::Disabled => Mode::Disabled,
        });

        Ok(Box::leak(Box::new(breaker)))
    }

    /// Whether a correct circuit with these flags certainly opens in an outage of this length with this many
    /// calls, and closes after it. Only then does the run check that it did.
    pub(crate) fn must_react_within(&self, length: Duration, calls: u64) -> bool {
        let window = match self.window {
            Window::Time(window) => window,
            // A window of so few calls is refilled in negligible time.
            Window::Calls(size) if size <= calls / 10 => Duration::ZERO,
            Window::Calls(_) => return false,
        };

        // The margins in time and in calls are generous, so that a correct circuit passes on any machine.
        let reaction_time = window + self.open_at_most.max(self.open_for) + self.probe_lease + self.ramp_up;
        let has_enough_time = reaction_time + Duration::from_secs(2) < length;
        // The calls that the rules and the probes need are at most a hundredth of those in the outage.
        let has_enough_calls = self.min_calls <= calls / 100 && u64::from(self.probes) <= calls / 100;
        // The slow calls of the simulated service take at least 300 ms.
        let detects_slow_calls = self.slow_after < Duration::from_millis(300);

        self.mode == ModeFlag::Automatic && has_enough_time && has_enough_calls && detects_slow_calls
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_algorithm("mode", self.mode);
        report.add_flag("consecutive", self.consecutive);
        report.add_flag("failures", format!("{} %", self.failures));
        report.add_flag("slow", format!("{} % above {:?}", self.slow, self.slow_after));

        let window = match self.window {
            Window::Time(window) => format!("{window:?}, at least {} calls", self.min_calls),
            Window::Calls(calls) => format!("{calls} calls, at least {}", self.min_calls),
        };

        report.add_flag("window", window);

        let open_for = format!(
            "{:?} to {:?}",
            self.open_for,
            self.open_at_most.max(self.open_for)
        );

        report.add_flag("open-for", open_for);
        report.add_flag("probes", format!("{}, for {:?}", self.probes, self.probe_lease));
        report.add_flag("ramp-up", format!("{:?}", self.ramp_up));
    }
}
