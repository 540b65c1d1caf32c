//! No pattern loses a lease while the application has borrowed all that it can from their pool of PostgreSQL connections.

use std::{future::pending, time::Duration};

use backends::{Backend, Config, HandlerResult, Postgres};
use futures_util::future::join_all;
use testkit::{Backend as Storage, Failed, PostgresServer, Test, Trials, block_on, tests};
use tokio::{select, sync::watch, task::JoinSet, time::timeout};

use crate::{
    examples::{Account, LONG, Outcome},
    rights::NAME,
};

const LEASE: Duration = Duration::from_secs(2);

/// The name of each pattern whose work has begun, once for each time.
type Starts = watch::Sender<Vec<&'static str>>;

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on(test(program))?;
        leases_outlast_the_borrowers_of_a_default_pool,
        leases_outlast_the_borrower_of_a_pool_of_two,
    ];
    tests
        .on(Storage::Postgres, Test::setup().at(PostgresServer::find()))
        .into()
}

async fn leases_outlast_the_borrowers_of_a_default_pool(program: &str) -> Outcome {
    // The consumer keeps one more connection, on which it listens.
    check_leases(program, 16, 14).await
}

async fn leases_outlast_the_borrower_of_a_pool_of_two(program: &str) -> Outcome {
    check_leases(program, 2, 1).await
}

async fn check_leases(program: &str, pool_size: usize, lendable: usize) -> Outcome {
    let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let url = format!("{}?max_connections={pool_size}&timeout=60s", server.url());
    let postgres = Postgres::connect(&Config::parse(&url)?).await?;
    let (backend, rival) = (Backend::from(postgres.clone()), Backend::open(&url).await?);
    let (backend, rival) = (backend.unchecked(), rival.unchecked());

    let (starts, mut started) = watch::channel(Vec::new());
    let mut tasks = JoinSet::new();
    run_all(&mut tasks, &backend, &starts, true).await?;
    started.wait_for(|started| started.len() == 4).await?;

    // Those that get no connection keep waiting for one, ahead of any renewal.
    let (lent, mut borrowed) = watch::channel(0);
    let borrowers = join_all((0..2 * pool_size).map(async |_| {
        let _connection = postgres.connection().await.unwrap();
        lent.send_modify(|count| *count += 1);
        pending::<()>().await;
    }));
    let takeover = async {
        borrowed.wait_for(|count| *count >= lendable).await?;
        run_all(&mut tasks, &rival, &starts, false).await?;
        let _ = timeout(3 * LEASE, started.wait_for(|started| started.len() > 4)).await;
        Ok::<_, Failed>(())
    };
    select! {
        _ = borrowers => unreachable!("borrowers never end"),
        ended = takeover => ended?,
    }

    assert_eq!(starts.borrow()[4..], [""; 0], "these have started again");
    assert_eq!(*lent.borrow(), lendable);
    assert!(tasks.try_join_next().is_none(), "a pattern has stopped");
    Ok(())
}

/// Runs each pattern with work that never ends. The first process also queues that work.
async fn run_all(tasks: &mut JoinSet<()>, backend: &Backend, starts: &Starts, is_first: bool) -> Outcome {
    consumer(tasks, backend, starts.clone(), is_first).await?;
    saga(tasks, backend, starts.clone(), is_first).await?;
    reactor(tasks, backend, starts.clone(), is_first).await?;
    permit(tasks, backend, starts.clone()).await
}

async fn work(starts: Starts, pattern: &'static str) -> HandlerResult {
    starts.send_modify(|started| started.push(pattern));
    pending().await
}

async fn consumer(tasks: &mut JoinSet<()>, backend: &Backend, starts: Starts, is_first: bool) -> Outcome {
    use streams::{Consumer, Options, Record, Stream as _};

    let orders = streams::open(backend, NAME).await?;
    if is_first {
        orders.append_one(Record::new("paid").with_key("order-7")).await?;
    }

    let billing = Consumer::join(&orders, "billing", Options::new().lease(LEASE)).await?;
    tasks.spawn(async move { _ = billing.process(|_| work(starts.clone(), "consumer")).await });
    Ok(())
}

async fn saga(tasks: &mut JoinSet<()>, backend: &Backend, starts: Starts, is_first: bool) -> Outcome {
    use saga::{Call, Engine, Saga, Step};

    async fn reserve(_: &mut u32, call: &Call<Starts>) -> HandlerResult {
        work(call.services().clone(), "saga").await
    }

    let saga = Saga::new([Step::new("reserve", reserve)]);
    let builder = Engine::builder(saga, starts, saga::open(backend, NAME).await?);
    let orders = builder.lease(LEASE).build()?;
    tasks.spawn(async move {
        if is_first {
            _ = orders.execute("order-7", 0).await;
        } else {
            pending::<()>().await;
        }
    });
    Ok(())
}

async fn reactor(tasks: &mut JoinSet<()>, backend: &Backend, starts: Starts, is_first: bool) -> Outcome {
    use cqrs::{Aggregates, CommandIds, EventHandler, Reactor, Recorded};

    struct Announce(Starts);

    impl EventHandler for Announce {
        async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
            work(self.0.clone(), "reactor").await
        }
    }

    let store = cqrs::open(backend, NAME).await?;
    let builder = Reactor::builder("announce").lease(LEASE).timeout(LONG);
    let reactor = builder.start(&store, &store, Announce(starts)).await?;
    if is_first {
        Aggregates::<Account, _>::new(&store)
            .execute("alice", 500)
            .await?;
    }

    tasks.spawn(async move {
        let _running = reactor;
        pending::<()>().await;
    });
    Ok(())
}

async fn permit(tasks: &mut JoinSet<()>, backend: &Backend, starts: Starts) -> Outcome {
    let calls = rate_limiter::Semaphore::open(backend, NAME, 1)
        .await?
        .lease(LEASE)?;
    tasks.spawn(async move {
        let permit = calls.acquire("tenant-7", LONG).await.unwrap();
        select! {
            _ = work(starts, "permit") => {}
            () = permit.lost() => {}
        }
    });
    Ok(())
}
