//! Compares the redirects of two URL shorteners.
//!
//! For the published ratio, both services use the disk. chhoto-url has its write-ahead log on, as its manual
//! advises, and its request log off.

use std::{fs, path::PathBuf, process::ExitCode, sync::Arc};

use bench::{__private::format, BoxError, Machine, Rng};
use clap::Parser;
use peers::server::{self, row, timed};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const EXAMPLE: &str = "\
Example:
  patterns url-shortener serve --create-quota 10000/min &
  for n in $(seq 1000); do
    curl -s 127.0.0.1:8090/api/links --json '{\"url\": \"https://example.com/'$n'\"}' | jq -r .short_url
  done > ours.txt
  scripts/figures.d/peers redirects ours.txt theirs.txt

Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed";

/// Compares the redirects per second of two URL shorteners
///
/// Both services must be running on this machine. They are measured alternately, with random short URLs. Any response other than a redirect
/// ends the comparison.
#[derive(Parser)]
#[command(name = "redirects", after_help = EXAMPLE)]
struct Args {
    /// A file with short URLs of ours, one on each line
    ours: PathBuf,
    /// A file with those of the other service
    theirs: PathBuf,
    /// Number of connections, each with one request in flight
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    connections: u64,
    /// Redirects of each in a round
    #[arg(long, default_value = "100k", value_parser = format::parse_count)]
    requests: u64,
    /// Interleaved rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
}

/// The target: at least as many redirects per second.
const BAR: f64 = 1.0;

/// The address of a service, and the paths of its short URLs.
struct Service {
    address: String,
    requests: Vec<String>,
}

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let (ours, theirs) = (Service::read(&args.ours)?, Service::read(&args.theirs)?);
    let load = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "{} redirects a round, {} rounds, {} connections; load average {load:.1}\n\n",
        args.requests, args.rounds, args.connections
    ))?;
    let mut rates = [Vec::new(), Vec::new()];
    // The first round is a warm-up.
    for round in 0..=args.rounds {
        for turn in 0..2 {
            let index = ((round + turn) % 2) as usize;
            let rate = rate(args, [&ours, &theirs][index], round).await?;
            if round > 0 {
                rates[index].push(rate);
            }
        }
    }
    row("redirects, to the other service", &rates[0], &rates[1], BAR)
}

async fn rate(args: &Args, service: &Arc<Service>, round: u64) -> Result<f64, BoxError> {
    let mut streams = Vec::new();
    for _ in 0..args.connections {
        let stream = TcpStream::connect(&service.address).await;
        let stream = stream.map_err(|error| format!("{}: {error}", service.address))?;
        stream.set_nodelay(true)?;
        streams.push(stream);
    }
    let each = args.requests.div_ceil(args.connections);
    let follow_all = async {
        let follow = |(connection, stream)| {
            tokio::spawn(follow(
                stream,
                Arc::clone(service),
                each,
                Rng::new(round, connection),
            ))
        };
        let tasks: Vec<_> = (0..).zip(streams).map(follow).collect();
        for task in tasks {
            task.await??;
        }
        Ok(())
    };
    timed(each * args.connections, follow_all).await
}

/// Requests short URLs one after the other on one connection.
async fn follow(
    mut stream: TcpStream,
    service: Arc<Service>,
    count: u64,
    mut rng: Rng,
) -> Result<(), BoxError> {
    let mut answer = vec![0; 16 * 1024];
    for _ in 0..count {
        let request = &service.requests[rng.below(service.requests.len() as u64) as usize];
        stream.write_all(request.as_bytes()).await?;
        let mut length = 0;
        while !is_whole(&answer[..length]) {
            match stream.read(&mut answer[length..]).await? {
                0 => return Err(format!("{}: incomplete response", service.address).into()),
                more => length += more,
            }
        }
        if !answer.starts_with(b"HTTP/1.1 30") {
            let answer = String::from_utf8_lossy(&answer[..length]);
            let (asked, said) = (request.lines().next(), answer.lines().next());
            let (asked, said) = (asked.unwrap_or_default(), said.unwrap_or_default());
            return Err(format!("{}: {asked}: {said}", service.address).into());
        }
    }
    Ok(())
}

/// Whether the response is complete: its head, and a body of the announced length.
fn is_whole(answer: &[u8]) -> bool {
    let Some(end) = answer.windows(4).position(|end| end == b"\r\n\r\n") else {
        return false;
    };
    let length = answer[..end].split(|byte| *byte == b'\n').find_map(|line| {
        let (name, value) = line.split_at_checked("content-length:".len())?;
        let value = name
            .eq_ignore_ascii_case(b"content-length:")
            .then(|| str::from_utf8(value).ok())??;
        value.trim().parse::<usize>().ok()
    });
    answer.len() >= end + 4 + length.unwrap_or(0)
}

impl Service {
    fn read(path: &PathBuf) -> Result<Arc<Self>, BoxError> {
        let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let parts = |line: &str| {
            let (address, path) = line.trim().strip_prefix("http://")?.split_once('/')?;
            Some((address.to_owned(), path.to_owned()))
        };
        let links: Option<Vec<_>> = text.lines().map(parts).collect();
        let links = links.filter(|links| links.iter().all(|(address, _)| *address == links[0].0));
        let Some(links) = links.filter(|links| !links.is_empty()) else {
            return Err(format!("{}: one http://HOST:PORT/CODE on each line", path.display()).into());
        };
        let request =
            |(address, path): &(String, String)| format!("GET /{path} HTTP/1.1\r\nhost: {address}\r\n\r\n");
        let requests = links.iter().map(request).collect();
        Ok(Arc::new(Self {
            address: links[0].0.clone(),
            requests,
        }))
    }
}
