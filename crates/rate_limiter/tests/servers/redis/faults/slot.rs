//! A slot moves while limits on its keys are in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use rate_limiter::{
    Decision, Limit, Store,
    backend::{BatchStore, Request, Response},
    redis::{OnUnderReplicated, RedisStore},
};
use testkit::{RedisCluster, RedisServer, eventually};
use tokio::task::{JoinSet, block_in_place, spawn_blocking};

use super::load::{Outcome, limit, redis, tell};

const KEYS: usize = 30;
const BURST: usize = 700;
/// For requests in flight.
const DEADLINE: Duration = Duration::from_secs(30);
/// Each task has at most one request in flight for a key.
const TASKS: u64 = 9;

/// The grants of one key.
struct Key {
    name: String,
    granted: AtomicU64,
    denied: AtomicBool,
    /// The granted tokens, identified by the number that remained.
    tokens: Vec<AtomicBool>,
}

impl Key {
    fn new(n: usize) -> Self {
        let tokens = (0..BURST).map(|_| AtomicBool::new(false)).collect();
        Self {
            name: format!("{{moving}}:{n}"),
            granted: AtomicU64::new(0),
            denied: AtomicBool::new(false),
            tokens,
        }
    }

    fn decided(&self, response: Response) {
        let Key { name, granted, .. } = self;
        match response.decision {
            Decision::Allowed { remaining, .. } => {
                let token = usize::try_from(remaining)
                    .ok()
                    .and_then(|index| self.tokens.get(index));
                let twice = token.is_none_or(|token| token.swap(true, Ordering::SeqCst));
                assert!(
                    !twice,
                    "{name}: a token was granted twice, or never was one: {remaining} remain"
                );
                granted.fetch_add(1, Ordering::SeqCst);
            }
            Decision::Denied { .. } => {
                let granted = granted.load(Ordering::SeqCst) + TASKS;
                assert!(granted > BURST as u64, "{name}: denied too early, at {granted}");
                self.denied.store(true, Ordering::SeqCst);
            }
            Decision::NeverFits { .. } => panic!("{name}: one token fits"),
        }
    }
}

/// The round that a task has reached. The last one stays at the end.
type Round = Arc<AtomicU64>;

/// Sends requests in one of three ways until every key is used up.
async fn ask(
    task: u64,
    store: &RedisStore,
    keys: &[Key],
    limit: &Limit,
    round: &Round,
) -> Result<(), backends::Error> {
    while keys.iter().any(|key| !key.denied.load(Ordering::SeqCst)) {
        round.fetch_add(1, Ordering::SeqCst);

        if task % 3 == 1 {
            let asks: Vec<_> = keys
                .iter()
                .map(|key| (key.name.as_bytes(), Request::Take(1)))
                .collect();

            for (key, response) in keys.iter().zip(store.decide_many(limit, &asks).await) {
                key.decided(response?);
            }
        } else {
            for key in keys {
                key.decided(
                    store
                        .decide(key.name.as_bytes(), limit, Request::Take(1), None)
                        .await?,
                );
                round.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    Ok(())
}

pub(crate) async fn a_slot_moves_while_its_limits_are_asked_for(program: &str) -> Outcome {
    let cluster = Arc::new(
        RedisCluster::builder(program)
            .arg("--appendonly")
            .arg("no")
            .start()?,
    );

    let limit = limit(&format!("1/day burst {BURST}"));
    let url = cluster.url() + "?durable=false";
    let plain = Arc::new(RedisStore::new(redis(&url).await?));

    // Waits for no replica: this tests the dedicated connection.
    let waiting = RedisStore::builder().wait(0, Duration::from_millis(1), OnUnderReplicated::Fail);
    let waiting = Arc::new(waiting.build(redis(&url).await?));
    let keys: Arc<Vec<Key>> = Arc::new((0..KEYS).map(Key::new).collect());
    let mut callers = JoinSet::new();
    let done = Arc::new(AtomicBool::new(false));

    let mut rounds = Vec::new();
    for task in 0..TASKS {
        let store = Arc::clone(if task % 3 == 2 { &waiting } else { &plain });
        let keys = Arc::clone(&keys);
        let limit = limit.clone();
        let round = Round::default();
        rounds.push(Arc::clone(&round));

        callers.spawn(async move {
            let outcome = ask(task, &store, &keys, &limit, &round).await;
            round.store(u64::MAX, Ordering::SeqCst);
            outcome
        });
    }

    let mover = {
        let cluster = Arc::clone(&cluster);
        let keys = Arc::clone(&keys);
        let done = Arc::clone(&done);

        spawn_blocking(move || {
            let slot = cluster.slot("{moving}")?;
            let owner = cluster.first_master(slot);
            let mut moves = Vec::new();

            let granted = || {
                keys.iter()
                    .map(|key| key.granted.load(Ordering::SeqCst))
                    .sum::<u64>()
            };

            while !done.load(Ordering::SeqCst) {
                let before = granted();
                cluster.move_slot(slot, (owner + moves.len()) % 3, (owner + moves.len() + 1) % 3)?;
                moves.push(granted() - before);

                // Redis Cluster does not protect against a request that was redirected to a node in one move
                // and arrives there in another: it would create the key a second time.
                let met: Vec<u64> = rounds.iter().map(|round| round.load(Ordering::SeqCst)).collect();
                let is_over =
                    |(round, met): (&Round, &u64)| round.load(Ordering::SeqCst) > *met || *met == u64::MAX;

                eventually(DEADLINE, "requests that met the move are done", || {
                    rounds.iter().zip(&met).all(is_over)
                });
            }

            Ok::<_, std::io::Error>(moves)
        })
    };

    let mut outcome = Ok(());
    while let Some(caller) = callers.join_next().await {
        outcome = outcome.and(caller?);
    }

    done.store(true, Ordering::SeqCst);
    let moves = mover.await??;
    outcome?;

    let granted: u64 = keys.iter().map(|key| key.granted.load(Ordering::SeqCst)).sum();
    let during: u64 = moves.iter().sum();
    let [asked, moved] = [cluster.errors("ASK")?, cluster.errors("MOVED")?];
    tell(&format!(
        "{granted} granted, {during} of them during {} moves; {asked} ASK, {moved} MOVED",
        moves.len()
    ));
    assert_eq!(granted, (KEYS * BURST) as u64, "not the quota");

    assert!(
        keys.iter()
            .flat_map(|key| &key.tokens)
            .all(|token| token.load(Ordering::SeqCst))
    );

    assert!(
        moves.iter().filter(|granted| **granted > 0).count() >= 3,
        "moved beside the load: {moves:?}"
    );
    assert!(asked > 0 && moved > 0);

    for key in &*keys {
        let response = plain
            .decide(key.name.as_bytes(), &limit, Request::Take(1), None)
            .await?;
        assert!(!response.decision.is_allowed(), "{} has forgotten", key.name);
    }
    Ok(())
}

/// A node without slots joins, and receives the first requests for one.
pub(crate) async fn a_node_that_joins_learns_the_script(program: &str) -> Outcome {
    let node = || RedisServer::builder(program).cluster_node(DEADLINE).start();
    let first = node()?;
    let second = node()?;

    let is_ready = |node: &RedisServer| {
        node.command(&["CLUSTER", "INFO"])
            .is_ok_and(|info| info.text().contains("cluster_state:ok"))
    };

    first.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    let address = second.addr();
    let bus = second.bus_port().unwrap_or_default().to_string();

    first.command(&[
        "CLUSTER",
        "MEET",
        &address.ip().to_string(),
        &address.port().to_string(),
        &bus,
    ])?;

    block_in_place(|| {
        eventually(DEADLINE, "they are a cluster", || {
            is_ready(&first) && is_ready(&second)
        });
    });

    let store = RedisStore::new(redis(&format!("redis-cluster://{}", first.addr())).await?);
    let limit = limit("1/day burst 2");

    let ask = async |names: &[String]| -> Result<Vec<u32>, backends::Error> {
        let asks: Vec<_> = names
            .iter()
            .map(|name| (name.as_bytes(), Request::Take(1)))
            .collect();
        store
            .decide_many(&limit, &asks)
            .await
            .into_iter()
            .map(|response| Ok(response?.taken))
            .collect()
    };

    let names = |kind: &str| {
        (0..100)
            .map(|number| format!("{{moving}}:{kind}:{number}"))
            .collect::<Vec<_>>()
    };

    assert_eq!(ask(&names("old")).await?, [1; 100]);
    let id = |node: &RedisServer| node.command(&["CLUSTER", "MYID"]).map(|id| id.text());
    let slot = backends::hash_slot(b"rl:{rl:{moving}:old:0}").to_string();
    second.command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(&first)?])?;
    first.command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(&second)?])?;

    for names in [names("new"), names("old")] {
        assert_eq!(ask(&names).await?, [1; 100]);
    }
    Ok(())
}
