//! What a promoted replica knows about the grants of its failed master.

use std::{sync::Arc, time::Duration};

use rate_limiter::{
    Limit,
    backend::{BatchStore as _, Request},
    redis::{OnUnderReplicated, RedisStore},
};
use testkit::{Failed, RedisCluster, RedisServer, eventually};
use tokio::time::timeout;

use super::load::{LONG, Load, Outcome, TASKS, Totals, limit, redis, taken, tell};

/// How long a decision waits for a replica.
const WAIT: Duration = Duration::from_millis(50);

/// A cluster in which `victim` serves every key that begins with `{key}`, and `heir` is its replica.
struct Doomed {
    cluster: RedisCluster,
    victim: usize,
    heir: usize,
}

impl Doomed {
    fn start(program: &str) -> Result<Self, Failed> {
        let cluster = RedisCluster::builder(program)
            .replicas(1)
            .arg("--appendonly")
            .arg("no")
            .start()?;

        let victim = cluster.first_master(cluster.slot("{key}")?);
        let heir = cluster.replica_of(victim);

        Ok(Self {
            cluster,
            victim,
            heir,
        })
    }

    async fn plain(&self) -> Result<Arc<RedisStore>, Failed> {
        Ok(Arc::new(RedisStore::new(redis(&self.cluster.url()).await?)))
    }

    /// A store that grants only what a replica has acknowledged.
    async fn waiting(&self) -> Result<Arc<RedisStore>, Failed> {
        let builder = RedisStore::builder().wait(1, WAIT, OnUnderReplicated::Deny);
        Ok(Arc::new(builder.build(redis(&self.cluster.url()).await?)))
    }

    fn victim(&self) -> &RedisServer {
        self.cluster.node(self.victim)
    }

    fn heir(&self) -> &RedisServer {
        self.cluster.node(self.heir)
    }

    /// Kills the victim while all tasks of these loads wait for it, and waits until its heir is promoted.
    async fn fail_over(&mut self, loads: &[&Load]) -> Outcome {
        self.cluster.set_node_timeout(Duration::from_secs(1))?;
        let victim = redis(&self.victim().url()).await?;
        let mut probe = victim.connection()?;
        self.victim().freeze()?;

        // Until the victim is seen to be silent, the loads may still read earlier replies instead of sending
        // requests.
        let ping = ::redis::cmd("PING");
        while let Ok(Ok(())) = timeout(2 * WAIT, ping.query_async(&mut probe)).await {}

        for load in loads {
            load.until(|load| load.waiting() == TASKS).await;
        }

        self.cluster.node_mut(self.victim).kill()?;
        eventually(LONG, "the replica is promoted", || {
            self.heir().role().is_ok_and(|role| role.is_master)
        });
        Ok(())
    }

    /// Waits until the heir has acknowledged all earlier writes.
    async fn acknowledge_all(&self) -> Outcome {
        let victim = redis(&self.victim().url()).await?;
        let mut mark = ::redis::pipe();
        mark.cmd("SET")
            .arg("{key}mark")
            .arg(1)
            .ignore()
            .cmd("WAIT")
            .arg(1)
            .arg(LONG.as_millis() as u64);

        let (replicas,): (u32,) = mark.query_async(&mut victim.connection()?).await?;
        assert_eq!(replicas, 1);
        Ok(())
    }

    /// The number of grants that the heir knows, even while it is a replica.
    async fn counted(&self, key: &str, limit: &Limit) -> Result<u64, Failed> {
        let redis = redis(&self.heir().url()).await?;
        // A replica of a cluster redirects other clients to its master.
        ::redis::cmd("READONLY")
            .query_async::<()>(&mut redis.connection()?)
            .await?;
        taken(&RedisStore::new(redis), key.as_bytes(), limit).await
    }

    /// For how many of these keys the heir knows that a token was taken.
    async fn known(&self, keys: &[String], limit: &Limit) -> Result<usize, Failed> {
        let store = RedisStore::new(redis(&self.heir().url()).await?);
        let asks: Vec<_> = keys
            .iter()
            .map(|key| (key.as_bytes(), Request::Peek(BURST)))
            .collect();

        let mut known = 0;
        for response in store.decide_many(limit, &asks).await {
            known += usize::from(!response?.decision.is_allowed());
        }
        Ok(known)
    }
}

const BURST: u32 = 100_000;

/// A limit without any inflow during a case.
fn still() -> Limit {
    limit(&format!("1/day burst {BURST}"))
}

pub(crate) async fn what_a_replica_has_acknowledged_outlives_the_master(program: &str) -> Outcome {
    let limit = still();
    let mut doomed = Doomed::start(program)?;
    let loads = [
        Load::start_distinct(&doomed.waiting().await?, "{key}0", &limit),
        Load::start_distinct(&doomed.waiting().await?, "{key}1", &limit),
    ];

    for load in &loads {
        load.until(|load| load.granted() > 2_000).await;
    }

    doomed.fail_over(&[&loads[0], &loads[1]]).await?;

    for load in loads {
        // The heir serves requests, and there is no replica left to acknowledge its grants.
        let granted = load.granted();
        let denied = load.denied();
        load.until(|load| load.denied() > denied + 2 * TASKS).await;

        assert_eq!(
            load.granted(),
            granted,
            "a grant that no replica has was told as acknowledged"
        );

        let Totals {
            granted,
            denied,
            ambiguous,
            told,
            ..
        } = load.stop().await;

        let known = doomed.known(&told.granted, &limit).await?;
        let lost = told.granted.len() - known;
        tell(&format!(
            "{granted} acknowledged, {lost} of them lost; {denied} not acknowledged; {ambiguous} ambiguous"
        ));
        assert!(ambiguous > 0, "nothing was on its way when the master was killed");
        assert_eq!(lost, 0, "acknowledged grants are lost");

        let refused = told.untouched.len();
        let touched = doomed.known(&told.untouched, &limit).await?;
        assert!(
            refused > 0 && touched == 0,
            "{touched} of {refused} have taken what they say they have not"
        );
    }

    Ok(())
}

pub(crate) async fn what_no_replica_has_acknowledged_may_be_lost(program: &str) -> Outcome {
    let limit = still();
    let mut doomed = Doomed::start(program)?;
    let plain = doomed.plain().await?;
    let waiting = doomed.waiting().await?;

    let told = async |timeout| {
        let told = waiting
            .decide_acknowledged(b"{key}first", &limit, Request::Take(1), 1, timeout)
            .await?;
        Ok::<_, backends::Error>(told.replicas)
    };

    assert_eq!(told(LONG).await?, 1);
    doomed.acknowledge_all().await?;
    doomed.heir().freeze()?;

    assert_eq!(
        told(WAIT).await?,
        0,
        "what the connection wrote before does not count"
    );

    doomed.heir().thaw()?;
    assert_eq!(told(LONG).await?, 1);

    let unprotected = Load::start_until_it_fails(&plain, "{key}unprotected", &limit);
    let protected = Load::start_distinct(&waiting, "{key}protected", &limit);
    unprotected.until(|load| load.granted() > 500).await;
    protected.until(|load| load.granted() > 500).await;

    // A frozen replica acknowledges nothing, although its socket has received the data.
    doomed.heir().freeze()?;
    let denied = protected.denied();
    protected.until(|load| load.denied() > denied + TASKS).await;

    let granted = protected.granted();
    protected.until(|load| load.denied() > denied + 4 * TASKS).await;

    assert_eq!(
        protected.granted(),
        granted,
        "told as acknowledged by a frozen replica"
    );

    doomed.heir().thaw()?;
    protected.until(|load| load.granted() > granted + 100).await;
    let before = unprotected.granted();

    // The heir has at least these grants. Now only its connection is cut.
    while doomed.counted("{key}unprotected", &limit).await? < before {}
    doomed.victim().drop_replicas()?;
    eventually(LONG, "the link is down", || {
        doomed.heir().role().is_ok_and(|role| !role.is_linked)
    });

    let applied = doomed.counted("{key}unprotected", &limit).await?;
    let granted = unprotected.granted();
    let denied = protected.denied();
    unprotected.until(|load| load.granted() > granted + 500).await;
    protected.until(|load| load.denied() > denied + 20).await;

    let told = waiting
        .decide_acknowledged(b"{key}told", &limit, Request::Take(7), 1, WAIT)
        .await?;
    assert!(told.response.decision.is_allowed() && told.response.taken == 7);
    assert_eq!(told.replicas, 0, "no replica has it");
    doomed.fail_over(&[]).await?;

    let Totals { granted, failed, .. } = unprotected.stop().await;
    let counted = doomed.counted("{key}unprotected", &limit).await?;
    let lost = granted.saturating_sub(counted);
    let after = granted - before;
    tell(&format!(
        "without wait: {granted} granted, {after} of them after the last offset, {lost} lost"
    ));
    assert!(failed > 0 && lost > 0, "nothing was lost: {failed} failed");
    assert!(lost <= after, "{lost} lost, but {after} granted afterwards");
    assert!(counted >= applied, "{counted} counted of {applied}");

    let Totals {
        granted,
        denied,
        told,
        ..
    } = protected.stop().await;

    let lost = told.granted.len() - doomed.known(&told.granted, &limit).await?;
    tell(&format!(
        "with wait: {granted} acknowledged, {lost} of them lost; {denied} not acknowledged"
    ));
    assert_eq!(lost, 0, "acknowledged grants are lost");

    assert_eq!(
        doomed.counted("{key}told", &limit).await?,
        0,
        "an unacknowledged write is lost"
    );

    Ok(())
}
