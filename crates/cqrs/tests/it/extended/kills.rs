//! A service that is killed again and again, at any point.

use std::{
    env,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use backends::Disk;
use cqrs::{
    Aggregates, Checkpoint, CommandError, CommandId, CommandIds, DiskStore, EventHandler, EventStore as _,
    Feed as _, HandlerResult, Reactor, Recorded, StreamId, Tables,
};
use testkit::{Scratch, SplitMix64};

use crate::{
    bank::{Account, BankCommand, Happened, SOON},
    tables::{Rows, rows},
};

/// The environment variable with the directory of the service.
const FOLDER: &str = "CQRS_TEST_FOLDER";
/// The environment variable with the progress of each client.
const CLIENTS: &str = "CQRS_TEST_CLIENTS";
/// The environment variable with the number of kills.
const KILLS: &str = "CQRS_KILLS";
const FEW_KILLS: u64 = 4;

/// Reacts to each deposit of a client with a deposit to a bonus account.
struct Bonus(Aggregates<Account, DiskStore>);

impl EventHandler for Bonus {
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        let Some(client) = event.key().strip_prefix("client-") else {
            return Ok(());
        };

        match self
            .0
            .execute_once(
                ids.command(0),
                &format!("bonus-{client}"),
                BankCommand::Deposit(1),
            )
            .await
        {
            Err(CommandError::Failed(error)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

struct Service {
    disk: Disk,
    store: DiskStore,
    accounts: Aggregates<Account, DiskStore>,
    tables: Tables,
    reactor: Reactor,
}

impl Service {
    async fn start(folder: &Path) -> Self {
        let disk = Disk::open(folder).await.unwrap();
        let store = DiskStore::open(&disk, "bank").await.unwrap();
        let accounts = Aggregates::builder(&store).snapshots(&store, 16).build();
        let tables = Tables::follow(&store, Rows::<1>::default()).await.unwrap();
        // The lease is short, so that a process takes over before it is killed in turn.
        let reactor = Reactor::builder("bonus")
            .start_at_beginning()
            .lease(Duration::from_millis(100))
            .start(&store, &store, Bonus(accounts.clone()))
            .await
            .unwrap();

        Self {
            disk,
            store,
            accounts,
            tables,
            reactor,
        }
    }
}

/// The child process of the test below, which starts itself again.
#[expect(clippy::print_stdout, reason = "the parent reads these lines")]
async fn serves_until_it_is_killed(folder: &str, clients: &str) {
    let service = Service::start(folder.as_ref()).await;
    println!("\nstarted 0 0");
    let accounts = Arc::new(service.accounts.clone());

    let clients = clients
        .split(',')
        .map(|told| told.parse::<u64>().unwrap())
        .enumerate()
        .map(|(client, told)| {
            let accounts = Arc::clone(&accounts);
            tokio::spawn(async move {
                // A deposit that was not acknowledged is sent again, since it may have been executed.
                for n in told + 1.. {
                    let id = CommandId(n.into());
                    let done = accounts
                        .execute_once(id, &format!("client-{client}"), BankCommand::Deposit(n))
                        .await
                        .unwrap();

                    assert_eq!(done.version, n);
                    println!("\ndone {client} {n}");
                }
            })
        });

    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
}

/// Runs the service, kills it after this many lines, and records what its clients were told.
fn serve(folder: &Path, told: &mut [u64], lines: u64) {
    let clients: Vec<String> = told.iter().map(ToString::to_string).collect();
    let mut child = Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "extended::kills::nothing_is_lost_skipped_or_done_twice_by_a_service_that_is_killed",
            "--nocapture",
        ])
        .env(FOLDER, folder)
        .env(CLIENTS, clients.join(","))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let mut count = 0;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        let mut words = line.split(' ');
        let (Some("started" | "done"), Some(client), Some(n)) = (words.next(), words.next(), words.next())
        else {
            continue;
        };

        let client: usize = client.parse().unwrap();
        let n: u64 = n.parse().unwrap();
        told[client] = told[client].max(n);
        count += 1;

        if count == lines {
            child.kill().unwrap();
        }
    }

    child.wait().unwrap();
    assert!(count >= lines, "the service ended by itself after {count} lines");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_skipped_or_done_twice_by_a_service_that_is_killed() {
    if let (Ok(folder), Ok(clients)) = (env::var(FOLDER), env::var(CLIENTS)) {
        return serves_until_it_is_killed(&folder, &clients).await;
    }

    let kills = env::var(KILLS).map_or(FEW_KILLS, |kills| kills.parse().unwrap());
    let scratch = Scratch::new().unwrap();
    let mut told = [0; 8];

    let mut random = SplitMix64(19);
    for _ in 0..kills {
        let lines = random.below(300) + 1;
        tokio::task::block_in_place(|| serve(scratch.path(), &mut told, lines));
    }

    let Service {
        disk,
        store,
        accounts,
        tables,
        reactor,
    } = Service::start(scratch.path()).await;

    let mut expected = Vec::new();
    let mut deposits = 0;
    for (client, told) in told.into_iter().enumerate() {
        // One deposit more than the client was told of may have been executed.
        let key = format!("client-{client}");
        let current = accounts.current(&key).await.unwrap();

        assert!(
            (told..=told + 1).contains(&current.version),
            "{key}: told {told}, stored {}",
            current.version
        );

        let mut stored = Vec::new();
        loop {
            let after = stored.len() as u64;
            let batch = store
                .read(&StreamId::new("account", &key).unwrap(), after, 500)
                .await
                .unwrap();

            stored.extend(batch.iter().map(|event| event.decode::<Happened>().unwrap()));
            if batch.is_end() {
                break;
            }
        }

        assert!(
            stored
                .into_iter()
                .eq((1..=current.version).map(Happened::Deposited))
        );

        assert_eq!(current.state.balance, current.version * (current.version + 1) / 2);
        reactor.wait(current.position, SOON).await.unwrap();
        let bonus = accounts.current(&format!("bonus-{client}")).await.unwrap();
        assert_eq!(
            bonus.version, current.version,
            "the commands that follow from the deposits of {key}"
        );
        expected.push((key, current.state.balance as i64, current.version as i64));

        expected.push((
            format!("bonus-{client}"),
            bonus.version as i64,
            bonus.version as i64,
        ));

        deposits += current.version;
    }

    expected.retain(|row| row.2 > 0);
    expected.sort_unstable();

    // Every position, without a gap.
    let mut seen = Checkpoint::default();
    loop {
        let batch = store.read_shard(0, seen.total(), 1_000).await.unwrap();
        batch.iter().for_each(|event| {
            assert_eq!(event.position().number, seen.total() + 1);
            seen.advance(event.position());
        });

        if batch.is_end() {
            break;
        }
    }

    assert_eq!(seen.total(), 2 * deposits);
    tables.wait(seen, SOON).await.unwrap();
    assert_eq!(rows(&disk).await, expected);
    println!("{kills} kills, {deposits} deposits");
}
