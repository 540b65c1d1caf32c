//! Tests how suites appear to a test runner: this program runs itself as a small suite and reads the output.

use std::{
    env,
    process::{Command, ExitCode},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::sync_channel,
    },
    time::Duration,
};

use testkit::{Backend, Failed, Setup, Suite};

/// Set in the child process: the name of its suite.
const SUITE: &str = "TESTKIT_SUITE";

fn main() -> ExitCode {
    match env::var(SUITE).as_deref() {
        Ok("bad") => bad(&["panics", "errs"], Duration::from_secs(60)),
        Ok("hanging") => bad(&["hangs"], Duration::from_millis(50)),
        Ok("timed") => timed(),
        Ok("declared") => declared(),
        Ok(_) => good(),
        Err(_) => Suite::new(CHECKS.to_vec(), |check| check.0)
            .on(Backend::Memory, Setup::compiled(|check: &Check, _| (check.1)()))
            .main(),
    }
}

/// A suite of two cases: one that runs on every backend, and one that the memory backend cannot pass.
fn good() -> ExitCode {
    let gate = |case: &&str| {
        if *case == "survives" {
            Err("durable")
        } else {
            Ok(())
        }
    };

    Suite::new(vec!["counts", "survives"], |case| case)
        .on(Backend::Memory, Setup::compiled(|_, _| Ok(())).gated_by(gate))
        .on(
            Backend::Redis,
            Setup::compiled(|_, url| expect("redis://explicit:1", url)),
        )
        .on(
            Backend::Valkey,
            Setup::compiled(|_, program| expect("/bin/own", program)).at(Ok("/bin/own".into())),
        )
        .on(Backend::Kafka, Setup::not_compiled("kafka"))
        .main()
}

/// A suite of cases that fail.
fn bad(cases: &[&'static str], deadline: Duration) -> ExitCode {
    let run = |case: &&str, _: &str| match *case {
        "panics" => panic!("told to"),
        "hangs" => {
            let (_hold, forever) = sync_channel::<()>(0);
            Ok(forever.recv()?)
        }
        _ => Err("no good".into()),
    };

    Suite::new(cases.to_vec(), |case| case)
        .on(Backend::Memory, Setup::compiled(run))
        .deadline(deadline)
        .main()
}

/// A suite whose second case fails if it overlaps with another.
fn timed() -> ExitCode {
    static RUNNING: AtomicUsize = AtomicUsize::new(0);

    let run = |case: &&str, _: &str| {
        let before = RUNNING.fetch_add(1, Ordering::SeqCst);
        // The time in which other cases would start.
        let (_hold, never) = sync_channel::<()>(0);
        let _ = never.recv_timeout(Duration::from_millis(50));
        let after = RUNNING.fetch_sub(1, Ordering::SeqCst);

        if case.ends_with("_in_time") && (before, after) != (0, 1) {
            return Err("not alone".into());
        }
        Ok(())
    };

    Suite::new(vec!["first", "ends_in_time", "last"], |case| case)
        .on(Backend::Memory, Setup::compiled(run))
        .extended()
        .main()
}

/// Suites that declare a tier or a second server, beside one that does not.
fn declared() -> ExitCode {
    let suite = |name: &'static str| Suite::new(vec![name], |case| case);
    let setup = || Setup::compiled(|_: &&str, _| Ok(()));

    suite("slow")
        .on(Backend::Memory, setup())
        .extended()
        .on(Backend::Disk, setup().also_needs(Backend::Redis))
        .and(suite("relays").on(Backend::Memory, setup().also_needs(Backend::Redis)))
        .and(suite("quick").on_postgres("", setup))
        .main()
}

fn expect(wanted: &str, got: &str) -> Result<(), Failed> {
    if got == wanted {
        Ok(())
    } else {
        Err(format!("got {got}, not {wanted}").into())
    }
}

#[derive(Clone, Copy)]
struct Check(&'static str, fn() -> Result<(), Failed>);

const CHECKS: &[Check] = &[
    Check("a_missing_server_is_ignored_with_the_reason", || {
        let run = Run::of("good", &[], &[])?;
        run.exits(0)?;
        run.prints("[memory] counts ... ok")?;
        run.prints("[redis] counts ... ignored (turned off by REDIS_TEST_URL=none)")?;
        run.prints("[kafka] counts ... ignored (not compiled in: --features kafka)")?;
        run.prints("3 passed; 0 failed; 5 ignored")?;
        run.prints("redis 0 of 2 cases: turned off by REDIS_TEST_URL=none")
    }),
    Check("a_run_warns_of_the_selected_trials_that_it_skipped", || {
        let run = Run::of("good", &["counts"], &[])?;
        run.prints("WARNING: 2 TESTS OF THIS PROGRAM DID NOT RUN")?;
        run.prints("1 on kafka: not compiled in: --features kafka")?;
        run.prints("1 on redis: turned off")?;

        // A gated case is no omission of the user.
        let run = Run::of("good", &["[memory]"], &[])?;
        if run.output.contains("WARNING") {
            return Err(run.output.into());
        }
        Ok(())
    }),
    Check("a_required_shared_server_does_not_require_more", || {
        let run = Run::of("good", &[], &[("REQUIRE_SERVERS", "redis,kafka")])?;
        run.exits(101)?;
        run.prints("required by REQUIRE_SERVERS, but turned off")?;
        run.prints("[kafka] counts ... ignored")
    }),
    Check("a_trial_with_a_tight_bound_runs_alone", || {
        Run::of("timed", &["--test-threads=3"], &[])?.exits(0)
    }),
    Check("a_required_server_that_is_missing_is_a_failure", || {
        let run = Run::of("good", &[], &[("REQUIRE_BACKENDS", "memory,redis")])?;
        run.exits(101)?;
        run.prints("[redis] counts ... FAILED")?;
        run.prints("required by REQUIRE_BACKENDS, but turned off by REDIS_TEST_URL=none")?;
        run.prints("[kafka] counts ... ignored")?;
        run.prints("3 passed; 2 failed; 3 ignored")
    }),
    Check("a_required_backend_that_is_not_compiled_in_is_a_failure", || {
        let run = Run::of("good", &[], &[("REQUIRE_BACKENDS", "kafka")])?;
        run.exits(101)?;
        run.prints("required by REQUIRE_BACKENDS, but not compiled in: --features kafka")
    }),
    Check(
        "an_unknown_required_name_is_an_error_that_names_the_known",
        || {
            let run = Run::of("good", &[], &[("REQUIRE_BACKENDS", "redis,mysql")])?;
            run.exits(2)?;
            run.prints(
                "error: REQUIRE_BACKENDS: unknown backend \"mysql\": known are memory, disk, redis, valkey",
            )
        },
    ),
    Check(
        "a_gated_case_is_ignored_even_where_required_and_summed_up",
        || {
            let run = Run::of("good", &["[memory]"], &[("REQUIRE_BACKENDS", "memory")])?;
            run.exits(0)?;
            run.prints("[memory] survives ... ignored (needs durable)")?;
            run.prints("memory 1 of 2 cases, gated: survives (needs durable)")
        },
    ),
    Check("an_explicit_url_is_what_the_case_gets", || {
        let run = Run::of("good", &["[redis]"], &[("REDIS_TEST_URL", "redis://explicit:1")])?;
        run.exits(0)?;
        run.prints("2 passed; 0 failed; 0 ignored")?;

        // A server that is named explicitly is required: if it were missing, the trial would have to fail.
        let run = Run::of("good", &["[redis]"], &[("REDIS_TEST_URL", "redis://other:1")])?;
        run.exits(101)?;
        run.prints("got redis://other:1, not redis://explicit:1")
    }),
    Check("listing_runners_are_told_what_is_ignored", || {
        let run = Run::of("good", &["--list", "--ignored"], &[])?;
        run.exits(0)?;
        let lists = |name| run.prints(name);

        [
            "[redis] counts: test",
            "[kafka] survives: test",
            "[memory] survives: test",
        ]
        .into_iter()
        .try_for_each(lists)?;

        if run.output.contains("[memory] counts") {
            return Err(format!("lists what would run: {}", run.output).into());
        }

        let run = Run::of("good", &["--include-ignored"], &[])?;
        run.exits(101)?;
        run.prints("3 passed; 4 failed; 1 ignored")
    }),
    Check("the_list_shows_tiers_and_second_servers", || {
        let run = Run::of("declared", &["--list"], &[("POSTGRES_TEST_URL", "none")])?;
        run.prints("[memory] slow [extended]: test")?;
        run.prints("[disk] slow [+redis] [extended]: test")?;
        run.prints("[memory] relays [+redis]: test")?;
        run.prints("[postgres] quick: test")?;
        run.prints("[postgres] serializable::quick [extended]: test")
    }),
    Check("a_trial_is_ignored_without_its_second_server", || {
        let variables = [("POSTGRES_TEST_URL", "none"), ("REQUIRE_SERVERS", "memory")];
        let run = Run::of("declared", &["[memory] relays"], &variables)?;
        run.prints("relays [+redis] ... ignored (turned off by REDIS_TEST_URL=none)")
    }),
    Check("a_panic_an_error_and_a_hang_are_failures", || {
        let run = Run::of("bad", &[], &[])?;
        run.exits(101)?;
        run.prints("test panicked: told to")?;
        run.prints("no good")?;
        run.prints("0 passed; 2 failed")?;

        let run = Run::of("hanging", &[], &[])?;
        run.exits(101)?;
        run.prints("no result within 50ms")
    }),
];

/// The result of a child process.
struct Run {
    code: Option<i32>,
    /// Both output streams, with runs of spaces collapsed.
    output: String,
}

impl Run {
    /// Runs a suite without any server, and with no other environment variables than these.
    fn of(suite: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<Self, Failed> {
        let mut command = Command::new(env::current_exe()?);
        for backend in Backend::ALL {
            command.env_remove(backend.url_variable());
        }

        command
            .env_remove("REQUIRE_BACKENDS")
            .env_remove("REQUIRE_SERVERS")
            .env("REDIS_TEST_URL", "none")
            .env(SUITE, suite);

        let done = command.args(arguments).envs(variables.iter().copied()).output()?;
        let text = [done.stdout, done.stderr]
            .map(|stream| String::from_utf8_lossy(&stream).into_owned())
            .concat();

        Ok(Self {
            code: done.status.code(),
            output: text
                .split(' ')
                .filter(|word| !word.is_empty())
                .collect::<Vec<_>>()
                .join(" "),
        })
    }

    fn exits(&self, code: i32) -> Result<(), Failed> {
        if self.code == Some(code) {
            Ok(())
        } else {
            Err(format!("exit {:?}: {}", self.code, self.output).into())
        }
    }

    fn prints(&self, text: &str) -> Result<(), Failed> {
        if self.output.contains(text) {
            Ok(())
        } else {
            Err(format!("no {text:?} in: {}", self.output).into())
        }
    }
}
