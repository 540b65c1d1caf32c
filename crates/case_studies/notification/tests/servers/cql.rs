//! Recipients in CQL tables.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use backends::{Config, Cql, ErrorKind};
use notification::{
    Category,
    Channel::Sms,
    CqlRecipientStore, Profile, Quiet, RecipientId, Recipients, Subscription, Zone,
    backend::{RecipientRecord, RecipientStore},
};
use testkit::{Backend, Test, Trials, block_on, tests};

pub(crate) fn trials() -> Trials {
    tests![|test, url| block_on(in_keyspace(url, test));
        the_last_process_that_opened_the_register_has_all_recipients_and_alone_changes_them,
        a_save_without_a_reply_cannot_undo_a_later_opt_out,
    ]
    .on(Backend::Scylla, Test::setup())
    .on(Backend::ScyllaCluster, Test::setup())
    .into()
}

async fn connect(url: &str) -> Cql {
    // A cold node needs time for the first schema change.
    let config = Config::parse(url)
        .unwrap()
        .request_timeout(Duration::from_secs(30));
    Cql::connect(&config).await.unwrap()
}

/// Runs `case` with the URL of a keyspace of its own.
async fn in_keyspace(url: &str, case: impl AsyncFnOnce(&str)) {
    let server = connect(url).await;
    let session = server.session().unwrap();
    let keyspace = testkit::unique("people");

    server.create_keyspace(&keyspace).await.unwrap();
    Box::pin(case(&format!("{url}/{keyspace}"))).await;
    session
        .query_unpaged(format!("DROP KEYSPACE {keyspace}"), ())
        .await
        .unwrap();
}

async fn the_last_process_that_opened_the_register_has_all_recipients_and_alone_changes_them(url: &str) {
    let categories = || [Category::new("news"), Category::new("offers")];
    let open = async || Arc::new(CqlRecipientStore::open(connect(url).await, "main").await.unwrap());
    let first = Recipients::open(categories(), open().await).await.unwrap();
    let ada = first.find_or_add("ada").await.unwrap();
    let bert = first.find_or_add("bert").await.unwrap();
    let zone = Zone::named("America/St_Johns").unwrap();

    let profile = Profile {
        email: Some("ada@example.com".into()),
        phone: None,
        push: Some(Subscription {
            endpoint: "https://a".into(),
            p256dh: "b".into(),
            auth: "c".into(),
        }),
        zone,
        quiet: Quiet::new("22:00", "07:30", zone).unwrap(),
    };

    first.update(ada, profile.clone()).await.unwrap();
    first.opt_out(bert, 1, Sms.into()).await.unwrap();

    let second = Recipients::open(categories(), open().await).await.unwrap();
    assert_eq!(
        (second.find("ada"), second.profile(ada)),
        (Some(ada), Some(profile))
    );

    // The second store has written no record yet. Opening it is enough.
    assert_eq!(
        first.opt_in(bert, 1, Sms.into()).await.unwrap_err().kind(),
        ErrorKind::Closed
    );
    assert_eq!(
        first.find_or_add("cora").await.unwrap_err().kind(),
        ErrorKind::Closed
    );
    assert_eq!(second.find_or_add("dora").await.unwrap(), RecipientId(2));

    let last = Recipients::open(categories(), open().await).await.unwrap();
    assert!(
        last.preferences().has_opted_out(bert, 1, Sms) && !last.preferences().has_opted_out(bert, 0, Sms)
    );

    // Another store, across the border of a partition.
    let others = CqlRecipientStore::open(connect(url).await, "others")
        .await
        .unwrap();
    for number in 9_998..=10_001 {
        let name = number.to_string().into();
        let record = RecipientRecord {
            person: RecipientId(number),
            name,
            profile: Profile::default(),
            preferences: u64::MAX,
        };
        others.save(vec![record]).await.unwrap();
    }

    let found = others.load(RecipientId(9_999), 2).await.unwrap();
    let seen: Vec<_> = found
        .iter()
        .map(|record| (record.person.0, &*record.name, record.preferences))
        .collect();

    assert_eq!(seen, [(9_999, "9999", u64::MAX), (10_000, "10000", u64::MAX)]);
}

async fn a_save_without_a_reply_cannot_undo_a_later_opt_out(url: &str) {
    let open = async |names: [&str; 2]| {
        let store = CqlRecipientStore::open(connect(url).await, "main").await.unwrap();
        let categories = names.map(Category::new);
        Recipients::open_by_name(categories, &[], Arc::new(store))
            .await
            .unwrap()
    };
    let recipients = open(["news", "offers"]).await;
    let ada = recipients.find_or_add("ada").await.unwrap();

    let session = connect(url).await.session().unwrap();
    let table = format!("{}.notification1_people", url.rsplit('/').next().unwrap());
    let partition = "WHERE register = 'main' AND page = 0";
    let rows = session.query_unpaged(format!("SELECT epoch FROM {table} {partition}"), ());
    let (epoch,): (i64,) = rows
        .await
        .unwrap()
        .into_rows_result()
        .unwrap()
        .first_row()
        .unwrap();

    // The caller gives up before the reply.
    let mut save = Box::pin(recipients.update(ada, Profile::default()));
    assert!(poll_fn(|context| Poll::Ready(save.as_mut().poll(context).is_pending())).await);
    drop(save);

    // The opt-out may collide with that save, which a cluster reports as a timeout. A caller then repeats it.
    while let Err(error) = recipients.opt_out(ada, 0, Sms.into()).await {
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    }

    // That save reaches the server only now.
    let late_save = format!("UPDATE {table} SET choices = 0 {partition} AND person = 0 IF epoch = {epoch}");
    session.query_unpaged(late_save, ()).await.unwrap();

    let next = open(["offers", "news"]).await;
    assert!(next.has_opted_out(ada, next.category("news").unwrap(), Sms));
}
