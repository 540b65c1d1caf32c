//! An inbox on a Redis server that is full, evicts keys, or restricts its users.

use backends::{Config, Redis};
use streams::{
    Error, ErrorKind, Inbox,
    inbox::{Claim, Id, InboxStore as _, RedisInbox},
};
use testkit::{Backend, RedisServer, Test, Trials, block_on, tests};

use super::{ID, RETENTION, check_claims_after_a_clock_change};

/// The documented permissions.
const RIGHTS: &str = "on >secret ~inbox1:billing:* +ping +eval +evalsha +get +set +del";

pub(super) fn trials() -> Trials {
    let setup = |backend| Test::setup().at(RedisServer::find(backend));

    tests![|test, program| block_on(test(program));
        a_full_server_refuses_a_message_before_its_handler_and_not_after,
        health_fails_if_the_server_may_evict_messages,
        the_documented_rights_suffice,
        a_claim_ends_although_the_clock_was_set_back,
        a_claim_of_an_earlier_release_keeps_its_lease,
    ]
    .on(Backend::Redis, setup(Backend::Redis))
    .on(Backend::Valkey, setup(Backend::Valkey))
    .into()
}

async fn a_full_server_refuses_a_message_before_its_handler_and_not_after(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let inbox = open(&server.url()).await;
    let fill = async {
        server.command(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();
        Ok(())
    };

    assert_eq!(inbox.once(ID, fill).await.unwrap(), Some(()));
    assert_eq!(inbox.once(ID, async { Ok(()) }).await.unwrap(), None);

    let next = inbox.once::<()>(Id { sequence: 2, ..ID }, async { panic!("it cannot be stored") });
    assert_eq!(next.await.unwrap_err().kind(), ErrorKind::Overloaded);
}

async fn health_fails_if_the_server_may_evict_messages(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let inbox = open(&server.url()).await;

    for (limit, policy, is_safe) in [
        ("0", "allkeys-lru", true),
        ("1gb", "noeviction", true),
        ("1gb", "volatile-lru", false),
    ] {
        server
            .command(&["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy])
            .unwrap();
        let health = inbox.health().await;
        assert_eq!(health.is_ok(), is_safe, "{limit} {policy}: {health:?}");
        assert!(
            health
                .err()
                .is_none_or(|error| error.to_string().contains(policy))
        );
    }
}

async fn the_documented_rights_suffice(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let command: Vec<_> = ["ACL", "SETUSER", "billing"]
        .into_iter()
        .chain(RIGHTS.split(' '))
        .collect();
    server.command(&command).unwrap();

    let url = server.url().replace("://", "://billing:secret@");
    let (first, second) = (open(&url).await, open(&url).await);
    assert!(
        first
            .once::<()>(ID, async { Err(Error::transient("busy")) })
            .await
            .is_err()
    );
    assert_eq!(
        server.command(&["DBSIZE"]).unwrap().integer(),
        Some(0),
        "the claim is released"
    );

    assert_eq!(second.once(ID, async { Ok(()) }).await.unwrap(), Some(()));
    second.health().await.unwrap();

    let contested = Id { sequence: 2, ..ID };
    for (owner, expected) in [(1, Claim::Acquired), (2, Claim::Busy)] {
        assert_eq!(
            first.store().claim(contested, owner, RETENTION).await.unwrap(),
            expected
        );
    }
}

async fn a_claim_ends_although_the_clock_was_set_back(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let store = open(&server.url()).await.store().clone();

    check_claims_after_a_clock_change(store, async || {
        for key in ["inbox1:billing:7:1", "inbox1:billing:7:2"] {
            server.command(&["EXPIRE", key, "3600"]).unwrap();
        }
    })
    .await;
}

async fn a_claim_of_an_earlier_release_keeps_its_lease(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let inbox = open(&server.url()).await;
    let key = "inbox1:billing:7:1";
    server.command(&["SET", key, "12", "EX", "3600"]).unwrap();

    assert_eq!(inbox.store().claim(ID, 1, RETENTION).await.unwrap(), Claim::Busy);
    inbox.store().release(ID, 1).await.unwrap();
    assert!(server.command(&["TTL", key]).unwrap().integer() > Some(3_000));
}

async fn open(url: &str) -> Inbox<RedisInbox> {
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    Inbox::new(RedisInbox::open(redis, "billing", RETENTION).await.unwrap())
}
