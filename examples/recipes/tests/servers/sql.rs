//! Runs the SQL examples of the documentation with their own values, and reads back what they write.

use cqrs::{EventStore, StreamId};
use serde::{Deserialize, Serialize};
use streams::{Backend, Consumer, Options};
use testkit::{Failed, PostgresServer};
use tokio::time::timeout;

use crate::process::DEADLINE;

const CQRS: &str = include_str!("../../../../crates/cqrs/README.md");
const OTHER_LANGUAGES: &str = include_str!("../../../../docs/other-languages.md");

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum AccountEvent {
    Deposited { cents: u64 },
}

cqrs::json_event!(AccountEvent { Deposited = "deposited" 1 });

pub(crate) fn the_libraries_read_what_the_sql_examples_write(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    testkit::block_on(async {
        let backend = Backend::open(&server.url()).await?;
        check_event(&server, &backend).await?;
        check_records(&server, &backend).await
    })
}

async fn check_event(server: &PostgresServer, backend: &Backend) -> Result<(), Failed> {
    assert!(CQRS.contains("Deserialize)]\nenum AccountEvent { Deposited { cents: u64 },"));
    let store = cqrs::open(backend, "bank").await?;

    // The example expects three earlier events.
    server
        .sql("SELECT patterns.event_append1('bank', 'account-alice', 0, '{a,b,c}', '{1,1,1}', '{a,b,c}')")?;
    assert_eq!(server.sql(&bound_query(CQRS, "SELECT outcome"))?.trim(), "0|4");

    let events = store.read(&StreamId::new("account", "alice")?, 3, 10).await?;
    let event: AccountEvent = events.get(0).ok_or("no event")?.decode()?;
    assert_eq!(event, AccountEvent::Deposited { cents: 500 });
    Ok(())
}

async fn check_records(server: &PostgresServer, backend: &Backend) -> Result<(), Failed> {
    let orders = streams::open(backend, "orders").await?;
    let consumer = Consumer::join(&orders, "billing", Options::new()).await?;

    let block = between(OTHER_LANGUAGES, "```sql", "```");
    let (append, inspect) = block.split_once(';').ok_or("only one statement")?;

    server.sql(append)?;
    let record = timeout(DEADLINE, consumer.take(1)).await??.remove(0);
    assert_eq!(record.key().ok_or("no key")?, "ann");
    assert_eq!(record.payload(), r#"{"id":7}"#);
    assert!(server.sql(inspect)?.contains(r#"{"id":7}"#));

    consumer.ack(&record);
    Ok(consumer.close().await?)
}

/// Returns the `sqlx` query in `page` that begins with `start`, with its bound values in place of `$1` and so on.
fn bound_query(page: &str, start: &str) -> String {
    let mut sql = format!("{start}{}", between(page, start, "\""));
    for (number, call) in (1..).zip(between(page, start, ";").split(".bind").skip(1)) {
        sql = sql.replace(&format!("${number}"), &sql_literal(between(call, "(", ")")));
    }
    sql
}

fn sql_literal(rust: &str) -> String {
    if let Some(item) = rust.strip_prefix("vec![").and_then(|rest| rest.strip_suffix(']')) {
        return format!("ARRAY[{}]", sql_literal(item));
    }

    match rust.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"')) {
        Some((text, _)) if rust.starts_with("&b") => format!("'{text}'::bytea"),
        Some((text, _)) => format!("'{text}'::text"),
        None => rust.replace("_i64", "::int8"),
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(start);
    rest.split_once(end).expect(end).0
}
