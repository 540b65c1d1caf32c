//! Tests of the connection strings of PostgreSQL.

use testkit::SplitMix64;

use super::*;
use crate::config::decode;

fn config(text: &str) -> Config {
    with_env(text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn with_env(text: &str, variables: &[(&str, &str)]) -> crate::Result<Config> {
    Config::parse_with_env(text, |name| {
        variables
            .iter()
            .find(|(variable, _)| *variable == name)
            .map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn spellings_of_sqlx_mean_the_same() {
    for (sqlx, ours) in [
        ("ssl-mode=require", "sslmode=require"),
        ("ssl-root-cert=/x", "sslrootcert=/x"),
        ("ssl-ca=/x", "sslrootcert=/x"),
        ("ssl-cert=/x&ssl-key=/y", "sslcert=/x&sslkey=/y"),
        ("statement-cache-capacity=500", ""),
        ("statement-cache-capacity=0", "prepare=false"),
        ("statement-cache-capacity=0&prepare=true", "prepare=true"),
        ("options[lock_timeout]=3s", "options=-c%20lock_timeout=3s"),
        ("options[app.user]=a@b", "options=-c%20app.user=a%40b"),
        ("options%5Ba.b%5D=x%20y%5C", r"options=-c%20a.b=x\%20y\\"),
        (
            "options[a]=1&options=-c%20b=2&options[c]=3",
            "options=-c%20b=2%20-c%20a=1%20-c%20c=3",
        ),
    ] {
        let [sqlx, ours] = [sqlx, ours].map(|query| format!("postgres://h?{query}"));
        assert_eq!(config(&sqlx), config(&ours), "{sqlx}");
    }

    for (query, cause) in [
        ("ssl-mode=on", "sslmode"),
        ("statement-cache-capacity=many", "statement-cache-capacity"),
        ("options[a]", "has no value"),
        ("options[a=1", "unknown"),
    ] {
        let error = with_env(&format!("postgres://h?{query}"), &[]).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn a_password_may_contain_a_spelling_of_sqlx() {
    for (unescaped, escaped) in [
        ("u:p?ssl-mode=x@h/db", "u:p%3Fssl-mode=x@h/db"),
        ("u:p?options[a]=x@h", "u:p%3Foptions[a]=x@h"),
        ("u:1?ssl-ca=x@h", "u:1%3Fssl-ca=x@h"),
        ("u:?ssl-ca=x@h", "u:%3Fssl-ca=x@h"),
        // These cannot be passwords, so the `@` belongs to the option.
        ("h?ssl-ca=a@b", "h?ssl-ca=a%40b"),
        ("h:1/db?options[a]=b@c", "h:1/db?options[a]=b%40c"),
    ] {
        let [unescaped, escaped] = [unescaped, escaped].map(|text| format!("postgres://{text}"));
        assert_eq!(config(&unescaped), config(&escaped), "{unescaped}");
    }
}

#[test]
fn spellings_of_libpq_mean_the_same() {
    for (one, other) in [
        (
            "postgresql://h/shop?user=ann&password=p%40w",
            "postgres://ann:p@w@h:5432/shop",
        ),
        (
            "host = h  port=1 user=ann password='it\\'s mine' dbname=a\\ b",
            "postgres://ann:it's%20mine@h:1/a%20b",
        ),
        (
            "postgres://ann@:1/shop?host=/run/pg",
            "postgres://ann@%2Frun%2Fpg:1/shop",
        ),
        ("postgres:///shop?host=a,::1&port=1,", "postgres://a:1,[::1]/shop"),
        ("host=a,b port=7", "postgres://a:7,b:7"),
        ("postgres://h?user=ann@server", "postgres://ann%40server@h"),
        ("postgres://ann:p?w#d@h/shop", "postgres://ann:p%3Fw%23d@h/shop"),
        ("postgres://ann:p/w@h/shop", "postgres://ann:p%2Fw@h/shop"),
        ("postgres://a/one?host=b&dbname=two", "postgres://b/two"),
        (
            "postgres://h?sslmode=prefer&gssencmode=disable&client_encoding=UTF8&options=",
            "postgres://h",
        ),
        ("postgres://h?ssl=true", "postgres://h?sslmode=require"),
        (
            "postgres://h?sslrootcert=system",
            "postgres://h?sslmode=verify-full",
        ),
        (
            "postgres://h?sslmode=verify-ca",
            "postgres://h?sslmode=verify-full",
        ),
        (
            "postgres://h?sslmode=disable&sslrootcert=/x",
            "postgres://h?sslmode=disable",
        ),
        (
            "postgres://h?ca=/x&client_name=a",
            "postgres://h?sslrootcert=/x&fallback_application_name=a",
        ),
        ("postgres://a,b", "postgres://a,b?target_session_attrs=read-write"),
        (
            "postgres://h?connect_timeout=10",
            "postgres://h?connect_timeout=10s",
        ),
    ] {
        assert_eq!(config(one), config(other), "{one}");
    }

    // Defaults and special values. As in libpq, a timeout of 0 means none, and a count of 0 the default.
    assert_eq!(config("postgres://").nodes, [(encode(DEFAULT_HOST), 5432)]);
    assert_eq!(config("hostaddr=::1").to_string(), "postgres://[::1]:5432");
    assert_eq!(
        config("postgres://h?connect_timeout=0").connect_timeout,
        Duration::MAX
    );
    assert_eq!(
        config("postgres://h?sslmode=verify-ca&ca=/x").postgres.ssl_mode,
        SslMode::VerifyCa
    );

    let tcp = config("host=h keepalives=1 keepalives_idle=7 keepalives_count=0 tcp_user_timeout=9")
        .postgres
        .tcp;
    assert_eq!((tcp.keepalives, tcp.count), (Some(true), None));
    assert_eq!(
        (tcp.idle, tcp.user_timeout),
        (Some(Duration::from_secs(7)), Some(Duration::from_millis(9)))
    );
}

#[test]
fn variables_fill_in_what_the_text_leaves_out() {
    let variables = [
        ("PGHOST", "other"),
        ("PGPORT", "6432"),
        ("PGUSER", "bob"),
        ("PGPASSWORD", "hush"),
        ("PGSSLMODE", "require"),
        ("HOME", "/home/ann"),
    ];

    for (text, same) in [
        (
            "postgres://ann@h/shop",
            "postgres://ann:hush@h:6432/shop?sslmode=require",
        ),
        (
            "postgres://?sslmode=disable",
            "postgres://bob:hush@other:6432?sslmode=disable",
        ),
        ("port=1 password=''", "postgres://bob@other:1?sslmode=require"),
    ] {
        // `HOME` gives the default file of passwords.
        let same = config(&format!("{same}&passfile=/home/ann/.pgpass"));
        assert_eq!(with_env(text, &variables).unwrap(), same, "{text}");
    }

    // The variables do not apply to other kinds of servers.
    assert_eq!(with_env("redis://h", &variables).unwrap(), config("redis://h"));

    // `ssl=true` in the text wins over the variable.
    let required = with_env("postgres://h?ssl=true", &[("PGSSLMODE", "disable")]).unwrap();
    assert_eq!(required.postgres.ssl_mode, SslMode::VerifyFull);

    for variable in ["PGSSLMODE", "PGSSLCRL", "PGPORT"] {
        let error = with_env("postgres://h", &[(variable, "wrong")]).unwrap_err();
        assert!(error.to_string().contains(variable), "{error}");
    }
}

#[test]
fn missing_files_that_variables_name_are_skipped_where_libpq_skips_them() {
    const MISSING: &str = "/missing/postgresql.crt";
    const EXISTING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

    for variables in [
        &[("PGSSLCERT", MISSING)][..],
        &[("PGSSLCERT", MISSING), ("PGSSLKEY", MISSING)],
        &[("PGSSLKEY", EXISTING)],
        &[("PGSSLROOTCERT", MISSING)],
    ] {
        let parsed = with_env("postgres://h", variables).unwrap();
        assert_eq!(parsed, config("postgres://h"), "{variables:?}");
    }

    let files = |text: &str, variables| with_env(text, variables).unwrap().tls.unwrap();
    let existing = files("postgres://h", &[("PGSSLCERT", EXISTING), ("PGSSLKEY", EXISTING)]);
    assert!(existing.cert.is_some() && existing.key.is_some());
    assert!(
        files(&format!("postgres://h?sslcert={MISSING}&sslkey={MISSING}"), &[])
            .cert
            .is_some()
    );
    assert!(
        files("postgres://h?sslmode=verify-ca", &[("PGSSLROOTCERT", MISSING)])
            .ca
            .is_some()
    );

    let error = with_env("postgres://h", &[("PGSSLCERT", EXISTING)]).unwrap_err();
    assert!(
        error.to_string().contains("the variable PGSSLCERT needs a key"),
        "{error}"
    );
}

#[test]
fn errors_name_their_cause_and_no_secret() {
    for (text, cause) in [
        ("postgres://u:secret@h/a/b", "database name"),
        ("postgres://u:secret", "port"),
        ("postgres://u:secret%zz@h", "password is not percent-encoded"),
        ("postgres://u:a/b?secret@h", "password is not percent-encoded"),
        (
            "postgres://h?password=a&secret=b",
            "password is not percent-encoded",
        ),
        ("postgres://u:secret%00@h", "zero byte"),
        ("postgres://u:secret@[::1", "IPv6"),
        ("postgres://u:secret@h?pool=1", "\"pool\""),
        ("postgres://u:secret@h?sslmode", "no value"),
        ("postgres://u:secret@h?sslmode=", "verify-full"),
        ("postgres://u:secret@h?sslmode=on", "verify-full"),
        (
            "postgres://u:secret@h?sslmode=prefer&sslrootcert=system",
            "verify-full",
        ),
        ("postgres://u:secret@h?sslcert=/x", "sslkey"),
        ("postgres://u:secret@h?sslcrl=/x", "not supported"),
        ("postgres://u:secret@h?gssencmode=require", "disable or prefer"),
        ("postgres://u:secret@h?schema=My", "lower-case"),
        ("postgres://u:secret@h?schema=", "lower-case"),
        ("postgres://u:secret@h?max_connections=0", "from 1"),
        ("postgres://u:secret@h?timeout=0", "duration"),
        ("host=h password=my secret", "single quotes"),
        ("host=h password=my secret=1", "quoted"),
        ("host=h password='secret", "closing quote"),
        ("host=h:5432", "host"),
        ("host=a,b port=1,2,3", "each host"),
        ("host=a,b hostaddr=10.0.0.1", "each host"),
    ] {
        let error = with_env(text, &[]).expect_err(text);
        assert_eq!(error.kind(), ErrorKind::Config, "{text}");
        assert!(error.to_string().contains(cause), "{text}: {error}");
        assert!(!format!("{error}{error:?}").contains("secret"), "{text}: {error}");
    }
}

/// Characters and words that have a meaning in one of the two forms.
const PIECES: &[&str] = &[
    "a",
    "7",
    "é",
    " ",
    "\t",
    "'",
    "\\",
    "=",
    "&",
    "?",
    "@",
    ":",
    "/",
    ",",
    "%",
    "%2F",
    "#",
    "[",
    "]",
    "::1",
    "+",
    "host=",
    "port=",
    "password=",
    "://",
];

fn random_text(random: &mut SplitMix64, max_pieces: u64) -> String {
    (0..=random.below(max_pieces))
        .map(|_| random.of(PIECES))
        .collect()
}

fn percent_encoded(text: &str) -> String {
    text.bytes()
        .fold(String::new(), |encoded, byte| format!("{encoded}%{byte:02x}"))
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[test]
fn any_values_survive_every_form() {
    for seed in 0..500 {
        let mut random = SplitMix64(seed);
        // A user, a password and a database, which are written as a URL, as its query, and as `key=value`
        // pairs.
        let values: [String; 3] = std::array::from_fn(|_| random_text(&mut random, 6));
        let host = random.of(&["db.example", "10.0.0.1", "fe80::1%eth0", "/run/my sockets:1"]);
        let port = random.below(65_535) + 1;

        let [user, password, database] = values.each_ref().map(|value| percent_encoded(value));
        let node = percent_encoded(host);
        let url = config(&format!("postgres://{user}:{password}@{node}:{port}/{database}"));
        let query =
            format!("postgres://?host={node}&port={port}&user={user}&password={password}&dbname={database}");

        let [user, password, database] = values.each_ref().map(|value| quoted(value));
        let pairs = format!(
            "user={user} password = {password}\thost={} port={port} dbname={database}",
            quoted(host)
        );

        assert_eq!(config(&query), url, "seed {seed}");
        assert_eq!(config(&pairs), url, "seed {seed}");

        assert_eq!(
            url.login,
            Some((values[0].clone(), values[1].clone())),
            "seed {seed}"
        );

        assert_eq!(
            url.path.as_deref().and_then(decode).as_ref(),
            Some(&values[2]),
            "seed {seed}"
        );

        assert_eq!(
            decode(url.nodes[0].0.trim_matches(['[', ']'])).unwrap(),
            host,
            "seed {seed}"
        );
    }
}

#[test]
fn any_text_is_refused_or_displayed_as_a_url_of_the_same_server() {
    let mut accepted = 0;
    for seed in 0..10_000 {
        let mut random = SplitMix64(seed);
        let text = format!(
            "{}{}",
            random.of(&["postgres://", "postgres://h?", "host="]),
            random_text(&mut random, 8)
        );

        let Ok(parsed) = with_env(&text, &[]) else {
            continue;
        };

        let displayed = config(&parsed.to_string());
        assert_eq!(
            (displayed.nodes, displayed.path),
            (parsed.nodes, parsed.path),
            "seed {seed}: {text}"
        );

        accepted += 1;
    }

    // Enough random texts must be valid, or the test would check nothing.
    assert!(accepted > 1_000, "{accepted}");
}

#[tokio::test]
async fn the_variables_of_the_process_count_by_default() {
    const NAME: &str = "config::postgres::tests::the_variables_of_the_process_count_by_default";

    // A test cannot safely change its own environment, so it runs again in a child.
    if std::env::var("PGSSLMODE").as_deref() != Ok("wrong") {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let output = child
            .args(["--exact", NAME])
            .env("PGSSLMODE", "wrong")
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("1 passed"), "{report}");
        return;
    }

    let url = "postgres://127.0.0.1:1";
    for error in [
        Config::parse(url).unwrap_err(),
        crate::Backend::open(url).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("PGSSLMODE"), "{error}");
    }
    crate::Backend::open("memory:").await.unwrap();
}
