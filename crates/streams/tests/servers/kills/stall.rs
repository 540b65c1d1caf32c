//! A consumer that only seems dead: its link stalls for longer than its lease, and then delivers what it has held back.

use std::time::Duration;

use streams::{Consumer, Options, Record, Stream as _};
use testkit::{Backend, Direction, Failed, FaultProxy, Setup, Suite, Trials};
use tokio::time::timeout;

use super::{TIMEOUT, open, wait};

pub(super) fn trials() -> Trials {
    let setup = |backend: Backend, is_compiled: bool, feature: &str| {
        if is_compiled {
            Setup::asynchronous(async move |_: &&str, url: &str| late_ack(backend, url).await)
        } else {
            Setup::not_compiled(feature)
        }
    };
    let redis = |backend| setup(backend, cfg!(feature = "redis"), "redis");
    let postgres = setup(Backend::Postgres, cfg!(feature = "postgres"), "postgres");

    Suite::new(vec!["skipping_copies_loses_no_edit"], |case| case)
        .on(Backend::Redis, redis(Backend::Redis))
        .on(Backend::Valkey, redis(Backend::Valkey))
        .on(Backend::Postgres, postgres)
        .deadline(2 * TIMEOUT)
        .into()
}

async fn late_ack(backend: Backend, url: &str) -> Result<(), Failed> {
    let authority = url.split(['/', '?']).nth(2).ok_or("the URL has no address")?;
    let address = authority
        .rsplit_once('@')
        .map_or(authority, |(_, address)| address);
    let proxy = FaultProxy::start(address.parse()?)?;

    let name = testkit::unique("stall");
    let (direct, _) = open::open(backend, url, &name).await?;
    let (proxied, _) = open::open(
        backend,
        &url.replacen(address, &proxy.addr().to_string(), 1),
        &name,
    )
    .await?;
    let options = Options::new().skip_copies().lease(Duration::from_secs(1));
    let job = Record::new("index").with_key("page-7");

    direct.append_one(job.clone()).await?;
    let stalled = Consumer::join(&proxied, "g", options.clone()).await?;
    let first_run = timeout(TIMEOUT, stalled.take(1)).await??;
    proxy.delay(Direction::ToServer, 2 * TIMEOUT);
    stalled.ack_all(&first_run);

    // The page is edited twice. The successor skips copies, fails, and is shut down.
    direct.append_one(job.clone()).await?;
    direct.append_one(job).await?;
    let successor = Consumer::join(&direct, "g", options).await?;
    wait("the copies are fetched", || successor.stats().skipped > 0);
    let failed_run = timeout(TIMEOUT, successor.take(1)).await??;
    successor.fail(&failed_run[0], "the index is down");
    successor.close().await?;

    proxy.heal();
    timeout(TIMEOUT, stalled.flush()).await??;
    assert_eq!(
        direct.waiting("g").await?,
        1,
        "no run has succeeded since the edits"
    );

    stalled.ack_all(&timeout(TIMEOUT, stalled.take(1)).await??);
    stalled.close().await?;
    open::remove(backend, url, &name).await
}
