//! [`drive`]: the steps that every load test takes, from its flags to its report.

use bench::{Ceiling, Config, ExitStatus, Highlight, Report, RunArgs, Usage, Workload};

use crate::{Backend, Measured, Setup, Target, TextArgs, setup::runner_config};

/// The flags of a load test.
pub trait LoadTest {
    /// The storages that it can use.
    const BACKENDS: &'static [Backend];

    /// Why it cannot run with `--virtual-time`, if it cannot.
    const NEEDS_REAL_TIME: Option<&'static str>;

    /// Checks its own flags. [`check`] does the rest.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    /// Says where the test runs, and how hard. This must have no effect, and must accept unchecked flags.
    fn setup(&self) -> Setup;
}

/// Checks all flags of a load test, without running it.
///
/// # Errors
///
/// Returns the first mistake in the flags.
pub fn check<T: LoadTest>(test: &T) -> Result<(), Usage> {
    // This comes first, because a test may know why a storage does not suit it.
    test.check().map_err(Usage)?;

    let Setup { target, run, .. } = test.setup();
    target.location.check(target.command, T::BACKENDS)?;
    run.check().map_err(Usage)?;
    match T::NEEDS_REAL_TIME {
        Some(reason) => run.require_real_time(reason).map_err(Usage),
        None => Ok(()),
    }
}

/// Checks the flags, connects, measures the ceiling of the server, calls `body`, and cleans up.
///
/// `body` opens the pattern on the [`target`](LoadRun::target), and passes its workload to
/// [`measure`](LoadRun::measure).
///
/// # Errors
///
/// Returns the first error of these steps. A mistake in the flags is a [`Usage`].
pub fn drive<T>(
    test: &impl LoadTest,
    body: impl FnOnce(&LoadRun<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    check(test)?;
    test.setup().run(body)
}

/// A load test that is connected to its storage, and ready to measure.
#[derive(Debug)]
pub struct LoadRun<'a> {
    /// The storage.
    pub target: &'a Target,
    /// The flags of the runner, with the defaults for this storage.
    pub flags: RunArgs,
    /// The configuration of the runner.
    pub config: Config,
    /// The number of requests in one operation.
    pub batch: usize,
    pub(crate) text: TextArgs,
    pub(crate) ceiling: Option<Ceiling>,
}

impl LoadRun<'_> {
    /// Returns this run with other flags of the runner, for a test that knows them only once it is connected.
    #[must_use]
    pub fn with_flags(&self, change: impl FnOnce(&mut RunArgs)) -> Self {
        let mut flags = self.flags.clone();
        change(&mut flags);

        Self {
            config: runner_config(&flags, self.batch),
            flags,
            ceiling: self.ceiling.clone(),
            ..*self
        }
    }

    /// Runs `workload`. Afterwards, `complete` adds the flags and facts of the pattern to the report, which also
    /// gets the ceiling and the memory of the server.
    ///
    /// # Errors
    ///
    /// Returns an error if the run cannot be started.
    pub fn measure(
        &self,
        workload: impl Workload,
        complete: impl FnOnce(&mut Report),
    ) -> anyhow::Result<Measured> {
        let complete = |report: &mut Report| {
            report.ceilings.extend(self.ceiling.clone());
            complete(report);
            self.target.add_memory(report);
        };
        crate::measure(
            self.target.command(),
            &self.flags,
            &self.config,
            workload,
            complete,
        )
    }

    /// Prints the report with the results that `highlights` returns at its top, and writes its files.
    ///
    /// # Errors
    ///
    /// Returns an error if the report cannot be written.
    pub fn write(
        &self,
        measured: Measured,
        highlights: impl FnOnce(&Report) -> Vec<Highlight>,
    ) -> anyhow::Result<ExitStatus> {
        self.text.write(&self.flags.output, measured, highlights)
    }
}
