//! Turns the flags of `patterns compare` into a plan for each pattern: the cases to run, each a variant on a
//! backend, with their command lines; and the backends that are left out.
//!
//! A *variant* is one choice within a pattern, such as an algorithm. A *round* runs each case once. An *overview*
//! is `compare all`, which runs only the main variants of every pattern. A [`Source`] says where the server
//! of a case comes from, and a [`Storage`](super::servers::Storage) is that server once it runs.

use std::time::Duration;

use bench::{
    __private::format::{command_line, seconds},
    Survives, Usage,
};

use super::{
    args::{Args, DEFAULT_SEED},
    backend::{Backend, BackendList, Kind, is_database, names, single_server},
    catalog::PATTERNS,
    pattern::{Length, Pattern, Variant},
    results::LeftOut,
    servers::Source,
    slo::{Goal, search::USUAL_STEPS},
    vary::{Value, Variation},
};
use crate::programs;

/// The time that all runs of a pattern measure by default. Starting and checking them takes about as long.
const MEASURING_TIME: Duration = Duration::from_secs(30);
/// A default run is longer than the period of the rate limiter's quota, so that it includes the start of a
/// new window.
const MIN_RUN_DURATION: Duration = Duration::from_millis(1200);
const MAX_RUN_DURATION: Duration = Duration::from_secs(3);
/// With more cases, the default is two rounds.
const MAX_CASES_FOR_THREE_ROUNDS: usize = 12;
/// The same for `--slo`, whose runs must be long enough for a percentile at a low rate.
const SLO_MEASURING_TIME: Duration = Duration::from_secs(150);
const MIN_SLO_RUN_DURATION: Duration = Duration::from_secs(3);
const MAX_SLO_RUN_DURATION: Duration = Duration::from_secs(5);
const MAX_DEFAULT_WARMUP: Duration = Duration::from_secs(10);
/// The rates at which `--requests` is taken as a time, for the length of the warm-up.
const NOMINAL_PER_S_IN_MEMORY: f64 = 3e6;
const NOMINAL_PER_S_ELSEWHERE: f64 = 1e4;

/// The runs of one pattern.
pub(super) struct Plan {
    pub(super) pattern: &'static Pattern,
    pub(super) cases: Vec<Case>,
    pub(super) left_out: Vec<LeftOut>,
    pub(super) rounds: u32,
    /// The requests of a run; if `None`, the duration applies.
    pub(super) requests: Option<u64>,
    pub(super) duration: Duration,
    /// The value of `--warmup`.
    pub(super) warmup: Option<Duration>,
    /// The value of `--slo`.
    pub(super) goal: Option<Goal>,
    /// The value of `--vary`.
    pub(super) vary: Option<Variation>,
    /// The value of `--durability`.
    pub(super) durability: Option<Survives>,
    seed: u64,
    /// Whether the pattern was selected by `all`, which runs only its main variants.
    is_overview: bool,
    /// The flags after `--`.
    user_flags: Vec<String>,
}

/// A variant on a backend, with one value of `--vary` if that is given.
#[derive(Clone)]
pub(super) struct Case {
    pub(super) variant: &'static Variant,
    pub(super) backend: Backend,
    pub(super) source: Source,
    pub(super) value: Option<Value>,
    /// The Redis that is the cache, if the backend is the database behind a cache.
    pub(super) cache: Option<(Kind, Source)>,
}

/// How hard one run drives its backend.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// As fast as it can, unless the user's flags set a rate.
    Full,
    /// An open loop that offers `per_s` units of work a second, with `per_operation` of them in one call.
    Rate {
        per_s: f64,
        per_operation: f64,
        duration: Duration,
    },
}

/// The URLs of the servers of a run. Without one, a command uses the server of `scripts/backends`.
pub(super) struct Addresses {
    pub(super) url: Option<String>,
    pub(super) cache_url: Option<String>,
}

impl Plan {
    /// The plans of the patterns that `args` names.
    pub(super) fn for_all_patterns(args: &Args) -> Result<Vec<Self>, Usage> {
        args.check_files().map_err(Usage)?;

        // The shell splits `keys=1k, 10k`, and the second value would be reported as an unknown pattern.
        if args.vary.as_ref().is_some_and(|text| text.ends_with(',')) {
            return Err(Usage(
                "--vary ends with a comma; put a list with spaces in quotes".to_owned(),
            ));
        }

        let is_overview = args.patterns == ["all"];
        let patterns: Vec<_> = if is_overview {
            let fits = |pattern: &&Pattern| args.slo.is_none() || pattern.without_goal.is_none();
            PATTERNS.iter().filter(fits).collect()
        } else {
            let found = args.patterns.iter().map(|name| find_pattern(name));
            found.collect::<Result<_, _>>()?
        };
        check_variants(&args.only, &patterns)?;
        args.check_flags().map_err(Usage)?;

        for pattern in &patterns {
            if let (Some(_), Some(reason)) = (&args.slo, pattern.without_goal) {
                return Err(Usage(format!(
                    "--slo does not go with {}: {reason}",
                    pattern.name
                )));
            }
        }

        let backends = args.backends().map_err(Usage)?;
        let plans: Vec<_> = patterns
            .into_iter()
            .map(|pattern| Self::new(pattern, args, backends.as_ref(), is_overview))
            .collect::<Result<_, _>>()
            .map_err(|error| Usage(format!("--vary: {error}")))?;

        for name in args.flag_names() {
            if plans.iter().any(|plan| plan.every_variant_sets(name)) {
                return Err(Usage(format!(
                    "each variant sets --{name}; choose variants with --only"
                )));
            }
        }

        Ok(plans)
    }

    /// Whether the user's flag of this name would have no effect on any case.
    fn every_variant_sets(&self, name: &str) -> bool {
        !self.cases.is_empty() && self.cases.iter().all(|case| sets_flag(case.variant, name))
    }

    /// Fails only if `--vary` does not suit the pattern.
    fn new(
        pattern: &'static Pattern,
        args: &Args,
        backends: Option<&BackendList>,
        is_overview: bool,
    ) -> Result<Self, String> {
        let variants = select_variants(pattern, &args.only, is_overview);
        let backends = select_backends(pattern, backends, is_overview);

        let mut cases = Vec::new();
        let mut left_out = Vec::new();
        for backend in &backends {
            match cases_on(backend, pattern, &variants, args.masters.into()) {
                Ok(found) => cases.extend(found),
                Err(reason) => left_out.push(LeftOut {
                    backend: backend.label.clone(),
                    reason,
                }),
            }
        }

        for variant in named_variants(pattern, &args.only) {
            left_out.extend(missing_backend(pattern, variant, &backends));
        }

        let vary = args.vary.as_ref().map(|text| Variation::parse(text, pattern));
        let vary = vary.transpose()?;
        if let Some(vary) = &vary {
            cases = with_each_value(&cases, vary, args)?;
        }

        let rounds = match args.rounds {
            Some(rounds) => rounds,
            None if is_overview || args.slo.is_some() => 1,
            None if cases.len() <= MAX_CASES_FOR_THREE_ROUNDS => 3,
            None => 2,
        };

        let duration = match (args.duration, &args.slo) {
            (Some(duration), _) => duration,
            (None, Some(_)) => default_slo_duration(cases.len()),
            (None, None) => default_duration(cases.len(), rounds),
        };

        Ok(Self {
            pattern,
            vary,
            duration,
            warmup: args.warmup,
            goal: args.slo.clone(),
            durability: args.durability,
            cases,
            left_out,
            rounds,
            requests: args.requests,
            seed: args.seed,
            is_overview,
            user_flags: args.flags.clone(),
        })
    }

    /// The number of runs that the plan is expected to take.
    pub(super) fn runs(&self) -> usize {
        let at_a_rate = match self.goal {
            Some(_) => USUAL_STEPS,
            None => usize::from(self.has_equal_rate_runs()),
        };
        self.cases.len() * (self.rounds as usize + at_a_rate)
    }

    /// Whether latencies need runs of their own. In memory they do not: all cases have the same number of
    /// calls in flight, and an open loop would measure its own timer. With `--vary`, the question is how
    /// the value changes the latency under load, so it comes from the same run as the throughput.
    pub(super) fn has_equal_rate_runs(&self) -> bool {
        let leaves_memory = self.cases.iter().any(|case| case.backend.kind != Kind::Memory);
        let has_own_pace = self.has_user_flag("rate") || self.has_user_flag("virtual-time");
        self.pattern.can_be_paced()
            && self.cases.len() > 1
            && leaves_memory
            && !has_own_pace
            && self.vary.is_none()
    }

    /// A run at this rate. With `--requests`, it has half as many, and so takes as long as the slowest
    /// case at full load.
    pub(super) fn load_at(&self, per_s: f64, per_operation: f64) -> Load {
        let duration = match self.requests {
            Some(requests) => {
                let millis = (1e3 * 0.5 * requests as f64 / per_s).ceil() as u64;
                Duration::from_millis(millis).min(self.duration)
            }
            None => self.duration,
        };
        Load::Rate {
            per_s,
            per_operation,
            duration,
        }
    }

    fn has_user_flag(&self, name: &str) -> bool {
        self.varied_flag() == Some(name) || self.user_flags.iter().any(|word| flag_name(word) == Some(name))
    }

    fn varied_flag(&self) -> Option<&str> {
        self.vary.as_ref().map(|vary| vary.flag.as_str())
    }

    /// The flags that all cases share, as they are shown.
    pub(super) fn shown_workload(&self) -> String {
        let shared = without_flags(self.workload(), self.varied_flag().as_slice());
        command_line(&override_flags(shared, &self.user_flags))
    }

    /// The command that repeats a case, on the servers of `scripts/backends` unless the user has named one.
    /// It may contain a password.
    pub(super) fn standalone_command(&self, case: &Case) -> Vec<String> {
        let addresses = Addresses {
            url: case.backend.url.clone(),
            cache_url: None,
        };
        [words("patterns"), self.arguments(case, &addresses, Load::Full)].concat()
    }

    /// The arguments of `patterns` for a run of `case`.
    pub(super) fn arguments(&self, case: &Case, addresses: &Addresses, load: Load) -> Vec<String> {
        let mut flags = backend_flags(self.pattern, case, addresses);
        flags.extend(self.workload());
        flags.extend(match load {
            Load::Full => self.length_flag(case.backend.kind),
            Load::Rate {
                per_s,
                per_operation,
                duration,
            } => {
                // `--rate` counts operations.
                let rate = (per_s / per_operation).clamp(0.001, 1e9);
                words(&format!("--rate {rate:.6} --duration {}", seconds(duration)))
            }
        });
        flags.extend(self.warmup_flag(case.backend.kind));
        if self.pattern.is_seeded && self.seed != DEFAULT_SEED {
            flags.extend(words(&format!("--seed {}", self.seed)));
        }

        // The variant comes last: a user's flag must not turn it into another one under the same name.
        let flags = override_flags(flags, &self.user_flags_for(case, load));
        let flags = override_flags(flags, &words(case.variant.flags));

        let mut arguments = vec![self.pattern.name.to_owned()];
        arguments.extend(self.pattern.subcommand.map(str::to_owned));
        arguments.extend(flags);
        arguments
    }

    /// The flags of `--vary` and after `--` that apply to a run of `case` with this load.
    fn user_flags_for(&self, case: &Case, load: Load) -> Vec<String> {
        let omitted: &[&str] = match load {
            // The user's bounds are those of the full load.
            Load::Rate { .. } => &["fail-on"],
            Load::Full if self.goal.is_some() => &["arrivals"],
            Load::Full => &[],
        };
        let mut names: Vec<_> = case.variant.ignored_flags.split_whitespace().collect();
        names.extend(omitted);

        let mut flags = self.user_flags.clone();
        flags.extend(case.value.iter().map(|value| format!("--{}", value.setting)));
        without_flags(flags, &names)
    }

    /// The flags of the pattern that all of its cases share, before the user's flags override them.
    fn workload(&self) -> Vec<String> {
        if self
            .pattern
            .replacing_flags
            .iter()
            .any(|name| self.has_user_flag(name))
        {
            return Vec::new();
        }
        let mut flags = words(self.pattern.workload);

        // The stress flags simulate a slow database. If one case has a real one, no case gets them, since all
        // rows must share a workload.
        let has_database = self.cases.iter().any(|case| is_database(case.backend.kind));
        if !self.is_overview && !has_database {
            flags.extend(words(self.pattern.stress_flags));
        }
        flags
    }

    /// The requests of a run on this kind of backend, if `--requests` is given.
    fn requests_on(&self, kind: Kind) -> Option<u64> {
        // An overview gives slow backends a hundredth of the requests, since all of them would take hours.
        let is_reduced = self.is_overview && (self.pattern.is_slow_on)(kind);
        let divisor = if is_reduced { 100 } else { 1 };
        self.requests.map(|requests| requests.div_ceil(divisor))
    }

    /// By default, the warm-up takes a third of the time of the run, which must be guessed for `--requests`.
    fn warmup_flag(&self, kind: Kind) -> Vec<String> {
        let run_s = match self.requests_on(kind) {
            Some(requests) if kind == Kind::Memory => requests as f64 / NOMINAL_PER_S_IN_MEMORY,
            Some(requests) => requests as f64 / NOMINAL_PER_S_ELSEWHERE,
            None => self.duration.as_secs_f64(),
        };
        let default = Duration::from_millis((1e3 * run_s / 3.0).round() as u64).min(MAX_DEFAULT_WARMUP);
        let warmup = self.warmup.unwrap_or(default);

        // A simulated run has nothing to warm, and a killed one cannot continue after a warm-up.
        let is_cold = self.has_user_flag("virtual-time") || self.has_user_flag("kill");
        if warmup.is_zero() || !self.pattern.can_be_paced() || is_cold {
            return Vec::new();
        }
        words(&format!("--warmup {}", seconds(warmup)))
    }

    /// The flag that ends a run, like `--requests 10M` or `--duration 3s`.
    fn length_flag(&self, kind: Kind) -> Vec<String> {
        let requests = self.requests_on(kind);
        let flag = match (self.pattern.length, requests) {
            (Length::Duration, None) => format!("--duration {}", seconds(self.duration)),
            (Length::Duration, Some(requests)) => format!("--requests {}", short_count(requests)),
            // This command takes only a count, so a duration is converted at the pattern's nominal rate.
            (Length::Count { flag, per_second }, _) => {
                let for_duration = (per_second as f64 * self.duration.as_secs_f64()).ceil() as u64;
                format!("{flag} {}", short_count(requests.unwrap_or(for_duration)))
            }
        };

        words(&flag)
    }
}

fn find_pattern(typed: &str) -> Result<&'static Pattern, Usage> {
    // An unknown name becomes empty, which matches no pattern and gives the error below.
    let name = programs::canonical_name(typed).unwrap_or_default();
    PATTERNS
        .iter()
        .find(|pattern| pattern.name == name)
        .ok_or_else(|| {
            let names: Vec<_> = PATTERNS.iter().map(|pattern| pattern.name).collect();
            Usage(format!(
                "no pattern {:?}; use `all` on its own, or any of {}",
                command_line(&[typed]),
                names.join(", ")
            ))
        })
}

/// Checks that each name of `--only` is a variant of one of the patterns.
fn check_variants(only: &[String], patterns: &[&Pattern]) -> Result<(), Usage> {
    let with_variants = patterns.iter().filter(|pattern| pattern.has_variants());
    let known: Vec<_> = with_variants
        .flat_map(|pattern| pattern.variant_names())
        .collect();

    match only.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(_) if known.is_empty() => Err(Usage("--only: there are no variants; use --backend".to_owned())),
        Some(name) => Err(Usage(format!(
            "--only: no variant {name:?}; there are {}",
            known.join(", ")
        ))),
    }
}

/// The variants to run: those that `--only` names. If it names none of this pattern, all of them, or the main
/// ones in an overview.
fn select_variants(pattern: &Pattern, only: &[String], is_overview: bool) -> Vec<&'static Variant> {
    let named = named_variants(pattern, only);
    if !named.is_empty() {
        return named;
    }

    let all = pattern.variants.iter();
    if is_overview {
        all.filter(|variant| variant.is_main).collect()
    } else {
        all.collect()
    }
}

fn named_variants(pattern: &Pattern, only: &[String]) -> Vec<&'static Variant> {
    let variants = pattern.variants.iter();
    variants
        .filter(|variant| only.contains(&variant.name.to_owned()))
        .collect()
}

/// The backends to run on. Without `--backend`, the variants of a single pattern are compared in memory.
fn select_backends(pattern: &Pattern, requested: Option<&BackendList>, is_overview: bool) -> Vec<Backend> {
    match requested {
        Some(BackendList::Listed(backends)) => backends.clone(),
        None if pattern.has_variants() && !is_overview => vec![Kind::Memory.into()],
        Some(BackendList::All) | None => pattern.backends.iter().copied().map(Backend::from).collect(),
    }
}

/// The cases of `variants` on one backend, or the reason why there are none. `masters` is the size of a Redis
/// Cluster that has to be started.
fn cases_on(
    backend: &Backend,
    pattern: &Pattern,
    variants: &[&'static Variant],
    masters: usize,
) -> Result<Vec<Case>, String> {
    let kind = backend.kind;
    if !pattern.backends.contains(&kind) {
        let names = names(pattern.backends.iter().copied());
        return Err(format!("{} is compared on {names}", pattern.name));
    }

    let source = Source::find(backend, masters)?;
    let mut cache = None;
    if pattern.has_database && is_database(kind) {
        // A clustered database gets a clustered cache. `single_server` is `Some` only for a cluster.
        let cache_kind = match single_server(kind) {
            Some(_) => Kind::RedisCluster,
            None => Kind::Redis,
        };
        cache = Some((cache_kind, Source::find(&cache_kind.into(), masters)?));
    }

    let cases: Vec<_> = variants
        .iter()
        .filter(|variant| variant.runs_on(kind))
        .map(|variant| Case {
            variant,
            backend: backend.clone(),
            source: source.clone(),
            value: None,
            cache: cache.clone().filter(|_| variant.uses_cache()),
        })
        .collect();

    if cases.is_empty() {
        return Err("the variants of --only need another --backend".to_owned());
    }
    Ok(cases)
}

/// Repeats each case for each value. It fails if something else sets the flag too, because a row could then name
/// one value and run with another.
fn with_each_value(cases: &[Case], vary: &Variation, args: &Args) -> Result<Vec<Case>, String> {
    let flag = &vary.flag;
    if args.flag_names().any(|name| name == flag) {
        return Err(format!("--{flag} also has a fixed value; leave that out"));
    }

    let mut repeated = Vec::new();
    for case in cases {
        if sets_flag(case.variant, flag) {
            let name = case.variant.name;
            return Err(format!(
                "the variant {name} sets --{flag}; choose variants with --only"
            ));
        }
        repeated.extend(vary.values.iter().map(|value| Case {
            value: Some(value.clone()),
            ..case.clone()
        }));
    }
    Ok(repeated)
}

fn sets_flag(variant: &Variant, name: &str) -> bool {
    let mut words = variant.flags.split_whitespace();
    words.any(|word| flag_name(word) == Some(name))
}

/// Names the backends that `variant` needs, if none of them is among the `chosen` ones.
fn missing_backend(pattern: &Pattern, variant: &Variant, chosen: &[Backend]) -> Option<LeftOut> {
    // A variant that runs on every backend needs no note: `cases_on` already reports unsupported backends.
    let needed = variant.backends?;
    if chosen.iter().any(|backend| needed.contains(&backend.kind)) {
        return None;
    }

    let supported = pattern.backends.iter().copied();
    Some(LeftOut {
        backend: names(supported.filter(|kind| needed.contains(kind))),
        reason: format!("{} runs only there; see --backend", variant.name),
    })
}

/// Divides [`MEASURING_TIME`] among the runs, in tenths of a second.
fn default_duration(cases: usize, rounds: u32) -> Duration {
    let runs = (cases as u64 * u64::from(rounds)).max(1);
    let tenths = MEASURING_TIME.as_secs() * 10 / runs;
    Duration::from_millis(tenths * 100).clamp(MIN_RUN_DURATION, MAX_RUN_DURATION)
}

/// Divides [`SLO_MEASURING_TIME`] among the runs, in whole seconds.
fn default_slo_duration(cases: usize) -> Duration {
    let runs = (cases * (1 + USUAL_STEPS)).max(1) as u64;
    Duration::from_secs(SLO_MEASURING_TIME.as_secs() / runs).clamp(MIN_SLO_RUN_DURATION, MAX_SLO_RUN_DURATION)
}

/// The flags that point the command of `pattern` at the backend of `case`.
fn backend_flags(pattern: &Pattern, case: &Case, addresses: &Addresses) -> Vec<String> {
    let kind = case.backend.kind;
    let mut flags = Vec::new();
    let mut add = |flag: &str, value: Option<String>| {
        if let Some(value) = value {
            flags.extend([flag.to_owned(), value]);
        }
    };

    if pattern.has_database && is_database(kind) {
        add("--backend", case.cache.as_ref().map(|(kind, _)| kind.to_string()));
        add("--url", addresses.cache_url.clone());
        add("--db", Some(kind.to_string()));
        add("--db-url", addresses.url.clone());
    } else if !kind.is_memory() {
        add("--backend", Some(kind.to_string()));
        add("--url", addresses.url.clone());
    }

    flags
}

/// Appends `overrides` to `flags`, from which it removes the flags of the same names with their values.
fn override_flags(flags: Vec<String>, overrides: &[String]) -> Vec<String> {
    let overridden: Vec<_> = overrides.iter().filter_map(|word| flag_name(word)).collect();

    let mut merged = without_flags(flags, &overridden);
    merged.extend_from_slice(overrides);
    merged
}

/// Removes the flags with these names, and their values.
fn without_flags(mut flags: Vec<String>, names: &[&str]) -> Vec<String> {
    let mut is_kept = true;
    flags.retain(|word| {
        // A value shares the fate of the flag before it.
        if let Some(name) = flag_name(word) {
            is_kept = !names.contains(&name);
        }
        is_kept
    });
    flags
}

/// `keys` for `--keys` and for `--keys=1M`; `None` for a value.
fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix("--")?.split('=').next()
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Writes 10,000,000 as `10M`, and 20,000 as `20k`.
fn short_count(count: u64) -> String {
    match count {
        _ if count.is_multiple_of(1_000_000) => format!("{}M", count / 1_000_000),
        _ if count.is_multiple_of(1_000) => format!("{}k", count / 1_000),
        _ => count.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_flag_replaces_an_earlier_one_with_its_value() {
        let merged = override_flags(words("--quota 1/s --keys 5 --a 1"), &words("--keys=7 --b --a 2"));
        assert_eq!(merged, words("--quota 1/s --keys=7 --b --a 2"));
    }

    /// A flag that a command has renamed or dropped would otherwise show only on the server that needs it.
    #[test]
    fn the_commands_accept_every_case_of_the_catalog() {
        let addresses = Addresses {
            url: None,
            cache_url: None,
        };

        for pattern in PATTERNS {
            let plan = Plan {
                pattern,
                cases: Vec::new(),
                left_out: Vec::new(),
                rounds: 1,
                requests: None,
                duration: MIN_RUN_DURATION,
                warmup: None,
                goal: None,
                vary: None,
                durability: None,
                // Not the default, so that `--seed` is among the arguments.
                seed: 7,
                is_overview: false,
                user_flags: Vec::new(),
            };

            let mut command = crate::command();
            for variant in pattern.variants {
                for kind in pattern.backends.iter().filter(|kind| variant.runs_on(**kind)) {
                    let case = Case {
                        variant,
                        backend: (*kind).into(),
                        source: Source::Script,
                        value: None,
                        cache: (pattern.has_database && is_database(*kind))
                            .then_some((Kind::Redis, Source::Script)),
                    };

                    let at_a_rate = pattern.can_be_paced().then(|| plan.load_at(100.0, 3.0));
                    for load in [Load::Full].into_iter().chain(at_a_rate) {
                        let arguments = [words("patterns"), plan.arguments(&case, &addresses, load)].concat();
                        let has_rate_of_calls = arguments.iter().any(|word| word == "33.333333");
                        assert_eq!(
                            has_rate_of_calls,
                            matches!(load, Load::Rate { .. }),
                            "{arguments:?}"
                        );
                        if let Err(error) = command.try_get_matches_from_mut(&arguments) {
                            panic!("{arguments:?}: {error}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn every_load_test_has_a_comparison() {
        for command in programs::subcommands().filter(|command| command.get_name() != "bench") {
            assert!(find_pattern(command.get_name()).is_ok(), "{}", command.get_name());
        }
    }
}
