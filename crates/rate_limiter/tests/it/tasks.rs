//! A store that is chosen at run time must be usable in a handler and in a task.

use std::sync::Arc;

use rate_limiter::{
    DynStore, Limit, Memory, RateLimiter, Result, Store,
    backend::{Capability, Remaining, Request, Response},
};

fn limiter() -> RateLimiter<Arc<dyn DynStore>> {
    let store: Arc<dyn DynStore> = Arc::new(Memory::builder().build::<Vec<u8>, Limit>().unwrap());
    RateLimiter::new(store, Limit::token_bucket("1/day".parse().unwrap()).unwrap())
}

#[tokio::test]
async fn a_limiter_over_any_store_moves_into_a_task() {
    let limiter = limiter();
    let task = tokio::spawn(async move {
        let first: bool = limiter.allow("a").await?;
        limiter.refund("a", 1, 0).await?;
        let _ = limiter.peek("a", 1).await?;
        let _ = limiter.acquire_up_to("b", 9).await?;
        #[cfg(feature = "wait")]
        limiter.wait("c", 1, std::time::Duration::MAX).await?;
        limiter.check("d").await?;
        limiter.meter("e", 1, async { Result::<_>::Ok(((), 1)) }).await?;
        limiter.health().await?;
        limiter.close().await?;
        Ok::<_, rate_limiter::Error>(first)
    });

    assert!(task.await.unwrap().unwrap());
}

/// A store of any kind, wrapped in a named type.
#[derive(Debug)]
struct Any(Arc<dyn DynStore>);

impl Store for Any {
    fn capability(&self) -> Capability {
        DynStore::capability(&*self.0)
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        DynStore::decide(&*self.0, key, limit, request, parts).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        DynStore::refund(&*self.0, key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        DynStore::reset_key(&*self.0, key, limit).await
    }

    async fn health(&self) -> Result<()> {
        DynStore::health(&*self.0).await
    }

    async fn close(&self) -> Result<()> {
        DynStore::close(&*self.0).await
    }
}

#[tokio::test]
async fn so_does_one_over_a_type_with_a_name() {
    let store = Any(Arc::new(Memory::builder().build::<Vec<u8>, Limit>().unwrap()));
    let limiter = RateLimiter::new(store, Limit::token_bucket("1/day".parse().unwrap()).unwrap());

    assert!(
        tokio::spawn(async move { limiter.allow::<bool>("a").await })
            .await
            .unwrap()
            .unwrap()
    );
}

#[cfg(feature = "tower")]
#[tokio::test]
async fn a_handler_asks_it() {
    use axum::{Router, body::Body, extract::State, http::Request, routing::get};
    use tower_service::Service;

    async fn hello(State(limiter): State<Arc<RateLimiter<Arc<dyn DynStore>>>>) -> &'static str {
        if limiter.allow("198.51.100.7").await.unwrap() {
            "hello"
        } else {
            "no"
        }
    }

    let mut server: Router = Router::new()
        .route("/", get(hello))
        .with_state(Arc::new(limiter()));
    assert_eq!(
        server.call(Request::new(Body::empty())).await.unwrap().status(),
        200
    );
}
