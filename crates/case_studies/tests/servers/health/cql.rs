//! A Cassandra cluster loses its nodes one by one, and restarts with one missing. All checks share that cluster,
//! because a start takes minutes of CPU time.

use std::time::Duration;

use backends::{__private::cql::prepare, Backend, Config, Cql};
use rate_limiter::RateLimiter;
use testkit::{CassandraCluster, CassandraServer, Failed, Suite, Test, poll, tests};
use tokio::runtime::Runtime;

use super::Patterns;
use crate::examples::Outcome;

/// How long the nodes and the clients may take to notice that a node has come or gone.
const DEADLINE: Duration = Duration::from_mins(3);
const KEYSPACES: [&str; 2] = ["shop", "staging"];

pub(super) fn suite() -> Suite<Test> {
    tests![
        |test, jars| test(jars)?;
        health_needs_a_majority_and_a_restart_keeps_keyspaces_apart,
    ]
    .on(
        testkit::Backend::Scylla,
        Test::setup().at(CassandraServer::find()),
    )
    .extended()
}

fn health_needs_a_majority_and_a_restart_keeps_keyspaces_apart(jars: &str) -> Outcome {
    let runtime = Runtime::new()?;
    let mut cluster = CassandraCluster::start(jars)?;
    let urls = KEYSPACES.map(|keyspace| format!("{}/{keyspace}?timeout=60s", cluster.url()));
    poll(DEADLINE, || runtime.block_on(create_keyspaces(&cluster.url())))?;

    let patterns = runtime.block_on(Patterns::open("scylla", &urls[0]))?;
    let wait_until_healthy = || poll(DEADLINE, || runtime.block_on(patterns.check(true)));
    wait_until_healthy()?;

    cluster.stop(2)?;
    wait_until_healthy()?;

    cluster.stop(1)?;
    runtime.block_on(patterns.check(false))?;

    cluster.stop(0)?;
    cluster.restart(&[0, 1])?;
    wait_until_healthy()?;
    runtime.block_on(keyspaces_stay_apart(&urls))
}

/// Fails until the nodes have found each other.
async fn create_keyspaces(url: &str) -> Outcome {
    let cql = connect(url).await?;
    if cql.session()?.get_cluster_state().get_nodes_info().len() < 3 {
        return Err("a node is missing".into());
    }

    for keyspace in KEYSPACES {
        cql.create_keyspace(keyspace).await?;
    }
    Ok(())
}

/// A service starts in two keyspaces, on nodes that have not heard from the third since their restart.
async fn keyspaces_stay_apart(urls: &[String; 2]) -> Outcome {
    let mut limiters = Vec::new();
    for url in urls {
        let limiter = RateLimiter::open(&Backend::open(url).await?, "api", "1/day").await?;
        limiter.allow::<bool>("bob").await?;
        limiters.push(limiter);
    }
    for limiter in &limiters {
        assert!(
            limiter.allow("ann").await?,
            "the other keyspace has used up the quota"
        );
    }

    // A user's own statements are kept apart, too.
    let select = "SELECT key FROM api;";
    let (mut ours, mut drivers) = (Vec::new(), Vec::new());
    for url in urls {
        let session = connect(url).await?.session()?;
        ours.push(prepare(&session, "test", select).await?);
        drivers.push(session.prepare(select).await?);
    }
    assert_ne!(ours[0].get_id(), ours[1].get_id());
    assert_eq!(
        drivers[0].get_id(),
        drivers[1].get_id(),
        "the restart has not provoked shared ids"
    );
    Ok(())
}

async fn connect(url: &str) -> Result<Cql, Failed> {
    Ok(Cql::connect(&Config::parse(url)?).await?)
}
