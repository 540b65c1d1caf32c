//! The test harness that runs the same cases on several backends, built on `libtest_mimic`.
//!
//! A *case* is one test, of any type `C`. A *trial* is one case on one backend, and is what the harness lists
//! and runs. A `Suite` holds cases, and a `Setup` for each backend, which says how to run a case there. A
//! case is *gated* on a backend that lacks a capability which the case needs. `Trials` joins several suites
//! in one test program.

use std::{
    collections::HashSet,
    fmt,
    io::Write,
    process::ExitCode,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use libtest_mimic::{Arguments, Completion, Failed, FormatSetting, Trial};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{Backend, Isolation, RedisServer, backend::Required, block_on_cores, wait};

mod environment;
mod skipped;

use environment::restart_without_postgres_variables;

/// The default time limit of a trial. It leaves room for other test programs that take the CPU.
const DEADLINE: Duration = Duration::from_mins(3);
/// The most that macOS grants without further settings.
const OPEN_FILES: u64 = 10_240;

/// Running trials share this lock, except those that have to run alone.
static RUNNING: RwLock<()> = RwLock::new(());

/// Runs every case of a suite on every backend, as trials named `[backend] case`.
///
/// If a backend is not compiled in or not running, its trials are listed as ignored, with the reason, and the
/// program ends with a warning. They fail if `REQUIRE_BACKENDS` names the backend; `REQUIRE_SERVERS` does the
/// same for trials that need only the shared server. If a backend lacks a capability that a case needs, the
/// trial is always listed as ignored, and is named again at the end. A trial that did not run therefore never
/// looks as if it had passed. A trial whose name ends in `_in_time` runs alone. Filters work as in the
/// standard harness: `-- '[redis]'`.
///
/// [`Setup::also_needs`] and [`Suite::extended`] add labels after the name, from which `scripts/test` learns
/// what to start and when: `[postgres] case [+kafka] [extended]`.
///
/// This is a complete `tests/conformance.rs` of a pattern, with `harness = false` in the manifest:
///
/// ```no_run
/// # mod conformance {
/// #     // Stands for the public module of a pattern crate, whose `run` takes its store and is async.
/// #     pub struct Case { pub name: &'static str, pub needs: fn(&Capability) -> Result<(), &'static str>, pub run: fn(&str) }
/// #     pub struct Capability { pub durable: bool }
/// #     pub const MEMORY: Capability = Capability { durable: false };
/// #     pub fn cases() -> Vec<Case> { vec![
/// #         Case { name: "counts", needs: |_| Ok(()), run: |_| () },
/// #         Case { name: "survives_a_restart", needs: |c| if c.durable { Ok(()) } else { Err("durable") }, run: |_| () },
/// #     ] }
/// # }
/// use std::process::ExitCode;
///
/// use conformance::Case;
/// use testkit::{Backend, Setup, Suite};
///
/// fn main() -> ExitCode {
///     Suite::new(conformance::cases(), |case| case.name)
///         .on(Backend::Memory, memory())
///         .on(Backend::Redis, redis())
///         .on(Backend::RedisCluster, redis())
///         .main()
/// }
///
/// fn memory() -> Setup<Case> {
///     Setup::compiled(|case: &Case, _url| {
///         (case.run)("a fresh store"); // block_on((case.run)(Arc::new(Memory::new())))
///         Ok(())
///     })
///     .gated_by(|case| (case.needs)(&conformance::MEMORY))
/// }
///
/// #[cfg(feature = "redis")]
/// fn redis() -> Setup<Case> {
///     Setup::compiled(|case: &Case, url| {
///         (case.run)(url); // block_on(async { (case.run)(Arc::new(connect(url).await?)).await; Ok(()) })
///         Ok(())
///     })
/// }
///
/// #[cfg(not(feature = "redis"))]
/// fn redis() -> Setup<Case> {
///     Setup::not_compiled("redis")
/// }
/// ```
pub struct Suite<C> {
    cases: Arc<Vec<C>>,
    name: fn(&C) -> &'static str,
    backends: Vec<BackendTrials<C>>,
    deadline: Duration,
    is_extended: bool,
}

/// The trials of one backend.
struct BackendTrials<C> {
    backend: Backend,
    /// A prefix for the names of the trials, which tells several setups of one backend apart. Usually empty.
    variant: String,
    is_extended: bool,
    setup: Setup<C>,
    cases: Arc<Vec<C>>,
    name: fn(&C) -> &'static str,
}

/// How the cases of a [`Suite`] run on one backend, or the reason why they cannot.
pub struct Setup<C> {
    target: Target,
    second_server: Option<Backend>,
    gate: Box<Gate<C>>,
    run: Arc<Run<C>>,
}

/// Returns the capability that a case needs and the backend lacks, as its error.
type Gate<C> = dyn Fn(&C) -> Result<(), &'static str>;
/// Runs a case, with the URL of the server or the path of a program.
type Run<C> = dyn Fn(&C, &str) -> Result<(), Failed> + Send + Sync;

/// The source of the URL or the path that is passed to each case.
enum Target {
    /// The shared server of the backend.
    Shared,
    /// A URL or a program that the test file found, or the reason why there is none.
    Found(Result<String, String>),
}

impl<C: 'static> Setup<C> {
    /// For a backend that is not compiled into this test, since `feature` is off.
    #[must_use]
    pub fn not_compiled(feature: &str) -> Self {
        // The closure is never called, because a trial without a target does not run its case.
        Self::compiled(|_, _| Err("not compiled in".into()))
            .at(Err(format!("not compiled in: --features {feature}")))
    }

    /// Calls `run` with a case and the URL of the server, on a separate thread. The trial fails if `run`
    /// panics or returns an error. If `run` needs a runtime, it must start one.
    pub fn compiled(run: impl Fn(&C, &str) -> Result<(), Failed> + Send + Sync + 'static) -> Self {
        Self {
            target: Target::Shared,
            second_server: None,
            gate: Box::new(|_| Ok(())),
            run: Arc::new(run),
        }
    }

    /// The variant of [`compiled`](Self::compiled) for an asynchronous `run`. Each call gets a new runtime.
    pub fn asynchronous(run: impl AsyncFn(&C, &str) -> Result<(), Failed> + Send + Sync + 'static) -> Self {
        Self::compiled(move |case, target| block_on_cores(run(case, target)))
    }

    /// Lists a case as ignored if `gate` returns a capability that the case needs and the backend lacks.
    #[must_use]
    pub fn gated_by(mut self, gate: impl Fn(&C) -> Result<(), &'static str> + 'static) -> Self {
        self.gate = Box::new(gate);
        self
    }

    /// Passes `found` to the cases instead of the server of [`Backend::locate`]: for tests that start private
    /// servers from a program that may be missing. Has no effect if the backend is not compiled in.
    #[must_use]
    pub fn at(mut self, found: Result<String, String>) -> Self {
        if matches!(self.target, Target::Shared) {
            self.target = Target::Found(found);
        }
        self
    }

    /// Declares that the cases also use the shared server of `backend`. `scripts/test` starts it for them,
    /// and they are listed as ignored without it.
    #[must_use]
    pub fn also_needs(mut self, backend: Backend) -> Self {
        self.second_server = Some(backend);
        self
    }
}

impl<C: Send + Sync + 'static> Suite<C> {
    /// Creates a suite of `cases`, each with a unique name in snake case.
    ///
    /// # Panics
    ///
    /// Panics if two cases have the same name.
    pub fn new(cases: Vec<C>, name: fn(&C) -> &'static str) -> Self {
        let mut names = HashSet::new();
        for case in &cases {
            assert!(names.insert(name(case)), "two cases are named {}", name(case));
        }

        Self {
            cases: Arc::new(cases),
            name,
            backends: Vec::new(),
            deadline: DEADLINE,
            is_extended: false,
        }
    }

    /// Adds the trials of all cases on `backend`.
    #[must_use]
    pub fn on(mut self, backend: Backend, setup: Setup<C>) -> Self {
        let cases = Arc::clone(&self.cases);
        self.backends.push(BackendTrials {
            backend,
            variant: String::new(),
            is_extended: self.is_extended,
            setup,
            cases,
            name: self.name,
        });

        self
    }

    /// Adds the trials of all cases on PostgreSQL, once with each isolation level as the default. Their names
    /// begin with `prefix`, and with the level unless it is `READ COMMITTED`. The other levels are
    /// [`extended`](Self::extended).
    #[must_use]
    pub fn on_postgres(mut self, prefix: &str, setup: impl Fn() -> Setup<C>) -> Self {
        for level in Isolation::ALL {
            let variant = match level {
                Isolation::ReadCommitted => prefix.to_owned(),
                _ => format!("{prefix}{}::", level.name()),
            };

            let setup = match Backend::Postgres.locate() {
                Ok(url) => match level.apply(&url) {
                    Some(url) => setup().at(Ok(url)),
                    // `POSTGRES_TEST_URL` names the server. It may be a pooler, which refuses the URL option
                    // that sets the level, so all cases are gated.
                    None => setup().gated_by(|_| Err("a server that POSTGRES_TEST_URL does not name")),
                },
                // The trials will report that there is no server.
                Err(_) => setup(),
            };

            let cases = Arc::clone(&self.cases);
            self.backends.push(BackendTrials {
                backend: Backend::Postgres,
                variant,
                is_extended: self.is_extended || !matches!(level, Isolation::ReadCommitted),
                setup,
                cases,
                name: self.name,
            });
        }

        self
    }

    /// Adds the trials of all cases on every kind of `server`: with `Redis` also on Valkey and Redis Cluster,
    /// with `Kafka` and `Scylla` also on their clusters. `run` gets the name that the flag `--backend` of a
    /// binary has for the server, a case, and the URL. `is_compiled` tells whether the feature of the server
    /// is enabled.
    #[must_use]
    pub fn on_servers(
        mut self,
        server: Backend,
        is_compiled: bool,
        run: impl Fn(&str, &C, &str) -> Result<(), Failed> + Copy + Send + Sync + 'static,
    ) -> Self {
        let servers: &[_] = match server {
            Backend::Redis => &[Backend::Redis, Backend::Valkey, Backend::RedisCluster],
            Backend::Kafka => &[Backend::Kafka, Backend::KafkaCluster],
            Backend::Scylla => &[Backend::Scylla, Backend::ScyllaCluster],
            _ => &[server],
        };

        for &server in servers {
            // The binaries treat Valkey as Redis.
            let flag = if server == Backend::Valkey {
                "redis"
            } else {
                server.name()
            };

            let setup = if is_compiled {
                Setup::compiled(move |case, url| run(flag, case, url))
            } else {
                Setup::not_compiled(server.name())
            };
            self = self.on(server, setup);
        }

        self
    }

    /// Adds the trials of all cases on each program that [`RedisServer::find`] knows. A case receives the
    /// program in place of a URL, to start private servers.
    #[must_use]
    pub fn on_own_redis(mut self, setup: impl Fn() -> Setup<C>) -> Self {
        for backend in [Backend::Redis, Backend::Valkey] {
            self = self.on(backend, setup().at(RedisServer::find(backend)));
        }
        self
    }

    /// Adds the trials of another suite, for cases that run only on some backends.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.backends.extend(other.backends);
        self
    }

    /// Moves the cases that the suite has so far out of the gate, so that `scripts/test` runs them only with
    /// `--all`. This is for slow cases, and for those that need an unusual program.
    #[must_use]
    pub fn extended(mut self) -> Self {
        self.is_extended = true;
        for on_backend in &mut self.backends {
            on_backend.is_extended = true;
        }
        self
    }

    /// Sets the time limit of a trial; the default is three minutes. A trial that exceeds it fails instead of
    /// hanging.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Runs the trials that the arguments of the process select. Call this from `main`.
    pub fn main(self) -> ExitCode {
        Trials::from(self).main()
    }

    /// Creates a trial for each case on each backend, and a line of the summary for each backend. `required`
    /// are the backends whose absence is a failure.
    fn trials(self, prefix: &str, arguments: &Arguments, required: &Required) -> TrialList {
        let mut list = TrialList::default();
        for on_backend in self.backends {
            let setup = &on_backend.setup;
            let needs_only_shared = matches!(setup.target, Target::Shared) && setup.second_server.is_none();
            let required_by = required.by(on_backend.backend, needs_only_shared);
            on_backend.add_to(&mut list, prefix, arguments, required_by, self.deadline);
        }
        list
    }
}

impl<C: Send + Sync + 'static> BackendTrials<C> {
    /// Adds a trial for each case, and a line of the summary.
    fn add_to(
        &self,
        list: &mut TrialList,
        prefix: &str,
        arguments: &Arguments,
        required_by: Option<&'static str>,
        deadline: Duration,
    ) {
        let mut target = match &self.setup.target {
            Target::Shared => self.backend.locate(),
            Target::Found(found) => found.clone(),
        };

        let mut labels = String::new();
        if let Some(second) = self.setup.second_server {
            target = target.and_then(|target| second.locate().and(Ok(target)));
            labels = format!(" [+{second}]");
        }
        if self.is_extended {
            labels += " [extended]";
        }

        let mut gated_cases = Vec::new();
        for (index, case) in self.cases.iter().enumerate() {
            let case_name = (self.name)(case);
            let plan = if let Err(capability) = (self.setup.gate)(case) {
                gated_cases.push(format!("{case_name} (needs {capability})"));
                Plan::Gated(capability)
            } else {
                match target.clone() {
                    Ok(target) => self.plan_run(index, target),
                    Err(reason) => Plan::Missing { reason, required_by },
                }
            };

            let trial_name = format!("{prefix}{}{case_name}", self.variant);
            list.trials
                .push(plan.into_trial(self.backend, &trial_name, &labels, arguments, deadline));
        }

        list.summary += &self.summary_line(&target, &gated_cases);
    }

    /// The plan to run the case at `index`.
    fn plan_run(&self, index: usize, target: String) -> Plan {
        let cases = Arc::clone(&self.cases);
        let run = Arc::clone(&self.setup.run);
        Plan::Run(Box::new(move || run(&cases[index], &target)))
    }

    /// Says how many cases can run on this backend, and why the others cannot.
    fn summary_line(&self, target: &Result<String, String>, gated_cases: &[String]) -> String {
        let backend = self.backend;
        let total = self.cases.len();
        let runnable = total - gated_cases.len();
        let variant = if self.variant.is_empty() {
            String::new()
        } else {
            format!(" as {}*", self.variant)
        };

        match target {
            Err(reason) => format!("{backend:<15}0 of {total} cases{variant}: {reason}\n"),
            Ok(_) if gated_cases.is_empty() => format!("{backend:<15}{total} of {total} cases{variant}\n"),
            Ok(_) => {
                let gated = gated_cases.join(", ");
                format!("{backend:<15}{runnable} of {total} cases{variant}, gated: {gated}\n")
            }
        }
    }
}

/// The trials of a suite, and its lines of the summary that is printed after the run.
#[derive(Default)]
struct TrialList {
    trials: Vec<Trial>,
    summary: String,
}

/// The trials of several suites, which may have different types of cases, for one test program.
#[derive(Default)]
pub struct Trials {
    suites: Vec<PrefixedSuite>,
}

/// A suite whose type of cases is erased.
struct PrefixedSuite {
    /// The start of the names of its trials, such as `module::`.
    prefix: String,
    list_trials: Box<ListTrials>,
}

/// Calls `Suite::trials`.
type ListTrials = dyn FnOnce(&str, &Arguments, &Required) -> TrialList;

impl Trials {
    /// Adds the trials of a module, named `[backend] module::case`. Trials start in the order in which they
    /// were added.
    pub fn add(&mut self, module: &str, trials: Self) {
        for mut suite in trials.suites {
            suite.prefix = format!("{module}::{}", suite.prefix);
            self.suites.push(suite);
        }
    }

    /// Runs the trials that the arguments of the process select. Call this from `main`.
    pub fn main(self) -> ExitCode {
        restart_without_postgres_variables();

        let arguments = Arguments::from_args();
        let required = match Required::from_env() {
            Ok(required) => required,
            Err(error) => {
                let _ = writeln!(std::io::stderr(), "error: {error}");
                return ExitCode::from(2);
            }
        };

        let mut trials = Vec::new();
        let mut summary = "cases that each backend can run here:\n".to_owned();
        for PrefixedSuite { prefix, list_trials } in self.suites {
            let list = list_trials(&prefix, &arguments, &required);
            trials.extend(list.trials);

            // Each line of the summary begins with the module of its suite, padded to a column.
            let width = if prefix.is_empty() { 0 } else { 12 };
            summary.extend(
                list.summary
                    .lines()
                    .map(|line| format!("{prefix:<width$}{line}\n")),
            );
        }

        allow_open_files();
        let conclusion = libtest_mimic::run(&arguments, trials);
        if !arguments.list && arguments.format != Some(FormatSetting::Json) {
            let _ = writeln!(std::io::stdout(), "{summary}");
        }
        skipped::warn();
        conclusion.exit_code()
    }
}

impl<C: Send + Sync + 'static> From<Suite<C>> for Trials {
    fn from(suite: Suite<C>) -> Self {
        let suite = PrefixedSuite {
            prefix: String::new(),
            list_trials: Box::new(|prefix, arguments, required| suite.trials(prefix, arguments, required)),
        };
        Self { suites: vec![suite] }
    }
}

impl fmt::Debug for Trials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trials")
            .field("suites", &self.suites.len())
            .finish()
    }
}

/// The treatment of one case on one backend.
enum Plan {
    Run(Box<dyn FnOnce() -> Result<(), Failed> + Send>),
    /// The backend lacks this capability.
    Gated(&'static str),
    /// The backend is not compiled in, or not running.
    Missing {
        reason: String,
        /// The variable that makes this a failure.
        required_by: Option<&'static str>,
    },
}

impl Plan {
    fn into_trial(
        self,
        backend: Backend,
        name: &str,
        labels: &str,
        arguments: &Arguments,
        deadline: Duration,
    ) -> Trial {
        // With `--ignored` or `--include-ignored`, the trials of a missing backend fail; see below.
        let wants_ignored_trials = arguments.ignored || arguments.include_ignored;
        // Whether the trial neither runs its case nor fails in a normal run.
        let ignored = match &self {
            Self::Run(_) => false,
            Self::Gated(_) => true,
            Self::Missing { required_by, .. } => required_by.is_none(),
        };

        // The harness gets the flag only for `--list` and `--ignored`, which select by it. In a normal run,
        // the trial starts and reports itself as ignored, because only then does the harness show the reason.
        let has_ignored_flag = ignored && (arguments.list || arguments.ignored);
        let thread_name = format!("[{backend}] {name}");

        let run_trial = move || match self {
            Self::Run(run) => {
                let run = || wait::run_with_deadline(deadline, &thread_name, run);
                in_turn(&thread_name, run).map(|()| Completion::Completed)
            }
            Self::Gated(capability) => Ok(Completion::ignored_with(format!("needs {capability}"))),
            Self::Missing {
                reason,
                required_by: Some(variable),
            } => Err(format!("required by {variable}, but {reason}").into()),
            // The user has asked to run ignored trials too, so one that cannot run is a failure.
            Self::Missing { reason, .. } if wants_ignored_trials => Err(reason.into()),
            Self::Missing { reason, .. } => {
                skipped::record(backend, &reason);
                Ok(Completion::ignored_with(reason))
            }
        };

        Trial::ignorable_test(format!("{name}{labels}"), run_trial)
            .with_kind(backend.name())
            .with_ignored_flag(has_ignored_flag)
    }
}

/// Runs a trial beside others, or alone if its name says that it asserts a tight bound on the real clock.
fn in_turn<T>(name: &str, run: impl FnOnce() -> T) -> T {
    if name.ends_with("_in_time") {
        let _alone = RUNNING.write().unwrap_or_else(PoisonError::into_inner);
        run()
    } else {
        let _shared = RUNNING.read().unwrap_or_else(PoisonError::into_inner);
        run()
    }
}

/// A shell of macOS allows 256 open files, and each trial on a cluster has dozens of connections.
fn allow_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < OPEN_FILES) {
        limit.current = Some(limit.maximum.unwrap_or(OPEN_FILES).min(OPEN_FILES));
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

impl<C> fmt::Debug for Suite<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let backends: Vec<_> = self
            .backends
            .iter()
            .map(|on_backend| on_backend.backend)
            .collect();
        f.debug_struct("Suite")
            .field("cases", &self.cases.len())
            .field("backends", &backends)
            .finish()
    }
}

impl<C> fmt::Debug for Setup<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.target {
            Target::Shared => f.write_str("Setup(shared server)"),
            Target::Found(found) => f.debug_tuple("Setup").field(found).finish(),
        }
    }
}
