//! Tests of the URLs of Redis, Kafka and CQL.

use super::*;
use crate::ErrorKind;

/// Parses without the `PG*` variables of whoever runs the tests.
fn parse(url: &str) -> Result<Config> {
    Config::parse_with_env(url, |_| None)
}

#[test]
fn urls_are_read() {
    // A configuration is displayed as a URL with explicit ports, and without its login and most options.
    let check = |url: &str, shown: &str| assert_eq!(parse(url).unwrap().to_string(), shown);
    check("redis://localhost", "redis://localhost:6379");
    check("redis://h:1/3", "redis://h:1/3");
    check("redis-cluster://a:1,b", "redis-cluster://a:1,b:6379");
    check("rediss://h/3?ca=/x.pem", "rediss://h:6379/3");
    check("rediss-cluster://h:1?cert=/c&key=/k", "rediss-cluster://h:1");
    check("redis://h?timeout=50ms&connect_timeout=2s", "redis://h:6379");
    check("valkey://h/3", "redis://h:6379/3");
    check("Redis://Host", "redis://Host:6379");
    check("valkeys-cluster://h", "rediss-cluster://h:6379");
    check("redis://h?db=3", "redis://h:6379/3");
    check(
        "unix:///run/my%20redis.sock?db=3",
        "unix:///run/my redis.sock?db=3",
    );
    check("valkey+unix://:hush@/run/redis.sock", "unix:///run/redis.sock");
    check("redis-sentinel://a,b:1/main", "redis-sentinel://a:26379,b:1/main");
    check(
        "rediss-sentinel://u:p@a/main/3?sentinel_password=s",
        "rediss-sentinel://a:26379/main/3",
    );
    check("kafka://[::1]:5,[::2]", "kafka://[::1]:5,[::2]:9092");
    check(
        "kafka+ssl://u:p@h?ca=/x.pem&sasl=scram-sha-256",
        "kafka+ssl://h:9092",
    );
    check("scylla+ssl://u:p@h/ks?server_name=db", "scylla+ssl://h:9042/ks");
    check("scylla://h?ca=/x.pem", "scylla+ssl://h:9042");
    check(
        "scylla://127.0.0.2,127.0.0.3:9/ks",
        "scylla://127.0.0.2:9042,127.0.0.3:9/ks",
    );
    check(
        "postgresql://u:p@a,b:1/shop?sslmode=require&channel_binding=require",
        "postgres://a:5432,b:1/shop",
    );
    check(
        "postgres://%2Frun%2Fpostgresql?schema=shop&max_connections=3",
        "postgres://%2Frun%2Fpostgresql:5432",
    );
}

#[test]
fn malformed_urls_are_refused_without_showing_secrets() {
    for url in [
        "",
        "localhost:6379",
        "http://u:secret@h",
        "redis://",
        "redis://u:secret@",
        "redis://u:secret",
        "redis://u:secret@h:port",
        "redis://u:secret@h:0",
        "redis://u:secret@a,b",
        "redis://u:secret@h/db",
        "redis://u:secret%zz@h",
        "redis://u:secret@h?base=1",
        "redis://u:secret?x@h",
        "redis://u:secret@h?timeout=5",
        "redis://u:secret@h?client_name=a%20b",
        "redis://u:secret@h?sentinel_password=secret",
        "redis://u:secret@h?server_name=h",
        "redis://u:secret@h?datacenter=d",
        "redis://u:secret@h?sync_index=true",
        "scylla://u:secret@h?sync_index=maybe",
        "redis-cluster://u:secret@h?db=1",
        "redis-sentinel://u:secret@h",
        "redis-sentinel://u:secret@h/main/x",
        "unix://u:secret@run/redis.sock",
        "unix://u:secret@",
        "redis://u:secret@h?timeout=0ms",
        "redis://u:secret@h?timeout",
        "redis://u:secret@h?ca=/x",
        "rediss://u:secret@h?cert=/x",
        "rediss://u:secret@h?ca=",
        "rediss-kafka://u:secret@h",
        "redis-cluster://u:secret@h/1",
        "kafka://u:secret@h?sasl=gssapi",
        "kafka://h?sasl=plain",
        "redis://u:secret@h?sasl=plain",
        "kafka://h?ca=/x",
        "kafka://h/topic",
        "scylla://u:secret@h/a-b",
        "scylla://u:secret@[::1",
        "scylla+ssl://u:secret@h?cert=/x",
        "scylla://u:secret@h?translate=node=h",
        "scylla://u:secret@h?translate=10.0.0.1",
        "scylla://u:secret@h?translate=10.0.0.1=a&translate=10.0.0.1=b",
        "scylla://u:secret@h?client.id=a",
        "kafka://h?sasl.password=secret",
        "kafka://h?ssl.key.password=secret",
        "kafka+ssl://h?ssl.key.pem=secret",
        "postgres",
    ] {
        let error = parse(url).expect_err(url);
        assert_eq!(error.kind(), ErrorKind::Config, "{url}");
        assert!(!format!("{error}{error:?}").contains("secret"), "{url}: {error}");
    }
}

#[test]
fn a_password_that_needs_an_escape_is_refused_with_that_cause() {
    // A list of storages is split at spaces, so the second is what remains of `redis://:top secret@h`.
    for (url, escape) in [("redis://:a#b@h", "%23"), ("redis://:top", "%20")] {
        let error = parse(url).unwrap_err().to_string();
        assert!(error.contains(escape), "{error}");
    }
}

#[test]
fn options_are_read() {
    let config = parse("redis://h?timeout=50ms&connect_timeout=2s").unwrap();
    let times = (config.request_timeout, config.connect_timeout);
    assert_eq!(times, (Some(Duration::from_millis(50)), Duration::from_secs(2)));

    let config = parse("redis://h?timeout=1.5s&connect_timeout=2min").unwrap();
    let times = (config.request_timeout, config.connect_timeout);
    assert_eq!(
        times,
        (Some(Duration::from_millis(1_500)), Duration::from_secs(120))
    );

    let files = parse("rediss://h?ca=/a%20b.pem&cert=/c&key=/k")
        .unwrap()
        .tls
        .unwrap();
    let path = |path: &str| Some(PathBuf::from(path));

    assert_eq!(
        (files.ca, files.cert, files.key),
        (path("/a b.pem"), path("/c"), path("/k"))
    );
    assert_eq!(parse("rediss://h").unwrap().tls, Some(TlsFiles::default()));
    assert_eq!(parse("redis://h").unwrap().tls, None);

    let config = parse("postgres://h?sslrootcert=/x&sslmode=verify-full&connect_timeout=10").unwrap();
    assert_eq!(
        (config.tls.unwrap().ca, config.connect_timeout),
        (path("/x"), Duration::from_secs(10))
    );
    assert_eq!(parse("postgres://h?sslmode=disable").unwrap().tls, None);
}

#[test]
fn logins_are_decoded_and_never_shown() {
    let config = parse("redis://us%40er:p%3Ass%2fw%25rd@h").unwrap();
    assert_eq!(config.login, Some(("us@er".into(), "p:ss/w%rd".into())));

    let password_only = parse("redis://:hush@h").unwrap();
    assert_eq!(password_only.login, Some((String::new(), "hush".into())));

    // If it were sent as a user name, it would appear in the log of the server.
    assert_eq!(parse("redis://hush@h").unwrap(), password_only);
    let user_only = |url| parse(url).unwrap().login;
    assert_eq!(user_only("redis://ann:@h"), Some(("ann".into(), String::new())));
    assert_eq!(user_only("scylla://ann@h"), Some(("ann".into(), String::new())));

    for (config, secrets) in [(config, ["us@er", "ss/w"]), (password_only, ["hush", "hush"])] {
        let shown = format!("{config} {config:?}");
        assert!(secrets.iter().all(|secret| !shown.contains(secret)), "{shown}");
    }
}

#[test]
fn translations_are_read() {
    let config = parse("scylla://h?translate=10.0.0.1=a:1,[::2]=[::1]&translate=10.0.0.3=c").unwrap();
    let rules: Vec<_> = config
        .translations
        .iter()
        .map(|rule| format!("{} {}", rule.reported, rule.target))
        .collect();
    assert_eq!(rules, ["10.0.0.1 a:1", "::2 [::1]:9042", "10.0.0.3 c:9042"]);
}

#[test]
fn settings_of_kafka_are_kept_and_never_shown() {
    let config = parse("kafka+ssl://h?ssl.key.password=hush&compression.codec=lz4").unwrap();
    let expected = [("ssl.key.password", "hush"), ("compression.type", "lz4")];
    assert_eq!(
        config.driver_settings,
        expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
    );
    assert!(!format!("{config} {config:?}").contains("hush"));
}

#[test]
fn settings_that_guarantees_rest_on_are_refused_with_the_reason() {
    for (setting, reason) in [
        ("acks=1", "in-sync replicas"),
        ("topic.request.required.acks=0", "in-sync replicas"),
        ("enable.idempotence=false", "stored once"),
        ("max.in.flight=5", "in their order"),
        ("enable.auto.commit=true", "would skip records"),
        ("isolation.level=read_uncommitted", "transactions"),
        ("group.instance.id=a", "consumer groups"),
        ("delivery.timeout.ms=1", "timeout and connect_timeout"),
        ("security.protocol=plaintext", "the url says it"),
        ("enable.ssl.certificate.verification=false", "always verified"),
    ] {
        let error = parse(&format!("kafka+ssl://h?{setting}")).unwrap_err();
        let name = setting.split('=').next().unwrap();
        let text = error.to_string();
        assert!(text.contains(name) && text.contains(reason), "{text}");
    }
}

#[test]
fn every_kind_of_url_can_accept_losses() {
    for url in [
        "redis://h",
        "redis-cluster://h",
        "redis-sentinel://h/master",
        "unix:///run/redis.sock",
        "kafka://h",
        "scylla://h/shop",
        "postgres://h/shop",
    ] {
        let accepts = |options| parse(&format!("{url}{options}")).map(|config| config.accepts_losses);
        assert!(accepts("?durable=false").unwrap(), "{url}");
        assert!(
            !accepts("?durable=true").unwrap() && !accepts("").unwrap(),
            "{url}"
        );
        assert!(accepts("?durable=no").is_err(), "{url}");
    }
}
