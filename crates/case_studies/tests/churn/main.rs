//! Runs consumers, pub/sub groups, handoffs and sagas while their members and their servers come and go.
//!
//! A *member* is a process that sends and handles the items of all workloads. The first member is never restarted,
//! because that would hide a stuck consumer, and in the end it has to finish all work alone.
//!
//! `CHURN_SEEDS="1 2 3"` selects the seeds. Each takes two to three minutes on servers of its own, and fixes the
//! operations, but not their exact timing.
//!
//! Nothing may be lost, and each key has to stay in order apart from duplicates. Consumers, handoffs and
//! sagas run on Kafka and Redis Cluster, pub/sub groups on Kafka, and consumers on PostgreSQL. Members join,
//! leave, die, stall and freeze. Brokers restart, and the URL lists one or all. Redis gains and loses a
//! master, and fails over on request.

use std::{
    collections::BTreeMap, env, fs, net::TcpStream, path::Path, process::ExitCode, thread, time::Duration,
};

use testkit::{Backend, Failed, KafkaServer, Scratch, Server, Setup, Suite};

mod journal;
mod member;
mod plan;
mod servers;

use journal::{Findings, Journal};
use plan::Operation;
use servers::Servers;

/// The test fails after this many seconds without progress.
const PATIENCE: u32 = 120;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "--member") {
        member::main(&arguments[1..]);
        return ExitCode::SUCCESS;
    }

    let requested = env::var("CHURN_SEEDS").ok();
    let seeds = requested.as_deref().unwrap_or("0").split_whitespace();
    let cases = seeds.map(|seed| (seed.parse().expect("a number"), &*format!("seed_{seed}").leak()));
    let suite = Suite::new(cases.collect(), |(_, name)| name);

    let setup = Setup::compiled(|&(seed, _), jars| run(seed, jars))
        .at(KafkaServer::find())
        .gated_by(move |_| requested.as_ref().map(drop).ok_or("the variable CHURN_SEEDS"));
    suite
        .on(Backend::KafkaCluster, setup)
        .deadline(Duration::from_secs(900))
        .main()
}

fn run(seed: u64, jars: &str) -> Result<(), Failed> {
    let directory = Scratch::new()?;
    let journal = Journal::open(directory.path(), "test");
    let Err(failed) = churn(seed, jars, &journal) else {
        return Ok(());
    };

    let kept = env::temp_dir().join(testkit::unique(&format!("churn_{seed}")));
    fs::write(&kept, journal.text())?;
    let operations = journal.findings().operations.join("\n");
    let reason = failed.message().unwrap_or_default();
    Err(format!(
        "{operations}\nthe journal is in {}\nCHURN_SEEDS={seed} fails: {reason}",
        kept.display()
    )
    .into())
}

fn churn(seed: u64, jars: &str, journal: &Journal) -> Result<(), Failed> {
    let mut servers = Servers::start(jars, seed)?;
    let mut members = Members {
        journal,
        urls: servers.urls(seed),
        running: BTreeMap::new(),
        started: 0,
    };
    members.apply(Operation::Join(0))?;
    wait_for(journal, |findings| findings.idle.clone())?;

    thread::scope(|scope| {
        let kafka = scope.spawn(|| servers::restart_brokers(&mut servers.kafka, seed, journal));
        let redis = scope.spawn(|| servers::change_masters(&mut servers.redis, seed, journal));
        for operation in plan::generate(seed) {
            members.apply(operation)?;
        }
        [kafka, redis]
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })?;

    // Stalls and outages can leave the other members no time to work. One then has to show that it can.
    if !journal.findings().unshared.is_empty() {
        members.apply(Operation::Join(1))?;
        wait_for(journal, |findings| findings.unshared.clone())?;
        members.apply(Operation::Leave(1))?;
    }

    members.apply(Operation::Finish)?;
    wait_for(journal, |findings| findings.unfinished.clone())
}

/// Waits until `pending` returns nothing. Gives up as soon as a guarantee is broken, or when the list stops changing.
fn wait_for(journal: &Journal, pending: impl Fn(&Findings) -> Vec<String>) -> Result<(), Failed> {
    let mut seen = BTreeMap::new();
    loop {
        let findings = journal.findings();
        if !findings.violations.is_empty() {
            return Err(findings.violations.join("\n").into());
        }

        let pending = pending(&findings).join("\n");
        if pending.is_empty() {
            return Ok(());
        }

        let seconds = seen.entry(pending.clone()).or_insert(0);
        *seconds += 2;
        if *seconds > PATIENCE {
            let causes = findings.causes.join("\n");
            return Err(format!("no progress for {PATIENCE} s\n{pending}\n{causes}").into());
        }
        pause(2);
    }
}

struct Members<'a> {
    journal: &'a Journal,
    urls: [String; 3],
    running: BTreeMap<u64, Server>,
    started: u64,
}

impl Members<'_> {
    fn apply(&mut self, operation: Operation) -> Result<(), Failed> {
        self.journal.operation(format_args!("{operation:?}"));
        match operation {
            Operation::Join(seat) => self.start(seat)?,
            Operation::Leave(seat) => self.running.remove(&seat).ok_or("no member")?.terminate()?,
            Operation::Kill(seat) => self.running.remove(&seat).ok_or("no member")?.kill()?,
            Operation::Freeze(seat) => self.running[&seat].freeze()?,
            Operation::Thaw(seat) => self.running[&seat].thaw()?,
            Operation::Stall(seat) => fs::write(self.journal.stall_flag(seat), "")?,
            Operation::Resume(seat) => fs::remove_file(self.journal.stall_flag(seat))?,
            Operation::Wait(seconds) => pause(seconds),
            Operation::Finish => fs::write(self.journal.finish_flag(), "")?,
        }
        Ok(())
    }

    fn start(&mut self, seat: u64) -> Result<(), Failed> {
        let arguments = |port: u16, _: &Path| {
            let mut arguments = vec![
                "--member".to_owned(),
                self.journal.directory.display().to_string(),
            ];
            arguments.extend([port.into(), seat, self.started].map(|number| number.to_string()));
            arguments.extend(self.urls.clone());
            arguments
        };

        // Another build of this program shows whether the test finds a fault of that build.
        let program = env::var_os("CHURN_MEMBER").map_or_else(env::current_exe, |path| Ok(path.into()))?;
        let member = Server::start(program, arguments, |address| {
            TcpStream::connect(address).map(drop)
        })?;
        self.running.insert(seat, member);
        self.started += 1;
        Ok(())
    }
}

fn pause(seconds: u64) {
    thread::sleep(Duration::from_secs(seconds));
}
