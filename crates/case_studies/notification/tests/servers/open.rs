//! Notifications on every storage, which is chosen by a string alone.

use std::{sync::Arc, time::Duration};

use backends::{Backend, Storage};
use notification::{Category, Center, Channel, Content, Notification, Profile, Recipients, Recording};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

/// Release 0.1.6 accepted this address, so a store has to load it.
const INVALID_ADDRESS: &str = "cy\u{a0}@example.com";

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Postgres, cfg!(feature = "postgres")),
        (Server::Kafka, cfg!(feature = "kafka")),
    ];

    on_storages(
        "notifications_are_where_the_text_says",
        &storages,
        async |text: &str| notifies(text).await,
    )
    .into()
}

async fn notifies(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let mail = Arc::new(Recording::new().keep_last(10));

    let sent = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();
        let mail = Arc::clone(&mail);

        async move {
            let (queue, store) = notification::open(&backend, &name).await?;
            let recipients = Arc::new(Recipients::open([Category::new("news")], store).await?);
            let ann = recipients.find_or_add("ann").await?;
            let cy = recipients.find_or_add(INVALID_ADDRESS).await?;
            let profile = Profile {
                email: Some(INVALID_ADDRESS.into()),
                ..Profile::default()
            };
            recipients.update(cy, profile).await?;

            let center = Center::builder(recipients)
                .queue(queue)
                .provider(Channel::Email, mail.clone(), vec![])
                .start()?;

            center
                .send(Notification::new(ann).content(Content::message("Hello", "ann")))
                .await?;

            while mail.messages().is_empty() {
                tokio::task::yield_now().await;
            }

            center.close(Duration::from_secs(30)).await;
            Ok::<_, backends::Error>(())
        }
    });

    sent.await??;
    let (_, store) = notification::open(&backend, &name).await?;
    let recipients = store.load(notification::RecipientId(0), 10).await?;
    assert_eq!(
        recipients.iter().map(|person| &*person.name).collect::<Vec<_>>(),
        ["ann", INVALID_ADDRESS]
    );
    assert_eq!(recipients[1].profile.email.as_deref(), Some(INVALID_ADDRESS));

    match &backend.storages()[0] {
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            drop(store);
            notification::ServerQueue::redis(redis.clone(), &name)?
                .stand_by()
                .await?
                .remove()
                .await?;
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            drop(store);
            notification::ServerQueue::kafka(kafka.clone(), &name)?
                .stand_by()
                .await?
                .remove()
                .await?;
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            drop(store);
            notification::ServerQueue::postgres(postgres.clone(), &name)?
                .stand_by()
                .await?
                .remove()
                .await?;
        }
        _ => {}
    }

    Ok(())
}
