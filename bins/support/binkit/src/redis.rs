//! The requests to Redis that need its driver. Feature `redis`.

use std::collections::HashMap;

use backends::{Config, Redis};

/// The settings whose names match `pattern`; empty if the server refuses to show them. The text of a refusal
/// may name the user, so it is not passed on.
pub(crate) async fn settings(config: &Config, pattern: &str) -> anyhow::Result<HashMap<String, String>> {
    let server = Redis::connect(config).await?;
    let mut get = redis::cmd("CONFIG");
    get.arg("GET").arg(pattern);

    let reply = get.query_async(&mut server.connection()?).await;
    server.close().await;
    Ok(reply.unwrap_or_default())
}

/// Scans all keys of all masters, and removes those that `is_selected` accepts.
pub(crate) async fn remove_keys(config: &Config, is_selected: impl Fn(&[u8]) -> bool) -> anyhow::Result<()> {
    let server = Redis::connect(config).await?;
    let connection = server.connection()?;

    let mut scan = server.scan(b"").await?;
    while let Some(keys) = scan.next().await? {
        let selected = keys.iter().filter(|key| is_selected(key));
        let commands: Vec<_> = selected.map(redis::Cmd::unlink).collect();
        for reply in connection.send_each("clean up", &commands).await {
            reply?;
        }
    }

    server.close().await;
    Ok(())
}
