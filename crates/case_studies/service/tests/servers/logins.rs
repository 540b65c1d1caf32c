//! Logins and logouts on every storage. Each `Process` has only the storage in common with the others.

use std::time::Duration;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Request, StatusCode, header},
    response::Response,
};
use backends::Backend;
use service::{Access, PublicUrl, Role, Tokens};
use testkit::{Backend as Server, Failed, RedisServer, Test, Trials, block_on, on_storages, tests, unique};
use tokio::time::timeout;
use tower_service::Service;

#[cfg(feature = "scylla")]
testkit::keyspace!();

const TOKEN: &str = "0123456789abcdef";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::RedisCluster, cfg!(feature = "redis")),
        (Server::Postgres, cfg!(feature = "postgres")),
        (Server::Kafka, cfg!(feature = "kafka")),
        (Server::Scylla, cfg!(feature = "scylla")),
    ];
    let everywhere = on_storages(
        "are_shared_and_outlast_a_restart",
        &storages,
        async |url: &str| {
            #[cfg(feature = "scylla")]
            if url.starts_with("scylla:") {
                let name = unique("logins");
                are_shared_and_outlast_a_restart(&keyspace::create(url, &name).await?).await?;
                return keyspace::remove(url, &name).await;
            }
            are_shared_and_outlast_a_restart(url).await
        },
    );

    let on_own_redis = tests![
        |test, program| block_on(test(&RedisServer::builder(program).start()?))?;
        a_logout_during_an_outage_is_stored_later,
        logins_end_when_their_logouts_are_lost,
        processes_agree_again_after_the_logouts_were_lost,
    ]
    .on_own_redis(|| Test::setup_if(cfg!(feature = "redis"), "redis"));

    let mut trials = Trials::from(everywhere);
    trials.add("faults", on_own_redis.into());
    trials
}

async fn are_shared_and_outlast_a_restart(url: &str) -> Result<(), Failed> {
    let name = unique("logins");
    let (first, second) = (
        Process::start(url, &name).await?,
        Process::start(url, &name).await?,
    );

    let (kept, ended) = (first.log_in().await?, first.log_in().await?);
    assert!(second.accepts(&kept) && second.accepts(&ended));
    let mut stream = second.0.login_of(&ended);

    assert_eq!(first.log_out(&ended).await?, StatusCode::SEE_OTHER);
    assert!(!first.accepts(&ended));
    let restarted = Process::start(url, &name).await?;
    assert!(restarted.accepts(&kept) && !restarted.accepts(&ended));

    timeout(TIMEOUT, stream.ended()).await?;
    assert!(second.accepts(&kept) && !second.accepts(&ended));

    // Another service with the same token would not hear of the logout.
    assert!(!Process::start(url, &unique("logins")).await?.accepts(&kept));
    Ok(())
}

async fn a_logout_during_an_outage_is_stored_later(server: &RedisServer) -> Result<(), Failed> {
    let (first, second) = (
        Process::start(&server.url(), "a").await?,
        Process::start(&server.url(), "a").await?,
    );
    let cookie = first.log_in().await?;

    server.command(&["ACL", "SETUSER", "default", "-@scripting"])?;
    assert_eq!(first.log_out(&cookie).await?, StatusCode::SERVICE_UNAVAILABLE);
    assert!(!first.accepts(&cookie) && second.accepts(&cookie));

    server.command(&["ACL", "SETUSER", "default", "+@scripting"])?;
    Ok(timeout(TIMEOUT, second.0.login_of(&cookie).ended()).await?)
}

async fn logins_end_when_their_logouts_are_lost(server: &RedisServer) -> Result<(), Failed> {
    for url in [&*server.url(), "memory:"] {
        let process = Process::start(url, "a").await?;
        let cookie = process.log_in().await?;
        assert!(process.accepts(&cookie));

        server.command(&["DEL", "a:logins1"])?;
        assert!(!Process::start(url, "a").await?.accepts(&cookie), "{url}");
    }
    Ok(())
}

async fn processes_agree_again_after_the_logouts_were_lost(server: &RedisServer) -> Result<(), Failed> {
    let survivor = Process::start(&server.url(), "a").await?;
    let old = survivor.log_in().await?;
    server.command(&["DEL", "a:logins1"])?;
    let restarted = Process::start(&server.url(), "a").await?;

    assert_eq!(restarted.log_out(&old).await?, StatusCode::SEE_OTHER);
    timeout(TIMEOUT, survivor.0.login_of(&old).ended()).await?;
    assert!(restarted.accepts(&survivor.log_in().await?));
    Ok(())
}

struct Process(Access);

impl Process {
    async fn start(url: &str, name: &str) -> Result<Self, Failed> {
        let access = Access::new(PublicUrl::parse("https://example.com")?, "token");
        let access = access.tokens(Tokens::parse(&format!("ann {TOKEN}"))?);
        access.store_logins(&Backend::open(url).await?, name).await?;
        Ok(Self(access))
    }

    /// Returns the headers that the browser sends from then on.
    async fn log_in(&self) -> Result<HeaderMap, Failed> {
        let response = self.post("/login", &HeaderMap::new()).await?;
        let cookie = response.headers()[header::SET_COOKIE]
            .to_str()?
            .split(';')
            .next()
            .unwrap();
        Ok(HeaderMap::from_iter([(
            header::COOKIE,
            HeaderValue::from_str(cookie)?,
        )]))
    }

    async fn log_out(&self, headers: &HeaderMap) -> Result<StatusCode, Failed> {
        Ok(self.post("/logout", headers).await?.status())
    }

    fn accepts(&self, headers: &HeaderMap) -> bool {
        self.0.may(headers, Role::Read)
    }

    async fn post(&self, path: &str, headers: &HeaderMap) -> Result<Response, Failed> {
        let mut request = Request::post(path).body(Body::from(format!("token={TOKEN}")))?;
        request.headers_mut().clone_from(headers);
        Ok(self.0.login::<()>("Test").call(request).await?)
    }
}
