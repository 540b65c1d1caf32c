use std::{env, path::PathBuf, process::Command};

use bench::BoxError;

use crate::{Args, LINGER, Measured};

/// Runs the performance test for producers that Kafka provides. Its records have no headers.
pub(crate) fn publish(args: &Args, brokers: &str, topic: &str) -> Result<Measured, BoxError> {
    let properties = [
        format!("bootstrap.servers={brokers}"),
        "acks=all".into(),
        "enable.idempotence=true".into(),
        format!("linger.ms={}", LINGER.as_millis()),
        "batch.size=1000000".into(),
        "buffer.memory=67108864".into(),
    ];
    let count = args.messages.to_string();
    let size = args.payload.to_string();
    let mut command = tool("ProducerPerformance");
    command.args(["--topic", topic, "--num-records", &count, "--record-size", &size]);
    command
        .args(["--throughput", "-1", "--producer-props"])
        .args(properties);
    let output = run(&mut command)?;
    // 1000000 records sent, 400000.0 records/sec (38.15 MB/sec), ..
    let last = output
        .lines()
        .rfind(|line| line.contains("records sent"))
        .unwrap_or_default();
    let rate = last
        .split(", ")
        .nth(1)
        .and_then(|part| part.split(' ').next()?.parse().ok());
    measured(rate, &output)
}

/// Runs the performance test for consumers that Kafka provides.
pub(crate) fn consume(args: &Args, brokers: &str, topic: &str) -> Result<Measured, BoxError> {
    let mut command = tool("ConsumerPerformance");
    command.args(["--bootstrap-server", brokers, "--topic", topic]);
    command.args([
        "--messages",
        &(args.messages / 2).to_string(),
        "--timeout",
        "60000",
    ]);
    let output = run(&mut command)?;
    // .., fetch.nMsg.sec
    let last = output
        .lines()
        .rfind(|line| line.contains(", "))
        .unwrap_or_default();
    measured(
        last.rsplit(", ").next().and_then(|rate| rate.trim().parse().ok()),
        &output,
    )
}

/// Deletes the topics with this prefix, in which dots are the only special characters.
pub(crate) fn delete(brokers: &str, prefix: &str) -> Result<(), BoxError> {
    let topics = format!("{}.*", prefix.replace('.', "\\."));
    let mut command = tool("TopicCommand");
    command.args(["--bootstrap-server", brokers, "--delete", "--topic", &topics]);
    run(&mut command).map(drop)
}

fn measured(rate: Option<f64>, output: &str) -> Result<Measured, BoxError> {
    let per_second = rate.ok_or_else(|| format!("Kafka's tool said something else: {output}"))?;
    Ok(Measured {
        per_second,
        cpu: f64::NAN,
    })
}

/// A tool of the Kafka distribution that `scripts/backends up kafka` has downloaded.
fn tool(name: &str) -> Command {
    let home = env::var_os("BACKENDS_HOME").map(PathBuf::from);
    let home = home.unwrap_or_else(|| concat!(env!("CARGO_MANIFEST_DIR"), "/../.backends").into());
    let mut command = Command::new("java");
    command.args(["-Xmx512m", "-cp"]).arg(home.join("dist/kafka/*"));
    command.arg(format!("org.apache.kafka.tools.{name}"));
    command
}

fn run(command: &mut Command) -> Result<String, BoxError> {
    let output = command.output().map_err(|error| format!("java: {error}"))?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{command:?}: {}{}", text(&output.stdout), text(&output.stderr)).into())
    }
}
