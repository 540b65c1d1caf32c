#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::{fmt::Display, fs};

use backends::{
    Config, Error, ErrorKind, Postgres, Retry,
    tokio_postgres_0_7::{
        Phase, column, migration, postgres_error,
        tokio_postgres::{self, NoTls, types::Type},
    },
};
use testkit::{Direction, Failed, FaultProxy, PostgresServer, Scratch, unique};
use tokio::task::JoinSet;

pub(crate) mod pool;
pub(crate) mod prepared;
pub(crate) mod vanished;

async fn connect(url: &str) -> Result<Postgres, Error> {
    Postgres::connect(&Config::parse(url)?).await
}

/// A proxy in front of the server at `url`.
fn proxy_for(url: &str) -> Result<FaultProxy, Failed> {
    Ok(FaultProxy::start(address(url).parse()?)?)
}

/// The host and port in `url`.
fn address(url: &str) -> &str {
    let authority = url.split(['/', '?']).nth(2).unwrap();
    authority.split('@').next_back().unwrap()
}

/// Replaces the host and port in `url`, and keeps its user, database and options.
fn with_address(url: &str, replacement: impl Display) -> String {
    url.replacen(address(url), &replacement.to_string(), 1)
}

fn kind_and_retry<T>(result: Result<T, Error>) -> (ErrorKind, Retry) {
    let error = result.err().unwrap();
    (error.kind(), error.retry())
}

/// Creates a table `t (k int PRIMARY KEY, v int)` with a row in a schema of its own, and returns a URL with
/// this schema.
async fn table(url: &str) -> Result<(Postgres, String), Failed> {
    let url = format!("{url}?schema={}", unique("backends").replace('-', "_"));
    let postgres = connect(&url).await?;
    let steps = [
        "CREATE TABLE patterns.t (k int PRIMARY KEY, v int);",
        "INSERT INTO patterns.t VALUES (1, 0);",
    ];

    postgres.migrate("tests", &steps).await?;
    Ok((postgres, url))
}

async fn drop_schema(postgres: &Postgres) -> Result<(), Failed> {
    postgres
        .query(
            "drop",
            "DO $$BEGIN EXECUTE 'DROP SCHEMA ' || rtrim('patterns.', '.') || ' CASCADE'; END$$",
            &[],
        )
        .await?;

    Ok(())
}

pub(crate) async fn health_answers(url: &str) -> Result<(), Failed> {
    let postgres = Postgres::connect_later(&Config::parse(url)?)?;
    postgres.health().await?;
    let clone = postgres.clone();
    postgres.close().await;
    assert_eq!(postgres.health().await.unwrap_err().kind(), ErrorKind::Closed);
    clone.health().await?;
    Ok(())
}

pub(crate) async fn copies_that_start_together_all_find_their_tables(url: &str) -> Result<(), Failed> {
    let url = format!("{url}?schema={}", unique("backends").replace('-', "_"));
    let steps = [
        "CREATE TABLE patterns.t (k int PRIMARY KEY);",
        "CREATE OR REPLACE FUNCTION patterns.add(k int) RETURNS void LANGUAGE sql AS 'INSERT INTO patterns.t VALUES (k)';",
    ];

    let mut copies = JoinSet::new();
    for copy in 0..8_i32 {
        let url = url.clone();
        copies.spawn(async move {
            let postgres = connect(&url).await?;
            postgres.migrate("tests", &steps).await?;
            postgres
                .query("add", "SELECT patterns.add($1)", &[(&copy, Type::INT4)])
                .await
        });
    }

    for copy in copies.join_all().await {
        copy.map_err(|error| format!("{error:?}"))?;
    }

    // A later release adds a step, and the earlier one continues to work.
    let earlier = connect(&url).await?;
    let later = connect(&url).await?;
    later
        .migrate("tests", &[steps[0], steps[1], "CREATE TABLE patterns.t2 ();"])
        .await?;
    earlier.migrate("tests", &steps).await?;

    let rows = later
        .query(
            "count",
            "SELECT (SELECT count(*) FROM patterns.t), count(*) FROM patterns.t2",
            &[],
        )
        .await?;

    assert_eq!(
        (
            column::<i64>("count", &rows[0], 0)?,
            column::<i64>("count", &rows[0], 1)?
        ),
        (8, 0)
    );

    drop_schema(&later).await?;
    // The same by a user's own migrations, of the first release, of the second one, and again.
    let schema = Config::parse(&url)?
        .to_string()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let connection = later.connection().await?;

    for steps in [&steps[..1], &steps, &steps] {
        connection
            .batch_execute(&migration(&schema, "tests", steps))
            .await?;
    }

    let postgres = connect(&format!("{}?schema={schema}", url.split('?').next().unwrap())).await?;
    postgres.migrate("tests", &steps).await?;
    postgres.query("add", "SELECT patterns.add(1)", &[]).await?;
    drop_schema(&postgres).await
}

pub(crate) async fn a_format_table_without_its_rows_is_named_as_the_cause(url: &str) -> Result<(), Failed> {
    let schema = unique("backends").replace('-', "_");
    let url = format!("{url}?schema={schema}");
    let steps = [
        ("table", "CREATE TABLE patterns.t ();"),
        ("column", "ALTER TABLE patterns.t ADD COLUMN k int;"),
        (
            "function",
            "CREATE FUNCTION patterns.f() RETURNS int LANGUAGE sql AS 'SELECT 1';",
        ),
    ];

    let owner = connect(&url).await?;
    for (pattern, step) in steps {
        owner.migrate(pattern, &[step]).await?;
    }
    owner.query("clean", "TRUNCATE patterns.format1", &[]).await?;

    // The errors of a step that fails both when the library runs it, and in the user's own migration.
    let messages = async |(pattern, step)| {
        let postgres = connect(&url).await.unwrap();
        let opened = postgres.migrate(pattern, &[step]).await.unwrap_err();
        let connection = postgres.connection().await.unwrap();
        let ran = connection
            .batch_execute(&migration(&schema, pattern, &[step]))
            .await;
        [
            opened,
            postgres_error("migrate", Phase::Statement, ran.unwrap_err()),
        ]
        .map(|error| error.to_string())
    };

    let (table, column, function) = tokio::join!(messages(steps[0]), messages(steps[1]), messages(steps[2]));
    let advice = format!("\"{schema}\".format1, restore its rows");
    for message in [table, column, function].concat() {
        assert!(
            message.contains(&advice) && message.contains("already exists"),
            "{message}"
        );
    }
    for message in messages(("other", "SELECT 1/0;")).await {
        assert!(!message.contains("format1"), "{message}");
    }
    drop_schema(&owner).await
}

/// The server sends these with the same severity as an error that ends an established connection.
pub(crate) async fn a_refused_login_is_not_worth_repeating(url: &str) -> Result<(), Failed> {
    let needs_repair = (ErrorKind::Config, Retry::Never);
    for option in [
        "dbname=no_such_database",
        "options=-c%20no_such_setting%3D1",
        "options=-c%20a..b%3D1",
        "options=-c%20default_with_oids%3Don",
        "options=-c%20timezone%3Dinterval%27x%27",
        "options=-c%20timezone%3Dinterval%271:99%27",
        "options=-c%20timezone%3Dinterval%27178956971years%27",
        "options=-c%20transaction_isolation%3Dserializable",
    ] {
        let refused = connect(&format!("{url}?{option}")).await;
        assert_eq!(kind_and_retry(refused), needs_repair, "{option}");

        // Users also convert the errors of their own connections.
        let mut config: tokio_postgres::Config = format!("{url}?{option}").parse()?;
        if config.get_user().is_none() {
            config.user("postgres");
        }
        let own = config.connect(NoTls).await;
        let refused = own.map_err(|error| postgres_error("connect", Phase::Login, error));
        assert_eq!(kind_and_retry(refused), needs_repair, "{option}");
    }
    Ok(())
}

pub(crate) async fn errors_tell_whether_to_repeat(url: &str) -> Result<(), Failed> {
    let (postgres, _) = table(url).await?;
    let refused = postgres
        .query("add", "INSERT INTO patterns.t VALUES (1)", &[])
        .await;
    assert_eq!(kind_and_retry(refused), (ErrorKind::Conflict, Retry::Never));

    let refused = postgres.query("add", "SELECT 1/0", &[]).await;
    assert_eq!(kind_and_retry(refused), (ErrorKind::Invalid, Retry::Never));

    // The server repeats a rejected value, in its message or in the details.
    for statement in [
        "SELECT repeat('7', 5000)::int",
        "DO $$ BEGIN RAISE 'no' USING DETAIL = repeat('7', 5000); END $$",
    ] {
        let rejected = postgres.query("add", statement, &[]).await.unwrap_err();
        let reason = backends::HandlerError::from(rejected).to_string();
        assert!(
            reason.contains("rejected") && reason.matches('7').count() <= 100,
            "{reason}"
        );
    }

    let refused = postgres.query("add", "SELECT * FROM patterns.missing", &[]).await;
    assert_eq!(kind_and_retry(refused), (ErrorKind::Config, Retry::Never));

    // Two transactions that read and write the same row, as if each were alone.
    let mut transactions = (postgres.connection().await?, postgres.connection().await?);
    let serializable = tokio_postgres::IsolationLevel::Serializable;

    let one = transactions
        .0
        .build_transaction()
        .isolation_level(serializable)
        .start()
        .await?;

    let two = transactions
        .1
        .build_transaction()
        .isolation_level(serializable)
        .start()
        .await?;

    for transaction in [&one, &two] {
        postgres
            .query_in(transaction, "read", "SELECT v FROM patterns.t", &[])
            .await?;
    }

    postgres
        .query_in(&one, "write", "UPDATE patterns.t SET v = 1", &[])
        .await?;
    one.commit().await?;

    let late = postgres
        .query_in(&two, "write", "UPDATE patterns.t SET v = 2", &[])
        .await;
    assert_eq!(kind_and_retry(late), (ErrorKind::Conflict, Retry::Safe));
    drop(two);
    drop_schema(&postgres).await?;

    // No process listens on port 1 of the loopback address.
    assert_eq!(
        kind_and_retry(connect("postgres://127.0.0.1:1").await),
        (ErrorKind::Unavailable, Retry::Safe)
    );

    let server = url.split('/').take(3).collect::<Vec<_>>().join("/");
    let unknown = connect(&format!("{server}/{}", unique("missing"))).await;
    assert_eq!(kind_and_retry(unknown), (ErrorKind::Config, Retry::Never));
    Ok(())
}

pub(crate) async fn a_statement_that_waits_too_long_has_no_effect(url: &str) -> Result<(), Failed> {
    let (postgres, url) = table(url).await?;
    let mut holder = postgres.connection().await?;
    let transaction = holder.transaction().await?;
    postgres
        .query_in(&transaction, "lock", "UPDATE patterns.t SET v = 1", &[])
        .await?;

    let hasty = connect(&format!("{url}&timeout=3s")).await?;
    let waited = hasty
        .query("write", "UPDATE patterns.t SET v = v + 10", &[])
        .await;
    assert_eq!(kind_and_retry(waited), (ErrorKind::Timeout, Retry::Safe));
    transaction.commit().await?;

    let rows = hasty.query("read", "SELECT v FROM patterns.t", &[]).await?;
    assert_eq!(column::<i32>("read", &rows[0], 0)?, 1);
    drop(holder);
    drop_schema(&postgres).await
}

pub(crate) async fn a_lost_answer_is_ambiguous(url: &str) -> Result<(), Failed> {
    let (postgres, full) = table(url).await?;
    let proxy = proxy_for(url)?;
    let through = with_address(&full, proxy.addr()) + "&timeout=3s&connect_timeout=3s";

    let proxied = connect(&through).await?;
    let mut connection = proxied.connection().await?;
    let transaction = connection.transaction().await?;
    proxied
        .query_in(&transaction, "write", "UPDATE patterns.t SET v = v + 1", &[])
        .await?;
    proxy.drop_bytes(Direction::ToClient);

    let statement = proxied
        .query("write", "INSERT INTO patterns.t VALUES (2, 2)", &[])
        .await;

    // The pool made no new connection through the mute proxy.
    assert_eq!(statement.unwrap_err().retry(), Retry::Safe);

    let (committed, ()) = tokio::join!(transaction.commit(), async {
        let read = "SELECT v FROM patterns.t";
        while column::<i32>("read", &postgres.query("read", read, &[]).await.unwrap()[0], 0).unwrap() == 0 {}
        proxy.cut();
    });

    let lost = committed.map_err(|error| postgres_error("commit", Phase::Statement, error));
    assert_eq!(kind_and_retry(lost), (ErrorKind::Unavailable, Retry::Ambiguous));
    drop(connection);
    proxy.heal();

    // The same for a statement in its own transaction.
    proxied.health().await?;
    proxy.drop_bytes(Direction::ToClient);
    let statement = proxied
        .query("write", "INSERT INTO patterns.t VALUES (2, 2)", &[])
        .await;

    assert_eq!(kind_and_retry(statement), (ErrorKind::Timeout, Retry::Ambiguous));

    assert_eq!(
        postgres
            .query("read", "SELECT 1 FROM patterns.t", &[])
            .await?
            .len(),
        2
    );

    drop_schema(&postgres).await
}

pub(crate) async fn a_pool_has_its_size(url: &str) -> Result<(), Failed> {
    let postgres = connect(&format!("{url}?max_connections=1&timeout=3s")).await?;
    let only = postgres.connection().await?;
    assert_eq!(
        kind_and_retry(postgres.health().await),
        (ErrorKind::Overloaded, Retry::Safe)
    );
    drop(only);
    postgres.health().await?;
    Ok(())
}

pub(crate) async fn a_killed_server_is_found_again(program: &str) -> Result<(), Failed> {
    let mut server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 scram-sha-256")?;
    // The second host is down, which must not hide the cause.
    let wrong = connect(&format!(
        "{},127.0.0.1:1",
        server.url().replace("s3cret", "guess")
    ))
    .await;

    assert_eq!(kind_and_retry(wrong), (ErrorKind::Config, Retry::Never));

    let home = Scratch::new()?;
    let port = server.addr().port();
    fs::write(
        home.path().join(".pgpass"),
        format!("db.example:{port}:*:postgres:s3cret\n"),
    )?;

    let env = |name: &str| (name == "HOME").then(|| home.path().display().to_string());
    let config = Config::parse_with_env(&format!("host=db.example hostaddr=127.0.0.1 port={port}"), env)?;
    let postgres = Postgres::connect(&config).await?;
    postgres.health().await?;

    server.kill()?;
    assert_eq!(
        kind_and_retry(postgres.health().await),
        (ErrorKind::Unavailable, Retry::Safe)
    );
    server.restart()?;

    // At most one call meets the connection that the kill ended.
    postgres.health().await?;
    Ok(())
}

pub(crate) async fn tls_proves_the_server(program: &str) -> Result<(), Failed> {
    let folder = Scratch::new()?;
    let file = |name: &str| folder.path().join(name);
    let own = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()])?;
    fs::write(file("cert.pem"), own.cert.pem())?;
    fs::write(file("key.pem"), own.signing_key.serialize_pem())?;

    #[cfg(unix)]
    fs::set_permissions(
        file("key.pem"),
        std::os::unix::fs::PermissionsExt::from_mode(0o600),
    )?;

    let cert = file("cert.pem").display().to_string();
    let key = file("key.pem").display().to_string();

    let settings = [
        "ssl=on",
        &format!("ssl_cert_file={cert}"),
        &format!("ssl_key_file={key}"),
    ];

    let login = "hostssl all all 127.0.0.1/32 scram-sha-256\nhost replication all 127.0.0.1/32 reject";
    let server = PostgresServer::start(program, &settings, login)?;
    let url = format!("{}?sslmode=verify-full", server.url());
    let secure = connect(&format!("{url}&sslrootcert={cert}&channel_binding=require")).await?;
    secure.health().await?;

    // Keep-alives are set only on a session that is recognized as having no pooler.
    let rows = secure
        .query("read", "SELECT current_setting('tcp_keepalives_idle')", &[])
        .await?;
    assert_eq!(column::<String>("read", &rows[0], 0)?, "4");

    // The server takes only encrypted connections.
    for options in ["", "sslmode=allow", "channel_binding=require"] {
        connect(&format!("{}?{options}", server.url())).await?;
    }

    for (options, remedy) in [
        ("sslmode=require".to_owned(), "sslrootcert=FILE"),
        (
            format!("sslmode=verify-full&sslrootcert={cert}&server_name=db.example"),
            "sslmode=verify-ca",
        ),
        ("sslmode=disable".to_owned(), "no encryption"),
    ] {
        let error = connect(&format!("{}?{options}", server.url())).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Config, Retry::Never),
            "{error:?}"
        );

        assert!(error.to_string().contains(remedy), "{error}");
        assert!(!format!("{error:?}").contains("s3cret"));
    }

    Ok(())
}
