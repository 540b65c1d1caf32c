//! Short URLs on every storage, which is chosen by a string alone.

use backends::Backend;
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};
use url_shortener::{CreateRequest, Shortener};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    on_storages("links_are_where_the_text_says", &storages, async |text: &str| {
        shortens(text).await
    })
    .into()
}

async fn shortens(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");

    let request = CreateRequest {
        owner: "ann",
        url: "https://example.com/long",
        ..CreateRequest::default()
    };

    let code = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();

        async move {
            let shortener = Shortener::builder(url_shortener::open(&backend, &name).await?).build();
            let created = shortener
                .create(request)
                .await
                .map_err(|error| Failed::from(error.to_string()))?;
            created.code().ok_or_else(|| Failed::from("no code"))
        }
    });

    let code = code.await??;
    let again = Shortener::builder(url_shortener::open(&backend, &name).await?).build();
    assert!(
        again.find(&code).await?.is_some(),
        "the same name has the same links"
    );
    again.remove(&code, "ann").await?;
    Ok(())
}
