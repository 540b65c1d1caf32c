//! Runs the Sublist of nats-server in a separate process: the Go program in `sublist/`.

use std::{
    env, fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    time::Duration,
};

use bench::BoxError;

use crate::{measure::BLOCK, sets::Set};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/pubsub_match/sublist");

/// The running program.
#[derive(Debug)]
pub(crate) struct Sublist {
    process: Child,
    /// Closing this pipe ends the process.
    questions: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

/// Builds the Go program in the directory of this binary.
pub(crate) fn build() -> Result<PathBuf, BoxError> {
    let program = env::current_exe()?.with_file_name("sublist");
    let mut go = Command::new("go");
    let built = go
        .current_dir(SOURCE)
        .args(["build", "-o"])
        .arg(&program)
        .arg(".")
        .status();
    match built.map_err(|error| format!("go, which builds the peer: {error}"))? {
        status if status.success() => Ok(program),
        status => Err(format!("go build in {SOURCE}: {status}").into()),
    }
}

/// The version of nats-server that the program uses.
pub(crate) fn version() -> &'static str {
    let required = include_str!("sublist/go.mod").split("nats-server/v2 v").nth(1);
    required
        .and_then(|rest| rest.split_whitespace().next())
        .unwrap_or("unknown")
}

impl Sublist {
    /// Starts the program with the subscriptions of `set`.
    pub(crate) fn start(program: &Path, set: &Set) -> Result<Self, BoxError> {
        let file = program.with_extension("txt");
        fs::write(
            &file,
            format!("{}\n\n{}\n", set.patterns.join("\n"), set.topics.join("\n")),
        )?;
        let mut command = Command::new(program);
        command
            .arg(&file)
            .arg(BLOCK.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let (Some(questions), Some(answers)) = (process.stdin.take(), process.stdout.take()) else {
            return Err("the peer has no pipes".into());
        };
        Ok(Self {
            process,
            questions: Some(questions),
            answers: BufReader::new(answers),
        })
    }

    /// The total number of matches of all topics.
    pub(crate) fn count(&mut self) -> Result<u64, BoxError> {
        Ok(self.ask("count")?.parse()?)
    }

    /// Measures like [`turn`](crate::measure::turn).
    pub(crate) fn turn(&mut self, threads: usize, slot: Duration) -> Result<f64, BoxError> {
        Ok(self
            .ask(&format!("turn {threads} {}", slot.as_nanos()))?
            .parse()?)
    }

    fn ask(&mut self, question: &str) -> Result<String, BoxError> {
        let questions = self.questions.as_mut().ok_or("the peer has ended")?;
        writeln!(questions, "{question}")?;
        let mut answer = String::new();
        self.answers.read_line(&mut answer)?;
        Ok(answer.trim_end().to_owned())
    }
}

impl Drop for Sublist {
    fn drop(&mut self) {
        drop(self.questions.take());
        // An error is ignored, because the process has no state to save.
        let _ = self.process.wait();
    }
}
