//! `patterns demo`: patterns at work, one after the other, in two lines each.
//!
//! Each run is a child process of this executable with the flags that a user would type. What is shown comes
//! from its report.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus as Ended, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use bench::{
    ExitStatus, Report,
    format::{grouped, nanos, quantity},
};
use tokio::signal::unix::{SignalKind, signal};

const NEXT: &str = "
Try next:
  patterns                                             the list of commands
  patterns rate-limiter                                a longer run, with its whole report
  patterns realtime-dashboard --serve 127.0.0.1:8090   a leaderboard as a live page
";

pub(crate) const HELP: &str = "\
Examples:
  patterns demo            takes about half a minute
  patterns demo --short    takes some seconds

";

/// What the last child has written to its standard error.
const ERRORS: &str = "errors";
/// How often a child is looked at.
const LOOK: Duration = Duration::from_millis(10);

/// Runs the demonstration; a short one does about a tenth of the work.
pub(crate) fn drive(short: bool) -> anyhow::Result<ExitStatus> {
    let demo = Demo::new(short)?;
    let parts: [(&str, Part); 4] = [
        (
            "Rate limiter: clients send as fast as they can, far above their quota",
            Demo::limit,
        ),
        (
            "Circuit breaker: a service becomes slow, fails and recovers",
            Demo::circuit,
        ),
        (
            "Cache: rows change while they are loaded from a slow database",
            Demo::cache,
        ),
        (
            "Saga: the process that runs orders is ended by kill -9, and started again",
            Demo::saga,
        ),
    ];

    for (place, (title, part)) in parts.into_iter().enumerate() {
        bench::print(&format!("{}. {title}\n", place + 1))?;
        match part(&demo) {
            Ok(shown) => bench::print(&format!("   {shown}\n"))?,
            Err(_) if demo.is_interrupted() => return Ok(ExitStatus::Interrupted),
            Err(error) => return Err(error),
        }
    }

    bench::print(NEXT)?;
    Ok(ExitStatus::Ok)
}

type Part = fn(&Demo) -> anyhow::Result<String>;

struct Demo {
    short: bool,
    program: PathBuf,
    /// For reports, and for what a killed process leaves to the next one.
    folder: PathBuf,
    interrupted: Arc<AtomicBool>,
}

impl Demo {
    fn new(short: bool) -> anyhow::Result<Self> {
        let folder = env::temp_dir().join(format!("patterns-demo-{}", std::process::id()));
        if folder.exists() {
            // Of a process that had the same number, and was killed.
            fs::remove_dir_all(&folder)?;
        }

        fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;

        Ok(Self {
            short,
            program: env::current_exe()?,
            folder,
            interrupted: listen()?,
        })
    }

    fn limit(&self) -> anyhow::Result<String> {
        let report = self.report(&["rate-limiter", "--requests", self.size("20M", "50k")])?;
        let p99 = report
            .latency()
            .and_then(|latency| latency.at(0.99))
            .unwrap_or_default();

        Ok(format!(
            "{} requests at {}/s, p99 {}; {} refused. Clients that got more than their quota: 0 of {}",
            grouped(report.summary.operations),
            quantity(report.summary.ops_per_s),
            nanos(p99 as f64),
            grouped(count(&report, "denied")),
            report
                .config
                .get("keys")
                .and_then(|keys| keys.parse().ok())
                .map_or_else(String::new, grouped),
        ))
    }

    fn circuit(&self) -> anyhow::Result<String> {
        let report = self.report(&["circuit-breaker", "--requests", self.size("10M", "200k")])?;
        let saved = fact(&report, "calls saved")?;
        let share = saved
            .split_once('(')
            .and_then(|(_, share)| share.split_once(" %"))
            .map_or(saved, |share| share.0);

        Ok(format!(
            "It opened {} after the first failures, closed {} after the recovery, and kept {share} % of the bad calls away",
            fact(&report, "time to open, failing")?,
            fact(&report, "time to recover, failing")?,
        ))
    }

    fn cache(&self) -> anyhow::Result<String> {
        let stale = |protocol| -> anyhow::Result<String> {
            // The latency is long, so that loads and writes overtake each other however fast the processors
            // are.
            let load = "--db-latency 200ms --concurrency 4000 --rows 2k --distribution uniform --capacity 40k --writes 50% --requests";
            let flags = ["cache", "--protocol", protocol]
                .into_iter()
                .chain(load.split(' '));
            let report = self.report(&flags.chain([self.size("16k", "8k")]).collect::<Vec<_>>())?;

            // Only a protocol that promises it is held to it.
            let promised = report
                .invariants
                .iter()
                .find(|invariant| invariant.name.starts_with("no stale key"));
            let figures = promised.map_or_else(
                || fact(&report, "stale keys left"),
                |found| Ok(found.detail.as_str()),
            )?;

            Ok(figures.split(" entries").next().unwrap_or(figures).to_owned())
        };

        let deleting = stale("delete-after")?;
        let leasing = stale("lease")?;
        Ok(format!(
            "Stale entries in the end: {deleting} when a write deletes the entry, the usual way; {leasing} with leases"
        ))
    }

    fn saga(&self) -> anyhow::Result<String> {
        let folder = self.folder.join("shop");
        let folder = folder
            .to_str()
            .context("the name of the temporary folder is not Unicode")?;
        let flags = ["saga", "--folder", folder, "--concurrency", "64", "--requests"];
        let mut first = self.start(&[&flags[..], &["10M", "--quiet"]].concat())?;

        let began = || -> anyhow::Result<bool> {
            let command = Command::new(&self.program)
                .args(["saga", "list", "--folder", folder])
                .output()?;
            Ok(command.stdout.split(|byte| *byte == b'\n').count() > 20)
        };

        while !began()? {
            if self.is_interrupted() {
                first.kill()?;
            }

            if let Some(ended) = first.try_wait()? {
                self.check(ended, &flags)?;
            }
            thread::sleep(LOOK);
        }

        // On Unix this is SIGKILL.
        first.kill()?;
        first.wait()?;
        let report = self.report(&[&flags[..], &[self.size("5k", "100")]].concat())?;
        let money = report
            .invariants
            .iter()
            .find(|invariant| invariant.name.starts_with("what was paid"));

        Ok(format!(
            "The next process finished the {} orders in progress. No payment lost or repeated: {}",
            fact(&report, "finished first, for an earlier run")?,
            money.map_or("", |money| &money.detail)
        ))
    }

    fn size(&self, full: &'static str, short: &'static str) -> &'static str {
        if self.short { short } else { full }
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Runs `patterns` with `flags` to its end. A run whose invariants did not hold is an error.
    fn report(&self, flags: &[&str]) -> anyhow::Result<Report> {
        let path = self.folder.join("report.json");
        let json = path
            .to_str()
            .context("the name of the temporary folder is not Unicode")?;

        let mut child = self.start(&[flags, &["--quiet", "--json", json]].concat())?;
        let ended = loop {
            if self.is_interrupted() {
                let _ = child.kill();
            }

            match child.try_wait()? {
                Some(ended) => break ended,
                None => thread::sleep(LOOK),
            }
        };

        self.check(ended, flags)?;
        read(&path)
    }

    fn start(&self, flags: &[&str]) -> anyhow::Result<Child> {
        let errors = File::create(self.folder.join(ERRORS))?;
        let mut command = Command::new(&self.program);
        command
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(errors);

        command
            .spawn()
            .with_context(|| self.program.display().to_string())
    }

    fn check(&self, ended: Ended, flags: &[&str]) -> anyhow::Result<()> {
        if ended.success() {
            return Ok(());
        }

        if ended.code() == Some(ExitStatus::Interrupted.code().into()) {
            // Ctrl-C reaches all processes of a terminal, and maybe this one last.
            self.interrupted.store(true, Ordering::Relaxed);
        }

        let errors = fs::read_to_string(self.folder.join(ERRORS)).unwrap_or_default();
        bail!(
            "patterns {} ended with {ended}: {}",
            flags.join(" "),
            errors.trim()
        )
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Becomes true when Ctrl-C is pressed.
fn listen() -> anyhow::Result<Arc<AtomicBool>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;

    let mut interrupts = {
        let _inside = runtime.enter();
        signal(SignalKind::interrupt())?
    };

    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&interrupted);

    thread::spawn(move || {
        if runtime.block_on(interrupts.recv()).is_some() {
            flag.store(true, Ordering::Relaxed);
        }
    });

    Ok(interrupted)
}

fn read(path: &Path) -> anyhow::Result<Report> {
    let json = fs::read(path).with_context(|| path.display().to_string())?;
    serde_json::from_slice(&json).context("the report cannot be read")
}

fn fact<'a>(report: &'a Report, name: &str) -> anyhow::Result<&'a str> {
    let fact = report.facts.iter().find(|fact| fact.name == name);
    fact.map(|fact| fact.value.as_str())
        .with_context(|| format!("the report of {} does not say: {name}", report.benchmark))
}

fn count(report: &Report, class: &str) -> u64 {
    report
        .classes
        .iter()
        .find(|one| one.name == class)
        .map_or(0, |class| class.count)
}
