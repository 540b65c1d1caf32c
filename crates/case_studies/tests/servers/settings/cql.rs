//! A Cassandra whose commit log loses writes in a crash. A proxy makes the shared server look like one.

use std::{sync::Arc, time::Duration};

use backends::{Config, Cql, ErrorKind};
use notification::CqlRecipientStore;
use testkit::{
    Failed,
    cql_proxy::{self, Fate, contains},
    unique,
};
use url_shortener::CqlStore;

use crate::examples::Outcome;

pub(super) async fn links_and_recipients_refuse_only_a_commit_log_that_loses_writes(url: &str) -> Outcome {
    let server = connect(url).await?;
    let keyspace = unique("settings");
    server.create_keyspace(&keyspace).await?;

    for (mode, options, expected) in [
        ("periodic", "", Err(ErrorKind::Config)),
        ("periodic", "?durable=false", Ok(())),
        ("batch", "", Ok(())),
    ] {
        let judge = move |frame: &[u8]| {
            if contains(frame, "system_views.settings") {
                Fate::Reply(mode)
            } else {
                Fate::Pass
            }
        };
        let proxy = cql_proxy::before(&format!("{url}/{keyspace}"), Arc::new(judge)).await?;
        let cql = connect(&format!("{proxy}{options}")).await?;

        let opened = [
            CqlStore::open(cql.clone(), "links").await.map(drop),
            CqlRecipientStore::open(cql, "main").await.map(drop),
        ];
        assert_eq!(
            opened.map(|result| result.map_err(|error| error.kind())),
            [expected; 2],
            "{mode}{options}"
        );
    }

    let drop_keyspace = format!("DROP KEYSPACE {keyspace}");
    server.session()?.query_unpaged(drop_keyspace, ()).await?;
    Ok(())
}

async fn connect(url: &str) -> Result<Cql, Failed> {
    // A cold node needs time for the first schema change.
    let config = Config::parse(url)?.request_timeout(Duration::from_secs(30));
    Ok(Cql::connect(&config).await?)
}
